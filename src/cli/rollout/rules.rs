//! Describes the rules and limits of a new rollout, and which of its machines are busy now.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use config::configuration::names::fold;
use linux::mac::Mac;
use model::text::Printable;
use model::units::human_seconds;
use node::control::Request;
use operator::plan::rules::GroupRules;
use rollout::{ALL, Rollout};
use serde::Serialize;

use crate::cli::session::Session;

/// Most busy machines whose reasons a plan shows.
const MAX_REASONS: usize = 5;

/// The rules of a rollout's machines, and their present state. Field names are an interface.
#[derive(Debug, Default, Serialize)]
pub(in crate::cli) struct Outlook {
    /// The machines with the same rules.
    rules: Vec<GroupRules>,
    /// Why each busy machine is busy.
    busy: BTreeMap<String, String>,
    /// The machines that have not said whether they are busy.
    unanswered: Vec<String>,
}

impl Outlook {
    /// Asks the machines of `rollout` whether they are busy. `names` are their names, in the same order.
    /// Skips the `undisturbed` machines, which keep their jobs anyway.
    pub(in crate::cli) fn ask(
        session: &Session,
        rollout: &Rollout,
        names: &[String],
        rules: &[GroupRules],
    ) -> Self {
        let mut outlook = Self { rules: rules.to_vec(), ..Self::default() };
        let mut machines: Vec<_> = rollout.machines.iter().zip(names).collect();
        machines.retain(|(mac, _)| !rollout.undisturbed.contains(*mac));
        let macs: BTreeSet<Mac> = machines.iter().map(|(mac, _)| Mac(**mac)).collect();
        // A node of the previous release does not know the request.
        let answers: Vec<(Mac, String)> =
            session.target.node.ask(&Request::Busy { macs }, None).unwrap_or_default();
        let answers: HashMap<Mac, String> = answers.into_iter().collect();
        for (mac, name) in machines {
            match answers.get(&Mac(*mac)) {
                Some(reason) if reason.is_empty() => {}
                Some(reason) => drop(outlook.busy.insert(name.clone(), reason.clone())),
                None => outlook.unanswered.push(name.clone()),
            }
        }
        outlook
    }

    /// Returns the lines of a plan for `rollout`, whose machines have these `names`.
    pub(in crate::cli) fn lines(&self, rollout: &Rollout, names: &[String]) -> Vec<String> {
        let mut lines = Vec::new();
        for limit in &rollout.limits {
            let listed = rollout.machines.iter().zip(names).filter(|(mac, _)| limit.machines.contains(*mac));
            let machines = fold(listed.map(|(_, name)| name.as_str()));
            if limit.group != ALL && !machines.is_empty() {
                lines.push(format!("{} ({machines}): at most {} down at once", limit.group, limit.max_down));
            }
        }
        lines.extend(self.rules.iter().map(describe));
        if !self.busy.is_empty() {
            let fate =
                if rollout.ends_jobs { "they do not wait" } else { "they wait, unless a drain frees them" };
            lines.push(format!("busy now: {}; {fate}", fold(self.busy.keys().map(String::as_str))));
            lines.extend(self.busy.iter().take(MAX_REASONS).map(|(name, why)| format!("  {name}: {why}")));
        }
        if !self.unanswered.is_empty() && rollout.action != rollout::Action::Finished {
            lines.push(format!(
                "not known whether busy: {}",
                fold(self.unanswered.iter().map(String::as_str))
            ));
        }
        lines.into_iter().map(|line| format!("  {}", Printable::line(&line))).collect()
    }
}

fn describe(GroupRules { groups, machines, commands, soak, undisturbed }: &GroupRules) -> String {
    let mut parts = Vec::new();
    if *undisturbed {
        parts.push("no drain, because nothing restarts".to_owned());
    } else if commands.drain.is_empty() {
        parts.push("no drain".to_owned());
    }
    for (field, command) in commands.named().into_iter().filter(|(_, command)| !command.is_empty()) {
        parts.push(format!("{field} `{command}`"));
    }
    if *soak > 0 {
        parts.push(format!("each wave must stay healthy for {}", human_seconds((*soak).into())));
    }
    let machines = fold(machines.iter().map(String::as_str));
    let title = if groups.is_empty() { machines } else { format!("{} ({machines})", groups.join(", ")) };
    format!("{title}: {}", parts.join("; "))
}
