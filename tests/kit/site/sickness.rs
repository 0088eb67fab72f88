//! Makes a running machine sick, and ends the cause.

use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::FileExt;
use std::process::Command;

use anyhow::{Context, bail, ensure};
use netlab::LinkShape;

use super::agent::Agent;
use super::machine::{LINK_RATE, MEMORY_MIB};
use super::{Goal, Machine, PLENTY_MIB, Site};

/// Bits per second of a slow cable.
const SLOW_RATE: u64 = 500_000;
/// Less free memory than a node reserves for its machine.
const NO_MEMORY_MIB: u64 = 8;
/// Room for downloads that go on while a store shrinks.
const SHRINK_MARGIN: u64 = 16 << 20;
/// The distance between two damaged places of a root. It is several chunks.
const DAMAGE_STEP: usize = 1 << 20;
const FIREWALL: &str = "add table inet sick; add chain inet sick in { type filter hook input priority 0; }; \
    add rule inet sick in tcp dport { 80, 7780 } reject with tcp reset";
/// What a `hostPort` of Kubernetes does.
const REDIRECT: &str = "add table inet sick; add chain inet sick in { type nat hook prerouting priority -100; }; \
    add rule inet sick in tcp dport { 80, 7780 } redirect to :8081";
/// Takes a part of the first rack's pool into a tunnel, as a VPN does.
const VPN: &str =
    "ip link add vpn0 up type veth peer far; ip link set far up; ip route add 10.77.0.224/27 dev vpn0";
/// The end of the name of a clone.
pub(super) const CLONE: &str = "-clone";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sickness {
    FullStore,
    NoMemory,
    /// Each root in its store is damaged, at this offset in each MiB.
    Damaged(u64),
    Slow,
    Firewall,
    /// A route takes its replies to some machines elsewhere.
    Vpn,
    /// Another web server gets the requests for its HTTP port.
    PortTaken,
    /// A clone with its MAC address boots in the next rack.
    SameMac,
    /// A clone with its node key boots in the next rack.
    SameKey,
    Revoked,
}

impl Sickness {
    /// Returns the kinds of faults by which `status` may name it.
    pub fn kinds(self) -> &'static [&'static str] {
        match self {
            Self::FullStore => &["store-full"],
            Self::NoMemory => &["no-memory"],
            Self::Damaged(_) => &["damaged", "repaired"],
            Self::Slow => &["slow"],
            Self::Firewall => &["blocked"],
            // Neighbours in that part of the pool cannot reach it.
            Self::Vpn => &["network", "blocked"],
            Self::PortTaken => &["port-taken"],
            Self::SameMac => &["same-mac"],
            Self::SameKey => &["same-key"],
            Self::Revoked => &["revoked"],
        }
    }
}

impl Site {
    /// Makes a healthy machine sick. A firewall, a web server and a revocation need the operator.
    pub fn make_sick(&mut self, name: &str, sickness: Sickness) -> anyhow::Result<()> {
        let machine = self.machines.get_mut(name).context("there is no such machine")?;
        ensure!(machine.is_healthy(), "{name} is not healthy");
        machine.sickness = Some(sickness);
        match sickness {
            Sickness::FullStore => fill_store(&machine.agent()?)?,
            Sickness::NoMemory => machine.set_free_memory(NO_MEMORY_MIB)?,
            Sickness::Damaged(offset) => self.damage(name, offset)?,
            Sickness::Slow => machine.host()?.port().shape(LinkShape::rate(SLOW_RATE))?,
            Sickness::Firewall => run(machine.host()?.command("nft").arg(FIREWALL))?,
            Sickness::Vpn => run(machine.host()?.command("sh").args(["-ec", VPN]))?,
            Sickness::PortTaken => {
                let empty = self.lab.directory().join("empty");
                fs::create_dir_all(&empty)?;
                let host = machine.host()?.clone();
                let mut server = host.command("busybox");
                server.args(["httpd", "-f", "-p", "8081", "-h"]).arg(empty);
                machine.web_server = Some(host.spawn("httpd", &mut server)?);
                run(host.command("nft").arg(REDIRECT))?;
            }
            Sickness::SameMac | Sickness::SameKey => self.add_clone(name, sickness)?,
            Sickness::Revoked => _ = self.home.run(&format!("member revoke {name}"))?,
        }
        // Both come with a change of the configuration. Without one, neighbours test a node only every few minutes.
        if matches!(sickness, Sickness::Firewall | Sickness::PortTaken) {
            self.home.configure()?;
        }
        Ok(())
    }

