//! Tracks which versions a disk has, and which of them boots. Does no I/O.
//!
//! The disk boots the *chosen* slot; the other slot is the *spare*. Here a *trial* is a single test boot of the spare.
//!
//! The state is stored as GRUB's environment block (GRUB manual, "The GRUB environment block"), which `select.cfg` reads.
//! All variables are in the first 512 bytes, so a power cut leaves the old state or the new one.

use fabric::id::{Hash, ObjectId};

/// The first line of an environment block, and its size in bytes.
const SIGNATURE: &str = "# GRUB Environment Block\n";
const BYTES: usize = 1024;

/// The place of one version: the number of the partition with its kernel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Slot(pub(in crate::disk) usize);

/// The state of the single test boot (trial) that the spare version gets before it is chosen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SpareStart {
    /// No trial is wanted.
    No,
    /// The next start is the trial.
    Due,
    /// The trial has begun, and the version is not chosen. A version that hangs must not start after each power cut.
    Used,
}

/// The two slots of a disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct State {
    pub(super) chosen: Slot,
    pub(super) spare: Slot,
    /// The version that the disk starts. Nothing writes to its slot.
    pub chosen_release: ObjectId,
    /// The other version; `None` unless it is complete.
    pub spare_release: Option<ObjectId>,
    /// The trial of the other version.
    pub trial: SpareStart,
    /// The [system](model::builds::system_of) in each of the two roots, as far as that is known.
    ///
    /// A root may belong to no slot, while both slots have builds of one version.
    pub(super) systems: [Option<Hash>; 2],
}

impl State {
    pub(super) fn new([chosen, spare]: [Slot; 2], release: ObjectId) -> Self {
        Self {
            chosen,
            spare,
            chosen_release: release,
            spare_release: None,
            trial: SpareStart::No,
            systems: [None; 2],
        }
    }

    /// Returns the slot that has `release`.
    #[must_use]
    pub fn slot_of(self, release: ObjectId) -> Option<Slot> {
        if self.chosen_release == release {
            return Some(self.chosen);
        }
        (self.spare_release == Some(release)).then_some(self.spare)
    }

    /// Makes `release` the version that boots by default, if the spare slot has it. The two slots swap roles.
    pub fn choose(&mut self, release: ObjectId) {
        if self.spare_release == Some(release) {
            let earlier = self.chosen_release;
            *self = Self { systems: self.systems, ..Self::new([self.spare, self.chosen], release) };
            self.spare_release = Some(earlier);
        }
    }

    /// Schedules a trial of `release` if it is the spare and has not been tried. Otherwise the chosen version boots next.
    pub fn start_next(&mut self, release: Option<ObjectId>) {
        self.trial = match self.trial {
            SpareStart::Used if release != Some(self.chosen_release) => SpareStart::Used,
            _ if release.is_some() && self.spare_release == release => SpareStart::Due,
            _ => SpareStart::No,
        };
    }

    /// Marks the spare slot as empty.
    pub(super) fn vacate(&mut self) {
        self.spare_release = None;
        self.trial = SpareStart::No;
    }

    pub(super) fn encode(self) -> String {
        let Self { chosen: Slot(chosen), spare: Slot(spare), chosen_release, .. } = self;
        let spare_release = self.spare_release.map_or_default(|id| id.to_string());
        let [system_a, system_b] = self.systems.map(|system| system.map_or_default(|hash| hash.to_string()));
        let trial = match self.trial {
            SpareStart::No => "no",
            SpareStart::Due => "yes",
            SpareStart::Used => "used",
        };
        let text = format!(
            "{SIGNATURE}chosen={chosen}\nchosen_release={chosen_release}\nspare={spare}\nspare_release={spare_release}\ntrial={trial}\n\
             system_a={system_a}\nsystem_b={system_b}\n"
        );
        format!("{text:#<BYTES$}")
    }

    pub(super) fn decode(block: &str) -> Option<Self> {
        let text = block.strip_prefix(SIGNATURE)?;
        let value = |name: &str| text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('='));
        let state = Self {
            chosen: Slot(value("chosen")?.parse().ok()?),
            spare: Slot(value("spare")?.parse().ok()?),
            chosen_release: value("chosen_release")?.parse().ok()?,
            spare_release: value("spare_release").and_then(|id| id.parse().ok()),
            trial: match value("trial") {
                Some("yes") => SpareStart::Due,
                Some("used") => SpareStart::Used,
                _ => SpareStart::No,
            },
            systems: ["system_a", "system_b"].map(|name| value(name)?.parse().ok()),
        };
        (state.chosen != state.spare).then_some(state)
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn grub_edits_the_state_and_it_fits_into_one_sector() {
        let [old, new] = [b"old", b"new"].map(|name| ObjectId(Hash::of(name)));
        let mut state = State::new([Slot(5), Slot(6)], old);
        state.choose(new);
        state.start_next(Some(new));
        assert_eq!(state, State::new([Slot(5), Slot(6)], old), "the disk does not have it");
        state.spare_release = Some(new);
        state.systems = [Some(old.0), Some(new.0)];
        state.start_next(Some(new));
        assert!(state.trial == SpareStart::Due && state.encode().trim_end_matches('#').len() <= 512);

        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, state.encode()).unwrap();
        let edit = Command::new("grub-editenv").arg(file.path()).args(["set", "trial=used"]).status();
        assert!(edit.unwrap().success());
        let mut edited = State::decode(&std::fs::read_to_string(&file).unwrap()).unwrap();
        for (release, trial) in [(new, SpareStart::Used), (old, SpareStart::No), (new, SpareStart::Due)] {
            edited.start_next(Some(release));
            assert_eq!(edited, State { trial, ..state });
        }
    }
}
