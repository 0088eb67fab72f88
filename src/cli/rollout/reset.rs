//! `rollout status --follow --reset-hung`: power-cycles each machine that hangs through its BMC, once in a rollout.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use bmc::last_resort::{hung, is_on_trial};
use bmc::power::{Action, Boot, State, apply};
use config::configuration::bmc::Protocol;
use config::configuration::names::fold;
use linux::interface::by_mac_address;
use model::units::human_seconds;
use rollout::status::{RolloutMachine, RolloutStatus};

use super::GroupArgs;
use crate::cli::bmc_target::{Bmcs, TIMEOUT, note_pins};

/// How long the firmware of a machine may take after its reset.
const FIRMWARE: Duration = Duration::from_mins(15);

fn name_of(machine: &RolloutMachine) -> &str {
    if machine.name.is_empty() { &machine.mac } else { &machine.name }
}

/// Whether a machine is this computer.
fn is_own(machine: &RolloutMachine) -> bool {
    by_mac_address(&machine.mac).is_ok_and(|interface| interface.is_some())
}

/// The resets of one command.
pub(super) struct Resets<'a> {
    args: &'a GroupArgs,
    /// The machines that were found hung, by rollout id and MAC address, with the time of the reset; `None` if it failed.
    handled: HashMap<(u32, String), Option<Instant>>,
}

impl<'a> Resets<'a> {
    /// Warns now about the machines that it could not reset later.
    pub(super) fn new(args: &'a GroupArgs) -> anyhow::Result<Self> {
        let Bmcs { configuration, vault } = &Bmcs::open(&args.target)?;
        let passwords = vault.passwords()?;
        let rollouts = args.rollouts()?;
        let lacking = rollouts.iter().flat_map(|status| &status.machines).filter_map(|machine| {
            let configured = configuration.name_of(machine.mac.parse().ok(), None);
            let name = configured.unwrap_or(name_of(machine));
            let has_bmc = configuration
                .bmc(name)
                .is_some_and(|bmc| configured.is_some() || bmc.protocol == Protocol::Redfish);
            let has_password = passwords.entry(name, configuration.groups_of(Some(name))).is_some();
            (!has_bmc || !has_password).then_some(name)
        });
        let lacking = fold(lacking);
        if !lacking.is_empty() {
            eprintln!(
                "Warning: these lack a mac, a bmc.address or a password, and cannot be reset: {}",
                lacking.escape_debug()
            );
        }
        Ok(Self { args, handled: HashMap::new() })
    }

    /// Resets the first machine that hangs, and returns whether the command must keep following.
    /// Resets only one machine, because the states of the other machines are out of date afterwards.
    pub(super) fn reset_next(&mut self, rollouts: &[RolloutStatus]) -> bool {
        let key = |status: &RolloutStatus, machine: &RolloutMachine| (status.rollout.id, machine.mac.clone());
        let mut all =
            rollouts.iter().flat_map(|status| hung(status, is_own).map(move |machine| (status, machine)));
        if let Some((status, machine)) =
            all.find(|(status, machine)| !self.handled.contains_key(&key(status, machine)))
        {
            let name = name_of(machine).escape_debug();
            let time = human_seconds(machine.seconds);
            let hangs = format!("{name} does not answer {time} after its last step");
            let result = self.reset(status.rollout.id, machine);
            match &result {
                Ok(()) => eprintln!("{hangs}: its BMC has switched it off and on"),
                Err(error) => eprintln!("{hangs}; no reset: {error:#}"),
            }
            self.handled.insert(key(status, machine), result.ok().map(|()| Instant::now()));
            return true;
        }
        // Keep following while a machine that was reset may still be in its firmware.
        rollouts.iter().any(|status| {
            let reset_at = |machine| self.handled.get(&key(status, machine)).copied().flatten();
            let on_trial = status.machines.iter().filter(|machine| is_on_trial(machine));
            on_trial.filter_map(reset_at).any(|time| time.elapsed() < FIRMWARE)
        })
    }

    fn reset(&self, rollout: u32, machine: &RolloutMachine) -> anyhow::Result<()> {
        let bmcs = Bmcs::open(&self.args.target)?;
        let mac = machine.mac.parse()?;
        let configured = bmcs.configuration.name_of(machine.mac.parse().ok(), None);
        let name = configured.unwrap_or(&machine.name);
        let fleet = bmcs.fleet(&[name.to_owned()], Duration::from_secs(TIMEOUT))?;
        let state = fleet.with(name, |bmc| bmc.state());
        note_pins(&fleet);
        ensure!(state? == State::On, "it is off: switch it on with `bootfabric power on`");
        // The operator has signed the MAC address, but a machine can report any name.
        let is_listed =
            || fleet.with(name, |bmc| bmc.hardware()).is_ok_and(|hardware| hardware.nics.contains_key(&mac));
        if configured.is_none() && !is_listed() {
            bail!(
                "neither the configuration nor its BMC confirms that it has {mac}: use `bootfabric power cycle`"
            );
        }
        // Ask the node again: a password command may have waited long for the operator.
        let news = self.args.rollouts()?;
        let mut still =
            news.iter().filter(|status| status.rollout.id == rollout).flat_map(|status| hung(status, is_own));
        ensure!(still.any(|other| other.mac == machine.mac), "its state has changed meanwhile");
        let is_first = bmcs.vault.claim_reset(rollout, mac)?;
        ensure!(is_first, "this rollout has reset it once already: look at `bootfabric console`, or skip it");
        fleet.with(name, |bmc| apply(bmc, Action::Cycle(Boot::Usual))).map(drop).context("its BMC failed")
    }
}
