//! Decides whether this node is fit to boot machines, and tells its DHCP service. [`rules`] has the decision.
//!
//! A node is *sick* if its faults have an impact on boots. It *steps back* when it leaves boot clients to other nodes.
//! Its *twin* is another running node with the same key.
//!
//! [`FitnessCheck`] reads `heads`, `refused`, `refused_by`, `connected`, `obstacles`, `faults` and `services`. While
//! the node is sick, it reads `members` and the reports of faults too. It alone writes `fitness`.

mod rules;
#[cfg(test)]
pub(super) mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use fabric::id::NodeId;
use fabric::swarm::{Refusal, Twin};
use fleet::facts::{FaultKind, Impact, Symptom};
use model::event::{Event, Events};
use model::settings::is_dhcp_stopped;
use pxe::dhcp::Standing;
use tokio::time::sleep;

use self::rules::Membership;
use super::faults::Reports;
use crate::subjects::{
    Fault, Faults, Fitness, Member, NotAdmitted, Obstacles, Options, Reader, Revision, Services, Writer,
    any_change,
};
use crate::supervisor::{OnFailure, Stops, Task};
use crate::tables::{SwarmView, Topic};

/// Shortest time between two looks at the other nodes: thousands may change at once.
const PACE: Duration = Duration::from_millis(500);

pub(crate) struct FitnessCheck {
    pub(crate) options: Arc<Options>,
    pub(crate) swarm: Arc<dyn SwarmView>,
    /// Another running node with the same key.
    pub(crate) twin: Reader<Option<Twin>>,
    pub(crate) events: Events,
    pub(crate) heads: Reader<Revision>,
    pub(crate) refused: Reader<Option<NotAdmitted>>,
    pub(crate) refused_by: Reader<BTreeSet<NodeId>>,
    pub(crate) connected: Reader<usize>,
    pub(crate) obstacles: Reader<Obstacles>,
    pub(crate) faults: Reader<Faults>,
    pub(crate) services: Reader<Services>,
    pub(crate) members: Reader<Arc<[Member]>>,
    pub(crate) reports: Topic<Reports>,
    pub(crate) fitness: Writer<Fitness>,
    /// Whether the last event said that the node has stepped back.
    pub(crate) has_stepped_back: bool,
    /// Whether the last event said that DHCP is stopped.
    pub(crate) has_stopped: bool,
}

impl Task for FitnessCheck {
    const NAME: &'static str = "fitness";
    const ON_FAILURE: OnFailure = OnFailure::Restart;
    const STOPS: Stops = Stops::Last;

    async fn run(&mut self) -> anyhow::Result<()> {
        loop {
            let symptoms = self.symptoms();
            let impact = Impact::of(symptoms.iter().map(|symptom| symptom.kind));
            let is_sick = impact != Impact::None;
            let others = if is_sick { self.others().await } else { Vec::new() };
            // A node that has withdrawn for its twin has no peers, so it learns of no change in the fabric.
            // `connected` and `faults` change with `twin`, and wake this task.
            let has_withdrawn = self.twin.get().is_some_and(|twin| twin.stays);
            let standing = if has_withdrawn {
                Standing::Silent
            } else {
                rules::standing(self.membership(), impact, &others)
            };
            let is_stopped = self.swarm.heads(is_dhcp_stopped);
            let fitness =
                Fitness { standing, faults: self.faults(), is_revoked: self.is_revoked(), is_stopped };
            let dhcp_standing = fitness.dhcp_standing();
            self.fitness.set(fitness);
            // The calls fail if the service has ended.
            if let Some(dhcp) = self.services.get().dhcp {
                if self.has_stopped && !is_stopped {
                    let _ = dhcp.handle.look_for_site_server().await;
                }
                let _ = dhcp.handle.set_standing(dhcp_standing).await;
            }
            self.report_stop(is_stopped);
            self.report(standing, &symptoms);

            let Self { heads, refused, refused_by, connected, obstacles, faults, services, .. } = self;
            tokio::select! {
                () = any_change([heads, refused, refused_by, connected, obstacles, faults, services]) => {}
                () = any_change([&mut self.members, &mut self.reports]), if is_sick => sleep(PACE).await,
            }
        }
    }
}

