//! Collects what this machine's node has observed, for the [plans](operator::plan) of commands.

use compact::SortedMap;
use node::control::status::Status;
use node::defects::DefectFinder;
use operator::publish::{Fabric, Moment};
use operator::view::{Lookups, Observed, Sight, View};

use super::target::{TargetArgs, may_have_machines};

impl TargetArgs {
    /// Returns all that is known about `fabric`, with or without a node.
    pub(super) fn view<'a>(&self, fabric: &'a Fabric) -> anyhow::Result<View<'a>> {
        match self.status(fabric) {
            // A node whose version this command cannot read says nothing about machines.
            Err(error) if error.is::<serde_json::Error>() => self.view_with(fabric, None),
            status => self.view_with(fabric, status?.as_ref()),
        }
    }

    /// As [`Self::view`], for a command that only warns of its effects. A revocation must not fail for the sake of a warning.
    pub(super) fn view_for_warnings<'a>(&self, fabric: &'a Fabric) -> View<'a> {
        let unobserved = || Observed {
            sight: Sight::NoNode,
            machines: Vec::new(),
            rollouts: fabric.rollout_statuses(&[]),
        };
        self.view(fabric).unwrap_or_else(|_| assemble(fabric, unobserved()))
    }

    /// As [`Self::view`], for a command that has the node's `status` already.
    pub(super) fn view_with<'a>(
        &self,
        fabric: &'a Fabric,
        status: Option<&Status>,
    ) -> anyhow::Result<View<'a>> {
        let sight = match status {
            Some(_) if self.is_cut_off() => Sight::CutOff,
            Some(_) => Sight::Current,
            None if may_have_machines(fabric) => Sight::NoNode,
            None => Sight::NoMachines,
        };
        let mut machines = Vec::new();
        if let Some(status) = status {
            let fleet = self.node.machines_unless_old()?;
            let described: SortedMap<&str, _> =
                fleet.iter().map(|machine| (machine.label(), machine)).collect();
            for machine in &status.machines {
                let label = if machine.name.is_empty() { &machine.mac } else { &machine.name };
                let entry = described.get(label.as_str()).copied();
                // A machine has an entry for each card, and the model has the one that was used last.
                let is_former = !machine.online
                    && !machine.stage.is_empty()
                    && entry.is_some_and(|it| it.id != machine.mac);
                if !is_former {
                    machines.push(machine.typed(entry));
                }
            }
        }
        let observed = Observed { sight, machines, rollouts: self.rollouts(fabric)? };
        let mut view = assemble(fabric, observed);
        view.uses_pools =
            status.and_then(|status| status.dhcp.as_ref()).is_none_or(|dhcp| dhcp.gives_addresses);
        Ok(view)
    }
}

fn assemble(fabric: &Fabric, observed: Observed) -> View<'_> {
    let finder = DefectFinder::new(fabric.store.clone(), fabric.trust_root);
    let lookups = Lookups {
        defects: Box::new(move |release, arguments| finder.find(release, arguments)),
        log: Box::new(|| fabric.logged_configurations()),
    };
    View::new(fabric, fabric.choices(), observed, lookups, Moment::now())
}
