//! The IPMI commands for power, and what the output of `ipmitool` means. Has no I/O of its own.

use std::time::Duration;

use crate::failure::{Failure, quoted};
use crate::identify::Hardware;
use crate::power::{Controller, State};

/// The cipher suites to try. Some BMCs have only one of them, and some take 10 s to list theirs.
const CIPHERS: [u8; 2] = [17, 3];
/// How ipmitool reports that a BMC refuses the first message of a session, which involves no password.
const OPEN_SESSION: &str = "Error in open session response message";

/// Runs `ipmitool` for one BMC.
pub(crate) trait Sessions {
    /// Runs a command in a new session. Returns its output if it succeeds, and else its messages.
    fn run(&mut self, cipher: u8, words: &[&str]) -> Result<Result<String, String>, Failure>;
    /// Lets time pass.
    fn pause(&mut self, time: Duration);
}

/// A BMC that speaks IPMI 2.0.
pub(crate) struct Ipmi<S> {
    pub(crate) sessions: S,
    /// The cipher suite that is configured, or has worked.
    pub(crate) cipher: Option<u8>,
}

impl<S: Sessions> Ipmi<S> {
    pub(crate) fn run(&mut self, words: &[&str]) -> Result<String, Failure> {
        let mut messages = String::new();
        for cipher in self.cipher.map_or(CIPHERS.to_vec(), |cipher| vec![cipher]) {
            match self.sessions.run(cipher, words)? {
                Ok(output) => {
                    self.cipher = Some(cipher);
                    return Ok(output);
                }
                Err(refusal) if refusal.contains(OPEN_SESSION) => messages = refusal,
                Err(other) => return Err(failure(&other)),
            }
        }
        Err(failure(&messages))
    }
}

/// Explains the messages of a failed `ipmitool -v`.
pub(crate) fn failure(messages: &str) -> Failure {
    let line = |words: &str| messages.lines().find(|line| line.contains(words)).map(quoted);
    let has = |words: &[&str]| words.iter().any(|words| messages.contains(words));
    let refused = |why: &str| Failure::Refused(why.to_owned());
    if has(&["RAKP 2 HMAC is invalid", "unauthorized name", "invalid integrity check value"]) {
        Failure::Login
    } else if has(&["password is longer than"]) {
        refused("an IPMI password has at most 20 bytes: store another with `bootfabric bmc password`")
    } else if has(&["insufficient resources"]) {
        refused("the BMC has no free session: wait a minute, or reset the BMC")
    } else if has(&["unauthorized role", "Set Session Privilege Level", "Insufficient privilege"]) {
        refused("bmc.user is no administrator of the BMC: name another, or change its role")
    } else if let Some(line) = line(OPEN_SESSION) {
        refused(&format!("{line}: set bmc.cipher to a suite that the BMC accepts"))
    } else if let Some(line) = line("RAKP 2 message indicates").or_else(|| line("RAKP 4 message")) {
        refused(&format!("{line}: check that bmc.user may use IPMI over LAN"))
    } else if has(&["Address lookup"]) {
        Failure::NoAnswer("its name is unknown".to_owned())
    } else if has(&["Unable to establish", "No response", "no response"]) {
        Failure::NoAnswer("no IPMI session".to_owned())
    } else {
        let last = messages.lines().rfind(|line| !line.trim().is_empty()).map_or_default(quoted);
        refused(&format!("ipmitool failed ({last}): check the event log of the BMC"))
    }
}

/// Whether the boot flags that ipmitool prints force a network boot (IPMI 2.0, table 28-14, parameter 5).
fn is_network_boot(output: &str) -> Option<bool> {
    let (_, data) = output.split_once("Boot parameter data: ")?;
    let [flags, device] = u16::from_str_radix(data.get(..4)?, 16).ok()?.to_be_bytes();
    // The highest bit says that the flags are valid. OpenIPMI keeps only the device, and leaves the first byte 0.
    Some((flags & 0x80 != 0 || flags == 0) && (device >> 2) & 0xf == 1)
}

