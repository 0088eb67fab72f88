//! Restores the settings of a [`State`] that the kernel has lost. `config::network::repair` decides which.

use std::time::Duration;

use anyhow::ensure;
use config::network::attempts::{Attempts, interface};
use config::network::links::Step;
use config::network::nics::{Renames, misnamed, renamed};
use config::network::observed::Observed;
use config::network::repair::{NetworkRepair, repair};

use super::netlink::NetlinkError;
use super::observe::observe;
use super::ports::{self, Port};
use super::{State, separate_arp};

/// The result of a comparison with the kernel.
#[derive(Debug, Default)]
pub struct Repaired {
    /// The steps that were carried out.
    pub steps: Vec<Step>,
    /// What is still missing: one problem for each interface.
    pub problems: Vec<String>,
    /// All NICs, also those that no entry names.
    pub nics: Vec<Port>,
    /// Whether a step has failed or was skipped. No notification from the kernel shows when it can succeed.
    pub is_pending: bool,
    /// How many interfaces the machine has, also those of other programs.
    pub interfaces: usize,
}

impl State {
    /// Compares the network with the kernel, and restores what is missing. A NIC whose name is taken keeps its new one.
    ///
    /// While the lease `is_withdrawn`, its address and the IPv4 routes of its interface are not restored.
    ///
    /// # Errors
    /// If the kernel's network cannot be read.
    pub fn repair(
        &mut self,
        attempts: &mut Attempts,
        now: Duration,
        is_withdrawn: bool,
    ) -> Result<Repaired, NetlinkError> {
        let observed = observe()?;
        observed.identify(&mut self.links);
        self.follow_names(&observed);
        let mut links = self.links.clone();
        if let Some(link) = links.get_mut(self.interface()).filter(|_| is_withdrawn) {
            link.addresses.remove(&self.base.address.into());
            link.routes.retain(|route| route.to.addr().is_ipv6());
        }
        let returned = attempts.returned(&links, &observed);
        let NetworkRepair { steps, problems } = repair(&self.base, &links, &observed, &returned);
        let mut problems: Vec<_> =
            problems.into_iter().map(|(name, why)| (self.field(Some(&name)), why)).collect();
        let mut repaired = Repaired {
            nics: ports::among(&observed),
            interfaces: observed.interfaces.len(),
            ..Repaired::default()
        };
        for step in steps {
            let run = || self.run_and_check(&step).map_err(|error| format!("{error:#}"));
            let Err(why) = attempts.attempt(&step, now, run) else {
                repaired.steps.push(step);
                continue;
            };
            repaired.is_pending = true;
            let field = self.field(interface(&step));
            if problems.iter().all(|(known, _)| *known != field) {
                problems.push((field, why));
            }
        }
        if !repaired.steps.is_empty() {
            separate_arp(&links);
        }
        repaired.problems = problems.into_iter().map(|(field, why)| format!("{field}: {why}")).collect();
        Ok(repaired)
    }

    /// Carries out a step. IP over InfiniBand accepts an MTU that is too large for its subnet, and keeps a smaller one.
    fn run_and_check(&self, step: &Step) -> anyhow::Result<()> {
        self.run(step)?;
        if let Step::SetMtu(name, wanted) = step
            && let Some(seen) = observe()?.named(name)
        {
            ensure!(seen.mtu == *wanted, "the driver keeps it at {}: lower `mtu`", seen.mtu);
        }
        Ok(())
    }

    /// Returns the field of the configuration for the interface `name`.
    fn field(&self, name: Option<&String>) -> String {
        let Some(name) = name else { return "network".to_owned() };
        match self.links.get(name).and_then(|link| link.entry.as_ref()) {
            Some(entry) => format!("network.{entry}"),
            None => format!("network: {name}"),
        }
    }

    /// Records the new name of each NIC whose old name another interface has taken.
    fn follow_names(&mut self, observed: &Observed) {
        let (_, refused) = misnamed(&self.links, observed);
        let mut renames: Renames = refused.iter().map(|(now, old)| (old.clone(), now.clone())).collect();
        for (now, old) in &refused {
            // The record of a NIC that is still gone may have the new name.
            if self.links.contains_key(now) && !renames.contains_key(now) {
                renames.insert(now.clone(), old.clone());
            }
        }
        self.record_names(&renames);
        if let Some(trial) = &mut self.trial {
            trial.before = renamed(&trial.before, &renames);
            trial.next = renamed(&trial.next, &renames);
        }
    }

    /// Changes names in this record, and not in the kernel.
    pub(super) fn record_names(&mut self, renames: &Renames) {
        self.links = renamed(&self.links, renames);
        if let Some(name) = renames.get(&self.base.port) {
            self.base.port.clone_from(name);
        }
    }
}

#[cfg(test)]
mod tests;