impl FitnessCheck {
    /// Gives `fitness` its first value, so that a node that is no member serves nothing before the task runs.
    pub(crate) fn set_first_value(&self) {
        let standing = rules::standing(self.membership(), Impact::None, &[]);
        let is_stopped = self.swarm.heads(is_dhcp_stopped);
        self.fitness.set(Fitness { standing, is_stopped, ..Fitness::default() });
    }

    fn membership(&self) -> Membership {
        Membership {
            is_admitted: self.swarm.is_admitted(),
            refusals: self.refused_by.read(BTreeSet::len),
            has_peers: self.connected.get() > 0,
        }
    }

    fn is_revoked(&self) -> bool {
        let is_withdrawn = self.refused.get().is_some_and(|refused| refused.why == Refusal::Withdrawn);
        let is_listed = self.swarm.heads(|heads| operator::revoked::is_revoked(heads, self.options.node));
        self.membership().is_shut_out() && (is_withdrawn || is_listed)
    }

    fn faults(&self) -> Vec<Fault> {
        self.faults.read(Faults::all)
    }

    /// Returns what is wrong with this node, without the claims of a single neighbour.
    fn symptoms(&self) -> Vec<Symptom> {
        let faults = self.faults();
        let mut symptoms: Vec<Symptom> =
            faults.iter().filter(|fault| fault.is_certain()).map(Fault::symptom).collect();
        let blockage = self.obstacles.read(|all| all.get(&self.options.node).cloned());
        symptoms.extend(
            blockage.filter(|blockage| blockage.is_confirmed).and_then(|blockage| blockage.symptom()),
        );
        if self.is_revoked() {
            symptoms.push(Symptom::revoked());
        }
        symptoms.sort();
        symptoms
    }

    /// Returns the impact of the faults of each other node that boots machines in this subnet.
    async fn others(&self) -> Vec<Impact> {
        let reports = self.reports.read().await;
        let obstacles = self.obstacles.get();
        let mut impacts = Vec::new();
        for Member { info, .. } in self.members.get().iter() {
            if !info.boots || !self.options.address.contains(&info.address) {
                continue;
            }
            let reported = reports.of(info).into_iter().flat_map(|report| &report.faults);
            let mut kinds: Vec<FaultKind> =
                reported.filter(|fault| fault.is_certain()).map(Fault::kind).collect();
            let blockage = obstacles.get(&info.node).filter(|blockage| blockage.is_confirmed);
            kinds.extend(blockage.and_then(|blockage| blockage.obstacle.kind()));
            impacts.push(Impact::of(kinds));
        }
        impacts
    }

    /// Emits an event if an operator has stopped or resumed DHCP.
    fn report_stop(&mut self, is_stopped: bool) {
        if is_stopped != self.has_stopped && self.services.read(|services| services.serves_boot) {
            self.has_stopped = is_stopped;
            self.events.emit(if is_stopped { Event::DhcpStopped } else { Event::DhcpResumed });
        }
    }

    /// Emits an event if the node has stepped back or returned. Before its services start, there is nothing to report.
    fn report(&mut self, standing: Standing, symptoms: &[Symptom]) {
        let steps_back = standing != Standing::Serving;
        if steps_back == self.has_stepped_back || !self.services.read(|services| services.serves_boot) {
            return;
        }
        self.has_stepped_back = steps_back;
        let faults = symptoms.iter().map(|symptom| symptom.kind.name().to_owned()).collect();
        let reason = match symptoms.first() {
            Some(symptom) if standing == Standing::Reserve || symptom.kind == FaultKind::SameKey => {
                symptom.detail.clone()
            }
            _ => "it is no member of the fabric".to_owned(),
        };
        self.events.emit(if steps_back {
            Event::SteppedBack { faults, reason }
        } else {
            Event::ServesAgain { faults }
        });
    }
}
