//! Core: decides whether faults have destroyed all copies of an image, or the fabric has lost it.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::ensure;

use super::harness::Version;

/// A node may delete its copy while this many others have one.
const SUCCESSORS: usize = 2;

/// A computer that has a copy: its name, and the number of its boot.
pub(super) type Holder = (String, u32);

/// The holders of each version in use at the last look.
#[derive(Default)]
pub(super) struct LastCopies(BTreeMap<Version, BTreeSet<Holder>>);

impl LastCopies {
    /// Takes the `holders` of each version in use. `unhurt` are the computers whose stores no fault has struck.
    ///
    /// # Errors
    /// If a version has no holder, and faults do not explain that.
    pub(super) fn look(
        &mut self,
        holders: BTreeMap<Version, BTreeSet<Holder>>,
        unhurt: &BTreeSet<Holder>,
    ) -> anyhow::Result<()> {
        let before = std::mem::replace(&mut self.0, holders);
        for (version, earlier) in before {
            if self.0.get(&version).is_some_and(BTreeSet::is_empty) {
                let deleted: Vec<_> = earlier.intersection(unhurt).map(|(name, _)| name).collect();
                let struck = earlier.len() - deleted.len();
                ensure!(
                    deleted.is_empty() || struck >= SUCCESSORS,
                    "{version} is lost: {deleted:?} had its last copies, and no fault has struck them"
                );
            }
        }
        Ok(())
    }
}

#[test]
fn a_loss_is_excused_only_if_faults_struck_all_holders_or_two() {
    let computers = |names: &str| names.chars().map(|name| (name.to_string(), 1)).collect::<BTreeSet<_>>();
    let holders = |names| BTreeMap::from([(Version { image: "gpu".into(), number: 1 }, computers(names))]);
    let cases = [
        ("ab", "c", "abc", true),
        ("ab", "", "ab", false),
        ("ab", "", "b", false),
        ("a", "", "b", true),
        ("abc", "", "c", true),
    ];
    for (before, after, unhurt, is_right) in cases {
        let mut copies = LastCopies(holders(before));
        assert_eq!(
            copies.look(holders(after), &computers(unhurt)).is_ok(),
            is_right,
            "{before} {after} {unhurt}"
        );
    }
}
