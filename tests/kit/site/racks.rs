//! The racks with their router and its DHCP relay, the operator, and the machines.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::PathBuf;

use anyhow::{Context, ensure};
use ipnet::Ipv4Net;
use model::families::Families;
use netlab::Lab;

use super::guest_rack::{FIRST_GUEST, GuestRack};
use super::neighbour::Neighbour;
use super::{COMMON, Goal, Home, Machine, Sizes, Version};
use crate::network::Network;
use crate::racks::{ORIGIN, Racks, Relay};
use crate::site::DEADLINE;
use crate::{eventually, this_program};

/// The racks in which the relay has a target beside the operator's computer.
const RACKS_WITH_TARGET: usize = 3;

pub struct Options {
    pub racks: usize,
    pub private: bool,
    pub network: Network,
    /// The sizes of the first version of the common image.
    pub common: Sizes,
    /// The program of the operator and of the machines, in place of the one under test.
    pub program: Option<PathBuf>,
}

impl Default for Options {
    fn default() -> Self {
        Self { racks: 1, private: false, network: Network::Ipv4, common: Sizes::SMALL, program: None }
    }
}

/// Rack `r` is 10.`77 + r`.0.0/22. The operator's computer is in rack 0.
pub struct Site {
    pub machines: BTreeMap<String, Machine>,
    pub home: Home,
    pub racks: Racks,
    pub(super) neighbour: Option<Neighbour>,
    pub(super) guest_rack: Option<GuestRack>,
    pub lab: Lab,
}

/// Returns the program under test. The environment variable `PROGRAM` names another.
pub(super) fn program() -> anyhow::Result<PathBuf> {
    Ok(std::path::absolute(std::env::var_os("PROGRAM").unwrap_or_else(|| this_program().into()))?)
}

impl Site {
    /// Makes the racks and a fabric with the common image. The operator has not arrived yet.
    pub fn new(name: &str, options: &Options) -> anyhow::Result<Option<Self>> {
        if !netlab::ready_or_skip()? {
            return Ok(None);
        }
        let lab = Lab::new(name)?;
        let routers: Vec<_> =
            (0..options.racks).map(|rack| format!("{}/22", Self::address(rack, 1))).collect();
        let routers: Vec<_> = routers.iter().map(String::as_str).collect();
        let racks = Racks::with_network(&lab, &routers, options.network)?;
        if options.racks > 1 {
            let mut targets = vec![ORIGIN];
            targets.extend((0..options.racks).filter_map(Self::relay_target));
            racks.relay(Relay::Dnsmasq, &targets)?;
        }
        let private = if options.private { "--private" } else { "" };
        let program = options.program.clone().map_or_else(program, Ok)?;
        let mut home =
            Home::new(&lab, &program, "home", &format!("--pool 10.77.0.16-10.77.0.250 {private}"))?;
        home.build(COMMON, options.common)?;
        home.network = options.network;
        home.subnets = racks.sections();
        home.configure()?;
        Ok(Some(Self { machines: BTreeMap::new(), home, racks, neighbour: None, guest_rack: None, lab }))
    }

    /// Makes a site whose operator has booted `count` machines in rack 0: `m1`, `m2` and so on.
    pub fn running(name: &str, options: &Options, count: usize) -> anyhow::Result<Option<Self>> {
        let Some(mut site) = Self::new(name, options)? else { return Ok(None) };
        site.operator_arrives()?;
        let names = site.add_many("m", count, 0, Goal::Init)?;
        site.boot(&names)?;
        Ok(Some(site))
    }

    fn address(rack: usize, number: u8) -> Ipv4Addr {
        Ipv4Addr::new(10, 77 + u8::try_from(rack).unwrap(), 0, number)
    }

    /// Returns the address in `rack` that the relay sends to, if there is one.
    pub fn relay_target(rack: usize) -> Option<Ipv4Addr> {
        (rack < RACKS_WITH_TARGET).then(|| Self::address(rack, 5))
    }

    pub fn operator_arrives(&mut self) -> anyhow::Result<()> {
        self.home.arrive(&self.lab, &self.racks.switches[0], ORIGIN)
    }

    /// Adds a machine that is off, unless it exists. The operator admits it if no member would vouch for its agent.
    pub fn add(&mut self, name: &str, rack: usize, goal: Goal) -> anyhow::Result<()> {
        if self.machines.contains_key(name) {
            return Ok(());
        }
        let mut machine = Machine::new(name, rack, goal);
        if (self.home.is_private() || name == FIRST_GUEST) && goal == Goal::Init {
            machine.key = Some(self.home.admit(name)?);
        }
        self.machines.insert(name.into(), machine);
        Ok(())
    }

    /// Adds the machines `STEM1` to `STEM{count}`, and returns their names.
    pub fn add_many(
        &mut self,
        stem: &str,
        count: usize,
        rack: usize,
        goal: Goal,
    ) -> anyhow::Result<Vec<String>> {
        let names: Vec<_> = (1..=count).map(|number| format!("{stem}{number}")).collect();
        for name in &names {
            self.add(name, rack, goal)?;
        }
        Ok(names)
    }

    pub fn machine(&mut self, name: &str) -> &mut Machine {
        self.machines.get_mut(name).unwrap()
    }

