//! Tells the operator how many machines a signed change has reached, and what to do if it reached none.

use model::units::counted;
use node::control::status::Status;
use node::peers::publish::Reach;

/// How far a signed change has spread.
#[derive(Debug, Clone)]
pub(super) struct Delivery {
    pub(super) reach: Reach,
    /// Why the change reached no machine; `None` if it reached one.
    pub(super) obstacle: Option<Obstacle>,
    /// Whether this computer knows that the fabric has had other nodes.
    pub(super) knows_machines: bool,
}

/// Why a change reached no machine.
#[derive(Debug, Clone)]
pub(super) enum Obstacle {
    /// No node of the fabric runs on this computer.
    NoNode,
    /// The fabric refuses the node, with this reason and remedy.
    Refused(String),
    /// The node has no peers.
    Alone,
    /// The node's peers did not answer in time. They may have the change, which may even have cut them off.
    Silence,
    /// The change admits the fabric's first machines, which have not joined yet.
    Joining,
}

impl Delivery {
    /// Describes a change that is only in the store.
    pub(super) fn without_node(knows_machines: bool) -> Self {
        let reach = Reach { confirmed: 0, online: 0 };
        Self { reach, obstacle: Some(Obstacle::NoNode), knows_machines }
    }

    /// Describes a change for which the node with this `status` has no confirmation.
    pub(super) fn unconfirmed(reach: Reach, status: &Status, may_have_machines: bool) -> Self {
        let obstacle = Some(match &status.refused {
            Some(why) => Obstacle::Refused(why.clone()),
            None if reach.online == 0 => Obstacle::Alone,
            None => Obstacle::Silence,
        });
        let has_seen =
            status.machines.iter().any(|machine| machine.stage == "running" && machine.mac != status.mac);
        Self { reach, obstacle, knows_machines: may_have_machines || has_seen }
    }

    /// Notes that the change admits the first machines. Until they have joined, no peer can confirm it.
    pub(super) fn expect_first_peers(&mut self) {
        if matches!(self.obstacle, Some(Obstacle::Alone | Obstacle::Silence)) {
            self.obstacle = Some(Obstacle::Joining);
        }
    }

    /// Whether the operator has to do something.
    pub(super) fn is_warning(&self) -> bool {
        match self.obstacle {
            None | Some(Obstacle::Joining) => false,
            Some(Obstacle::NoNode | Obstacle::Alone) => self.knows_machines,
            Some(Obstacle::Refused(_) | Obstacle::Silence) => true,
        }
    }

    /// Returns the line for the operator.
    pub(super) fn line(&self) -> String {
        const NONE: &str = "Warning: the change reached no machine";
        let Reach { confirmed, online } = self.reach;
        match &self.obstacle {
            None if confirmed >= online => format!("The change reached {}.", counted(confirmed, "machine")),
            None => {
                format!(
                    "The change reached {} directly, and spreads to all {online} online.",
                    counted(confirmed, "machine")
                )
            }
            Some(Obstacle::NoNode) if self.knows_machines => format!(
                "{NONE}: no node of this fabric runs on this computer. Start one with `bootfabric up`, or name its \
                 directory with --state."
            ),
            Some(Obstacle::NoNode) => {
                "The change has reached no machine yet. Machines get it once `bootfabric up` runs.".to_owned()
            }
            Some(Obstacle::Alone) if self.knows_machines => format!(
                "{NONE}: the node has no peers, and sends it when it finds one. If machines are running, check the \
                 link, or restart `bootfabric up` with --peer ADDRESS."
            ),
            Some(Obstacle::Alone) => {
                "The change has reached no machine yet. Machines get it when they boot; if \
                 some are running, restart `bootfabric up` with --peer ADDRESS."
                    .to_owned()
            }
            Some(Obstacle::Joining) => {
                "The admitted machines have not joined yet. `bootfabric status` shows when they have."
                    .to_owned()
            }
            Some(Obstacle::Refused(why)) => format!("{NONE}: {why}"),
            Some(Obstacle::Silence) => {
                "Warning: no machine confirmed the change in time, but it may have arrived. Keep the node running, and \
                 check the link and `bootfabric config status`."
                    .to_owned()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_line_names_the_machines_online_only_if_some_did_not_confirm() {
        let line = |confirmed, online| {
            Delivery { reach: Reach { confirmed, online }, obstacle: None, knows_machines: true }.line()
        };
        assert_eq!(line(1, 1), "The change reached 1 machine.");
        assert_eq!(line(32, 200), "The change reached 32 machines directly, and spreads to all 200 online.");
    }

    #[test]
    fn a_missing_confirmation_does_not_mean_that_no_machine_has_the_change() {
        let line = Delivery { obstacle: Some(Obstacle::Silence), ..Delivery::without_node(true) }.line();
        assert!(!line.contains("reached no machine") && line.contains("may have arrived"), "{line}");
    }

    #[test]
    fn the_first_admission_does_not_blame_the_link() {
        for obstacle in [Obstacle::Alone, Obstacle::Silence] {
            let mut delivery = Delivery { obstacle: Some(obstacle), ..Delivery::without_node(true) };
            assert!(delivery.is_warning() && delivery.line().contains("check the link"));
            delivery.expect_first_peers();
            assert!(!delivery.is_warning() && delivery.line().contains("have not joined yet"));
        }
    }
}
