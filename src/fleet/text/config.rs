//! What `config status` prints.

use std::collections::BTreeMap;

use model::text::Table;
use operator::marks::Kind;

use super::notes::DIFFERS;
use crate::assess::{ConfigState, ConfigStatus};
use crate::{Machine, State, fold_within};

/// The machines that a configuration applies to.
#[derive(Debug)]
pub struct Summary<'a> {
    /// The generation of the active configuration.
    pub generation: u64,
    /// The machines that take it.
    pub machines: Vec<(&'a Machine, &'a ConfigStatus)>,
    /// The machines that are left out, because they run no node.
    pub foreign: Vec<&'a Machine>,
}

impl<'a> Summary<'a> {
    /// Selects those of `all` machines that the configuration concerns.
    #[must_use]
    pub fn new(all: &'a [Machine], generation: u64) -> Self {
        let mut summary = Self { generation, machines: Vec::new(), foreign: Vec::new() };
        for machine in all {
            match &machine.config {
                Some(config) if config.state == ConfigState::Foreign => summary.foreign.push(machine),
                Some(config) => summary.machines.push((machine, config)),
                None => {}
            }
        }
        summary
    }

    /// Returns the machines that are done, and the others unless they are marked as off or in repair.
    pub fn counted(&self) -> impl Iterator<Item = (&'a Machine, &'a ConfigStatus)> {
        self.machines
            .iter()
            .copied()
            .filter(|(machine, config)| config.state == ConfigState::Done || !machine.is_excused())
    }

    /// Returns how many of the `counted` machines are in one of the `states`.
    #[must_use]
    pub fn count(&self, states: &[ConfigState]) -> usize {
        self.counted().filter(|(_, config)| states.contains(&config.state)).count()
    }

    /// Says how many machines have the configuration, and what the others do.
    #[must_use]
    pub fn headline(&self) -> String {
        let done = self.count(&[ConfigState::Done]);
        let all = self.counted().count();
        let mut parts = vec![format!("{done} of {all} machines have configuration {}", self.generation)];
        for (state, word) in [
            (ConfigState::NeedsReboot, "to reboot"),
            (ConfigState::Differs, "changed since"),
            (ConfigState::Applying, "applying"),
            (ConfigState::Booting, "booting"),
            (ConfigState::Failed, "failed"),
            (ConfigState::Offline, "offline"),
            (ConfigState::InWaves, "in waves"),
        ] {
            match self.count(&[state]) {
                0 => {}
                count => parts.push(format!("{count} {word}")),
            }
        }
        parts.join(", ")
    }

    /// Returns a line for each note, with its machines.
    #[must_use]
    pub fn lines(&self) -> Vec<String> {
        let mut alike = BTreeMap::<_, Vec<&Machine>>::new();
        for (machine, config) in &self.machines {
            if config.state != ConfigState::Done || machine.needs_person() {
                alike.entry((config.state, self.notes(machine, config))).or_default().push(machine);
            }
        }
        let mut table = Table::indented();
        for ((_, notes), machines) in alike {
            table.row(&[&fold_within(&machines, usize::MAX), &notes]);
        }
        if !self.foreign.is_empty() {
            table.row(&[
                &fold_within(&self.foreign, usize::MAX),
                &"not counted: a foreign image takes no configuration",
            ]);
        }
        table.lines()
    }

    /// Describes what keeps a machine from being done, and why it needs a person.
    fn notes(&self, machine: &Machine, config: &ConfigStatus) -> String {
        let mut notes = Vec::new();
        if let Some(mark) = machine.mark.as_ref().filter(|_| machine.is_excused()) {
            let word = if mark.kind == Kind::Repair { "in repair" } else { "off" };
            notes.push(format!("not counted: marked as {word}"));
        }
        let other = config.generation.filter(|own| *own != self.generation);
        match config.state {
            ConfigState::Offline if machine.state == State::Unseen => {
                notes.push("offline; never seen".to_owned());
            }
            ConfigState::Offline => {
                notes.push("offline".to_owned());
                notes.extend(other.map(|own| format!("had configuration {own}")));
            }
            ConfigState::Booting if machine.stage.is_empty() => notes.push("booting".to_owned()),
            ConfigState::Booting => notes.push(format!("booting, at stage {}", machine.stage)),
            ConfigState::Failed if !machine.up && machine.detail.is_empty() => {
                notes.push("cannot boot".to_owned());
            }
            ConfigState::Failed if !machine.up => notes.push(format!("cannot boot: {}", machine.detail)),
            _ => {
                notes.extend(config.generation.is_none().then(|| "has not applied it yet".to_owned()));
                notes.extend(other.map(|own| format!("has configuration {own}")));
                notes.extend(config.problem.clone());
                let differs = config.differs.as_ref().map(|entries| format!("{DIFFERS}{entries}"));
                // The machine's own note comes last.
                notes.extend(differs.filter(|differs| *differs != machine.note));
                let reason =
                    config.reboot_reason.as_ref().map_or_default(|changes| format!(" for {changes}"));
                notes.extend(
                    config
                        .needs_reboot
                        .then(|| format!("needs a reboot{reason} (`bootfabric reboot` does that)")),
                );
            }
        }
        notes.extend(machine.needs_person().then(|| format!("needs a person: {}", machine.note)));
        notes.join("; ")
    }
}