    /// Returns the names of the machines that are as `wanted`.
    pub fn names(&self, wanted: impl Fn(&Machine) -> bool) -> Vec<String> {
        self.machines.values().filter(|machine| wanted(machine)).map(|machine| machine.name.clone()).collect()
    }

    /// Powers machines on, all at the same moment, and returns without waiting for them.
    pub fn power_on(&mut self, names: &[impl AsRef<str>]) -> anyhow::Result<()> {
        let mut hosts = Vec::new();
        for name in names {
            let machine = &self.machines[name.as_ref()];
            hosts.push(machine.plug(&self.lab, &self.racks.switches[machine.rack], self.racks.network)?);
        }
        for host in hosts {
            let machine = self.machines.get_mut(host.name()).context("there is no such machine")?;
            let uses_ipv6 = match self.racks.families(machine.rack) {
                Families::Ipv4 => false,
                // Half of the machines begin with each family, and all change at each boot.
                Families::Both(_) => (machine.boots + u32::from(machine.mac.0[5])).is_multiple_of(2),
                Families::Ipv6(_) => true,
            };
            if let Some(router) = self.racks.families(machine.rack).ipv6(Self::address(machine.rack, 1)) {
                // The router sends no advertisements.
                let via = router.to_string();
                host.namespace().ip(&[
                    "route",
                    "add",
                    "default",
                    "via",
                    &via,
                    "dev",
                    host.interface(),
                    "onlink",
                ])?;
            }
            machine.power_on(host, &self.home, uses_ipv6)?;
        }
        Ok(())
    }

    /// Cuts the power of machines. A clone is taken away if it or its twin is among them.
    pub fn power_off(&mut self, names: &[impl AsRef<str>]) -> anyhow::Result<()> {
        for name in names {
            self.remove_clone(name.as_ref());
            if let Some(machine) = self.machines.get_mut(name.as_ref()) {
                machine.power_off()?;
            }
        }
        Ok(())
    }

    /// Powers machines on, and waits until each has booted rightly.
    pub fn boot(&mut self, names: &[impl AsRef<str>]) -> anyhow::Result<()> {
        self.power_on(names)?;
        for name in names {
            let machine = &self.machines[name.as_ref()];
            eventually("a machine has booted", DEADLINE, || machine.check_booted())?;
            let checked = self.check_boot(machine);
            checked.with_context(|| format!("the boot of {}:\n{}", machine.name, machine.describe()))?;
            self.home.orders.remove(name.as_ref());
        }
        Ok(())
    }

    /// Checks that a machine got an address of its own, the chosen version at its first attempt, and its whole root.
    fn check_boot(&self, machine: &Machine) -> anyhow::Result<()> {
        let progress = machine.progress();
        let chosen = self.home.chosen(&machine.name);
        let version = machine.version().context("it has no kernel")?;
        ensure!(version == chosen, "it has started {version} instead of {chosen}");
        ensure!(progress.failures == 0, "iPXE has given up {} times", progress.failures);
        if let Ok(agent) = machine.agent() {
            ensure!(self.home.built[&version].is_whole_in(&agent.store()), "its root is not whole");
        }
        self.check_address(machine)
    }

    /// Checks that a machine's address lies in its rack, and that no other machine has it.
    pub fn check_address(&self, machine: &Machine) -> anyhow::Result<()> {
        let name = &machine.name;
        let lease = machine.progress().lease.with_context(|| format!("{name} has no address"))?;
        let address = if lease.is_ipv6 { Ipv4Net::new(lease.address.addr(), 22)? } else { lease.address };
        let router = self.guest_router(machine.rack).unwrap_or(Self::address(machine.rack, 1));
        ensure!(address.contains(&router), "{name} has {address}, of another rack");
        let users = self.names(|other| other.address() == Some(address.addr()));
        ensure!(users.len() == 1, "these machines all have {address}: {users:?}");
        Ok(())
    }

    /// Boots `count` machines in `rack` up to their kernel, and powers them off again.
    ///
    /// Each node of a rack is the first DHCP server of a share of all machines. So many of them try all nodes.
    pub fn visit(&mut self, rack: usize, count: usize) -> anyhow::Result<()> {
        let names = self.add_many(&format!("visitor{rack}-"), count, rack, Goal::Kernel)?;
        self.boot(&names)?;
        self.power_off(&names)
    }

    /// Returns the machines whose store has the whole root of a version.
    pub fn holders(&self, version: &Version) -> Vec<&Machine> {
        let built = &self.home.built[version];
        let holds = |machine: &&Machine| machine.agent().is_ok_and(|agent| built.is_whole_in(&agent.store()));
        self.machines.values().filter(holds).collect()
    }

    /// Returns the number of machines whose copy of the root of `version` a fault has damaged.
    pub fn damaged_copies(&self, version: &Version) -> usize {
        let built = &self.home.built[version];
        let is_struck = |machine: &&Machine| matches!(machine.sickness, Some(super::Sickness::Damaged(_)));
        let stores = self
            .machines
            .values()
            .filter(is_struck)
            .filter_map(|machine| Some(machine.agent().ok()?.store()));
        stores.filter(|store| built.has_root_in(store) && !built.is_whole_in(store)).count()
    }
}
