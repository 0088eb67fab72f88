//! `loaders` with a file that only one node has in `up --files`.

use std::collections::BTreeSet;
use std::fs;
use std::net::Ipv4Addr;

use anyhow::Context;
use serde_json::Value;

use super::N7;
use crate::network::page::explain::{IPXE, boot};
use testkit::link::{CLIENTS, Farm, Link, PXE_CLIENT, RETRY};
use testkit::operator::ORIGIN;
use testkit::{TIMEOUT, eventually};

/// The DHCP options of a BIOS: its class and its architecture.
const BIOS: &[u8] = b"\x3c\x14PXEClient:Arch:00000\x5d\x02\0\0";

#[test]
fn a_node_names_the_node_that_has_a_file_and_offers_none_that_nobody_has() -> anyhow::Result<()> {
    let Some(link) = Link::new("own-files")? else { return Ok(()) };
    let operator = link.operator_with_image("")?;
    let home = operator.path("home");
    let files = operator.path("files");
    operator.set_configuration(
        "all.loaders = {bios-ipxe = 'http:test.ipxe?a=b', uefi-pxe-7 = 'tftp:test.efi'}",
    )?;
    fs::create_dir(&files)?;
    ["test.ipxe", "test.efi"].iter().try_for_each(|name| fs::write(files.join(name), name))?;
    let first = link.start("first", 1, &home, &["--files", files.to_str().unwrap()])?;
    let _other = link.start("other", 2, &home, &["--peer", "10.77.0.1"])?;
    let farm = Farm::new(&link.host("clients", CLIENTS)?)?;
    // Waits until so many nodes answer, and all offer the same.
    let expect = |options: &[u8], nodes: usize, server: Ipv4Addr, file: &str| {
        let offers = || {
            (1..=32).for_each(|n| farm.send(n, 1, Ipv4Addr::UNSPECIFIED, options).unwrap());
            farm.within(RETRY / 2)
                .map(|reply| (reply.server_id(), reply.siaddr, reply.file))
                .collect::<BTreeSet<_>>()
        };
        let agree = || {
            Some(offers()).filter(|all| {
                all.len() == nodes && all.iter().all(|reply| reply.1 == server && reply.2 == file)
            })
        };
        eventually(file, TIMEOUT, agree).with_context(|| format!("{:?}", offers())).map(drop)
    };
    expect(IPXE, 2, ORIGIN, "http://10.77.0.1/test.ipxe?a=b")?;
    expect(&PXE_CLIENT, 2, ORIGIN, "test.efi")?;
    fs::remove_file(files.join("test.efi"))?;
    expect(&PXE_CLIENT, 2, Ipv4Addr::UNSPECIFIED, "")?;
    first.process.kill()?;
    expect(IPXE, 1, Ipv4Addr::UNSPECIFIED, "")
}

#[test]
fn a_tree_below_boot_is_served_and_explain_names_the_file_that_it_lacks() -> anyhow::Result<()> {
    let Some(link) = Link::new("own-tree")? else { return Ok(()) };
    let operator = link.operator_with_image("")?;
    let grub = operator.path("files/boot/grub");
    fs::create_dir_all(grub.join("i386-pc"))?;
    for name in ["i386-pc/core.0", "i386-pc/normal.mod", "grub.cfg"] {
        fs::write(grub.join(name), name)?;
    }
    operator.set_configuration(&format!(
        "node.n7.mac = '{N7}'\nall.loaders.bios-pxe = 'tftp:boot/grub/i386-pc/core.0'"
    ))?;
    let files = operator.path("files").display().to_string();
    let _node = link.start("first", 1, &operator.path("home"), &["--files", &files])?;
    let n7 = boot(&link, &Farm::new(&link.host("clients", CLIENTS)?)?, 7, BIOS, &[])?;
    let load = |name: &str| {
        let mut curl = n7.command("curl");
        curl.args(["-s", &format!("tftp://{ORIGIN}/boot/grub/{name}")]).output().unwrap().stdout
    };
    for name in ["i386-pc/core.0", "i386-pc/normal.mod", "grub.cfg"] {
        assert_eq!(load(name), name.as_bytes());
    }
    for name in ["vmlinuz", "i386-pc/command.lst", "grub.cfg-01-02-bf-00-00-00-07"] {
        assert!(load(name).is_empty());
    }
    let names_file = |explained: &Value| explained["causes"].to_string().contains("`boot/grub/vmlinuz`");
    let explained = link.operator("first.own")?.wait("explain n7", names_file)?;
    assert_eq!(explained["machine"]["state"], "foreign");
    Ok(())
}