impl<S: Sessions> Controller for Ipmi<S> {
    fn state(&mut self) -> Result<State, Failure> {
        let output = self.run(&["chassis", "power", "status"])?;
        match output.lines().find_map(|line| line.trim().strip_prefix("Chassis Power is ")) {
            Some("on") => Ok(State::On),
            Some("off") => Ok(State::Off),
            _ => Err(Failure::Refused(format!(
                "the BMC reports no power state ({}): reset it",
                quoted(&output)
            ))),
        }
    }

    fn request(&mut self, state: State) -> Result<(), Failure> {
        self.run(&["chassis", "power", if state == State::On { "on" } else { "off" }]).map(drop)
    }

    fn boot_from_network(&mut self, is_bios: bool) -> Result<(), Failure> {
        let mut words = vec!["chassis", "bootdev", "pxe"];
        words.extend((!is_bios).then_some("options=efiboot"));
        // Some versions of ipmitool exit with 0 when the BMC refuses it.
        if !self.run(&words)?.contains("Set Boot Device to pxe") {
            let why = "the BMC refuses a network boot: set the boot order in the firmware";
            return Err(Failure::Refused(why.to_owned()));
        }
        let flags = self.run(&["chassis", "bootparam", "get", "5"])?;
        if is_network_boot(&flags) == Some(true) { Ok(()) } else { Err(Failure::ignored_boot()) }
    }

    fn hardware(&mut self) -> Result<Hardware, Failure> {
        // IPMI has a command for the UUID, but BMCs answer in three different byte orders.
        Err(Failure::Refused("IPMI does not list MAC addresses: use --power-on, or Redfish".to_owned()))
    }

    fn pause(&mut self, time: Duration) {
        self.sessions.pause(time);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A BMC with one cipher suite, which gives one answer.
    struct Mock(u8, Result<&'static str, &'static str>, Vec<String>);

    impl Sessions for Mock {
        fn run(&mut self, cipher: u8, words: &[&str]) -> Result<Result<String, String>, Failure> {
            self.2.push(format!("{cipher} {}", words.last().unwrap()));
            let refusal =
                format!("{OPEN_SESSION} : invalid authentication algorithm\n\nError: Unable to establish");
            Ok(if cipher == self.0 { self.1.map(Into::into).map_err(Into::into) } else { Err(refusal) })
        }
        fn pause(&mut self, _: Duration) {}
    }

    fn bmc(suite: u8, answer: Result<&'static str, &'static str>) -> Ipmi<Mock> {
        Ipmi { sessions: Mock(suite, answer, Vec::new()), cipher: None }
    }

    #[test]
    fn the_cipher_suite_is_found_once() {
        for (suite, expected) in [(17, &["17 status", "17 on"][..]), (3, &["17 status", "3 status", "3 on"])]
        {
            let mut bmc = bmc(suite, Ok("Chassis Power is off\n"));
            assert_eq!((bmc.state(), bmc.request(State::On)), (Ok(State::Off), Ok(())));
            assert_eq!(bmc.sessions.2, expected);
        }
        assert!(bmc(8, Ok("")).state().unwrap_err().to_string().contains("set bmc.cipher"));
    }

    #[test]
    fn a_wrong_password_is_not_tried_with_another_suite() {
        let mut bmc =
            bmc(17, Err("> RAKP 2 HMAC is invalid\nError: Unable to establish IPMI v2 / RMCP+ session"));
        assert_eq!((bmc.state(), bmc.sessions.2.len()), (Err(Failure::Login), 1));
    }

    #[test]
    fn a_network_boot_names_the_firmware_and_is_confirmed() {
        let mut good = bmc(17, Ok("Set Boot Device to pxe\nBoot parameter data: a004000000\n"));
        assert_eq!((good.boot_from_network(false), good.boot_from_network(true)), (Ok(()), Ok(())));
        assert_eq!(good.sessions.2, ["17 options=efiboot", "17 5", "17 pxe", "17 5"]);
        for answer in [
            "",
            "Set Boot Device to pxe\n",
            "Set Boot Device to pxe\nBoot parameter data: 2004000000\n",
            "Set Boot Device to pxe\nBoot parameter data: a008000000\n",
        ] {
            assert!(bmc(17, Ok(answer)).boot_from_network(false).is_err(), "{answer}");
        }
    }
}
