//! A user follows `docs/01-getting-started/01-first-boot.md` on a laptop with Debian 13, NetworkManager and ufw.
//!
//! The commands and the recipe come from the guide's blocks, and the program comes from the `.deb`. The laptop runs all of
//! them but one: **`image build` runs on the test's own computer**, in a copy of the directory that `init` has made on the
//! laptop. Every build asks Debian's archive, even with a full cache, and the lab has no way there. For the same reason the
//! laptop already has the packages that the guide installs with apt.

mod laptop;

use std::fs;
use std::process::Command;

use anyhow::{Context, ensure};
use netlab::Process;
use node::control::status::{MachineEntry, Status};

use super::guide::{TIMEOUT, output};
use crate::repository::manual::block_with;
use crate::repository::packages::{make_packages, program};
use laptop::Laptop;
use testkit::cluster::assets::RootKind;
use testkit::cluster::{Boot, Cluster, STEP_DEADLINE};
use testkit::eventually;

/// The command for a `.deb`, from the table in `docs/01-getting-started/02-install.md`.
const INSTALL: &str = "sudo apt-get install ./bootfabric_*.deb";
const FABRIC_DIRECTORY: &str = "/var/lib/bootfabric";
/// What `up` prints when machines can boot.
const READY: &str = "Power them on";
/// Prints the MAC address of a machine, as an argument of ssh.
const PRINT_MAC: &str = "'cat /sys/class/net/e*/address'";

#[test]
#[ignore = "verify: only a whole Debian runs the package beside NetworkManager, ufw and the user's ssh"]
fn a_laptop_with_network_manager_and_ufw_follows_the_first_boot_guide_and_stays_online() -> anyhow::Result<()>
{
    let Some(cluster) = Cluster::in_test(&program(), "first-boot", RootKind::Debian, Boot::Bios)? else {
        return Ok(());
    };
    let laptop = Laptop::boot(&cluster)?;
    laptop.stays_online(|| {
        install(&cluster, &laptop)?;
        laptop.run(&block("bootfabric init"))?;
        build_image(&cluster, &laptop)?;
        let up = start_node(&laptop)?;
        let machine = boot_machine(&cluster, &laptop).with_context(|| up.describe())?;
        log_in_by_address(&laptop, &machine)?;
        log_in_by_name(&laptop, &machine)?;
        gets_no_lease(&laptop)?;
        stop_node(&laptop, &up)
    })
}

/// Returns the guide's first block that contains `words`.
fn block(words: &str) -> String {
    block_with("docs/01-getting-started/01-first-boot.md", words)
}

/// Returns the guide's first command that contains `words`, without its comment.
fn command(words: &str) -> anyhow::Result<String> {
    let block = block(words);
    let line = block.lines().find(|line| line.contains(words)).context("no such line")?;
    Ok(line.split_once(" #").map_or(line, |(command, _)| command).trim().to_owned())
}

/// Replaces one of the guide's examples with the user's own value.
fn fill_in(text: &str, example: &str, own: &str) -> anyhow::Result<String> {
    ensure!(text.contains(example), "the guide no longer has `{example}` in: {text}");
    Ok(text.replace(example, own))
}

fn install(cluster: &Cluster, laptop: &Laptop<'_>) -> anyhow::Result<()> {
    ensure!(
        include_str!("../../../docs/01-getting-started/02-install.md").contains(INSTALL),
        "the guide has another command"
    );
    let packages = cluster.lab().directory().join("packages");
    make_packages(&packages, "1");
    laptop.upload(&packages, "~")?;
    laptop.run(INSTALL).map(drop)
}

fn build_image(cluster: &Cluster, laptop: &Laptop<'_>) -> anyhow::Result<()> {
    let key = laptop.run("ssh-keygen -q -t ed25519 -N '' -f ~/.ssh/id_ed25519; cat ~/.ssh/id_ed25519.pub")?;
    let recipe = fill_in(&block("authorized_keys"), "ssh-ed25519 AAAA… you@laptop", &key)?;
    let directory = cluster.lab().directory();
    fs::write(directory.join("base.toml"), recipe)?;
    laptop.run(&command("apt-get install")?)?;

    let fabric = directory.join("fabric");
    laptop.download(FABRIC_DIRECTORY, &fabric)?;
    let script = fill_in(&command("bootfabric image build")?, "sudo bootfabric", "\"$0\"")?;
    let mut build = Command::new("sh");
    build.args(["-c", &script]).arg(program()).current_dir(directory);
    build.env("BOOTFABRIC_DIR", &fabric).env("BOOTFABRIC_STATE", directory.join("state"));
    println!("{}", output(&mut build)?);
    // The laptop has its files in memory, and does not need the cache.
    fs::remove_dir_all(fabric.join("recipe-cache"))?;
    laptop.upload(&fabric, FABRIC_DIRECTORY)
}

