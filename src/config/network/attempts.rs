//! Limits how often a node restores a network setting that keeps being undone. Does no I/O.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use super::links::{Kind, Links, Step};
use super::observed::Observed;

/// Most consecutive attempts at one step.
const MAX_IN_A_ROW: u32 = 5;
/// A setting that has lasted this long resets the count of attempts.
const LASTING: Duration = Duration::from_secs(60);
/// The pause after the last allowed attempt. It is finite, because an operator cannot reach a machine that has lost its address.
const PAUSE: Duration = Duration::from_secs(600);

/// The recent repairs of a machine's network. Times are durations since any fixed moment.
#[derive(Debug, Clone)]
pub struct Attempts {
    lasting: Duration,
    pause: Duration,
    streaks: Vec<Streak>,
    /// The last interface index of each NIC.
    indexes: HashMap<String, u32>,
}

/// The consecutive attempts at one step.
#[derive(Debug, Clone)]
struct Streak {
    step: Step,
    count: u32,
    last: Duration,
    /// Why the last attempt failed.
    error: Option<String>,
}

impl Default for Attempts {
    fn default() -> Self {
        Self::with_times(LASTING, PAUSE)
    }
}

impl Attempts {
    /// Creates an empty history. A setting that stays for `lasting` resets its count, and `pause` follows the last attempt.
    pub fn with_times(lasting: Duration, pause: Duration) -> Self {
        Self { lasting, pause, streaks: Vec::new(), indexes: HashMap::new() }
    }

    /// Returns the NICs of `links` that have reappeared since the last call, as after a driver reload.
    ///
    /// Such a NIC has a new interface index, which resets the counts of all steps. A NIC that is down when first seen counts too.
    pub fn returned(&mut self, links: &Links, observed: &Observed) -> BTreeSet<String> {
        let mut returned = BTreeSet::new();
        for (name, seen) in observed.locate(links) {
            let is_nic = links.get(name).is_some_and(|link| link.kind == Kind::Port);
            match self.indexes.insert(name.clone(), seen.index) {
                Some(index) if is_nic && index != seen.index => self.forget(),
                // The NIC may have returned while no node ran.
                None if is_nic && !seen.is_up => {}
                _ => continue,
            }
            returned.insert(name.clone());
        }
        returned
    }

    /// Allows all steps again.
    pub fn forget(&mut self) {
        self.streaks.clear();
    }

    /// Carries out `step` with `run`, unless the step has used up its attempts.
    ///
    /// # Errors
    /// Why the step's setting is still missing.
    pub fn attempt(
        &mut self,
        step: &Step,
        now: Duration,
        run: impl FnOnce() -> Result<(), String>,
    ) -> Result<(), String> {
        self.streaks.retain(|streak| {
            now < streak.last + if streak.count < MAX_IN_A_ROW { self.lasting } else { self.pause }
        });
        let known = self.streaks.iter().position(|streak| streak.step == *step);
        let mut streak = match known {
            Some(index) => self.streaks.swap_remove(index),
            None => Streak { step: step.clone(), count: 0, last: now, error: None },
        };
        let is_allowed = streak.count < MAX_IN_A_ROW;
        if is_allowed {
            streak.count += 1;
            streak.last = now;
            streak.error = run().err();
        }
        let result = match &streak.error {
            Some(error) => Err(format!("cannot restore {}: {error}", setting(step))),
            None if is_allowed => Ok(()),
            None => Err(format!(
                "another program keeps undoing {}: stop that program, then run `bootfabric config set` again",
                setting(step)
            )),
        };
        self.streaks.push(streak);
        result
    }
}

/// Returns the interface of a step; `None` for a routing rule.
pub fn interface(step: &Step) -> Option<&String> {
    match step {
        Step::AddRule(_) | Step::RemoveRule(_) => None,
        Step::Rename { to: name, .. }
        | Step::Join { port: name, .. }
        | Step::RemoveRoute(name, _)
        | Step::RemoveAddress(name, _)
        | Step::Clear(name)
        | Step::Release(name)
        | Step::Delete(name)
        | Step::Create(name, _)
        | Step::SetMode(name, _)
        | Step::SetMtu(name, _)
        | Step::Tune(name, _)
        | Step::Up(name)
        | Step::Down(name)
        | Step::AddAddress(name, _)
        | Step::AddSubnetRoute(name, _)
        | Step::SetMacAddress(name, _)
        | Step::AddRoute(name, _) => Some(name),
    }
}

/// Names the setting that a step of a repair restores.
pub fn setting(step: &Step) -> String {
    match step {
        Step::Rename { to, .. } => format!("the name {to}"),
        Step::Create(name, _) => format!("the interface {name}"),
        Step::Join { port, master } => format!("the port {port} of {master}"),
        Step::SetMacAddress(name, _) => format!("the MAC address of {name}"),
        Step::SetMode(name, _) => format!("the mode of {name}"),
        Step::SetMtu(name, mtu) => format!("the MTU {mtu} of {name}"),
        Step::Tune(name, _) => format!("the rings and offloads of {name}"),
        Step::Up(name) => format!("the state UP of {name}"),
        Step::AddAddress(_, address) | Step::RemoveAddress(_, address) => format!("the address {address}"),
        Step::AddSubnetRoute(_, address) => format!("the route to {}", address.trunc()),
        Step::AddRoute(_, route) | Step::RemoveRoute(_, route) => format!("the route to {}", route.to),
        Step::AddRule(rule) | Step::RemoveRule(rule) => format!("the rule for {}", rule.from),
        Step::Clear(name) | Step::Release(name) | Step::Delete(name) | Step::Down(name) => {
            format!("the settings of {name}")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the seconds among `times` at which a step is carried out.
    fn carried_out(times: impl IntoIterator<Item = u64>, outcome: &Result<(), String>) -> Vec<u64> {
        let mut attempts = Attempts::default();
        let mut done = Vec::new();
        for time in times {
            let result = attempts.attempt(&Step::Up("rail1".into()), Duration::from_secs(time), || {
                done.push(time);
                outcome.clone()
            });
            assert_eq!(result.is_ok(), outcome.is_ok() && done.last() == Some(&time), "{result:?}");
        }
        done
    }

    #[test]
    fn a_setting_that_does_not_stay_is_left_alone_for_a_while() {
        for outcome in [Ok(()), Err("refused".to_owned())] {
            assert_eq!(carried_out(0..606, &outcome), [0, 1, 2, 3, 4, 604, 605]);
        }
        assert_eq!(carried_out((0..20).map(|minute| 60 * minute), &Ok(())).len(), 20);
    }
}
