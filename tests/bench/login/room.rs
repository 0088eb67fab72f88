//! What both sides share: a switch, a server, a user's computer, and the machine that boots.

use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use netlab::{Firmware, Host, Lab, LinkShape, Mac, Machine, MachineSpec, Switch, wait_until};

use crate::assets::Assets;
use crate::boot_server;

/// Longest time for a step of a boot.
pub(crate) const DEADLINE: Duration = Duration::from_secs(600);
pub(crate) const MAC: Mac = Mac([0x52, 0x54, 0x00, 0x10, 0x61, 0x01]);
/// Enough for a root of 1 GB in a tmpfs of half the memory.
const MEMORY_MIB: u32 = 3072;
const CPUS: u8 = 2;
/// Longest wait for an answer of the SSH port.
const CONNECT: Duration = Duration::from_millis(100);

/// A lab for one side.
pub(crate) struct Testbed {
    pub(crate) lab: Lab,
    pub(crate) server: Host,
    switch: Switch,
    user: Host,
}

/// Returns the kernel arguments of both sides.
pub(crate) fn kernel_cmdline() -> String {
    // Tests hash the whole root; machines do that only if it was on a disk.
    Assets::kernel_cmdline("quiet bootfabric.hash=no")
}

impl Testbed {
    pub(crate) fn new(name: &str, mbit: u64) -> anyhow::Result<Self> {
        let keep = std::env::var_os("NETLAB_KEEP").map(PathBuf::from);
        let lab = Lab::keeping(name, keep.as_deref())?;
        let switch = lab.switch("sw0")?;
        let server = lab.host_at("server", format!("{}/22", boot_server::ADDRESS).parse()?, &switch)?;
        server.port().shape(LinkShape::rate(mbit * 1_000_000))?;
        let user = lab.host_at("user", "10.77.0.2/22".parse()?, &switch)?;
        Ok(Self { lab, server, switch, user })
    }

    /// Powers on a BIOS machine. Returns it, and the time of the lab at that moment.
    pub(crate) fn power_on(&self, number: usize) -> anyhow::Result<(Machine, Duration)> {
        let spec = MachineSpec::new(&format!("boot{number}"), Firmware::Bios);
        let spec = spec.mac(MAC).memory_mib(MEMORY_MIB).cpus(CPUS);
        let began = self.lab.elapsed();
        Ok((self.lab.machine(&spec, &self.switch)?, began))
    }

    /// Logs in as soon as that is possible. Returns the time of the lab at which a command has run.
    pub(crate) fn log_in(&self, machine: &Machine, address: Ipv4Addr) -> anyhow::Result<Duration> {
        let port = SocketAddr::from((address, 22));
        let login = wait_until("the login", DEADLINE, || {
            self.user.run_in(|| TcpStream::connect_timeout(&port, CONNECT)).ok()?.ok()?;
            let status = self.ssh(address, "true").status().ok()?;
            status.success().then(|| self.lab.elapsed())
        });
        login.map_err(|error| anyhow::anyhow!("{error}: {}", machine.describe()))
    }

    /// Returns a command that runs `script` on the machine.
    pub(crate) fn ssh(&self, address: Ipv4Addr, script: &str) -> Command {
        let mut ssh = self.user.command("timeout");
        ssh.arg(DEADLINE.as_secs().to_string()).args(["ssh", "-F", "none"]);
        for option in [
            "StrictHostKeyChecking=no",
            "UserKnownHostsFile=/dev/null",
            "PreferredAuthentications=none",
            "LogLevel=ERROR",
        ] {
            ssh.args(["-o", option]);
        }
        ssh.arg(format!("root@{address}")).arg(script).stdin(Stdio::null()).stdout(Stdio::null());
        ssh
    }
}
