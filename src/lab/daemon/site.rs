//! Simulates an existing site network with two threads: one for its other DHCP clients, one that watches its leases.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, UdpSocket};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, bail, ensure};
use netlab::wait_until;

use super::{Daemon, RunningHost, RunningNode};
use crate::light::dhcp::receive;
use crate::site::Report;
use crate::site::computers::{self, Outcome};
use crate::site::leases::{Lease, LeaseWatch};
use crate::topology::site::{COMPUTERS, HOSTS, LEASE_FILE, ROUTER, SERVER};

/// The time between the DHCP requests of two simulated computers, and between two reads of the lease file.
const INTERVAL: Duration = Duration::from_secs(1);
/// Timeout for the site's programs to start.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// Most faults of machines that a report keeps. Each power cycle can add one.
const MAX_FAULTS: usize = 100;

impl Daemon {
    /// Starts the site, if the topology has one, and waits until it works.
    ///
    /// # Errors
    /// If its router or its server fails.
    pub fn start_site(self: &Arc<Self>) -> anyhow::Result<()> {
        if self.topology.site.is_none() {
            return Ok(());
        }
        for name in HOSTS {
            self.power_on(name).with_context(|| format!("host {name}"))?;
        }
        for process in self.programs_of(ROUTER)? {
            ensure!(
                process.wait(START_TIMEOUT)?.success(),
                "the site's router fails: {}",
                process.describe()
            );
        }
        let daemon = Arc::clone(self);
        std::thread::spawn(move || daemon.run_computers());
        let daemon = Arc::clone(self);
        std::thread::spawn(move || daemon.watch_leases());
        let server = self.programs_of(SERVER)?;
        let is_clear =
            || self.site.lock().other_leases > 0 || server.iter().any(|server| !server.is_running());
        let waited = wait_until("a lease", START_TIMEOUT, || is_clear().then_some(()));
        if let Some(failed) = server.iter().find(|process| waited.is_err() || !process.is_running()) {
            bail!("the site's server gives no lease: {}", failed.describe());
        }
        Ok(())
    }

    /// Returns what the site has seen.
    ///
    /// # Errors
    /// If the lab has no site.
    pub fn site_report(&self) -> anyhow::Result<Report> {
        ensure!(self.topology.site.is_some(), "this lab has no site: add [site] with a `switch` to its file");
        Ok(self.site.lock().clone())
    }

    fn programs_of(&self, name: &str) -> anyhow::Result<Vec<netlab::Process>> {
        let RunningNode::Host(RunningHost { processes, .. }) = self.on(name)? else {
            bail!("{name} is not a host")
        };
        Ok(processes)
    }

    /// Lets the other computers ask for addresses in turn.
    fn run_computers(&self) {
        for (transaction, number) in (1..u32::MAX).zip((0..computers::COUNT).cycle()) {
            // The host of these computers may be off, or its cable pulled.
            if self.ask_for_address(number, transaction).is_err() {
                std::thread::sleep(INTERVAL);
            }
        }
    }

    /// Sends the DISCOVER of one computer, and handles the answers to all of them for an [`INTERVAL`].
    fn ask_for_address(&self, number: u8, transaction: u32) -> anyhow::Result<()> {
        let RunningNode::Host(RunningHost { host, .. }) = self.on(COMPUTERS)? else {
            bail!("{COMPUTERS} is not a host")
        };
        let socket = host.run_in(|| UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 68)))??;
        socket.set_broadcast(true)?;
        let send = |message: &[u8]| socket.send_to(message, (Ipv4Addr::BROADCAST, 67));
        send(&computers::discover(number, transaction))?;
        let end = Instant::now() + INTERVAL;
        let mut buffer = [0; 1500];
        while let Some(datagram) = receive(&socket, &mut buffer, end)? {
            match computers::judge(datagram) {
                Some(Outcome::Request(request)) => _ = send(&request)?,
                Some(Outcome::Leased) => self.site.lock().other_leases += 1,
                Some(Outcome::Wrong(what)) => self.site.lock().add_wrong_offer(self.dated(&what)),
                None => {}
            }
        }
        Ok(())
    }

    /// Compares the addresses of the running machines with the server's leases.
    fn watch_leases(&self) {
        let mut machines = self.topology.machines();
        machines.retain(|machine| self.topology.is_in_site(machine.text.switch.get_ref()));
        // The key is the machine's name and the index of its first event since power-on, so a power cycle starts a new watch.
        let mut watches = BTreeMap::<(&str, u64), LeaseWatch>::new();
        loop {
            let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
            let leases = std::fs::read_to_string(LEASE_FILE).unwrap_or_default();
            let mut earlier = std::mem::take(&mut watches);
            let mut faults = Vec::new();
            for machine in &machines {
                let Some((since, address)) = self.running_at(&machine.name) else { continue };
                let key = (machine.name.as_str(), since);
                let mut watch = earlier.remove(&key).unwrap_or_else(|| LeaseWatch::new(address, now));
                let fault = watch.observe(address, Lease::find(&leases, machine.mac), now);
                faults.extend(fault.map(|fault| self.dated(&format!("{} {fault}", machine.name))));
                watches.insert(key, watch);
            }
            let mut report = self.site.lock();
            report.machines = watches.iter().map(|((name, _), watch)| watch.guest(name, now)).collect();
            report.faults.append(&mut faults);
            report.faults.truncate(MAX_FAULTS);
            drop(report);
            std::thread::sleep(INTERVAL);
        }
    }

    /// Returns the index of the first event since a machine's power-on, and the machine's address.
    /// Returns `None` if the machine is off, or its node has not started yet.
    fn running_at(&self, name: &str) -> Option<(u64, Ipv4Addr)> {
        let since = self.node(name).ok()?.since;
        let address = self.watched(name).address().parse().ok()?;
        self.machine(name).ok()?.is_running().then_some((since, address))
    }

    /// Adds the time of the lab's events to a fault.
    fn dated(&self, fault: &str) -> String {
        format!("at {} s, {fault}", self.lab.elapsed().as_secs())
    }
}
