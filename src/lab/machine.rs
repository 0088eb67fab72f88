//! A machine of the lab that is on, with or without an emulator.

use std::path::Path;

use netlab::{EventLog, Namespace, Port};

use crate::light;

/// Number of console lines to include in a failure.
const CONSOLE_LINES: usize = 12;

#[derive(Clone)]
pub(crate) enum Machine {
    Emulated(netlab::Machine),
    Light(light::Machine),
}

impl Machine {
    /// Whether it has not switched itself off.
    pub(crate) fn is_running(&self) -> bool {
        match self {
            Self::Emulated(machine) => machine.is_running(),
            Self::Light(machine) => machine.is_running(),
        }
    }

    pub(crate) fn port(&self) -> &Port {
        match self {
            Self::Emulated(machine) => machine.port(),
            Self::Light(machine) => machine.host().port(),
        }
    }

    /// Returns the namespace and the interface through which its frames pass.
    pub(crate) fn interface(&self) -> (&Namespace, &'static str) {
        match self {
            Self::Emulated(machine) => (machine.namespace(), "br0"),
            Self::Light(machine) => (machine.host().namespace(), machine.host().interface()),
        }
    }

    pub(crate) fn events(&self) -> &EventLog {
        match self {
            Self::Emulated(machine) => machine.events(),
            Self::Light(machine) => machine.host().events(),
        }
    }

    /// Sends a line to its [shell](crate::daemon::shell).
    pub(crate) fn send_command(&self, line: &str) -> anyhow::Result<()> {
        match self {
            Self::Emulated(machine) => Ok(machine.send_command(line)?),
            Self::Light(machine) => machine.system()?.send_command(line),
        }
    }

    pub(crate) fn power_off(&self) -> anyhow::Result<()> {
        match self {
            Self::Emulated(machine) => Ok(machine.delete()?),
            Self::Light(machine) => machine.power_off(),
        }
    }

    /// Returns the file with the output of its console, if it has one.
    pub(crate) fn console_path(&self) -> Option<&Path> {
        match self {
            Self::Emulated(machine) => {
                machine.has_serial_console().then(|| machine.console().transcript_path())
            }
            Self::Light(machine) => Some(machine.console_path()),
        }
    }

    /// Returns the last lines of its console, or its screen if it has none.
    pub(crate) fn console_tail(&self) -> String {
        match self {
            Self::Emulated(machine) if machine.has_serial_console() => machine.console().tail(),
            Self::Emulated(machine) => match machine.screen() {
                Ok(screen) => screen.visible.trim_end().to_owned(),
                Err(error) => error.to_string(),
            },
            Self::Light(machine) => machine.console_tail(),
        }
    }

    /// Returns fewer lines of its console, without the progress of the first stage.
    pub(crate) fn console_end(&self) -> String {
        let text = match self {
            Self::Emulated(machine) if machine.has_serial_console() => machine.console().text(),
            Self::Emulated(_) => return self.console_tail(),
            Self::Light(machine) => machine.console_tail(),
        };
        let is_relevant = |line: &&str| !line.trim().is_empty() && !line.starts_with("[    ]");
        let lines: Vec<&str> = text.lines().filter(is_relevant).collect();
        lines.get(lines.len().saturating_sub(CONSOLE_LINES)..).unwrap_or_default().join("\n")
    }
}
