//! What rollouts, reboots and waves have in common: the order of the turns, their times, and their shell commands.

use config::configuration::rules::BUILT_IN_DRAINS;
use rollout::operator::Amount;
use rollout::{HealthCriterion, Rollout, Rules, booted};

/// The only built-in drain whose resume command an operator can replace. Its function `forget` then removes its mark.
const SLURM: &str = BUILT_IN_DRAINS[0];
/// The values of `--drain` that select built-in commands, each with its shell functions: `drain`, `ready` and `resume`.
const BUILT_IN: [(&str, &str); 3] = [
    (SLURM, include_str!("slurm.sh")),
    (BUILT_IN_DRAINS[1], include_str!("kubernetes.sh")),
    (BUILT_IN_DRAINS[2], include_str!("ceph.sh")),
];
/// How long before the drain's timeout a machine that is still busy gives up its turn, in seconds.
const MARGIN: u32 = 10;
/// Shortest wait for a busy machine, in seconds.
const LEAST: u32 = 5;
/// In the health command of a built-in drain: its beginning, and what stands before the operator's part.
const HEALTH_START: &str = "# --drain ";
const OWN_HEALTH: &str = "\nready) || exit 1\n";

/// Returns what a node checks if a rollout has no health command.
fn usual_health() -> String {
    format!("[ ! -d /run/systemd/system ] || {}", booted::command())
}

/// Replaces the operator's part of the `signed` health command by `own`. The check of a built-in drain stays.
pub(crate) fn with_own_health(signed: &str, own: &str) -> String {
    match signed.split_once(OWN_HEALTH).filter(|_| signed.starts_with(HEALTH_START)) {
        Some((of_drain, _)) if own.is_empty() => format!("{of_drain}{OWN_HEALTH}{}", usual_health()),
        Some((of_drain, _)) => format!("{of_drain}{OWN_HEALTH}{own}"),
        None => own.to_owned(),
    }
}

/// The order of the turns. The configuration or a policy supplies the values that are `None`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Pace {
    /// How many machines go first; 1 by default.
    pub canary: Option<u32>,
    /// The size of a wave.
    pub wave: Amount,
    /// How many machines may be down at once.
    pub max_down: Option<Amount>,
    /// How long each wave must stay healthy, in seconds; 0 by default.
    pub soak: Option<u32>,
}

impl Default for Pace {
    fn default() -> Self {
        Self { canary: None, wave: Amount::Percent(10), max_down: None, soak: None }
    }
}

impl Pace {
    /// Returns `rollout` with its canaries.
    pub(crate) fn applied_to(self, rollout: Rollout) -> Rollout {
        Rollout { canary: self.canary.unwrap_or(1), ..rollout }
    }
}

/// Each machine's turn.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Turn {
    /// The time for a machine to become healthy, in seconds.
    pub patience: u32,
    /// The time for a machine to drain, in seconds; `None` is the same as `patience`.
    pub drain_timeout: Option<u32>,
    /// The shell commands.
    pub commands: Commands,
}

impl Default for Turn {
    fn default() -> Self {
        Self { patience: 600, drain_timeout: None, commands: Commands::default() }
    }
}

impl Turn {
    /// Returns a rollout that has only these timeouts.
    pub(crate) fn rollout(&self) -> Rollout {
        Rollout { patience: self.patience, drain_timeout: self.drain_timeout, ..Rollout::default() }
    }
}

/// The shell commands that machines run as root. An empty one is not set.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, serde::Serialize)]
pub struct Commands {
    /// Takes a machine out of service, or names a built-in drain.
    pub drain: String,
    /// Checks a machine's health.
    pub health: String,
    /// Returns a machine to service.
    pub resume: String,
}

impl Commands {
    /// Takes the commands that are not set from `others`. Their resume command comes only with their drain.
    pub(crate) fn or(mut self, others: &Self) -> Self {
        if self.drain.is_empty() {
            self.drain.clone_from(&others.drain);
        }
        if self.resume.is_empty() && self.drain == others.drain {
            self.resume.clone_from(&others.resume);
        }
        if self.health.is_empty() {
            self.health.clone_from(&others.health);
        }
        self
    }

    /// Returns the rules that machines get in a rollout with this `proof`.
    pub(crate) fn signed(self, proof: HealthCriterion, soak: u32) -> Rules {
        let Self { drain, health, resume } = match proof {
            HealthCriterion::Booted => self.expanded(&usual_health()),
            // Without a reboot, a unit that has failed earlier must not count.
            HealthCriterion::Applied => self.expanded("true"),
        };
        Rules { drain, health, resume, soak }
    }

    /// Returns each command with the name of its option.
    #[must_use]
    pub fn named(&self) -> [(&'static str, &str); 3] {
        [("drain", &self.drain), ("health", &self.health), ("resume", &self.resume)]
    }

    /// Replaces the name of a built-in drain, such as `slurm`, by its shell commands.
    /// The operator's health and resume commands still run.
    fn expanded(self, usual_health: &str) -> Self {
        let Some((name, script)) = BUILT_IN.iter().find(|(name, _)| *name == self.drain) else { return self };
        let code = script.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
        let functions = code.collect::<Vec<_>>().join("\n");
        let limit = format!("limit=$((BOOTFABRIC_TIMEOUT - {MARGIN}))");
        let drain = format!("{functions}\n{limit}\ndrain $((limit > {LEAST} ? limit : {LEAST}))");
        let mut commands = Self { drain, ..self };
        let has_own_resume = !["", name].contains(&commands.resume.as_str());
        if !has_own_resume {
            commands.resume = format!("{functions}\nresume");
        } else {
            let then = if *name == SLURM { "forget" } else { "resume" };
            commands.resume = format!("(\n{}\n) || exit 1\n{functions}\n{then}", commands.resume);
        }
        let own = if commands.health.is_empty() { usual_health } else { &commands.health };
        // A failure's message begins with the command. The parentheses keep the functions from the operator's part.
        commands.health = format!("{HEALTH_START}{name} and --health\n({functions}{OWN_HEALTH}{own}");
        commands
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    fn is_valid_shell(command: &str) -> bool {
        Command::new("sh").args(["-n", "-c", command]).status().unwrap().success()
    }

    #[test]
    fn own_commands_are_added_to_those_of_a_cluster() {
        let typed = Commands { drain: "ceph".into(), health: "mine".into(), resume: "exit 0 # mine".into() };
        let Commands { health, resume, .. } = typed.expanded(&usual_health());
        assert!(health.ends_with("ready) || exit 1\nmine"), "{health}");
        assert_eq!(with_own_health(&health, "other"), format!("{}other", health.trim_end_matches("mine")));
        assert_eq!(with_own_health("mine", "other"), "other");
        assert!(resume.contains("# mine\n)") && resume.ends_with("\nresume"), "{resume}");
        assert!(is_valid_shell(&resume));
    }

    #[test]
    fn the_built_in_commands_are_valid_shell() {
        for (name, _) in BUILT_IN {
            let typed = Commands { drain: name.into(), health: String::new(), resume: String::new() };
            let Commands { drain, health, resume } = typed.expanded(&usual_health());
            for command in [drain, health, resume] {
                assert!(is_valid_shell(&command), "{name}");
            }
        }
    }
}
