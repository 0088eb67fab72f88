//! A lab whose machines run Debian with an ssh server.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};

use super::assets::RootKind;
use super::{Boot, Cluster, HostNode, MachineNode};
use crate::this_program;

/// Deadline for a command over ssh; filling the memory of an emulated machine takes minutes.
const SSH_DEADLINE: Duration = Duration::from_secs(400);

/// Options of ssh for a machine that needs no password.
pub const SSH_OPTIONS: [&str; 8] = [
    "StrictHostKeyChecking=no",
    "UserKnownHostsFile=/dev/null",
    "PreferredAuthentications=none",
    "LogLevel=ERROR",
    // One attempt a second until `timeout`: the ssh server starts long after the agent.
    "ConnectionAttempts=1000",
    "ConnectTimeout=60",
    // A machine that reboots does not close its connections.
    "ServerAliveInterval=5",
    "ServerAliveCountMax=6",
];

/// A lab whose origin has an image of Debian with an ssh server.
pub struct Debian {
    pub cluster: Cluster,
    pub origin: HostNode,
}

impl Debian {
    /// Starts the lab. `changes` are arguments of `bootfabric image set`. Returns `None` where labs cannot run.
    pub fn new(name: &'static str, boot: Boot, changes: &[&str]) -> anyhow::Result<Option<Self>> {
        let program = Path::new(this_program());
        let Some(cluster) = Cluster::in_test(program, name, RootKind::Debian, boot)? else {
            return Ok(None);
        };
        let home = cluster.make_home("origin")?;
        if !changes.is_empty() {
            cluster.assets().set(cluster.root(), &home, changes)?;
        }
        let origin = cluster.start_host("origin", home, &[])?;
        Ok(Some(Self { cluster, origin }))
    }

    pub fn log(&self, what: &str) {
        println!("{:7.1} s  {what}", self.cluster.lab().elapsed().as_secs_f64());
    }

    /// Runs `script` on `machine` and returns its output.
    pub fn ssh(&self, machine: &MachineNode, script: &str) -> anyhow::Result<String> {
        let output = self.ssh_command(machine)?.arg(script).output().context("cannot run ssh")?;
        ensure!(
            output.status.success(),
            "{}: `{script}` ends with {}: {}{}\n{}",
            machine.name,
            output.status,
            String::from_utf8_lossy(&output.stdout),
            String::from_utf8_lossy(&output.stderr),
            machine.machine.console().tail(),
        );
        Ok(String::from_utf8(output.stdout)?.trim().to_owned())
    }

    /// Returns a command that runs its next argument on `machine`.
    pub fn ssh_command(&self, machine: &MachineNode) -> anyhow::Result<Command> {
        let mut ssh = self.origin.host.command("timeout");
        ssh.arg(SSH_DEADLINE.as_secs().to_string()).args(["ssh", "-F", "none", "-o", "BatchMode=no"]);
        for option in SSH_OPTIONS {
            ssh.args(["-o", option]);
        }
        ssh.arg(format!("root@{}", machine.started()?.address));
        Ok(ssh)
    }

    /// Waits until systemd has started everything, and checks that no unit failed.
    pub fn sound(&self, machine: &MachineNode) -> anyhow::Result<()> {
        let failed = self.ssh(
            machine,
            "systemctl is-system-running --wait; systemctl --failed --plain --no-legend; true",
        )?;
        ensure!(failed == "running", "{}: {failed}", machine.name);
        self.log(&format!("{} runs, no unit failed, ssh answers", machine.name));
        Ok(())
    }

    /// Returns the memory in use in MiB, with files in RAM but without caches.
    pub fn used_mib(&self, machine: &MachineNode) -> anyhow::Result<u64> {
        let meminfo = self.ssh(machine, "cat /proc/meminfo")?;
        let field = |name: &str| -> anyhow::Result<u64> {
            let line = meminfo.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
            Ok(line.context("no such field")?.trim().trim_end_matches(" kB").parse()?)
        };
        let cached = field("Cached")? + field("Buffers")? + field("SReclaimable")? - field("Shmem")?;
        Ok((field("MemTotal")? - field("MemFree")? - cached) / 1024)
    }
}
