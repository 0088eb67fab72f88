//! Changes a machine's power state, and waits until its BMC confirms that. Has no I/O of its own.

use std::fmt;
use std::time::Duration;

use serde::Serialize;

use crate::failure::Failure;
use crate::identify::Hardware;

/// Pause before each reading of the power state. Commands in quick succession crash some BMCs.
const POLL: Duration = Duration::from_secs(1);
/// Readings after which a machine that has not switched counts as failed.
const MAX_POLLS: u32 = 60;
/// Readings that a BMC may miss meanwhile: one that shares a network port is briefly offline when the power changes.
const MAX_MISSED: u32 = 20;
/// How long a machine stays off during a cycle.
const OFF_TIME: Duration = Duration::from_secs(2);
/// How often a cycle repeats the command to switch on, and the pause before each time.
const MAX_REPEATS: u32 = 12;
const REPEAT_PAUSE: Duration = Duration::from_secs(5);

/// The power state of a machine. The serialized names are a public interface.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum State {
    /// The machine is on.
    On,
    /// The machine is off.
    Off,
    /// The machine will be on soon.
    PoweringOn,
    /// The machine will be off soon.
    PoweringOff,
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::On => "on",
            Self::Off => "off",
            Self::PoweringOn => "powering on",
            Self::PoweringOff => "powering off",
        })
    }
}

/// Where a machine boots from the next time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Boot {
    /// By its own boot order.
    Usual,
    /// From the network. In UEFI mode, if the BMC can choose the mode of one boot.
    Network,
    /// From the network, in BIOS mode.
    NetworkBios,
}

/// What an operator asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// Read the state.
    Status,
    /// Switch on, unless it is on.
    On(Boot),
    /// Cut the power.
    Off,
    /// Cut the power, if it is on, and switch on.
    Cycle(Boot),
}

/// The power state before and after an action.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Outcome {
    /// The state that the BMC reported first.
    pub before: State,
    /// The state that it reported last.
    pub after: State,
}

/// The BMC of one machine, in any protocol.
pub trait Controller {
    /// Reads the power state.
    fn state(&mut self) -> Result<State, Failure>;
    /// Requests [`State::On`] or [`State::Off`]. The change may take a while.
    fn request(&mut self, state: State) -> Result<(), Failure>;
    /// Makes the next boot, and only that one, a network boot. Succeeds only if the BMC then shows that.
    fn boot_from_network(&mut self, is_bios: bool) -> Result<(), Failure>;
    /// Reads the machine's NICs and UUID.
    fn hardware(&mut self) -> Result<Hardware, Failure>;
    /// Lets time pass.
    fn pause(&mut self, time: Duration);
}

/// Carries out `action`.
///
/// A cycle is off, wait, on: many BMCs lack a restart, or refuse it while the machine is off.
pub fn apply(bmc: &mut dyn Controller, action: Action) -> Result<Outcome, Failure> {
    let before = bmc.state()?;
    let after = match (action, before) {
        (Action::Status, state) | (Action::On(_), state @ State::On) | (Action::Off, state @ State::Off) => {
            state
        }
        (Action::On(_), State::PoweringOn) => wait(bmc, State::On)?,
        (Action::Off, _) => switch(bmc, State::Off)?,
        (Action::On(boot) | Action::Cycle(boot), State::Off) => start(bmc, boot)?,
        (Action::On(boot), State::PoweringOff) => wait(bmc, State::Off).and_then(|_| start(bmc, boot))?,
        (Action::Cycle(boot), _) => cycle(bmc, boot)?,
    };
    Ok(Outcome { before, after })
}

/// Sets the boot override for the next boot, if `boot` needs one.
fn choose(bmc: &mut dyn Controller, boot: Boot) -> Result<(), Failure> {
    if boot == Boot::Usual { Ok(()) } else { bmc.boot_from_network(boot == Boot::NetworkBios) }
}

fn start(bmc: &mut dyn Controller, boot: Boot) -> Result<State, Failure> {
    choose(bmc, boot)?;
    switch(bmc, State::On)
}

fn cycle(bmc: &mut dyn Controller, boot: Boot) -> Result<State, Failure> {
    // Set the boot override before switching off, so that a BMC that refuses it leaves the machine as it is.
    match choose(bmc, boot) {
        Ok(()) | Err(Failure::InFirmware) => {}
        Err(failure) => return Err(failure),
    }
    match bmc.request(State::Off) {
        Ok(()) | Err(Failure::NoAnswer(_)) => {}
        // A busy BMC may have acted although it reports an error.
        Err(failure) if failure.may_pass() && bmc.state() != Ok(State::On) => {}
        Err(failure) => return Err(failure),
    }
    restart(bmc, boot).map_err(|failure| Failure::LeftOff(Box::new(failure)))
}

/// Switches on a machine that a cycle is switching off. BMCs are often busy just then, so it keeps trying.
fn restart(bmc: &mut dyn Controller, boot: Boot) -> Result<State, Failure> {
    wait(bmc, State::Off)?;
    bmc.pause(OFF_TIME);
    let mut repeats = 0;
    // Set the boot override again: IPMI drops it after a minute, and firmware that was starting uses it up.
    while let Err(failure) = choose(bmc, boot).and_then(|()| bmc.request(State::On)) {
        if !failure.may_pass() || repeats == MAX_REPEATS {
            return Err(failure);
        }
        repeats += 1;
        bmc.pause(REPEAT_PAUSE);
        // The BMC may have acted although its answer was lost.
        if matches!(bmc.state(), Ok(State::On | State::PoweringOn)) {
            break;
        }
    }
    wait(bmc, State::On)
}

