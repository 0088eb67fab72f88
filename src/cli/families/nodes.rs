//! The rule for a change of IPv4 or IPv6: every running node must keep one of the addresses that it has now.

use compact::SortedMap;
use config::configuration::Configuration;
use config::configuration::names::fold;
use model::families::FIRST_EDITION;
use model::text::Printable;
use node::control::status::families::Addresses;
use serde::Deserialize;

use crate::cli::excused::Excused;

/// The running nodes in a status.
#[derive(Debug, Deserialize)]
pub(super) struct Nodes {
    #[serde(flatten)]
    own: Node,
    peers: Vec<Node>,
}

#[derive(Debug, Deserialize)]
struct Node {
    name: String,
    #[serde(default)]
    edition: u32,
    #[serde(flatten)]
    addresses: Addresses,
}

/// Why a node would be cut off. The operator must remedy the first kind first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Obstacle {
    TooOld,
    NoSubnet,
    NoIpv6Yet,
    LosesPrefix,
}

impl Obstacle {
    fn remedy(self) -> &'static str {
        match self {
            Self::TooOld => {
                "their bootfabric is too old for IPv6. Upgrade them first (docs/guide/upgrades.md)"
            }
            Self::NoSubnet => {
                "they are in no subnet of the configuration. Add their subnet with a prefix, or stop them"
            }
            Self::NoIpv6Yet => {
                "they have no IPv6 address yet. Set the prefix first, and wait until `bootfabric config status --wait` \
                 ends. Then set `ipv4 = false`"
            }
            Self::LosesPrefix => {
                "they would keep none of their addresses. Change `ipv4` and a prefix in separate steps, and a prefix \
                 only while the fabric has IPv4. After each step, wait until `bootfabric config status --wait` ends"
            }
        }
    }
}

impl Nodes {
    /// Refuses the configuration `next` if a node that is not `excused` would keep none of its addresses.
    pub(super) fn check(&self, next: &Configuration, excused: &Excused) -> anyhow::Result<()> {
        let mut cut_off = SortedMap::<Obstacle, Vec<&str>>::new();
        for node in self.peers.iter().chain([&self.own]) {
            if let Some(obstacle) = node.obstacle(next) {
                cut_off.entry(obstacle).or_default().push(&node.name);
            }
        }
        for (obstacle, names) in cut_off {
            let names = fold(excused.sift(names, "would be cut off until they reboot"));
            anyhow::ensure!(
                names.is_empty(),
                "nothing was changed, because this would cut off the nodes {}: {}",
                Printable::line(&names),
                obstacle.remedy()
            );
        }
        Ok(())
    }
}

impl Node {
    fn obstacle(&self, next: &Configuration) -> Option<Obstacle> {
        let Addresses { number, ipv6, ipv6_only } = self.addresses;
        // The node of `restore --peer` may announce no address.
        let number = number.filter(|number| !number.is_unspecified())?;
        let keeps_ipv4 = !ipv6_only && next.has_ipv4();
        let keeps_ipv6 = ipv6.is_some() && ipv6 == next.families_at(number).ipv6(number);
        if keeps_ipv4 || keeps_ipv6 {
            None
        } else if self.edition < FIRST_EDITION {
            Some(Obstacle::TooOld)
        } else if next.subnet_of(number).is_none() {
            Some(Obstacle::NoSubnet)
        } else if ipv6.is_none() {
            Some(Obstacle::NoIpv6Yet)
        } else {
            Some(Obstacle::LosesPrefix)
        }
    }
}

#[cfg(test)]
mod tests {
    use config::configuration::one_text;
    use fabric::trust::Settings;
    use serde_json::json;

    use super::*;

    #[test]
    fn every_node_must_keep_one_of_its_addresses() {
        let both = "subnet.'10.77.0.0/22'.ipv6 = 'fd12::/64'";
        let other = "subnet.'10.77.0.0/22'.ipv6 = 'fd13::/64'";
        let only = format!("ipv4 = false\n{both}");
        let only_other = format!("ipv4 = false\n{other}");
        let ipv6 = Some("fd12::a4d:5");
        for (edition, address, ipv6, ipv6_only, next, refusal) in [
            (FIRST_EDITION - 1, "10.77.0.5", None, false, both, None),
            (FIRST_EDITION - 1, "10.77.0.5", None, false, only.as_str(), Some("too old")),
            (FIRST_EDITION, "10.77.0.5", None, false, only.as_str(), Some("Set the prefix first")),
            (FIRST_EDITION, "172.20.0.5", None, false, only.as_str(), Some("in no subnet")),
            (FIRST_EDITION, "0.0.0.0", None, false, only.as_str(), None),
            (FIRST_EDITION, "10.77.0.5", ipv6, false, only.as_str(), None),
            (FIRST_EDITION, "10.77.0.5", ipv6, false, other, None),
            (FIRST_EDITION, "10.77.0.5", ipv6, false, only_other.as_str(), Some("separate steps")),
            (FIRST_EDITION, "10.77.0.5", ipv6, true, both, None),
            (FIRST_EDITION, "10.77.0.5", ipv6, true, other, Some("separate steps")),
            (FIRST_EDITION, "10.77.0.5", ipv6, true, "", Some("separate steps")),
        ] {
            let peer = json!({"name": "n1", "edition": edition, "address": address, "ipv6": ipv6, "ipv6_only": ipv6_only});
            let status = json!({"name": "laptop", "address": null, "peers": [peer]});
            let nodes: Nodes = serde_json::from_value(status).unwrap();
            let configuration =
                Configuration::read(&one_text(next), &Settings::default_for_bare_switch("test"));
            let configuration = configuration.unwrap();
            let in_repair = [("n1", operator::marks::Kind::Repair)].into_iter().collect();
            nodes.check(&configuration, &in_repair).unwrap();
            let error = nodes.check(&configuration, &Excused::default()).err().map(|error| error.to_string());
            match refusal {
                Some(words) => assert!(
                    error.is_some_and(|it| it.contains("n1") && it.contains(words)),
                    "{next}: {words}"
                ),
                None => assert_eq!(error, None, "{next}"),
            }
        }
    }
}
