//! A node of the last release, which has no IPv6, in a fabric with both families.

use std::path::Path;

use anyhow::ensure;
use bootfabric::node::config::NodeConfig;
use model::families::Families;

use super::site::{Site, configuration, prefix, script, url_at};
use crate::parts::refused;
use crate::racks::network::Network;
use crate::released::{NEW, last_release};
use crate::storm::harness::eventually;

#[test]
fn a_node_of_the_last_release_serves_only_ipv4_and_keeps_the_fabric_from_leaving_it() -> anyhow::Result<()> {
    let Some(site) = Site::new("v6-mixed", Network::Both, "")? else { return Ok(()) };
    let origin = site.up(site.host("origin")?)?;
    let over_ipv4 = url_at(origin.address, "boot.ipxe");
    let over_ipv6 = url_at(prefix().address(origin.address), "boot.ipxe");
    let host = site.fixed_host("veteran", 1, Network::Ipv4)?;
    // Its first stage does not know the prefix on its kernel line.
    let config = NodeConfig { families: Families::Ipv4, ..site.options(&host, &over_ipv4)? };
    let old = site.start(&last_release()?, host, &config)?;
    let host = site.fixed_host("recruit", 2, Network::Ipv4)?;
    let config = site.options(&host, &over_ipv4)?;
    let machines = [old, site.start(Path::new(NEW), host, &config)?];
    site.wait_for_peers(machines.len())?;
    site.set(&configuration(Network::Both, "second"))?;
    site.wait_for_motd(&machines, "second")?;

    let [old, new] = &machines;
    let client = site.fixed_host("client", 3, Network::Both)?;
    for (url, peer) in
        [(&over_ipv4, url_at(old.address, "")), (&over_ipv6, url_at(prefix().address(new.address), ""))]
    {
        eventually("a script names the peer", || {
            let text = script(&client, url)?;
            ensure!(text.contains(&peer), "it lacks {peer}:\n{text}");
            Ok(())
        })?;
    }
    let text = script(&client, &over_ipv6)?;
    for wrong in [url_at(old.address, ""), url_at(prefix().address(old.address), "")] {
        assert!(!text.contains(&wrong), "{text}");
    }

    let why = refused(&site.try_set(&configuration(Network::Ipv6, "third"))?);
    assert!(why.contains("veteran") && !why.contains("recruit"), "{why}");
    Ok(())
}
