//! Released programs judge a configuration with fields of each later edition.

use std::fs;

use anyhow::ensure;

use super::{data, last_release};
use testkit::operator::Operator;
use testkit::this_program;

/// Fields of each edition, from the first to the fourth.
const FIELDS: [&str; 4] = [
    "all.timezone = 'Etc/UTC'\n",
    "all.swap.'LABEL=swap' = true\n",
    "all.scratch.local = {disks = 'serial:no such disk', mount = '/scratch'}\n",
    "all.agent = {cpus = '0', job-upload-limit = '100mbit'}\n",
];

#[test]
fn the_last_release_gets_exactly_the_fields_that_it_knows() -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    let new = Operator::new(this_program(), directory.path().to_owned())?;
    let old = new.using(last_release()?);
    old.done("init")?;
    let schema = serde_json::from_slice::<serde_json::Value>(&old.run("config schema").stdout)?;
    fs::write(new.path("all.toml"), FIELDS.concat())?;
    new.done("config set all.toml --yes")?;
    let warning = old.done("config get exported")?;
    old.done("config check exported")?;
    let exported = fs::read_dir(new.path("exported"))?.flatten().map(|entry| entry.path());
    let texts = exported.filter(|path| path.extension().is_some_and(|end| end == "toml"));
    let text = texts.map(fs::read_to_string).collect::<Result<String, _>>()?;
    let is_older = schema["definitions"]["agent"].is_null();
    ensure!(warning.contains("a newer bootfabric signed") == is_older, "{warning}");
    for field in ["timezone", "swap", "scratch", "agent"] {
        let is_known = !schema["definitions"]["layer"]["properties"][field].is_null();
        ensure!(text.contains(&format!("all.{field}")) == is_known, "{field}: {text}");
    }
    // All other later fields stay readable beside it.
    let later = fs::read_to_string(data("inputs/later.toml"))?;
    let scratch = "[group.compute.scratch.local]\ndisks = 'serial:no such disk'\nmount = '/scratch'\n";
    fs::write(new.path("later.toml"), format!("{later}\n{scratch}[group.compute.agent]\ncpus = '0'\n"))?;
    new.done("config set later.toml --yes")?;
    old.done("config get again")?;
    old.done("config check again")?;
    ensure!(old.json("inventory")? == new.json("inventory")?, "the old program sees other machines");
    Ok(())
}

#[test]
fn the_last_release_reads_shared_addresses_and_servers_that_are_machines() -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    let new = Operator::new(this_program(), directory.path().to_owned())?;
    let old = new.using(last_release()?);
    old.done("init --subnet 172.20.8.0/23 --pool 172.20.9.100-172.20.9.200")?;
    let text = "subnet.'172.20.8.0/23' = {routers = '172.20.8.1', dns = ['172.20.8.11', '192.0.2.1']}\n\
                device.gate = {mac = '52:54:00:00:01:01', address = '172.20.8.1'}\n\
                node.n1 = {mac = ['52:54:00:00:00:01', '52:54:00:00:00:02'], address = '172.20.8.11'}\n";
    fs::write(new.path("plans.toml"), text)?;
    new.done("config set plans.toml --yes")?;
    old.done("config get exported")?;
    old.done("config check exported")?;
    let rendered = old.json("config render n1")?.to_string();
    ensure!(rendered.contains("nameserver 172.20.8.11\\nnameserver 192.0.2.1"), "{rendered}");
    ensure!(rendered.contains("172.20.8.11\\tn1"), "{rendered}");
    Ok(())
}