    /// Ends the cause of a machine's sickness. Damage has none that could end: the node must repair it.
    pub fn heal(&mut self, name: &str) -> anyhow::Result<()> {
        let machine = self.machines.get_mut(name).context("there is no such machine")?;
        match machine.sickness.take() {
            None | Some(Sickness::Damaged(_)) => bail!("{name} has no sickness that could end"),
            Some(Sickness::FullStore) => {
                let agent = machine.agent()?;
                fs::remove_file(agent.store().join("filler"))?;
                agent.resize_store(MEMORY_MIB << 20)?;
            }
            Some(Sickness::NoMemory) => machine.set_free_memory(PLENTY_MIB)?,
            Some(Sickness::Slow) => machine.host()?.port().shape(LinkShape::rate(LINK_RATE))?,
            Some(Sickness::Firewall | Sickness::PortTaken) => {
                run(machine.host()?.command("nft").arg("delete table inet sick"))?;
                if let Some(server) = machine.web_server.take() {
                    server.kill()?;
                }
            }
            Some(Sickness::Vpn) => _ = machine.host()?.namespace().ip(&["link", "delete", "vpn0"])?,
            Some(Sickness::SameMac | Sickness::SameKey) => self.remove_clone(name),
            Some(Sickness::Revoked) if machine.key.is_some() => _ = self.home.admit(name)?,
            Some(Sickness::Revoked) => _ = self.home.run(&format!("member admit {name}"))?,
        }
        Ok(())
    }

    fn damage(&self, name: &str, offset: u64) -> anyhow::Result<()> {
        let store = self.machines[name].agent()?.store();
        for built in self.home.built.values().filter(|built| built.is_whole_in(&store)) {
            // The node may have deleted it since.
            let Ok(file) = File::options().write(true).open(store.join(&built.root_path)) else { continue };
            let last = file.metadata()?.len() - 8;
            for at in (offset % last..last).step_by(DAMAGE_STEP) {
                file.write_all_at(b"damage", at)?;
            }
        }
        Ok(())
    }

    fn add_clone(&mut self, name: &str, sickness: Sickness) -> anyhow::Result<()> {
        let original = &self.machines[name];
        let rack = (original.rack + 1) % self.racks.switches.len();
        let clone_name = format!("{name}{CLONE}");
        let mut clone = Machine::new(&clone_name, rack, Goal::Init);
        clone.sickness = Some(sickness);
        clone.twin = Some(name.into());
        if sickness == Sickness::SameMac {
            clone.mac = original.mac;
            clone.key = Some(self.home.admit(&clone_name)?);
        } else {
            let key = self.lab.directory().join(format!("{clone_name}.key"));
            fs::copy(original.agent()?.state().join("node.key"), &key)?;
            clone.key = Some(key);
        }
        self.machine(name).twin = Some(clone_name.clone());
        self.machines.insert(clone_name.clone(), clone);
        self.power_on(&[clone_name])
    }

    /// Takes away the clone of the machine `name`, or that machine if it is the clone. The original is then healthy.
    pub(super) fn remove_clone(&mut self, name: &str) {
        let original = name.trim_suffix(CLONE);
        if self.machines.remove(&format!("{original}{CLONE}")).is_some() {
            let original = self.machine(original);
            original.twin = None;
            original.sickness = None;
        }
    }
}

/// Shrinks a store, so that little memory fills it.
fn fill_store(agent: &Agent) -> anyhow::Result<()> {
    let space = rustix::fs::statvfs(agent.store())?;
    agent.resize_store((space.f_blocks - space.f_bfree) * space.f_frsize + SHRINK_MARGIN)?;
    let mut filler = File::create(agent.store().join("filler"))?;
    loop {
        match filler.write_all(&[0; 1 << 16]) {
            Err(error) if error.kind() == ErrorKind::StorageFull => return Ok(()),
            result => result?,
        }
    }
}

fn run(command: &mut Command) -> anyhow::Result<()> {
    let output = command.output()?;
    ensure!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}