/// Plugs the cable in, starts `up`, and opens the firewall with the command that `up` prints.
fn start_node(laptop: &Laptop<'_>) -> anyhow::Result<Process> {
    laptop.set_cable(true)?;
    let up = laptop.start("up", &block("bootfabric up"))?;
    up.wait_for_log("ufw allow", STEP_DEADLINE)?;
    let manager = laptop.start("network-manager", "sudo journalctl -f -n 0 -o cat -u NetworkManager")?;
    let printed = fs::read_to_string(up.log_path())?;
    ensure!(!printed.contains(READY), "the firewall is still closed:\n{printed}");
    let remedy = printed
        .lines()
        .filter(|line| line.contains("firewall"))
        .flat_map(|line| line.split('`').skip(1).step_by(2))
        .find(|quoted| quoted.contains("ufw allow in on eth1"))
        .with_context(|| format!("`up` names no command for the firewall:\n{printed}"))?;
    let check = laptop.run("if sudo bootfabric status --check; then false; fi")?;
    ensure!(check.contains("firewall"), "{check}");

    laptop.run(remedy)?;
    up.wait_for_log(READY, STEP_DEADLINE)?;

    // NetworkManager removes all addresses each time that DHCP times out: four times, 45 s apart.
    manager.wait_for_log("(eth1): state change: ip-config -> failed", STEP_DEADLINE)?;
    manager.kill()?;
    Ok(up)
}

/// Powers on a bare machine, and returns what `status` says about it when it runs.
fn boot_machine(cluster: &Cluster, laptop: &Laptop<'_>) -> anyhow::Result<MachineEntry> {
    let bare = cluster.power_on_with("bare", None, 2048)?.machine;
    bare.console().wait_for(" login: ", TIMEOUT)?;
    let mac = bare.mac().to_string();
    eventually("the machine to run", TIMEOUT, || {
        let status: Status = serde_json::from_str(&laptop.run("sudo bootfabric status --json")?)?;
        let found = status.machines.into_iter().find(|machine| machine.mac == mac);
        found.filter(|machine| machine.stage == "running").context("it does not run yet")
    })
}

/// Logs in as section 5 says. The user accepts the unknown host key, and forgets it afterwards.
fn log_in_by_address(laptop: &Laptop<'_>, machine: &MachineEntry) -> anyhow::Result<()> {
    let address = machine.address.context("the machine has no address")?.to_string();
    let status = laptop.run(&command("# machines, their addresses")?)?;
    ensure!(status.lines().any(|line| line.contains(&address) && line.contains(&machine.name)), "{status}");
    let ssh = fill_in(&command("ssh root@10.")?, "10.77.0.23", &address)?;
    let printed = laptop.run(&format!(
        "until (: </dev/tcp/{address}/22) 2>/dev/null; do sleep 1; done
         printf '#!/bin/sh\\necho yes\\n' >accept; chmod +x accept
         SSH_ASKPASS=~/accept SSH_ASKPASS_REQUIRE=force {ssh} {PRINT_MAC}
         rm ~/.ssh/known_hosts*"
    ))?;
    ensure!(printed.ends_with(&machine.mac), "{printed}");
    Ok(())
}

/// Logs in as section 6 says. ssh must ask nothing, and print no warning.
fn log_in_by_name(laptop: &Laptop<'_>, machine: &MachineEntry) -> anyhow::Result<()> {
    laptop.run(&block("bootfabric inventory"))?;
    let ssh = fill_in(&command("ssh root@node-")?, "node-3cecef0a1b2c", &machine.name)?;
    let printed = laptop.run(&format!("{ssh} {PRINT_MAC}"))?;
    ensure!(printed == machine.mac, "{printed}");
    Ok(())
}

/// Makes NetworkManager ask for a lease on `eth1` while the machine answers DHCP, as after a replugged cable.
fn gets_no_lease(laptop: &Laptop<'_>) -> anyhow::Result<()> {
    let profile =
        laptop.run("nmcli -g NAME,DEVICE connection | grep ^Wired | grep -v :eth0 | cut -d: -f1")?;
    let attempt = laptop.run(&format!("sudo nmcli connection up '{profile}' || true"))?;
    ensure!(attempt.contains("IP configuration could not be reserved"), "{attempt}");
    let journal = laptop.run("sudo journalctl -o cat -u NetworkManager | grep 'new lease'")?;
    ensure!(journal.contains("(eth0)") && !journal.contains("(eth1)"), "{journal}");
    eventually("the node to serve", TIMEOUT, || laptop.run("sudo bootfabric status --check")).map(drop)
}

/// Stops `up` with the signal of Ctrl-C when the guide allows it, and checks that it leaves no address behind.
fn stop_node(laptop: &Laptop<'_>, up: &Process) -> anyhow::Result<()> {
    up.wait_for_log("the cluster no longer needs this node", STEP_DEADLINE)?;
    // Without a node, the laptop is an ordinary DHCP client. The address of a lease is not permanent.
    let list = "ip -4 -brief address show eth1 permanent";
    ensure!(laptop.run(list)?.contains(" 10.77."), "`up` has no address");
    laptop.run("sudo kill -INT $(pidof bootfabric)")?;
    let ended = up.wait(STEP_DEADLINE)?;
    println!("{}", fs::read_to_string(up.log_path())?);
    ensure!(ended.success(), "{}", up.describe());
    let addresses = laptop.run(list)?;
    ensure!(addresses.is_empty(), "{addresses}");
    Ok(())
}
