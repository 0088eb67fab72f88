//! Sends IPMI commands and opens serial consoles with `ipmitool`.
//!
//! In IPMI 2.0 the BMC proves first that it knows the password, so an impostor learns nothing about it.

use std::process::{ChildStdin, ChildStdout, Command, Stdio};
use std::time::Duration;

use config::configuration::bmc::{Bmc, Protocol};
use linux::tool::{IPMITOOL, Running, ToolError};

use crate::child;
use crate::failure::Failure;
use crate::ipmi::{self, Ipmi, Sessions};
use crate::power::Controller;
use crate::vault::Password;

/// What `ipmitool` needs to talk to one BMC.
pub(crate) struct Ipmitool<'a> {
    pub(crate) bmc: &'a Bmc,
    pub(crate) password: &'a Password,
    pub(crate) timeout: Duration,
}

impl Ipmitool<'_> {
    fn command(&self, cipher: u8) -> Result<Command, Failure> {
        let Bmc { address, protocol, port, user, .. } = self.bmc;
        let port = if *protocol == Protocol::Ipmi { *port } else { Protocol::Ipmi.port() };
        let mut command = IPMITOOL.command().map_err(Failure::local)?;
        command.args(["-I", "lanplus", "-H", address, "-p", &port.to_string(), "-U", user]);
        command.args(["-C", &cipher.to_string(), "-E"]).env("IPMI_PASSWORD", self.password.expose());
        Ok(command)
    }
}

impl Sessions for Ipmitool<'_> {
    fn run(&mut self, cipher: u8, words: &[&str]) -> Result<Result<String, String>, Failure> {
        let mut command = self.command(cipher)?;
        // Without -v a wrong password and a dead BMC give the same message.
        command.arg("-v").args(words);
        let output = child::run(command, "", self.timeout)?;
        Ok(if output.code == Some(0) { Ok(output.stdout) } else { Err(output.stderr) })
    }

    fn pause(&mut self, time: Duration) {
        std::thread::sleep(time);
    }
}

/// How to open a console.
#[derive(Debug, Clone, Copy)]
pub struct ConsoleOptions {
    /// Whether to end the session of another user first.
    pub takes_over: bool,
    /// The byte that begins a command of ipmitool at the start of a line.
    pub escape: char,
}

/// A session of Serial over LAN. Dropping it kills ipmitool.
pub struct Console(Running);

impl Console {
    /// Logs in and opens the console. Also returns its input and output; closing the input ends the session.
    pub(crate) fn open(
        sessions: Ipmitool<'_>,
        options: ConsoleOptions,
    ) -> Result<(Self, ChildStdin, ChildStdout), Failure> {
        let mut bmc = Ipmi { cipher: sessions.bmc.cipher, sessions };
        // Read the power state first: that finds the cipher suite and, unlike the console, has a timeout.
        bmc.state().map_err(|failure| match failure {
            Failure::NoAnswer(why) if bmc.sessions.bmc.protocol != Protocol::Ipmi => Failure::Refused(format!(
                "the BMC does not answer IPMI ({why}), which the console needs: enable IPMI over LAN in the BMC"
            )),
            failure => failure,
        })?;
        if options.takes_over {
            // This command fails if there is no other session.
            let _ = bmc.run(&["sol", "deactivate"]);
        }
        let mut command = bmc.sessions.command(bmc.cipher.unwrap_or_default())?;
        command.args(["-e", &options.escape.to_string(), "sol", "activate"]);
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut running = IPMITOOL.start(command).map_err(Failure::local)?;
        let pipes = running.child.stdin.take().zip(running.child.stdout.take());
        let (input, output) = pipes.ok_or_else(|| Failure::Local("ipmitool has no pipes".to_owned()))?;
        Ok((Self(running), input, output))
    }

    /// Waits for the end of the session, and reports why it failed.
    pub fn finish(self) -> Result<(), Failure> {
        let refused = |why: &str| Failure::Refused(why.to_owned());
        self.0.finish().map_err(|error| match error {
            ToolError::Failed { stderr, .. } if stderr.contains("already active") => {
                refused("another session has the console: take it over with --force")
            }
            ToolError::Failed { stderr, .. } if stderr.contains("SOL payload disabled") => {
                refused("Serial over LAN is disabled: enable it in the BMC, for bmc.user too")
            }
            ToolError::Failed { stderr, .. } if stderr.contains("SOL session closed") => {
                refused("the BMC has closed the console: another session may have taken it over")
            }
            ToolError::Failed { stderr, .. } => ipmi::failure(&stderr),
            error => Failure::local(error),
        })
    }
}
