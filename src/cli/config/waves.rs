//! `bootfabric config set --waves`: gives a configuration to one machine after the other, and then makes it active.

use anyhow::ensure;
use config::configuration::names::fold;
use fabric::trust::Settings;
use model::text::Printable;
use operator::plan::set_config::waves::{AfterSigning, InWaves};
use operator::request;
use rollout::{Action, Rollout};
use serde::Serialize;

use crate::cli::rollout::commands::TurnArgs;
use crate::cli::rollout::rules::Outlook;
use crate::cli::rollout::{PaceArgs, RestartMethod, print, wait};
use crate::cli::session::Session;

const REPLACED: &str =
    "another configuration has become active meanwhile, which has ended the waves: see `bootfabric log`";

// Each of these options implies `--waves`.
#[derive(Debug, clap::Args)]
#[group(id = "in-waves", args = [
    "waves", "canary", "wave", "max_down", "soak", "patience", "drain_timeout", "health", "drain", "resume", "restart",
    "no_wait",
])]
#[command(next_help_heading = "Waves (each option implies --waves)")]
pub(super) struct WaveArgs {
    /// Change machines in turns, and stop at a failure
    #[arg(long)]
    waves: bool,
    #[command(flatten)]
    pace: PaceArgs,
    #[command(flatten)]
    turn: TurnArgs,
    /// Reboot method [default: as configured, or kexec]
    #[arg(long, value_name = "HOW", value_enum, hide_possible_values = true)]
    restart: Option<RestartMethod>,
    /// Return as soon as the waves are signed
    #[arg(long)]
    no_wait: bool,
}

/// The waves that a command has signed. Field names are an interface.
#[derive(Debug, Serialize)]
pub(super) struct Waves {
    pub(super) rollout: Rollout,
    /// The machines that take turns, in their order.
    machines: Vec<String>,
    /// Whether all machines have had their turns.
    pub(super) done: bool,
}

impl WaveArgs {
    pub(super) fn request(&self) -> anyhow::Result<request::Waves> {
        Ok(request::Waves {
            pace: self.pace.pace()?,
            turn: self.turn.turn(),
            restart: self.restart.map(Into::into),
            no_wait: self.no_wait,
        })
    }
}

pub(super) fn describe(session: &Session, InWaves { rollout, machines, rules, .. }: &InWaves) {
    let names: Vec<&str> = machines.iter().map(String::as_str).collect();
    let text = format!("waves on {}: {}", fold(names.iter().copied()), print::pace(rollout, &names));
    eprintln!("{}", Printable::line(&text));
    for line in Outlook::ask(session, rollout, machines, rules).lines(rollout, machines) {
        eprintln!("{line}");
    }
    eprintln!("  a machine reboots in its turn if the change needs that, and goes back if it is not healthy");
    eprintln!("  where a reboot is needed, {}", print::reboot_method(rollout));
}

/// Waits for the signed `waves` and finishes them, except with `--no-wait`.
/// Fails if other settings than `target` are active after the wait.
pub(super) fn follow(session: &Session, waves: InWaves, target: &Settings) -> anyhow::Result<Waves> {
    let InWaves { rollout, machines, after_signing, .. } = waves;
    match &after_signing {
        AfterSigning::Done => {}
        AfterSigning::Leave => ensure!(session.open()?.pending_waves().is_some(), REPLACED),
        AfterSigning::Follow(allowed) => {
            if !rollout.is_back() {
                eprintln!(
                    "If you interrupt this command, the machines continue, and `bootfabric rollout finish` is left to you. \
                     `bootfabric rollout hold` stops them."
                );
            }
            // `Finished` means that another command has ended the waves. The check below shows with which result.
            if wait::until_done(session, &rollout)?.rollout.action != Action::Finished {
                wait::finish(session, &rollout, allowed)?;
            }
            ensure!(session.open()?.settings()? == *target, REPLACED);
        }
    }
    Ok(Waves { rollout, machines, done: !matches!(after_signing, AfterSigning::Leave) })
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct TestCli {
        #[command(flatten)]
        waves: WaveArgs,
    }

    #[test]
    fn a_policy_gives_waves_the_defaults_of_the_command_line() {
        let typed = TestCli::parse_from(["set", "--waves"]).waves.request().unwrap();
        assert_eq!(typed, request::Waves::default());
    }
}
