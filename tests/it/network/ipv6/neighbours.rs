//! Other hosts, routers and servers on the link: a node changes nothing for them, and names those that stop a boot.

use anyhow::Context;
use netlab::{Event, Host, Process};

use super::dhclient::{self, Class, Dhclient};
use super::frames::Frames;
use super::switch::{Ipv6Switch, addresses};
use testkit::TIMEOUT;
use testkit::link::Node;
use testkit::network::{Network, add_address};
use testkit::parts::run;

#[test]
fn a_host_that_does_not_boot_gets_no_address_route_or_router() -> anyhow::Result<()> {
    // Without IPv4 a node answers more kinds of clients.
    let Some(site) = Ipv6Switch::new("v6-harm", Network::Ipv6, "")? else { return Ok(()) };
    let machine = site.host("machine")?;
    let node = site.up(site.host("origin")?)?;
    let bystander = site.host("bystander")?;
    let client = Dhclient::start(&bystander, Class::Plain)?;
    client.process.wait_for_log("XMT: Solicit", TIMEOUT)?;
    // The node answers this later client, so it has heard the first. What it advertises now must reach no other host.
    dhclient::lease(&machine, Class::Firmware)?;

    assert!(addresses(&bystander)?.is_empty());
    let routes = bystander.namespace().ip(&["-6", "route"])?;
    assert!(routes.lines().all(|route| route.starts_with("fe80::/64")), "{routes}");
    let frames = Frames::of(&site.capture)?;
    frames.some(&format!("eth.src == {} && icmpv6.type == 133", bystander.mac()))?;
    frames.none(&format!(
        "eth.src == {} && eth.dst != {} && (udp.srcport == 547 || icmpv6.type == 134)",
        node.host.mac(),
        machine.mac()
    ))
}

#[test]
fn up_names_a_router_without_the_flag_m_and_a_server_that_takes_boot_clients() -> anyhow::Result<()> {
    let Some(site) = Ipv6Switch::new("v6-rivals", Network::Both, "")? else { return Ok(()) };
    let machine = site.host("machine")?;
    let router = site.host("router")?;
    add_address(&router, router.interface(), "fd5b::1/64".parse()?)?;
    let node = site.up(site.host("origin")?)?;
    dhclient::lease(&machine, Class::Firmware)?;

    let advertiser = dnsmasq(&router, "fd5b::,ra-only")?;
    // dnsmasq answers the solicitation of a new host sooner than it advertises by itself.
    site.host("newcomer")?;
    wait_for_reason(&node, "foreign", &router, "flag M")?;
    advertiser.kill()?;

    dnsmasq(&router, "fd5b::100,fd5b::1ff")?;
    // iPXE takes the first offer, and dhclient the best. So this one must not hear the node.
    let rules = format!(
        "add table inet deaf; add chain inet deaf in {{ type filter hook input priority 0; }}; \
         add rule inet deaf in ether saddr {} udp dport 546 drop",
        node.host.mac()
    );
    run(machine.command("nft").arg(rules));
    let lease = dhclient::lease(&machine, Class::Ipxe)?;
    assert_eq!(lease.address.segments()[0], 0xfd5b, "{lease:?}");
    wait_for_reason(&node, "unanswered", &machine, "another DHCPv6 server")
}

/// Starts dnsmasq with this range.
fn dnsmasq(host: &Host, range: &str) -> anyhow::Result<Process> {
    let leases = host.events_path().with_extension("leases");
    let mut command = host.command("dnsmasq");
    command.args(["-d", "-C", "/dev/null", "--port=0"]).arg(format!("--dhcp-range={range}"));
    command.arg(format!("--dhcp-leasefile={}", leases.display()));
    let process = host.spawn("dnsmasq", &mut command)?;
    process.wait_for_log("fd5b::", TIMEOUT)?;
    Ok(process)
}

/// Waits for a `dhcp` event about `host` whose reason has these `words`.
fn wait_for_reason(node: &Node, stage: &str, host: &Host, words: &str) -> anyhow::Result<()> {
    let mac = host.mac().to_string();
    let is_meant = |event: &Event| {
        event.is("dhcp")
            && event.text("stage") == Some(stage)
            && event.text("mac") == Some(mac.as_str())
            && event.text("reason").is_some_and(|reason| reason.contains(words))
    };
    node.host.events().wait_for(words, TIMEOUT, is_meant).with_context(|| node.process.describe())?;
    Ok(())
}
