//! Decides whether faults have destroyed all copies of an image, or the fabric has lost it.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::ensure;
use testkit::site::Version;

/// A node may delete its copy while this many others have one.
const SUCCESSORS: usize = 2;

/// A computer that has a copy: its name, and the number of its boot.
pub(super) type Holder = (String, u32);

/// The copies of a version.
#[derive(Default)]
pub(super) struct Holders {
    pub(super) whole: BTreeSet<Holder>,
    /// The number of damaged copies. Other nodes rely on them until somebody reads them.
    pub(super) damaged: usize,
}

/// The holders of each version in use at the last look.
#[derive(Default)]
pub(super) struct LastCopies(BTreeMap<Version, Holders>);

impl LastCopies {
    /// Takes the `holders` of each version in use. `unhurt` are the computers whose stores no fault has struck.
    ///
    /// # Errors
    /// If a version has no holder, and faults do not explain that.
    pub(super) fn look(
        &mut self,
        holders: BTreeMap<Version, Holders>,
        unhurt: &BTreeSet<Holder>,
    ) -> anyhow::Result<()> {
        let before = std::mem::replace(&mut self.0, holders);
        for (version, earlier) in before {
            if self.0.get(&version).is_some_and(|now| now.whole.is_empty()) {
                let deleted: Vec<_> = earlier.whole.intersection(unhurt).map(|(name, _)| name).collect();
                let struck = earlier.whole.len() - deleted.len() + earlier.damaged;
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
    let holders = |names: &str| {
        let holders =
            Holders { whole: computers(names.trim_matches('x')), damaged: names.matches('x').count() };
        BTreeMap::from([(Version { image: "gpu".into(), number: 1 }, holders)])
    };
    // Each x is a damaged copy.
    let cases = [
        ("ab", "c", "abc", true),
        ("ab", "", "ab", false),
        ("ab", "", "b", false),
        ("a", "", "b", true),
        ("abc", "", "c", true),
        ("ax", "x", "a", false),
        ("axx", "xx", "a", true),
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
