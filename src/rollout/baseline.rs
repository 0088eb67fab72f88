//! Decides whether a new version has broken a mount, a scratch entry or a unit of the configuration.
//!
//! When its turn begins, a machine records which of these parts do not work. All others must work on the new version.
//! In the rollout of a configuration, the machine records its existing problems instead, and the change must cause no new one.
//! The record is a part of the machine's replicated state, because a reboot through the firmware keeps nothing else.

use serde::{Deserialize, Serialize};

/// Most parts in a [`Baseline`]. Each takes two of the 256 bytes of a machine's state.
const MAX_BROKEN: usize = 8;

/// A part of a machine's configuration that does not work.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Part {
    /// The part's kind and name, such as `mount /data`. All releases must spell it the same way.
    pub name: String,
    /// Whether it has failed. Otherwise it is still starting.
    pub has_failed: bool,
}

/// The parts that did not work when a machine's turn began, as short hashes of their names.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Baseline(Vec<[u8; 2]>);

impl Baseline {
    /// Records the parts that do not work. Returns `None` if there are too many.
    #[must_use]
    pub fn of(broken: &[Part]) -> Option<Self> {
        (broken.len() <= MAX_BROKEN).then(|| Self(broken.iter().map(|part| hash(&part.name)).collect()))
    }

    /// Records the first `problems` of a configuration.
    pub(crate) fn of_problems(problems: &[String]) -> Self {
        Self(problems.iter().take(MAX_BROKEN).map(|problem| hash(subject(problem))).collect())
    }

    /// Returns the first of the `problems` that is not recorded.
    pub(crate) fn new_problem<'a>(&self, problems: &'a [String]) -> Option<&'a String> {
        problems.iter().find(|problem| !self.0.contains(&hash(subject(problem))))
    }

    /// Describes the parts that have failed and worked before; `None` if there are none.
    pub(crate) fn failed(&self, broken: &[Part]) -> Option<String> {
        let names = self.name_new(broken.iter().filter(|part| part.has_failed))?;
        Some(format!("{names} worked before, and failed"))
    }

    /// Like [`Self::failed`], but parts that are still starting count too.
    pub(crate) fn missing(&self, broken: &[Part]) -> Option<String> {
        if let Some(why) = self.failed(broken) {
            return Some(why);
        }
        let names = self.name_new(broken.iter())?;
        Some(format!("{names} worked before, and did not start"))
    }

    /// Names the first of `parts` that is not recorded, and counts the others.
    fn name_new<'a>(&self, parts: impl Iterator<Item = &'a Part>) -> Option<String> {
        let mut new = parts.filter(|part| !self.0.contains(&hash(&part.name)));
        let first = new.next()?;
        Some(match new.count() {
            0 => first.name.clone(),
            more => format!("{} and {more} more", first.name),
        })
    }
}

/// Returns what a problem is about, such as `mount /data`. Its reason may change with each attempt.
fn subject(problem: &str) -> &str {
    problem.split_once(": ").map_or(problem, |(subject, _)| subject)
}

fn hash(name: &str) -> [u8; 2] {
    let [first, second, ..] = *blake3::hash(name.as_bytes()).as_bytes();
    [first, second]
}

#[cfg(test)]
pub(crate) fn part(name: &str, has_failed: bool) -> Part {
    Part { name: name.to_owned(), has_failed }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_parts_that_worked_before_count() {
        let baseline = Baseline::of(&[part("mount /old", true), part("unit slow.service", false)]).unwrap();
        let mut broken = vec![part("mount /old", false), part("unit slow.service", true)];
        assert_eq!(baseline.missing(&broken), None);
        broken.push(part("mount /data", false));
        assert_eq!(baseline.failed(&broken), None);
        assert_eq!(baseline.missing(&broken).unwrap(), "mount /data worked before, and did not start");
        broken.extend([part("scratch fast", true), part("unit db.service", true)]);
        assert_eq!(baseline.missing(&broken).unwrap(), "scratch fast and 1 more worked before, and failed");
    }

    #[test]
    fn the_record_is_bounded() {
        let broken = vec![part("mount /data", true); MAX_BROKEN + 1];
        assert!(Baseline::of(&broken).is_none());
        assert!(Baseline::of(&broken[1..]).is_some());
    }
}
