//! systemd-networkd as a DHCP client of the nodes, and on a machine that the fabric booted.

use std::net::Ipv4Addr;

use anyhow::{Context, ensure};
use config::network::links;
use netlab::pcap::DhcpKind;
use netlab::{Host, Process};

use testkit::TIMEOUT;
use testkit::eventually;
use testkit::link::*;

/// Runs networkd with its own `/run`, which holds the configuration file `$1`.
/// Because `/sys` is read-only, networkd does not wait for udev.
const RUN: &str = r#"set -e
mount -o remount,bind,ro /sys
mount -t tmpfs tmpfs /run
mkdir -p /run/systemd/network /run/systemd/netif
chown systemd-network: /run/systemd/netif
printf '%s' "$1" >/run/systemd/network/10-test.network
SYSTEMD_LOG_LEVEL=debug SYSTEMD_LOG_TARGET=console exec /lib/systemd/systemd-networkd
"#;

/// Starts networkd on `host` with this configuration.
fn networkd(host: &Host, file: &str) -> anyhow::Result<Process> {
    let mut unshare = host.command("unshare");
    unshare.args(["--mount", "sh", "-c", RUN, "networkd", file]);
    Ok(host.spawn("networkd", &mut unshare)?)
}

#[test]
fn networkd_gets_an_address_and_the_router_of_its_subnet() -> anyhow::Result<()> {
    let Some(link) = Link::new("networkd")? else { return Ok(()) };
    let operator = link.operator_with_image("")?;
    let node = operator.up(&link, "node", 1)?;
    operator.set_configuration("[subnet.'10.77.0.0/22']\nrouters = '10.77.0.1'\n")?;
    node.host.events().wait_for_name("machines-set", TIMEOUT)?;

    let host = link.bare_host("client")?;
    let client = networkd(&host, "[Match]\nName=eth0\n\n[Network]\nDHCP=ipv4\nLinkLocalAddressing=no\n")?;
    let leased = || {
        let trace = link.capture.trace().ok()?;
        trace.dhcp_of(host.mac()).find(|seen| seen.kind == DhcpKind::Ack).map(|seen| seen.yiaddr)
    };
    let address = eventually("an ACK", TIMEOUT, leased).with_context(|| client.describe())?;
    let shows = |args: &[&str], text: &str| {
        eventually(text, TIMEOUT, || host.namespace().ip(args).ok()?.contains(text).then_some(()))
            .with_context(|| client.describe())
    };
    shows(&["address", "show", "dev", "eth0"], &format!("inet {address}/22 "))?;
    shows(&["route", "show", "default"], "default via 10.77.0.1 dev eth0 proto dhcp")?;
    let trace = link.capture.trace()?;
    let kinds: Vec<_> = trace.dhcp_of(host.mac()).map(|seen| seen.kind).collect();
    assert_eq!(kinds, [DhcpKind::Discover, DhcpKind::Offer, DhcpKind::Request, DhcpKind::Ack]);
    assert!(address != Ipv4Addr::new(10, 77, 0, 1) && client.is_running());
    Ok(())
}

#[test]
fn networkd_leaves_address_and_router_of_a_booted_machine_alone() -> anyhow::Result<()> {
    let Some(link) = Link::new("unmanaged")? else { return Ok(()) };
    let host = link.host("machine", "10.88.0.9/24")?;
    // The first stage sets this route.
    host.namespace()
        .ip(&Vec::from_iter("route add default via 10.88.0.1 dev eth0 proto boot onlink".split(' ')))?;
    let looks = || -> anyhow::Result<_> {
        Ok((
            host.namespace().ip(&["-4", "address", "show", "dev", "eth0"])?,
            host.namespace().ip(&["route"])?,
        ))
    };
    let before = looks()?;
    let process = networkd(&host, "[Match]\nName=eth0\n\n[Link]\nUnmanaged=yes\n")?;
    process.wait_for_log("eth0: State changed: initialized -> unmanaged", TIMEOUT)?;
    assert_eq!(looks()?, before);
    process.terminate()?;
    process.wait(TIMEOUT)?;
    assert_eq!(looks()?, before, "nothing changes when it ends");
    Ok(())
}

#[test]
fn the_boot_waits_for_interfaces_that_the_image_s_own_files_manage_and_for_no_others() -> anyhow::Result<()> {
    let Some(link) = Link::new("wait-online")? else { return Ok(()) };
    let run = tempfile::tempdir()?;
    machine::network::managers::write(run.path(), &[("eth0".into(), links::Link::port())].into())?;
    let drop_in = run.path().join("systemd/system/systemd-networkd-wait-online.service.d/10-bootfabric.conf");
    let drop_in = std::fs::read_to_string(drop_in)?;
    let line = drop_in.rsplit_once("ExecStart=-").context("no command that may fail")?.1;
    let words = shlex::split(line).context("unbalanced quotes")?;
    for (name, file, is_managed) in [
        ("plain", "[Match]\nName=eth0\n[Link]\nUnmanaged=yes\n", false),
        ("own", "[Match]\nName=own\n[Network]\nAddress=192.0.2.1/24\nLinkLocalAddressing=no\n", true),
    ] {
        let host = link.bare_host(name)?;
        host.namespace().ip(&["link", "add", "own", "type", "veth", "peer", "name", "cable"])?;
        let process = networkd(&host, file)?;
        process.wait_for_log("Enumeration completed", TIMEOUT)?;
        let mut enter = host.command("nsenter");
        enter.arg(format!("--mount=/proc/{}/ns/mnt", process.pid())).args(&words);
        let waiter = host.spawn("wait-online", enter.env("SYSTEMD_LOG_LEVEL", "debug"))?;
        if is_managed {
            waiter.wait_for_log("own: link is being processed by networkd", TIMEOUT)?;
            assert!(waiter.is_running());
            host.namespace().ip(&["link", "set", "cable", "up"])?;
        }
        ensure!(waiter.wait(TIMEOUT)?.success(), "{}", waiter.describe());
    }
    Ok(())
}
