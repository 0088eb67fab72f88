//! The configuration of a large site: what is signed.

use std::fs;

use anyhow::{Context, ensure};
use fabric::store::{Store, StoreOptions};
use fabric::trust::{ConfigurationFiles, decode_configuration};
use testkit::large_site::{Fields, INIT, Site};
use testkit::operator::Operator;

/// A fabric whose directory `site` has the files for this number of machines.
pub(crate) fn fabric(machines: usize) -> (Operator, Site) {
    let operator = Operator::with_fabric(&INIT.join(" "));
    let site = Site::new(machines, Fields::All);
    site.write(&operator.path("site"), "first");
    (operator, site)
}

fn signed_files(operator: &Operator) -> anyhow::Result<ConfigurationFiles> {
    let store = Store::open_reader(&operator.path("home/store"), StoreOptions::default())?;
    let id = store.head(model::settings::CONFIGURATION_HEAD)?.context("no configuration")?;
    Ok(decode_configuration(&store.object(&id).context("no object")?)?)
}

#[test]
fn ten_thousand_machines_are_signed_as_written() -> anyhow::Result<()> {
    let (operator, _) = fabric(10_000);
    operator.done("config set site --yes")?;
    let signed = signed_files(&operator)?;
    ensure!(signed.len() == fs::read_dir(operator.path("site"))?.count(), "{:?}", signed.keys());
    for (name, content) in &signed {
        ensure!(*content == fs::read(operator.path("site").join(name))?, "{name} is not as it was written");
    }
    Ok(())
}
