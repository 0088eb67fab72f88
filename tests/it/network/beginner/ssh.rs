//! The real ssh and sshd judge the step "Log in by name".

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

use anyhow::ensure;
use fabric::swarm::NodeKey;
use netlab::Process;

use super::{HostWithUsers, fails, quietly};
use crate::repository::manual::block_with;
use testkit::built_root::{Machine, Site};
use testkit::parts::run;
use testkit::{TIMEOUT, eventually};

const PAGE: &str = "docs/01-getting-started/01-first-boot.md";
/// A machine that keeps its name at any address and with any MAC address.
const N07: &str = "node.n07.uuid = '6f2a7c11-52c0-4f63-9f0b-1f3bb2f5a007'\n";
/// The first line is that of Debian.
const SSH_CONFIG: &str = "Include /etc/ssh/ssh_config.d/*.conf\nBatchMode yes\nConnectTimeout 10\n";

/// Returns the laptop, on which ann has an SSH key. Its node is that of the `site`.
fn laptop(site: &Site) -> anyhow::Result<HostWithUsers> {
    site.put("etc/ssh/sshd_config", "")?;
    site.build("node")?;
    let laptop = HostWithUsers::new(&site.computer, site.operator.path("laptop"))?;
    fs::rename(site.operator.path("home"), laptop.path("lib/bootfabric"))?;
    symlink(laptop.path("lib/bootfabric"), site.operator.path("home"))?;
    symlink(laptop.path("run/bootfabric"), site.operator.path("state"))?;
    fs::write(laptop.path("etc/ssh/ssh_config"), SSH_CONFIG)?;
    quietly(laptop.as_ann("mkdir .ssh; ssh-keygen -q -t ed25519 -N '' -f .ssh/id_ed25519"))?;
    Ok(laptop)
}

/// Starts the laptop's node with a path to its store that the commands of the `site` can open too.
fn up(site: &Site, laptop: &HostWithUsers) -> anyhow::Result<Process> {
    laptop.up(&format!("--store {}", site.operator.path("home/store").display()))
}

/// Starts sshd on a `machine`, with a new host key in `keys`. It answers each login with its address.
fn sshd(laptop: &HostWithUsers, machine: &Machine, keys: &Path) -> anyhow::Result<Process> {
    let key = keys.join("ssh_host_ed25519_key");
    run(Command::new("ssh-keygen").args(["-q", "-t", "ed25519", "-N", "", "-f"]).arg(&key));
    let server = HostWithUsers { host: machine.host.clone(), directory: laptop.directory.clone() };
    let script = format!(
        "exec $(command -v sshd) -D -e -f /dev/null -h {} -o PidFile=none -o StrictModes=no \
         -o AuthorizedKeysFile=/run/ann/.ssh/id_ed25519.pub -o 'ForceCommand=echo {}'",
        key.display(),
        machine.address
    );
    let process = machine.host.spawn("sshd", &mut server.with_sudo(&script))?;
    process.wait_for_log("Server listening on 0.0.0.0", TIMEOUT)?;
    Ok(process)
}

/// Starts sshd with the key that the machine's node publishes.
fn own_sshd(laptop: &HostWithUsers, machine: &Machine) -> anyhow::Result<Process> {
    sshd(laptop, machine, &machine.root.join("etc/ssh"))
}

/// Waits until ann reaches the `machine` with this command, without a question or a warning.
fn logs_in(laptop: &HostWithUsers, ssh: &str, machine: &Machine) -> anyhow::Result<()> {
    let log_in = || quietly(laptop.as_ann(&format!("{ssh} true")));
    let answer = eventually(ssh, TIMEOUT, || log_in().ok()).or_else(|_| log_in())?;
    ensure!(answer.trim() == machine.address.to_string(), "{ssh}: {answer}");
    Ok(())
}

