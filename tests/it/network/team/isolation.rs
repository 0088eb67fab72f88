//! What a proposer changes stays with its machines, and goes in waves. The policies are those of the guides.

use std::fs;
use std::process::Output;

use anyhow::ensure;
use serde_json::Value;

use crate::repository::manual::block_with;
use testkit::built_root::Site;
use testkit::operator::{ORIGIN, PARTS, each};
use testkit::{TIMEOUT, eventually};

const CLUSTER: &str = "group.gpu.image = 'gpu'\ngroup.compute = {}\n\
    node.n1 = {mac = '52:54:00:00:00:11', group = ['gpu', 'compute']}\nnode.n2.mac = '52:54:00:00:00:12'\n";

fn site(name: &'static str, page: &str) -> anyhow::Result<Option<Site>> {
    let Some(site) = Site::new(name, "--private")? else { return Ok(None) };
    site.build("node")?;
    site.build("gpu")?;
    site.run("image release gpu")?;
    site.configure(CLUSTER)?;
    fs::write(site.operator.path("policy.toml"), block_with(page, "changes = "))?;
    Ok(Some(site))
}

fn propose(site: &Site, words: &str) -> anyhow::Result<Output> {
    site.run(&format!("{words} --propose proposal"))?;
    Ok(site.operator.run("approve proposal --policy policy.toml"))
}

/// Proposes a command, and checks its exit status and its messages.
fn expect(site: &Site, command: &str, status: i32, words: &str) -> anyhow::Result<()> {
    let output = propose(site, command)?;
    let messages = String::from_utf8(output.stderr)?;
    ensure!(output.status.code() == Some(status) && messages.contains(words), "{command}: {messages}");
    Ok(())
}

#[test]
fn a_machine_gets_no_loader_of_another_image() -> anyhow::Result<()> {
    let Some(site) = site("own-loaders", "docs/07-security/07-ci.md")? else { return Ok(()) };
    fs::write(site.operator.path("theirs"), "the team's program")?;
    let usual = format!("image build --name gpu --fast {}", PARTS.replace("=loader", "=theirs"));
    let unusual = format!("{usual} --loader boot.efi=theirs --loader autoexec.ipxe=theirs");
    expect(&site, &unusual, 1, "only a person can approve a new one")?;
    // Whoever signs it, the machines of other images do not get it.
    site.run(&unusual)?;
    site.run("image release gpu@2")?;
    expect(&site, &usual, 0, "")?;
    site.up()?;

    let (member, _) = site.plug("n1", 11)?;
    let (other, _) = site.plug("n2", 12)?;
    let get = |host: &netlab::Host, name: &str| {
        let output =
            host.command("curl").args(["-s", "-m", "10", &format!("tftp://{ORIGIN}/{name}")]).output();
        output.unwrap().stdout
    };
    eventually("the group's own loader", TIMEOUT, || {
        (get(&member, "autoexec.ipxe") == b"the team's program").then_some(())
    })?;
    let common = fs::read(site.operator.path("loader"))?;
    for name in ["undionly.kpxe", "snponly.efi", "boot.efi"] {
        assert_eq!(get(&other, name), common, "{name}");
    }
    assert_eq!(get(&other, "autoexec.ipxe"), b"");
    Ok(())
}

#[test]
fn a_file_that_a_template_includes_by_a_computed_name_goes_in_waves() -> anyhow::Result<()> {
    let Some(site) = site("computed", "docs/07-security/07-ci.md")? else { return Ok(()) };
    site.write("app.j2", "{% include 'app-' ~ node.image ~ '.conf' %}")?;
    site.write("app-gpu.conf", "old\n")?;
    site.configure(&format!("{CLUSTER}group.gpu.files.'/etc/app.conf'.template = 'app.j2'\n"))?;
    site.up()?;
    let machine = site.boot("n1", 11)?;
    site.write("app-gpu.conf", "new\n")?;
    ensure!(site.run("config diff configuration")?.contains("1 machine changes: n1"));
    expect(&site, "config set configuration --no-wait", 0, "waves on n1")?;
    let read = || fs::read_to_string(machine.root.join("etc/app.conf")).ok();
    eventually("the change", TIMEOUT, || read().filter(|text| text == "new\n"))?;
    Ok(())
}

#[test]
fn a_proposers_mark_does_not_resume_waves_that_have_failed() -> anyhow::Result<()> {
    let Some(site) = site("failed-canary", "docs/07-security/08-proposals.md")? else { return Ok(()) };
    site.up()?;
    let _canary = site.boot("n1", 11)?;
    let other = site.boot("n2", 12)?;
    site.write("cluster.toml", &format!("{CLUSTER}all.groups.new.gid = 2000\n"))?;
    site.run("config set configuration --yes --no-wait --drain '[ $BOOTFABRIC_NODE != n1 ]'")?;
    let of =
        |all: &Value, name: &str| each(&all[0]["machines"]).find(|machine| machine["name"] == name).cloned();
    site.operator
        .wait("rollout status", |all| of(all, "n1").is_some_and(|machine| machine["state"] == "returned"))?;

    expect(&site, "mark repair n1", 0, "still waits for n1")?;
    site.explains("n1", |machine| machine["mark"]["kind"] == "repair")?;
    let status = site.operator.json("rollout status")?;
    ensure!(status[0]["blocked"] == true && of(&status, "n1").unwrap()["skipped"] == false, "{status}");

    site.run("rollout skip n1")?;
    let has_group =
        || fs::read_to_string(other.root.join("etc/group")).ok().filter(|text| text.contains(":2000:"));
    eventually("the turn of n2", TIMEOUT, has_group)?;
    Ok(())
}
