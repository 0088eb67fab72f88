//! Drops a share of the frames that arrive at hosts, at random and with nftables. Counts what it has dropped.

use netlab::Host;
use serde_json::Value;

use crate::measure::succeed;

/// The longest Ethernet frame without its checksum.
const FRAME: u32 = 1514;

/// Makes each host lose `percent` of the frames that arrive, independently of the others. Resets the counts.
pub(crate) fn begin(hosts: &[Host], percent: u32) {
    for host in hosts {
        let nic = host.interface();
        // Otherwise TCP passes dozens of segments as one packet, which would be lost together, and less often.
        host.namespace().ip(&["link", "set", "dev", nic, "gso_max_segs", "1"]).unwrap();
        let rules = format!(
            "add table netdev loss; delete table netdev loss; add table netdev loss; \
             add counter netdev loss arrived; add counter netdev loss joined; add counter netdev loss lost; \
             add chain netdev loss in {{ type filter hook ingress device \"{nic}\" priority 0; }}; \
             add rule netdev loss in counter name arrived; \
             add rule netdev loss in meta length > {FRAME} counter name joined; \
             add rule netdev loss in numgen random mod 100 < {percent} counter name lost drop"
        );
        succeed(host.command("nft").arg(rules)).unwrap();
    }
}

/// Returns the percentage of all frames that were lost since [`begin`].
pub(crate) fn counted(hosts: &[Host]) -> f64 {
    let mut arrived = 0;
    let mut lost = 0;
    for host in hosts {
        let listed = succeed(host.command("nft").args(["--json", "list", "counters"])).unwrap();
        let listed: Value = serde_json::from_str(&listed).unwrap();
        let packets = |name: &str| {
            let found =
                listed["nftables"].as_array().unwrap().iter().find(|entry| entry["counter"]["name"] == name);
            found.unwrap()["counter"]["packets"].as_u64().unwrap()
        };
        assert_eq!(packets("joined"), 0, "{} got several frames as one packet", host.name());
        arrived += packets("arrived");
        lost += packets("lost");
    }
    lost as f64 * 100.0 / arrived as f64
}