#[test]
fn after_the_step_of_the_guide_ssh_finds_machines_by_name_across_reboots() -> anyhow::Result<()> {
    let Some(site) = Site::new("ssh-name", "")? else { return Ok(()) };
    let laptop = laptop(&site)?;
    let settings_of = |host: &str| quietly(laptop.as_ann(&format!("ssh -TG {host}")));
    let unrelated = settings_of("server.example")?;
    run(&mut laptop.with_sudo(&block_with(PAGE, "--ssh-config")));
    assert_eq!(settings_of("server.example")?, unrelated);
    assert_eq!(quietly(laptop.as_ann("bootfabric inventory --known-hosts"))?, "");

    let node = up(&site, &laptop)?;
    let machine = site.boot("first", 11)?;
    let line = block_with(PAGE, "ssh root@node-").replace("3cecef0a1b2c", "525400000011");
    let by_name = line.split('#').next().unwrap();
    let server = own_sshd(&laptop, &machine)?;
    logs_in(&laptop, by_name, &machine)?;
    assert_eq!(settings_of("server.example")?, unrelated);

    server.kill()?;
    let server = sshd(&laptop, &machine, &site.operator.directory)?;
    fails(laptop.as_ann(by_name), "Host key verification failed")?;
    server.kill()?;

    // ann has accepted the old key before the step, and the machine has no lasting node key.
    quietly(laptop.as_ann("bootfabric inventory --known-hosts >.ssh/known_hosts"))?;
    fs::remove_file(site.operator.path("first.key"))?;
    NodeKey::load_or_create(&site.operator.path("first.key"))?;
    let machine = site.reset(machine)?;
    let _server = own_sshd(&laptop, &machine)?;
    logs_in(&laptop, by_name, &machine)?;

    site.configure(N07)?;
    let n07 = site.boot("n07", 12)?;
    let server = own_sshd(&laptop, &n07)?;
    logs_in(&laptop, "ssh root@n07", &n07)?;
    server.kill()?;
    let n07 = site.reset_as(n07, 13)?;
    let _server = own_sshd(&laptop, &n07)?;
    logs_in(&laptop, "ssh root@n07", &n07)?;

    let command = block_with("docs/08-integrations/02-ssh.md", "KnownHostsCommand")
        .replace("/usr/local/bin", "/run/bin");
    let own_settings = format!("BatchMode yes\nHostName {}\nHostKeyAlias n07\n{command}", n07.address);
    fs::write(laptop.path("run/own_settings"), own_settings)?;
    logs_in(&laptop, "ssh -F /run/own_settings root@n07", &n07)?;

    node.terminate()?;
    node.wait(TIMEOUT)?;
    ensure!(settings_of("n07")?.contains("\nhostname n07\n"));
    assert_eq!(settings_of("server.example")?, unrelated);
    Ok(())
}

#[test]
fn in_a_private_fabric_ssh_finds_a_member_by_its_admitted_name_and_its_fixed_address() -> anyhow::Result<()> {
    let Some(site) = Site::new("ssh-member", "--private")? else { return Ok(()) };
    let laptop = laptop(&site)?;
    site.configure("node.n07 = {mac = '52:54:00:00:00:11', address = '10.77.0.11'}\n")?;
    let _node = up(&site, &laptop)?;
    run(&mut laptop.with_sudo(&block_with(PAGE, "--ssh-config")));
    let machine = site.boot("n07", 11)?;
    let _server = own_sshd(&laptop, &machine)?;
    logs_in(&laptop, "ssh root@n07", &machine)?;
    logs_in(&laptop, "ssh root@10.77.0.11", &machine)?;

    site.run("member revoke n07")?;
    let keys = || quietly(laptop.as_ann("bootfabric inventory --known-hosts")).ok();
    eventually("the key is gone", TIMEOUT, || keys().filter(String::is_empty))?;
    fails(laptop.as_ann("ssh root@10.77.0.11 true"), "Host key verification failed").map(drop)
}
