//! Suggests which unknown hosts (not in the configuration) may really be a listed machine that no node has seen.
//!
//! With a mistyped `mac`, or a cable in another NIC, the machine asks under a MAC address that nobody expects.

use model::units::human_seconds;

use crate::advice::Cause;
use crate::facts::{Facts, MachineStatus};

/// Most hosts that a cause names.
const MAX_NAMED: usize = 5;
const GUESS: &str = "Its `mac` is wrong, or it boots from another NIC.";

/// Adds what the unknown hosts say about an unseen `machine` to its `causes`.
pub(crate) fn add_cause(causes: &mut Vec<Cause>, machine: &MachineStatus, facts: &Facts) {
    if !machine.listed {
        return;
    }
    let hosts = unknown_hosts(machine, facts);
    if !hosts.is_empty() {
        let what = if facts.dhcp.listed_only { "This node has ignored" } else { "Nodes have answered" };
        let cause = format!("{GUESS} {what} these unknown hosts: {}.", hosts.join(", "));
        let remedy = "If it is one of them, correct `mac`, and run `bootfabric config set`. Give another DHCP server the new list too. Then reset the machine.";
        causes.insert(0, Cause { cause, remedy: remedy.to_owned() });
    } else if facts.dhcp.listed_only {
        // The other nodes may have ignored it, and this one forgets such hosts when it restarts.
        let remedy = "Reset it, and repeat this command on a node of its subnet. That node then shows the MAC address.";
        causes.push(Cause { cause: GUESS.to_owned(), remedy: remedy.to_owned() });
    }
}

/// Describes the unknown hosts that have tried to boot.
/// Likely typos of the MAC address of `machine` come first, then the most recent hosts.
fn unknown_hosts(machine: &MachineStatus, facts: &Facts) -> Vec<String> {
    let is_listed = |mac: &str| facts.machines.iter().any(|known| known.listed && known.id == mac);
    let ignored =
        facts.ignored.iter().map(|(mac, age)| (mac.as_str(), *age)).filter(|(mac, _)| !is_listed(mac));
    let is_answered = |host: &&MachineStatus| !facts.dhcp.listed_only && !host.listed && !host.is_operator();
    let answered =
        facts.machines.iter().filter(is_answered).filter_map(|host| Some((host.id.as_str(), host.age?)));
    let mut hosts: Vec<(&str, u64)> = ignored.filter(|_| facts.dhcp.listed_only).chain(answered).collect();
    hosts.sort_by_key(|(mac, age)| (!is_typo(mac, &machine.id), *age));
    hosts.iter().take(MAX_NAMED).map(|(mac, age)| format!("{mac} ({} ago)", human_seconds(*age))).collect()
}

/// Whether two MAC addresses differ in two digits at most.
fn is_typo(one: &str, other: &str) -> bool {
    one.len() == other.len() && one.bytes().zip(other.bytes()).filter(|(a, b)| a != b).count() <= 2
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::facts::DhcpFacts;

    fn causes(facts: &Facts) -> Vec<String> {
        let machine =
            MachineStatus { id: "52:54:00:00:00:71".into(), listed: true, ..MachineStatus::default() };
        let mut causes = vec![Cause { cause: "It is off.".into(), remedy: String::new() }];
        add_cause(&mut causes, &machine, facts);
        causes.into_iter().map(|cause| cause.cause).collect()
    }

    #[test]
    fn a_likely_typo_comes_before_later_hosts_and_before_each_guess() {
        let ignored = vec![("3c:ec:ef:00:00:01".into(), 1), ("52:54:00:00:00:17".into(), 9)];
        let dhcp = DhcpFacts { listed_only: true, ..DhcpFacts::default() };
        let found = causes(&Facts { ignored, dhcp, ..Facts::default() });
        assert!(found[0].ends_with("52:54:00:00:00:17 (9 s ago), 3c:ec:ef:00:00:01 (1 s ago)."), "{found:?}");
        assert_eq!(causes(&Facts { dhcp, ..Facts::default() }), ["It is off.", GUESS]);
    }

    #[test]
    fn nodes_that_answer_everybody_would_have_seen_another_address() {
        assert_eq!(causes(&Facts::default()), ["It is off."]);
        let other =
            MachineStatus { id: "52:54:00:00:00:17".into(), age: Some(3), ..MachineStatus::default() };
        let found = causes(&Facts { machines: vec![other], ..Facts::default() });
        assert!(found[0].contains("answered these unknown hosts: 52:54:00:00:00:17"), "{found:?}");
    }
}
