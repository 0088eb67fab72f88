//! Switches machines through their BMCs, marks them, and reports the results: for `power` and `boot once --cycle`.

use bmc::failure::Failure;
use bmc::power::{Action, Boot, Outcome, State, apply};
use operator::marks::{Kind, MarkedMachines};
use operator::request::{NetworkBoot, Request, Switch};
use serde_json::json;

use super::bmc_target::{Bmcs, PaceArgs, error_json, excuses, folded, lines, note_pins, verdict};
use super::mark::ATTEMPTS;
use super::output::print_line;
use super::session::Session;

/// Returns what a BMC does for `switch`.
pub(super) fn action(switch: Switch) -> Action {
    let boot = |wanted| match wanted {
        None => Boot::Usual,
        Some(NetworkBoot::Uefi) => Boot::Network,
        Some(NetworkBoot::Bios) => Boot::NetworkBios,
    };
    match switch {
        Switch::On(wanted) => Action::On(boot(wanted)),
        Switch::Off => Action::Off,
        Switch::Cycle(wanted) => Action::Cycle(boot(wanted)),
    }
}

/// What an action has done to each machine.
pub(super) struct Switched {
    bmcs: Bmcs,
    action: Action,
    names: Vec<String>,
    results: Vec<Result<Outcome, Failure>>,
    /// The marks from before the action that excuse a failure.
    marked_machines: MarkedMachines,
}

impl Switched {
    /// Applies `action` to the machines, and marks them with the `reason`.
    pub(super) fn apply(
        session: &Session,
        bmcs: Bmcs,
        pace: &PaceArgs,
        names: Vec<String>,
        action: Action,
        reason: &str,
    ) -> anyhow::Result<Self> {
        let fleet = bmcs.fleet(&names, pace.timeout())?;
        let results = pace.each(&names, &|name| fleet.with(name, |bmc| apply(bmc, action)));
        note_pins(&fleet);
        let mut marked_machines = excuses(&session.target, &names, &results);
        if matches!(action, Action::On(_) | Action::Cycle(_)) {
            // These actions are meant for machines that are off, so only the mark `repair` excuses a failure.
            marked_machines = marked_machines.in_repair();
        }
        let switched = Self { bmcs, action, names, results, marked_machines };
        switched.mark(session, reason);
        Ok(switched)
    }

    fn machines(&self) -> impl Iterator<Item = (&String, &Result<Outcome, Failure>)> {
        self.names.iter().zip(&self.results)
    }

    /// Signs marks for the switched machines, which say whether they are off on purpose or about to boot.
    fn mark(&self, session: &Session, reason: &str) {
        let kind = match self.action {
            Action::Off => Kind::Off,
            Action::On(_) | Action::Cycle(_) => Kind::On,
            Action::Status => return,
        };
        let mut names = Vec::new();
        for (name, result) in self.machines() {
            let Ok(outcome) = result else { continue };
            let was_on_already = matches!(self.action, Action::On(_)) && outcome.before == State::On;
            if !was_on_already {
                names.push(name.clone());
            }
        }
        if names.is_empty() {
            return;
        }
        let request = Request::RecordPower { machines: names.clone(), kind, reason: reason.to_owned() };
        let mut signed = session.sign_quietly(request.clone());
        for _ in 1..ATTEMPTS {
            if signed.is_err() {
                signed = session.sign_quietly(request.clone());
            }
        }
        // The power has changed, so a failure is only a warning.
        match signed {
            Ok(_) => session.warn_of_reach(),
            Err(error) => eprintln!("Warning: cannot mark {} as {}: {error:#}", folded(&names), kind.word()),
        }
    }

    pub(super) fn json(&self) -> serde_json::Value {
        let machines = self.machines().map(|(name, result)| {
            json!({
                "name": name,
                "bmc": self.bmcs.configuration.bmc(name).map(|bmc| &bmc.address),
                "before": result.as_ref().ok().map(|outcome| outcome.before),
                "power": result.as_ref().ok().map(|outcome| outcome.after),
                "error": error_json(result),
            })
        });
        machines.collect()
    }

    pub(super) fn print(&self) -> anyhow::Result<()> {
        let texts = self
            .machines()
            .map(|(name, result)| (name, result.as_ref().map(|outcome| describe(self.action, *outcome))));
        lines(texts).iter().try_for_each(|line| print_line(line))
    }

    /// Fails if the action has failed for any machine that no mark excuses.
    pub(super) fn verdict(self) -> anyhow::Result<()> {
        if self.results.iter().any(|result| matches!(result, Err(Failure::NoAnswer(_)))) {
            eprintln!(
                "note: `bootfabric bmc ls` shows the protocol, address and port that each machine uses"
            );
        }
        verdict(&self.names, &self.results, self.marked_machines)
    }
}

fn describe(action: Action, Outcome { before, after }: Outcome) -> String {
    match (action, before) {
        (Action::Status, _) => after.to_string(),
        (Action::On(Boot::Usual), State::On | State::PoweringOn) | (Action::Off, State::Off) => {
            format!("already {after}")
        }
        (Action::On(_), State::On | State::PoweringOn) => {
            "already on, so no network boot was set: use `power cycle`".to_owned()
        }
        (Action::Cycle(_), State::On | State::PoweringOn) => "switched off and on".to_owned(),
        _ => format!("switched {after}"),
    }
}
