//! `loaders` with a file that only one node has in `up --files`.

use std::collections::BTreeSet;
use std::fs;
use std::net::Ipv4Addr;

use anyhow::Context;
use netlab::wait_until;

use super::configure;
use crate::dhcp_lab::{CLIENTS, Farm, Link, PATIENCE, PXE_CLIENT, RETRY, put_image};
use crate::page::explain::IPXE;
use crate::released::NEW;
use crate::released::operator::{ORIGIN, Operator};

#[test]
fn a_node_names_the_node_that_has_a_file_and_offers_none_that_nobody_has() -> anyhow::Result<()> {
    let Some(link) = Link::new("own-files")? else { return Ok(()) };
    let operator = Operator::new(NEW, link.lab.directory().join("operator"))?;
    let (home, files) = (operator.path("home"), operator.path("files"));
    operator.done("init")?;
    put_image(&home)?;
    configure(&operator, "all.loaders = {bios-ipxe = 'http:test.ipxe?a=b', uefi-pxe-7 = 'tftp:test.efi'}")?;
    fs::create_dir(&files)?;
    ["test.ipxe", "test.efi"].iter().try_for_each(|name| fs::write(files.join(name), name))?;
    let first = link.start("first", 1, &home, &["--files", files.to_str().unwrap()])?;
    let _other = link.start("other", 2, &home, &["--peer", "10.77.0.1"])?;
    let farm = Farm::new(&link.host("clients", CLIENTS)?)?;
    // Waits until so many nodes answer, and all offer the same.
    let expect = |options: &[u8], nodes: usize, server: Ipv4Addr, file: &str| {
        let offers = || {
            (1..=32).for_each(|n| farm.send(n, 1, Ipv4Addr::UNSPECIFIED, options).unwrap());
            farm.within(RETRY / 2).map(|it| (it.server_id(), it.siaddr, it.file)).collect::<BTreeSet<_>>()
        };
        let agree = || {
            Some(offers())
                .filter(|all| all.len() == nodes && all.iter().all(|it| it.1 == server && it.2 == file))
        };
        wait_until(file, PATIENCE, agree).with_context(|| format!("{:?}", offers())).map(drop)
    };
    expect(IPXE, 2, ORIGIN, "http://10.77.0.1/test.ipxe?a=b")?;
    expect(&PXE_CLIENT, 2, ORIGIN, "test.efi")?;
    fs::remove_file(files.join("test.efi"))?;
    expect(&PXE_CLIENT, 2, Ipv4Addr::UNSPECIFIED, "")?;
    first.process.kill()?;
    expect(IPXE, 1, Ipv4Addr::UNSPECIFIED, "")
}
