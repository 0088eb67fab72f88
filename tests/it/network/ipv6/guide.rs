//! The way of `docs/04-networking/06-ipv6.md`, from its first block to the boot script.

use anyhow::ensure;
use model::families::{Families, Prefix};
use netlab::{Cidr, Host};
use testkit::site::DEADLINE;
use testkit::{TIMEOUT, eventually};

use super::dhclient::{self, Class};
use super::frames::Frames;
use super::switch::{Ipv6Switch, addresses, download, script};
use crate::repository::manual::block_with;

#[test]
fn the_guides_prefix_makes_a_running_node_boot_machines_over_ipv6() -> anyhow::Result<()> {
    let Some(site) = Ipv6Switch::with_init("v6-guide", "")? else { return Ok(()) };
    let node = site.up(site.host("origin")?)?;
    let client = site.host("client")?;
    let later = node.host.events().from_now();
    site.operator.set_configuration(&block_with("docs/04-networking/06-ipv6.md", "ipv6 = \"fd77::/64\""))?;
    later.wait_for_name("node-started", TIMEOUT)?;
    site.wait_for_peers(0)?;
    let prefix: Prefix = "fd77::/64".parse()?;
    let server = prefix.address(node.address);
    let own = addresses(&node.host)?;
    assert_eq!(
        own.iter().map(Cidr::addr).collect::<Vec<_>>(),
        Families::Both(prefix).addresses(node.address)
    );

    let firmware = dhclient::lease(&client, Class::Firmware)?;
    assert_eq!(firmware.url, format!("tftp://[{server}]/snponly.efi"));
    assert_eq!(download(&client, &firmware.url)?, "loader");
    // It has another DUID, as iPXE may.
    let ipxe = dhclient::lease(&client, Class::Ipxe)?;
    assert_eq!(ipxe.address, firmware.address);
    assert_eq!(ipxe.url, format!("http://[{server}]/boot.ipxe"));
    let text = script(&client, &ipxe.url)?;
    let urls: Vec<&str> = text.split_whitespace().filter(|word| word.contains("://")).collect();
    let start = format!("http://[{server}]");
    assert!(!urls.is_empty() && urls.iter().all(|url| url.starts_with(&start)), "{text}");
    let config = site.options(&client, &ipxe.url)?;
    assert_eq!(config.families, Families::Both(prefix));
    assert_eq!(config.address.map(|number| prefix.address(number.addr())), Some(firmware.address));
    check_linux_gets_the_prefix_but_no_router(&client, prefix)?;

    let frames = Frames::of(&site.capture)?;
    frames.none("_ws.malformed")?;
    let from_node = format!("eth.src == {}", node.host.mac());
    frames.none(&format!(
        "{from_node} && ((dhcpv6 && !(udp.checksum.status == 1)) || (icmpv6 && !(icmpv6.checksum.status == 1)))"
    ))?;
    let to_client = format!("{from_node} && eth.dst == {}", client.mac());
    let lease = format!(
        "{to_client} && dhcpv6.iaaddr.ip == {} && dhcpv6.option.type == 59 && dhcpv6 contains \"{}\"",
        firmware.address, firmware.url
    );
    frames.some(&format!("{lease} && dhcpv6.msgtype == 2 && dhcpv6.option_preference == 255"))?;
    frames.some(&format!("{lease} && dhcpv6.msgtype == 7"))?;
    let advertisement = format!(
        "{to_client} && icmpv6.opt.prefix == fd77:: && icmpv6.opt.prefix.flag.l == 1 && icmpv6.opt.prefix.flag.a == 0"
    );
    // The first spares firmware its wait for a router, and the second makes iPXE ask for an address.
    frames.some(&format!(
        "{advertisement} && icmpv6.nd.ra.flag.m == 0 && icmpv6.nd.ra.router_lifetime == 30"
    ))?;
    frames
        .some(&format!("{advertisement} && icmpv6.nd.ra.flag.m == 1 && icmpv6.nd.ra.router_lifetime == 0"))?;

    node.process.terminate()?;
    node.process.wait(TIMEOUT)?;
    assert!(addresses(&node.host)?.is_empty(), "`up` has left an address");
    Ok(())
}

/// Restarts the link of a machine that has just booted. Linux then forgets its routes, and solicits routers.
fn check_linux_gets_the_prefix_but_no_router(host: &Host, prefix: Prefix) -> anyhow::Result<()> {
    for state in ["down", "up"] {
        host.namespace().ip(&["link", "set", host.interface(), state])?;
    }
    let routes = eventually("the machine knows its link", DEADLINE, || {
        let routes = host.namespace().ip(&["-6", "route"])?;
        ensure!(routes.contains(&prefix.to_string()), "it has {routes}");
        Ok(routes)
    })?;
    ensure!(!routes.contains("default"), "it has a router: {routes}");
    ensure!(addresses(host)?.is_empty(), "it has made an address of its own");
    Ok(())
}
