//! An imitation of U-Boot, which loads iPXE and then falls silent.

use std::net::Ipv4Addr;

use anyhow::ensure;
use netlab::Mac;
use netlab::pcap::DhcpKind;

use testkit::link::{Farm, Link, RETRY, mac};
use testkit::operator::{each, get};
use testkit::{TIMEOUT, eventually};

/// The options of U-Boot's first exchange, and of the one before it loads a UEFI program: architecture, network
/// interface, vendor class.
const FIRST: &[u8] = b"\x5d\x02\x00\x16\x5e\x03\x01\x00\x00\x3c\x0cU-Boot.armv8";
const AS_UEFI: &[u8] = b"\x5d\x02\x00\x0b\x5e\x03\x01\x00\x00\x3c\x20PXEClient:Arch:0000b:UNDI:003000";
const BOARD: Ipv4Addr = Ipv4Addr::new(172, 20, 8, 100);

#[test]
fn explain_names_u_boot_and_nothing_else() -> anyhow::Result<()> {
    let Some(link) = Link::new("u-boot")? else { return Ok(()) };
    let operator =
        link.operator_with_image(&format!("--subnet 172.20.8.0/24 --pool {BOARD}-172.20.8.120"))?;
    let board = Mac(mac(1));
    operator.set_configuration(&format!("node.board = {{mac = '{board}', address = '{BOARD}'}}"))?;
    operator.write("files/ipxe-arm64.efi", "a loader");
    let laptop = link.host("laptop", "172.20.8.2/24")?;
    let up = laptop.spawn("up", &mut operator.command_on(&laptop, "up -i eth0 --files files"))?;
    up.wait_for_log("Power them on", TIMEOUT)?;

    let node = Ipv4Addr::new(172, 20, 8, 2);
    let host = link.bare_host("board")?;
    let farm = Farm::new(&host)?;
    let chosen = [&[54, 4][..], &node.octets(), &[50, 4], &BOARD.octets()].concat();
    for options in [FIRST, AS_UEFI] {
        for (kind, more, answer) in [(1, &[][..], DhcpKind::Offer), (3, &chosen, DhcpKind::Ack)] {
            eventually("the node answers", TIMEOUT, || {
                farm.send(1, kind, Ipv4Addr::UNSPECIFIED, &[more, options].concat()).ok()?;
                farm.within(RETRY).find(|reply| reply.kind == answer)
            })?;
        }
    }
    up.wait_for_log("its firmware is U-Boot", TIMEOUT)?;
    host.add_address(format!("{BOARD}/24").parse()?)?;
    ensure!(get(&host, node, "/ipxe-arm64.efi")?.0 == "200");
    ensure!(get(&host, node, "/dtb/board.dtb")?.0 == "404");

    let explained =
        operator.wait("explain board", |explanation| explanation["machine"]["stage"] == "loader")?;
    let causes: Vec<_> = each(&explained["causes"]).map(|cause| cause["cause"].to_string()).collect();
    ensure!(causes.len() == 1 && causes[0].contains("U-Boot"), "{explained}");
    Ok(())
}
