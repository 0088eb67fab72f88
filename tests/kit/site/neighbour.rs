//! Another fabric with the same subnet, which a wrong cable joins to rack 0.

use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use anyhow::Context;
use netlab::{Port, Switch};

use super::racks::program;
use super::{COMMON, Goal, Home, Machine, Site, Sizes};
use crate::eventually;
use crate::network::Network;
use crate::site::DEADLINE;

/// The number of the other fabric's machines. A node learns of only one of them by its own probe.
const MACHINES: usize = 3;
/// The machines that ask for addresses while the cable is in, and the time that each of them is on.
const ASKING: (usize, Duration) = (24, Duration::from_secs(2));
/// How long `status` may name a fabric that is gone. A node waits 200 s for an answer to three probes, and updates its
/// report every 5 s.
const REMEMBERED: Duration = Duration::from_secs(205);

pub(super) struct Neighbour {
    _machines: Vec<Machine>,
    home: Home,
    switch: Switch,
    cable: Port,
    /// When the cable was last pulled.
    pulled: Instant,
}

impl Site {
    /// Plugs the cable in, and lets machines ask for addresses for most of a minute. Which fabric boots them is open.
    pub fn join_other_fabric(&mut self) -> anyhow::Result<()> {
        match &self.neighbour {
            Some(neighbour) => neighbour.cable.up()?,
            None => self.neighbour = Some(self.start_neighbour()?),
        }
        for name in self.add_many("stray", ASKING.0, 0, Goal::Kernel)? {
            let end = Instant::now() + ASKING.1;
            self.power_on(&[&name])?;
            std::thread::sleep(end.saturating_duration_since(Instant::now()));
            self.power_off(&[&name])?;
        }
        Ok(())
    }

    pub fn leave_other_fabric(&mut self) -> anyhow::Result<()> {
        let neighbour = self.neighbour.as_mut().context("there is no other fabric")?;
        neighbour.pulled = Instant::now();
        Ok(neighbour.cable.down()?)
    }

    /// Whether nodes may still name the other fabric. They learn that it is gone only from minutes of silence.
    pub fn remembers_other_fabric(&self) -> bool {
        self.neighbour.as_ref().is_some_and(|neighbour| neighbour.pulled.elapsed() < REMEMBERED)
    }

    /// Checks that the other fabric still boots a machine on its own switch.
    pub fn check_other_fabric(&self) -> anyhow::Result<()> {
        let neighbour = self.neighbour.as_ref().context("there is no other fabric")?;
        let mut machine = Machine::new("other-visitor", 0, Goal::Kernel);
        machine.power_on(
            machine.plug(&self.lab, &neighbour.switch, Network::Ipv4)?,
            &neighbour.home,
            false,
        )?;
        eventually("the other fabric has booted a machine", DEADLINE, || machine.check_booted())
    }

    fn start_neighbour(&self) -> anyhow::Result<Neighbour> {
        let switch = self.lab.switch("other")?;
        let mut home = Home::new(&self.lab, &program()?, "other", "--pool 10.77.1.16-10.77.1.250")?;
        home.build(COMMON, Sizes::SMALL)?;
        home.arrive(&self.lab, &switch, Ipv4Addr::new(10, 77, 0, 3))?;
        let mut machines = Vec::new();
        for number in 1..=MACHINES {
            let mut machine = Machine::new(&format!("other{number}"), 0, Goal::Init);
            machine.power_on(machine.plug(&self.lab, &switch, Network::Ipv4)?, &home, false)?;
            eventually("the other fabric has booted a machine", DEADLINE, || machine.check_booted())?;
            machines.push(machine);
        }
        let cable = self.racks.switches[0].connect(&switch)?;
        Ok(Neighbour { _machines: machines, home, switch, cable, pulled: Instant::now() })
    }
}
