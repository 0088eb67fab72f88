//! Removes machines whose hardware was replaced from the status's list of machines. Does no I/O.
//!
//! The last state of a machine stays for days, with the name that it had. While the machine is offline it cannot
//! correct that name, so the configuration decides.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::time::Duration;

use config::configuration::Configuration;
use config::list;
use linux::mac::Mac;
use pxe::dhcp::ClientKey;

use crate::peers::machine_states::KnownState;

/// How long a replaced machine that boots stays in the list, without a name. It may be back from repair.
const BOOTING: Duration = Duration::from_secs(120);

/// Removes the offline machines whose names belong to other hardware, and renames those that have a new name.
///
/// `configured_for` is the age of the configuration. A state older than that does not show that a replaced machine is booting:
/// when the machine's own state is revoked, the old state from the node that last booted it reappears.
pub(super) fn correct(
    states: &mut BTreeMap<Mac, KnownState>,
    configuration: &Configuration,
    configured_for: Duration,
    online: &BTreeSet<Mac>,
) {
    let named: BTreeMap<Mac, &str> =
        configuration.by_hardware().filter_map(|(key, name)| Some((Mac(key.mac()?), name))).collect();
    let listed: HashSet<&str> = configuration.names().collect();
    let by_mac_alone = &named.values().copied().collect::<BTreeSet<&str>>() - &list::machines(configuration);
    // A machine that is listed with its UUID may boot over any port. Its latest state stands for it.
    let mut latest = BTreeMap::<&str, (bool, Duration, Mac)>::new();
    for (mac, known) in &*states {
        if let Some(name) = named.get(mac).or_else(|| listed.get(known.state.name.as_str())) {
            let rank = (!online.contains(mac), known.age, *mac);
            latest.entry(*name).and_modify(|best| *best = rank.min(*best)).or_insert(rank);
        }
    }
    states.retain(|mac, KnownState { state, age, .. }| {
        let name = state.name.as_str();
        if online.contains(mac) {
            true
        } else if let Some(name) = named.get(mac) {
            (*name).clone_into(&mut state.name);
            // NICs that share one IP address are used one at a time, so only the latest one represents the machine.
            let address = |mac: &Mac| configuration.reserved(ClientKey::ethernet(mac.0));
            let other = latest.get(name).map(|(.., latest)| latest).filter(|latest| *latest != mac);
            other.and_then(address).is_none_or(|shared| address(mac) != Some(shared))
        } else if by_mac_alone.contains(name) || latest.get(name).is_some_and(|(.., latest)| latest != mac) {
            state.name.clear();
            !state.is_running() && *age < BOOTING.min(configured_for)
        } else {
            true
        }
    });
}

#[cfg(test)]
mod tests {
    use config::configuration::one_text;
    use fabric::id::{Hash, NodeId};
    use fabric::trust::Settings;
    use fleet::facts::BootStage;

    use super::*;
    use crate::peers::machine_states::MachineState;

    #[test]
    fn the_configuration_decides_about_the_names_of_offline_machines() {
        let text = "node.n1.mac = '02:02:02:02:02:02'\nnode.u.uuid = '6f2a7c11-52c0-4f63-9f0b-1f3bb2f5a001'\n\
                    node.b = {mac = '20:20:20:20:20:20', uuid = '6f2a7c11-52c0-4f63-9f0b-1f3bb2f5a002'}\n\
                    node.bond = {mac = ['0c:0c:0c:0c:0c:0c', '0e:0e:0e:0e:0e:0e'], address = '10.77.0.9'}";
        let configuration =
            Configuration::read(&one_text(text), &Settings::default_for_bare_switch("a")).unwrap();
        // Each with the name under which it stays.
        let machines = [
            (2, "spare", "running", 900, Some("n1")),
            (3, "n1", "running", 1, None),
            (4, "n1", "kernel", 900, None),
            (5, "n1", "dhcp", 1, Some("")),
            (11, "n1", "kernel", 30, None),
            (6, "n1", "running", 900, Some("n1")),
            (7, "u", "running", 900, None),
            (8, "u", "running", 800, Some("u")),
            (10, "b", "running", 900, Some("b")),
            (12, "bond", "running", 900, None),
            (14, "bond", "running", 800, Some("bond")),
            (9, "stranger", "running", 900, Some("stranger")),
        ];
        let mut states = BTreeMap::from(machines.map(|(number, name, stage, seconds, _)| {
            let mut state = MachineState::default();
            state.name = name.into();
            state.stage = BootStage::named(stage).unwrap();
            let age = Duration::from_secs(seconds);
            let author = NodeId(Hash::of(b"a"));
            (Mac([number; 6]), KnownState { state, age, author })
        }));
        correct(&mut states, &configuration, Duration::from_secs(20), &[Mac([6; 6])].into());
        for (number, .., expected) in machines {
            assert_eq!(
                states.get(&Mac([number; 6])).map(|known| known.state.name.as_str()),
                expected,
                "{number}"
            );
        }
    }
}