fn switch(bmc: &mut dyn Controller, wanted: State) -> Result<State, Failure> {
    match bmc.request(wanted) {
        Ok(()) => wait(bmc, wanted),
        // The BMC may have acted although its answer was lost.
        Err(failure @ Failure::NoAnswer(_)) => wait(bmc, wanted).map_err(|_| failure),
        Err(failure) => Err(failure),
    }
}

fn wait(bmc: &mut dyn Controller, wanted: State) -> Result<State, Failure> {
    let mut missed = 0;
    for _ in 0..MAX_POLLS {
        bmc.pause(POLL);
        match bmc.state() {
            Ok(state) if state == wanted => return Ok(state),
            Ok(_) => {}
            Err(failure) if failure.may_pass() && missed < MAX_MISSED => missed += 1,
            Err(failure) => return Err(failure),
        }
    }
    Err(Failure::Refused(format!(
        "the machine is not {wanted} a minute after the command: check the event log of the BMC"
    )))
}

#[cfg(test)]
mod tests {
    use super::State::*;
    use super::*;

    /// Reports `states` in turn, then the last one forever. Refuses the call `refused` once.
    struct Script {
        states: Vec<Result<State, Failure>>,
        refused: (&'static str, Failure),
        calls: Vec<String>,
    }

    impl Script {
        fn call(&mut self, name: &str) -> Result<(), Failure> {
            self.calls.push(name.to_owned());
            let is_first = self.calls.iter().filter(|call| *call == name).count() == 1;
            if name == self.refused.0 && is_first { Err(self.refused.1.clone()) } else { Ok(()) }
        }
    }

    impl Controller for Script {
        fn state(&mut self) -> Result<State, Failure> {
            if self.states.len() > 1 { self.states.remove(0) } else { self.states[0].clone() }
        }
        fn request(&mut self, state: State) -> Result<(), Failure> {
            self.call(&state.to_string())
        }
        fn boot_from_network(&mut self, _: bool) -> Result<(), Failure> {
            self.call("pxe")
        }
        fn hardware(&mut self) -> Result<Hardware, Failure> {
            self.call("hardware").map(|()| Hardware::default())
        }
        fn pause(&mut self, _: Duration) {}
    }

    fn silent() -> Failure {
        Failure::NoAnswer("timeout".into())
    }

    fn run(action: Action, states: &[Result<State, Failure>], refused: (&'static str, Failure)) -> String {
        let mut script = Script { states: states.to_vec(), refused, calls: Vec::new() };
        let result = apply(&mut script, action)
            .map_or_else(|failure| failure.kind().into(), |outcome| outcome.after.to_string());
        format!("{} => {result}", script.calls.join(" "))
    }

    #[test]
    fn only_the_commands_that_the_state_needs_are_sent() {
        let on = Action::On(Boot::Network);
        let cycle = Action::Cycle(Boot::Network);
        for (action, states, expected) in [
            (Action::Status, &[PoweringOn][..], " => powering on"),
            (on, &[On], " => on"),
            (on, &[PoweringOn, On], " => on"),
            (on, &[Off, Off, PoweringOn, On], "pxe on => on"),
            (on, &[PoweringOff, Off, On], "pxe on => on"),
            (on, &[Off], "pxe on => refused"),
            (Action::Off, &[Off], " => off"),
            (Action::Off, &[On, On, Off], "off => off"),
            (cycle, &[Off, On], "pxe on => on"),
            (cycle, &[On, On, Off, On], "pxe off pxe on => on"),
            (cycle, &[On], "pxe off => left-off"),
            (Action::Cycle(Boot::Usual), &[On, Off], "off on => left-off"),
        ] {
            let states: Vec<_> = states.iter().copied().map(Ok).collect();
            assert_eq!(run(action, &states, ("", silent())), expected, "{action:?} {states:?}");
        }
    }

    #[test]
    fn failures_stop_an_action_unless_they_can_pass() {
        let cycle = Action::Cycle(Boot::Network);
        let states = [Ok(On), Err(Failure::Refused(String::new())), Ok(Off), Ok(On)];
        assert_eq!(run(cycle, &states, ("pxe", Failure::InFirmware)), "pxe off pxe on => on");
        assert_eq!(run(cycle, &[Ok(On), Err(silent())], ("", silent())), "pxe off => left-off");
        assert_eq!(run(cycle, &[Ok(On)], ("pxe", Failure::Refused(String::new()))), "pxe => refused");
        assert_eq!(
            run(cycle, &[Ok(On), Err(silent()), Ok(Off), Ok(On)], ("off", silent())),
            "pxe off pxe on => on"
        );
        assert_eq!(run(Action::Off, &[Ok(On), Err(silent())], ("", silent())), "off => no-answer");
        assert_eq!(run(Action::Off, &[Ok(On), Err(Failure::Login), Ok(Off)], ("", silent())), "off => login");
    }

    #[test]
    fn a_busy_bmc_does_not_end_a_cycle_halfway() {
        let cycle = Action::Cycle(Boot::Usual);
        let busy = || Failure::Refused(String::new());
        assert_eq!(run(cycle, &[On, Off, Off, On].map(Ok), ("on", busy())), "off on on => on");
        assert_eq!(run(cycle, &[On, Off, On].map(Ok), ("on", silent())), "off on => on");
        assert_eq!(run(cycle, &[On, Off, Off, On].map(Ok), ("off", busy())), "off on => on");
        assert_eq!(run(cycle, &[Ok(On)], ("off", busy())), "off => refused");
        assert_eq!(run(cycle, &[On, Off].map(Ok), ("on", Failure::Login)), "off on => left-off");
    }
}
