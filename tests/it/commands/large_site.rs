//! The configuration of a large site: what is signed.

use std::fs;

use anyhow::{Context, ensure};
use fabric::store::{Store, StoreOptions};
use fabric::trust::{ConfigurationFiles, decode_configuration};
use testkit::large_site::{Fields, INIT, Site};
use testkit::operator::{Operator, PARTS};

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

/// Builds a version whose program looks like one of edition 14. Returns the messages.
fn build_old_version(operator: &Operator) -> anyhow::Result<String> {
    operator.make_parts()?;
    let mut program = fs::read(operator.path("init"))?;
    program.extend_from_slice(b"/run/bootfabric");
    // The size of its segment.
    program[96] = u8::try_from(program.len())?;
    operator.write("init", program);
    operator.done(&format!("image build --name old --version 1 {PARTS}"))
}

#[test]
fn ten_thousand_machines_are_signed_as_written_until_an_old_version_needs_copies() -> anyhow::Result<()> {
    let (operator, _) = fabric(10_000);
    operator.done("config set site --yes")?;
    let signed = signed_files(&operator)?;
    ensure!(signed.len() == fs::read_dir(operator.path("site"))?.count(), "{:?}", signed.keys());
    for (name, content) in &signed {
        ensure!(*content == fs::read(operator.path("site").join(name))?, "{name} is not as it was written");
    }

    build_old_version(&operator)?;
    let refusal = String::from_utf8(operator.run("config set site --yes").stderr)?;
    ensure!(refusal.contains("copies for older nodes") && refusal.contains("old@1"), "{refusal}");
    Ok(())
}

#[test]
fn the_same_files_are_signed_again_for_a_version_with_an_older_program() -> anyhow::Result<()> {
    let (operator, _) = fabric(10);
    operator.done("config set site --yes")?;
    let messages = build_old_version(&operator)?;
    ensure!(messages.contains("run `bootfabric config set` again"), "{messages}");

    ensure!(operator.json("config set site --yes")?["set"] == true, "nothing was signed");
    let for_the_version = String::from_utf8(signed_files(&operator)?["cluster.toml"].clone())?;
    ensure!(for_the_version.contains("health-checks") && !for_the_version.contains("health-timeout"));
    ensure!(operator.json("config set site --yes")?["set"] == false, "it was signed once more");
    Ok(())
}
