//! While a program older than the previous release is in use, commands refuse what it may not understand.

use anyhow::ensure;

use super::{data, releases, tar};
use testkit::operator::{Operator, PARTS};

/// The commit of 0.5.0.
const OLD: &str = "b5f31c5";
const SET: &str = "config set written --yes";

/// Unpacks a stored fabric, and edits the files of its configuration.
fn edited(commit: &str, kind: &str) -> anyhow::Result<Operator> {
    let operator = Operator::temporary();
    tar(&operator.directory, "-xzf", &data(&format!("{commit}/{kind}.tar.gz")), &[]);
    operator.make_parts()?;
    operator.write("written/more.toml", "all.groups.more.gid = 2999\n");
    Ok(operator)
}

#[test]
fn old_versions_in_use_refuse_a_configuration_until_a_new_one_is_released() -> anyhow::Result<()> {
    let operator = edited(OLD, "private")?;
    let log = operator.json("config log")?;
    for command in [SET, "config undo --yes --allow losing-machines"] {
        let refusal = operator.refused(command)?;
        ensure!(refusal.contains("in test@1, test@2: run `bootfabric upgrade`"), "{refusal}");
    }
    ensure!(operator.json("config log")? == log, "a configuration was signed");

    operator.done("backup saved")?;
    operator.done("member revoke kept")?;
    operator.done(&format!("image build --name test --version 3 {PARTS}"))?;
    operator.done("image release test@3 --all")?;
    ensure!(operator.json(SET)?["set"] == true, "nothing was signed");

    operator.write("written/more.toml", "node.pinned = {mac = '52:54:00:00:09:09', image = 'test@1'}\n");
    let refusal = operator.refused(SET)?;
    ensure!(refusal.contains("in test@1: run `bootfabric upgrade`"), "{refusal}");
    Ok(())
}

#[test]
fn versions_of_the_previous_release_refuse_nothing() -> anyhow::Result<()> {
    let operator = edited(&releases().pop().unwrap(), "open")?;
    ensure!(operator.json(SET)?["set"] == true, "nothing was signed");
    Ok(())
}
