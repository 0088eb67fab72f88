//! Machines stop on purpose at each stage, and `explain` names the stage and the cause on every node.

use std::net::Ipv4Addr;
use std::time::Instant;

use anyhow::{Context, ensure};
use netlab::Host;
use netlab::pcap::DhcpKind;
use serde_json::Value;

use super::get_with;
use testkit::TIMEOUT;
use testkit::cluster::assets::RootKind;
use testkit::cluster::{BOOT_DEADLINE, Boot, Cluster};
use testkit::link::*;
use testkit::operator::Operator;
use testkit::{eventually, this_program};

/// The options of iPXE on a BIOS: vendor class, architecture, user class, and that it can use HTTP.
pub(crate) const IPXE: &[u8] =
    b"\x3c\x20PXEClient:Arch:00000:UNDI:002001\x5d\x02\x00\x00\x4d\x04iPXE\xaf\x03\x13\x01\x01";

/// Lets client `n` ask for an address. It takes the offer only if it `requests`.
fn dhcp(farm: &Farm, n: u8, options: &[u8], requests: bool) -> anyhow::Result<Offer> {
    let end = Instant::now() + TIMEOUT;
    farm.send(n, 1, Ipv4Addr::UNSPECIFIED, options)?;
    loop {
        let message = farm.next(end).context("no answer")?;
        let Some(server) = message.server_id().filter(|_| message.xid.to_be_bytes()[3] == n) else {
            continue;
        };
        let offer = Offer { address: message.yiaddr, server };
        if message.kind == DhcpKind::Ack || !requests {
            return Ok(offer);
        }
        let chosen = [&[54, 4][..], &server.octets(), &[50, 4], &offer.address.octets()].concat();
        farm.send(n, 3, Ipv4Addr::UNSPECIFIED, &[options, &chosen].concat())?;
    }
}

/// Boots client `n` until it has an address, and lets it request `files`.
pub(crate) fn boot(link: &Link, farm: &Farm, n: u8, options: &[u8], files: &[&str]) -> anyhow::Result<Host> {
    let lease = dhcp(farm, n, options, true)?;
    let host = link.host(&format!("c{n}"), &format!("{}/22", lease.address))?;
    for file in files {
        get_with(&host, (lease.server, 80), file, None)?;
    }
    Ok(host)
}

#[test]
fn every_node_explains_where_a_machine_has_stopped() -> anyhow::Result<()> {
    let Some(link) = Link::new("explain")? else { return Ok(()) };
    let home = link.make_home("explain", POOL)?;
    let files = link.lab.directory().join("files");
    std::fs::create_dir(&files)?;
    std::fs::write(files.join("snponly.efi"), "a loader")?;
    let more = ["--peer", "10.77.0.1", "--files", files.to_str().context("a path")?];
    let nodes = [link.start("node1", 1, &home, &more)?, link.start("node2", 2, &home, &more)?];
    eventually("the nodes know each other", TIMEOUT, || {
        nodes.iter().all(|node| responders(node).is_ok_and(|count| count == 1)).then_some(())
    })?;
    let release = status(&nodes[0])?["release"]["id"].as_str().context("no release")?.to_owned();
    let kernel = format!("/boot/{release}/kernel");
    let first_stage = format!("/boot/{release}/first-stage");
    let farm = Farm::new(&link.host("clients", CLIENTS)?)?;

    let uefi = &PXE_CLIENT[..];
    let script = "/boot.ipxe";
    let admission = "/report/waiting/waits%20to%20be%20admitted,%20its%20id%20is%203f9c";
    let log: Vec<String> = (1..=40).map(|number| format!("message {number}")).collect();
    let with_log = format!("/report/mount/no%20init?{}", model::boot_log::query(&log));
    let cases: [(&[u8], &[&str], &str, &str); 11] = [
        (uefi, &[], "loader", "69/udp"),
        (uefi, &["/missing.efi"], "loader", "no loader of the name"),
        (uefi, &["/snponly.efi"], "script", "Secure Boot refused"),
        (IPXE, &[], "script", "80/tcp"),
        (IPXE, &[script], "kernel", "No node has the kernel"),
        (IPXE, &[script, &kernel], "first-stage-file", "does not fit"),
        (IPXE, &[script, &kernel, &first_stage], "first-stage", "no driver"),
        (IPXE, &[&kernel, "/report/memory/900%20MiB%20needed"], "phase:memory", "Reported: 900 MiB needed"),
        (IPXE, &[&kernel, "/report/root/no%20peer"], "phase:root", "No node that is online has this image"),
        (IPXE, &[&kernel, admission], "admission", "sudo bootfabric member admit 3f9c"),
        (IPXE, &[&kernel, &with_log], "phase:mount", "prints all):\n  message 31\n"),
    ];
    let mut expected = vec![(1, "discover", "boot order"), (2, "request", "DHCP snooping")];
    dhcp(&farm, 2, uefi, false)?;
    for (n, (options, files, gap, text)) in (3..).zip(cases) {
        boot(&link, &farm, n, options, files)?;
        expected.push((n, gap, text));
    }
    let users = [Operator::beside(&nodes[0])?, Operator::beside(&nodes[1])?];
    for (n, gap, text) in expected {
        let mac = format!("02-BF-00-00-00-{n:02X}");
        for user in &users {
            user.wait(&format!("explain {mac}"), |explained| explained["gap"] == gap)?;
            let messages = user.wait_for_text(&format!("explain {mac}"), &[text])?;
            ensure!(n == 1 || messages.contains("Its last step was "), "{messages}");
        }
    }
    for user in &users {
        ensure!(user.printed("explain 02:bf:00:00:00:0d --log")? == log.join("\n") + "\n");
        ensure!(user.printed("explain 02:bf:00:00:00:0a --log").is_err());
    }
    insta::assert_snapshot!("unknown_machine", users[0].transcript("explain nobody"));
    Ok(())
}

#[test]
#[ignore = "soak: boots a virtual machine"]
fn a_real_machine_is_followed_through_its_boot_and_names_its_sources() -> anyhow::Result<()> {
    let program = this_program().as_ref();
    let Some(cluster) = Cluster::in_test(program, "followed", RootKind::Busybox, Boot::Bios)? else {
        return Ok(());
    };
    let origin = cluster.start_host("origin", cluster.make_home("origin")?, &[])?;
    let _machine = cluster.power_on_with("a", Some(netlab::Mac([0x52, 0x54, 0, 0, 0, 0x0a])), 800)?;
    let mut gaps = Vec::new();
    let explained = eventually("the machine runs", BOOT_DEADLINE, || {
        let target = "/fleet.json?machine=52:54:00:00:00:0a";
        let explained = get_with(&origin.host, (origin.node.address, 80), target, None).ok()?.json().ok()?;
        let now = format!("{} {}", explained["machine"]["state"], explained["gap"]).replace('"', "");
        gaps.extend((gaps.last() != Some(&now)).then_some(now));
        (explained["machine"]["state"] == "running" && explained["sources"] != Value::Array(Vec::new()))
            .then_some(explained)
    });
    let explained = explained.with_context(|| format!("{gaps:?}"))?;
    println!("{gaps:?}");
    ensure!(explained["sources"] == serde_json::json!([["origin", 100]]), "{explained}");
    ensure!(gaps.contains(&"booting first-stage".to_owned()), "{gaps:?}");
    ensure!(!gaps.iter().any(|gap| gap.starts_with("failed") || gap.starts_with("down")), "{gaps:?}");
    Ok(())
}
