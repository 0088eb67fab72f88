//! Runs commands that reboot machines, and makes the programs for an upgrade.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

use anyhow::{Context, ensure};
use model::kernel_cmdline::Parsed;
use netlab::{LinkShape, Process};

use super::{DEADLINE, Home, Machine, Site};
use crate::{eventually, this_program};

/// Bits per second of a cable that carries a real program in a moment.
const FAST_LINK: u64 = 2_000_000_000;
/// Nodes take the steps of a boot together, so they would miss a boot that is over at once. No firmware is that fast.
const FIRMWARE_START: Duration = Duration::from_secs(1);

/// Writes a copy of the program under test that works alike, and is another build.
pub fn other_build(path: &Path) -> anyhow::Result<PathBuf> {
    const TEXT: &[u8] = b"Upgrade the running node to this version";
    let mut program = fs::read(this_program())?;
    let at = memchr::memmem::find(&program, TEXT).context("the program lacks a text of its help")?;
    program[at] = b'u';
    fs::write(path, program)?;
    fs::set_permissions(path, PermissionsExt::from_mode(0o755))?;
    Ok(path.to_owned())
}

impl Home {
    /// Returns a path in the operator's working directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.operator.path(name)
    }

    /// Gives the root of each later version a shell, which a machine needs to reboot itself.
    pub fn add_shell(&self) -> anyhow::Result<()> {
        fs::create_dir_all(self.path("root/bin"))?;
        fs::copy("/bin/busybox", self.path("root/bin/busybox"))?;
        Ok(symlink("busybox", self.path("root/bin/sh"))?)
    }

    /// Installs `program` on the operator's computer. Their node keeps the program that it runs.
    pub fn install(&mut self, program: &Path) {
        self.operator = self.operator.using(program);
    }

    /// Runs `node upgrade` on the operator's computer.
    pub fn upgrade_node(&self) -> anyhow::Result<()> {
        let (host, _) = self.node().context("the operator is away")?;
        let mut command = host.command(&self.operator.program);
        let output = command.args(["node", "upgrade", "--state"]).arg(self.path("state")).output()?;
        ensure!(output.status.success(), "{output:?}");
        Ok(())
    }

    /// Starts a command, and returns at once.
    pub fn start(&self, words: &str) -> anyhow::Result<Child> {
        Ok(self.operator.command(words).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?)
    }
}

impl Machine {
    /// Returns the release that its kernel command line names.
    pub fn booted_release(&self) -> Option<String> {
        Some(Parsed::read(&self.progress().line).line.release?.to_string())
    }

    /// Returns the content of the program that its node runs.
    pub fn node_program(&self) -> anyhow::Result<Vec<u8>> {
        // The first child of process 1.
        Ok(fs::read(self.agent()?.0.path("/proc/2/exe"))?)
    }

    /// Starts a process that lasts until the machine reboots.
    pub fn start_job(&self) -> anyhow::Result<Process> {
        let namespace = format!("--pid=/proc/{}/ns/pid_for_children", self.agent()?.0.process().pid());
        Ok(self.host()?.spawn("job", Command::new("nsenter").args([&namespace, "sleep", "1h"]))?)
    }

    /// Whether its firmware would run now: it has rebooted, or its node has failed.
    fn is_in_firmware(&self) -> bool {
        let has_reset =
            || self.host().is_ok_and(|host| host.events().wait_for_name("reset", Duration::ZERO).is_ok());
        let has_ended = || self.agent().is_ok_and(|agent| !agent.0.process().is_running());
        self.is_on() && (has_reset() || has_ended() || self.progress().error.is_some())
    }
}

impl Site {
    /// Powers machines on with fast cables, and waits until they run. The operator's cable becomes fast too.
    pub fn boot_fast(&mut self, names: &[impl AsRef<str>]) -> anyhow::Result<()> {
        self.power_on_fast(names)?;
        for name in names {
            eventually("a machine has booted", DEADLINE, || self.machines[name.as_ref()].check_booted())?;
        }
        Ok(())
    }

    /// As [`Self::boot_fast`], and returns at once.
    pub fn power_on_fast(&mut self, names: &[impl AsRef<str>]) -> anyhow::Result<()> {
        self.power_on(names)?;
        let origin = &self.home.node().context("the operator is away")?.0;
        origin.port().shape(LinkShape::rate(FAST_LINK))?;
        for name in names {
            self.machines[name.as_ref()].host()?.port().shape(LinkShape::rate(FAST_LINK))?;
        }
        Ok(())
    }

    /// Waits for a `command`, and boots each machine again that reboots meanwhile.
    ///
    /// A light machine does not run the program of its first stage. So `program` says which one the next boot has.
    pub fn with_reboots(
        &mut self,
        mut command: Child,
        mut program: impl FnMut(&Machine) -> PathBuf,
    ) -> anyhow::Result<Output> {
        let ended = eventually("the end of the command", DEADLINE, || {
            for name in self.names(Machine::is_in_firmware) {
                let next = program(&self.machines[&name]);
                self.power_off(&[&name])?;
                std::thread::sleep(FIRMWARE_START);
                self.machine(&name).next_program = Some(next);
                self.power_on_fast(&[&name])?;
            }
            ensure!(command.try_wait()?.is_some(), "it still runs");
            Ok(())
        });
        let _ = command.kill();
        let output = command.wait_with_output()?;
        ended.with_context(|| String::from_utf8_lossy(&output.stderr).into_owned())?;
        Ok(output)
    }
}
