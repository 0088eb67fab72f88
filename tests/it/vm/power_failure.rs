//! After a power failure, an installed machine starts before the site's pair of Kea servers.

use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Command;

use anyhow::ensure;
use netlab::Mac;
use serde_json::json;

use crate::repository::manual::block_with;
use testkit::cluster::assets::RootKind;
use testkit::cluster::{BOOT_DEADLINE, Boot, Cluster};
use testkit::link::is_probe;
use testkit::site_servers::{in_pair, kea, radvd};
use testkit::{eventually, this_program};

const INSTALLED: Mac = Mac([0x52, 0x54, 0, 0x51, 0x7e, 1]);
const BARE: Mac = Mac([0x52, 0x54, 0, 0x51, 0x7e, 2]);
const PAIR: [Ipv4Addr; 2] = [Ipv4Addr::new(10, 77, 0, 2), Ipv4Addr::new(10, 77, 0, 3)];
/// An address that only the site's router leads to.
const OUTSIDE: &str = "203.0.113.1";

#[test]
#[ignore = "soak: a start from a disk, and a boot by firmware that waits for Kea"]
fn machines_wait_for_kea_when_an_installed_one_starts_first() -> anyhow::Result<()> {
    let Some(cluster) =
        Cluster::in_test(Path::new(this_program()), "kea-pair", RootKind::Busybox, Boot::Bios)?
    else {
        return Ok(());
    };
    let home = cluster.make_disk_home("operator", "")?;
    let of_guide = block_with("docs/04-networking/01-basics.md", "dhcp = \"site\"");
    let machines =
        format!("[node.a]\nmac = '{INSTALLED}'\naddress = '10.77.0.11'\n[node.b]\nmac = '{BARE}'\n");
    let file = home.with_file_name("cluster.toml");
    fs::write(&file, of_guide + &machines)?;
    let mut set = Command::new(this_program());
    set.args(["config", "set", "--yes"]).arg(&file).arg("--fabric").arg(&home);
    ensure!(set.arg("--state").arg(home.join("no-node")).status()?.success(), "`config set` has failed");
    let disk = cluster.lab().directory().join("a.disk");
    super::disk::install(cluster.program(), &home, &disk)?;

    let installed = cluster.power_on_with_disk("a", INSTALLED, &disk)?;
    installed.booted(cluster.root())?;
    installed.started()?;
    let bare = cluster.power_on("b", Some(BARE))?;
    let has_boot_offer =
        || cluster.capture().trace().ok()?.dhcp_of(BARE).find(|message| message.op == 2).map(drop);
    eventually("the installed machine offers a boot file", BOOT_DEADLINE, has_boot_offer)?;

    let subnet = json!({
        "id": 1,
        "subnet": "10.77.0.0/22",
        "pools": [{"pool": "10.77.2.1-10.77.2.1"}],
        "option-data": [{"name": "routers", "data": PAIR[1]}],
        "reservations": [{"hw-address": INSTALLED.to_string(), "ip-address": "10.77.0.11"}],
    });
    let mut hosts = Vec::new();
    for (role, address) in ["primary", "standby"].into_iter().zip(PAIR) {
        let host = cluster.lab().host_at(role, format!("{address}/22").parse()?, cluster.switch())?;
        kea(&host, in_pair(json!({"subnet4": [subnet]}), role, PAIR)?)?;
        hosts.push(host);
    }
    let router = &hosts[1];
    router.namespace().ip(&["address", "add", OUTSIDE, "dev", "lo"])?;
    radvd(router, "2001:db8:1::/64")?;

    bare.booted(cluster.root())?;
    for (machine, address) in [(&installed, "10.77.0.11"), (&bare, "10.77.2.1")] {
        let is_of_site = |event: &netlab::Event| event.is("leased") && event.text("address") == Some(address);
        machine.events().wait_for("a lease of Kea", BOOT_DEADLINE, is_of_site)?;
        let ping = ["ping", "-c", "1", "-W", "1", "-I", OUTSIDE, address];
        let answers = || router.command("busybox").args(ping).output().ok()?.status.success().then_some(());
        eventually("an answer through the site's router", BOOT_DEADLINE, answers)?;
    }
    for reply in
        cluster.capture().trace()?.dhcp.iter().filter(|message| message.op == 2 && !is_probe(message))
    {
        let is_of_site = reply.server_id().is_some_and(|server| PAIR.contains(&server));
        ensure!(is_of_site || reply.yiaddr.is_unspecified(), "a node has sent {reply:?}");
    }
    Ok(())
}
