//! The configuration of a large site: what is signed.

use std::fs;
use std::os::unix::fs::MetadataExt;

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

#[test]
fn commands_share_the_list_and_the_verified_heads_and_need_neither() -> anyhow::Result<()> {
    let (operator, site) = fabric(300);
    operator.done("config set site --yes")?;
    operator.done("mark off @compute")?;
    let shown = || {
        anyhow::Ok([
            operator.printed("inventory")?,
            operator.printed("config render c00001")?,
            operator.printed("log")?,
        ])
    };
    let first = shown()?;
    // A command replaces a file whenever it has done that work again.
    let files = ["machine-list", "verified-heads"].map(|name| operator.path(&format!("home/cache/{name}")));
    let states = || {
        files
            .each_ref()
            .map(|file| fs::metadata(file).map(|found| (found.ino(), found.mode() & 0o777)).unwrap())
    };
    let written = states();
    ensure!(written.iter().all(|(_, mode)| *mode == 0o600));
    assert_eq!(shown()?, first);
    site.write(&operator.path("site"), "second");
    operator.done("config set site --yes")?;
    let second = shown()?;
    ensure!(second[1].contains("second") && states() == written, "{}", second[1]);

    for file in &files {
        let mut damaged = fs::read(file)?;
        let middle = damaged.len() / 2;
        damaged[middle] ^= 1;
        fs::write(file, damaged)?;
    }
    assert_eq!(shown()?, second);
    let again = states();
    ensure!(again[0] != written[0] && again[1] != written[1]);

    let nodes = operator.read("site/nodes.toml").replace("[node.c00001]", "[node.renamed]");
    operator.write("site/nodes.toml", nodes);
    operator.done("config set site --yes --allow losing-machines")?;
    ensure!(operator.printed("inventory")?.contains("renamed "));
    Ok(())
}
