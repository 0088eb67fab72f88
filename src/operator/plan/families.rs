//! Refuses a change of IPv4 or IPv6 that would cut running nodes off.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::net::Ipv4Addr;

use anyhow::ensure;
use config::configuration::Configuration;
use derive_more::Display;
use model::families::Prefix;

use crate::plan::{Names, Plan, Planner};
use crate::view::{ClusterView, Node};

/// A note about IPv4 and IPv6.
#[derive(Debug, Clone, Display)]
#[expect(missing_docs, reason = "the text of each note describes it")]
pub enum Note {
    #[display(
        "Note: in a few seconds, running machines give up their IPv4 addresses, and their nodes restart. \
         Connections to those addresses end: `bootfabric inventory` lists the new ones."
    )]
    LoseIpv4,
    #[display("Note: in a few seconds, running machines get their IPv4 addresses, and their nodes restart.")]
    GetIpv4,
    #[display(
        "Note: in a few seconds, the IPv6 addresses of running machines follow the prefixes, and their nodes restart. \
         The machines do not reboot."
    )]
    FollowPrefixes,
    #[display(
        "Warning: this computer reaches no other node, so it cannot check that they keep an address. If machines are \
         running, connect `bootfabric up` to them first."
    )]
    Unchecked,
    #[display(
        "Warning: these machines would be cut off until they reboot, but are marked as off or in repair: {_0}"
    )]
    MarkedAreCutOff(Names),
}

/// Checks a `plan` that may replace the configuration. Returns a note for the time after it is published.
pub(super) fn check(planner: &mut Planner<'_>, plan: &Plan) -> anyhow::Result<Option<Note>> {
    let view = planner.view;
    let Some(after) = &plan.after else { return Ok(None) };
    let now = view.choices().ok().map(|choices| &*choices.configuration);
    let next = &*after.configuration;
    // With IPv4 before and after, every node keeps an address.
    let keeps_ipv4 = next.has_ipv4() && now.is_none_or(Configuration::has_ipv4);
    if !keeps_ipv4 && now.is_none_or(|now| differ(now, next)) {
        check_nodes(planner, next)?;
    }
    Ok(now.filter(|now| differ(now, next)).map(|now| note(now, next)))
}

/// Whether two configurations give some machine other kinds of addresses, or another prefix.
#[must_use]
pub fn differ(one: &Configuration, other: &Configuration) -> bool {
    one.has_ipv4() != other.has_ipv4() || prefixes(one) != prefixes(other)
}

fn prefixes(configuration: &Configuration) -> BTreeSet<(Ipv4Addr, Prefix)> {
    configuration.subnets().filter_map(|subnet| Some((subnet.network.address(), subnet.ipv6?))).collect()
}

fn note(now: &Configuration, next: &Configuration) -> Note {
    match (now.has_ipv4(), next.has_ipv4()) {
        (true, false) => Note::LoseIpv4,
        (false, true) => Note::GetIpv4,
        _ => Note::FollowPrefixes,
    }
}

/// Refuses the configuration `next` if a running node without a mark would keep none of its addresses.
fn check_nodes(planner: &mut Planner<'_>, next: &Configuration) -> anyhow::Result<()> {
    let view = planner.view;
    let Some(local) = view.node.as_ref().filter(|node| !node.peers.is_empty()) else {
        if matches!(view.cluster_view, ClusterView::CutOff | ClusterView::NoNode) {
            planner.note(Note::Unchecked);
        }
        return Ok(());
    };
    let marked = view.machines.iter().filter(|machine| machine.is_excused());
    let marked: HashSet<String> = marked.map(|machine| machine.name.to_ascii_lowercase()).collect();
    let mut cut_off = BTreeMap::<Obstacle, Vec<&str>>::new();
    for node in local.all() {
        if let Some(obstacle) = obstacle(node, next) {
            cut_off.entry(obstacle).or_default().push(&node.name);
        }
    }
    for (obstacle, names) in cut_off {
        let (excused, others): (Vec<_>, Vec<_>) =
            names.into_iter().partition(|name| marked.contains(&name.to_ascii_lowercase()));
        planner.note_all(Names::from_iter(excused).any().map(Note::MarkedAreCutOff));
        ensure!(
            others.is_empty(),
            "nothing was changed, because this would cut off the nodes {}: {}",
            Names::from_iter(others),
            obstacle.remedy()
        );
    }
    Ok(())
}

/// Why a node would be cut off. The operator must remedy the first kind first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Obstacle {
    NoSubnet,
    NoIpv6Yet,
    LosesPrefix,
}

impl Obstacle {
    fn remedy(self) -> &'static str {
        match self {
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

/// Returns why the configuration `next` would cut `node` off; `None` if the node keeps an address.
fn obstacle(node: &Node, next: &Configuration) -> Option<Obstacle> {
    // The node of `restore --peer` may announce no address.
    let number = node.address.filter(|number| !number.is_unspecified())?;
    let keeps_ipv4 = !node.is_ipv6_only && next.has_ipv4();
    let keeps_ipv6 = node.ipv6.is_some() && node.ipv6 == next.families_at(number).ipv6(number);
    if keeps_ipv4 || keeps_ipv6 {
        None
    } else if next.subnet_of(number).is_none() {
        Some(Obstacle::NoSubnet)
    } else if node.ipv6.is_none() {
        Some(Obstacle::NoIpv6Yet)
    } else {
        Some(Obstacle::LosesPrefix)
    }
}

#[cfg(test)]
mod tests {
    use config::configuration::one_text;
    use fabric::trust::Settings;

    use super::*;

    #[test]
    fn every_node_must_keep_one_of_its_addresses() {
        let both = "subnet.'10.77.0.0/22'.ipv6 = 'fd12::/64'";
        let other = "subnet.'10.77.0.0/22'.ipv6 = 'fd13::/64'";
        let only = format!("ipv4 = false\n{both}");
        let only_other = format!("ipv4 = false\n{other}");
        let ipv6 = Some("fd12::a4d:5");
        for (address, ipv6, ipv6_only, next, refusal) in [
            ("10.77.0.5", None, false, both, None),
            ("10.77.0.5", None, false, only.as_str(), Some("Set the prefix first")),
            ("172.20.0.5", None, false, only.as_str(), Some("in no subnet")),
            ("0.0.0.0", None, false, only.as_str(), None),
            ("10.77.0.5", ipv6, false, only.as_str(), None),
            ("10.77.0.5", ipv6, false, other, None),
            ("10.77.0.5", ipv6, false, only_other.as_str(), Some("separate steps")),
            ("10.77.0.5", ipv6, true, both, None),
            ("10.77.0.5", ipv6, true, other, Some("separate steps")),
            ("10.77.0.5", ipv6, true, "", Some("separate steps")),
        ] {
            let node = Node {
                address: address.parse().ok(),
                ipv6: ipv6.map(|text| text.parse().unwrap()),
                is_ipv6_only: ipv6_only,
                ..Node::default()
            };
            let settings = Settings::default_for_bare_switch("test");
            let configuration = Configuration::read(&one_text(next), &settings).unwrap();
            match (obstacle(&node, &configuration), refusal) {
                (Some(obstacle), Some(words)) => {
                    assert!(obstacle.remedy().contains(words), "{next}: {words}");
                }
                (found, _) => assert!(found.is_none() && refusal.is_none(), "{next}: {found:?}"),
            }
        }
    }
}
