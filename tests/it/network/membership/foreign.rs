//! Foreign images in a fabric whose nodes are not all peers.

use anyhow::ensure;

use super::members::{Members, address};
use crate::network::foreign_images::{add_tool, has_tool, path_in, script};
use crate::network::page::explain::{IPXE, boot};
use testkit::link::Farm;
use testkit::operator::get;
use testkit::{TIMEOUT, eventually, this_program};

#[test]
#[ignore = "soak: seventy nodes"]
fn a_foreign_image_outlasts_its_keepers_and_boots_once_from_any_of_seventy_nodes() -> anyhow::Result<()> {
    const MAC: &str = "02:bf:00:00:00:07";
    let Some(cluster) = Members::new("foreign", 70)? else { return Ok(()) };
    let mut cluster = cluster.without_multicast()?;
    let root = add_tool(&cluster.operator)?;
    cluster.operator.set_configuration(&format!("node.n7.mac = '{MAC}'"))?;
    (2..=70).try_for_each(|number| cluster.boot(number, this_program()))?;
    cluster.operator.done("boot once tool n7")?;
    let mut leaves = 1;
    for _ in 0..6 {
        cluster.running.remove(&leaves).unwrap().kill()?;
        let keeps = |number: &u8| cluster.status(*number).is_ok_and(|status| has_tool(&status));
        let keepers = || cluster.running.keys().copied().filter(keeps).collect::<Vec<_>>();
        leaves =
            eventually("two keepers", 2 * TIMEOUT, || Some(keepers()).filter(|found| found.len() == 2))?[0];
    }
    let client = &cluster.hosts[&1];
    let mut last = String::new();
    for node in cluster.running.keys().copied().map(address) {
        last = script(client, node, MAC, "host=n7")?;
        ensure!(get(client, node, path_in(&last, "fetch="))?.1 == root, "{node} sent other bytes");
    }
    let n7 = boot(&cluster.link, &Farm::new(client)?, 7, IPXE, &[])?;
    assert_eq!(get(&n7, address(leaves), path_in(&last, "/started"))?.0, "200");
    cluster
        .running
        .keys()
        .try_for_each(|number| script(client, address(*number), MAC, "bootfabric.release=").map(drop))
}
