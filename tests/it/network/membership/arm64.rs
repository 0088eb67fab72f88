//! A second architecture in a fabric whose nodes are not all peers.

use super::members::{Members, address};
use crate::builds::arm64::{ARM, id_of, make_parts};
use crate::network::foreign_images::script;
use testkit::operator::get;
use testkit::this_program;

#[test]
#[ignore = "soak: forty nodes"]
fn each_of_forty_nodes_serves_a_later_release_for_arm64_without_the_first_node() -> anyhow::Result<()> {
    let Some(cluster) = Members::new("arm64", 40)? else { return Ok(()) };
    let mut cluster = cluster.without_multicast()?;
    (2..=40).try_for_each(|number| cluster.boot(number, this_program()))?;
    make_parts(&cluster.operator)?;
    cluster.operator.done(&format!("image build --name test {ARM}"))?;
    let release = id_of(&cluster.operator, "test/arm64")?;
    let client = cluster.hosts[&1].clone();
    let serves = |node| {
        script(&client, node, "02:bf:00:00:00:07&arch=arm64", &release)?;
        assert_eq!(get(&client, node, "/ipxe-arm64.efi")?.1, b"loader", "{node}");
        assert!(get(&client, node, &format!("/boot/{release}/kernel"))?.1.starts_with(b"MZ"), "{node}");
        anyhow::Ok(())
    };
    serves(address(2))?;
    let status = cluster.operator.shown("status --long");
    let images = status.split_once("\nimages (2)").map_or("", |(_, images)| images);
    assert!(images.contains("test 1 aarch64") && images.contains("test 1 x86_64"), "{status}");
    cluster.running.remove(&1).unwrap().kill()?;
    (2..=40).map(address).try_for_each(serves)
}
