//! Chooses how the machines of a rollout reboot: by `--restart`, or else by their field `restart`.

use std::collections::BTreeMap;

use anyhow::bail;
use config::configuration::Configuration;
use config::configuration::layer::Restart;
use config::configuration::names::fold;
use rollout::{RestartBy, Rollout};

use crate::plan::rollouts::Note;

/// Sets one reboot method for all machines of `rollout`, which have these `names`.
/// `typed` is the value of `--restart`. Returns notes on the machines that are configured for another method.
pub(super) fn choose(
    rollout: &mut Rollout,
    typed: Option<Restart>,
    configuration: &Configuration,
    names: &[String],
) -> anyhow::Result<Vec<Note>> {
    let mut asked: BTreeMap<Option<Restart>, Vec<&str>> = BTreeMap::new();
    for name in names {
        asked.entry(configuration.restart(Some(name))).or_default().push(name);
    }
    let methods: Vec<Restart> = asked.keys().map(|restart| restart.unwrap_or_default()).collect();
    let chosen = match (typed, methods.first()) {
        (Some(typed), _) => typed,
        (None, None) => Restart::Kexec,
        (None, Some(first)) if methods.iter().all(|method| method == first) => *first,
        (None, Some(_)) => match asked.get(&Some(Restart::External)) {
            Some(some) => bail!(
                "a rollout has one way to reboot, and only {} have `restart = \"external\"`: choose it with --restart",
                fold(some.iter().copied())
            ),
            // The methods differ, and a reboot through the firmware works on every machine.
            None => Restart::Firmware,
        },
    };
    rollout.soft = chosen == Restart::Soft;
    rollout.restart = match chosen {
        Restart::Kexec => RestartBy::Kexec,
        Restart::Firmware | Restart::Soft => RestartBy::Firmware,
        Restart::External => RestartBy::External,
    };
    let others = asked.into_iter().filter(|(restart, _)| restart.is_some_and(|restart| restart != chosen));
    Ok(others.map(|(_, names)| Note::OtherRestart(names.into_iter().collect())).collect())
}

/// Says how the machines of a rollout reboot.
#[must_use]
pub fn describe(rollout: &Rollout) -> &'static str {
    match rollout.restart {
        _ if rollout.soft => {
            "each machine keeps its kernel running if it can, and else reboots through its firmware"
        }
        RestartBy::Kexec => "each machine reboots by kexec, without its firmware",
        RestartBy::Firmware => "each machine reboots through its firmware",
        RestartBy::External => "each machine waits for you or your workload manager to reboot it",
    }
}

#[cfg(test)]
mod tests {
    use config::configuration::one_text;
    use fabric::trust::Settings;

    use super::*;

    #[test]
    fn the_option_wins_and_mixed_machines_reboot_through_their_firmware() {
        let text = "group.gpu.restart = 'soft'\nnode.'g[1-2]'.group = 'gpu'\nnode.'c[1-2]' = {}\nnode.'x[1]'.restart = 'external'";
        let configuration =
            Configuration::read(&one_text(text), &Settings::default_for_bare_switch("t")).unwrap();
        for (typed, names, expected) in [
            (None, "c1 stranger", Some((RestartBy::Kexec, false))),
            (None, "g1 g2", Some((RestartBy::Firmware, true))),
            (None, "g1 c1", Some((RestartBy::Firmware, false))),
            (None, "x1", Some((RestartBy::External, false))),
            (None, "x1 c1", None),
            (Some(Restart::Kexec), "x1 g1", Some((RestartBy::Kexec, false))),
        ] {
            let names: Vec<String> = names.split(' ').map(str::to_owned).collect();
            let mut rollout = Rollout::default();
            let chosen = choose(&mut rollout, typed, &configuration, &names);
            assert_eq!(chosen.ok().map(|_| (rollout.restart, rollout.soft)), expected, "{names:?}");
        }
    }
}
