//! A rack in which the fabric is a guest: a real dnsmasq gives the addresses. The configuration mostly lacks the subnet.

use std::fmt::Write;
use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::{Context, ensure};
use ipnet::Ipv4Net;
use lab::site::leases::Lease;
use netlab::{Host, Process};

use super::machine::{mac_of, plug};
use super::{DEADLINE, Machine, Site};
use crate::link::{Farm, mac};
use crate::network::Network;
use crate::racks::ORIGIN;

/// The router's address, with a netmask that the fabric has nowhere.
const ROUTER: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(172, 20, 0, 254), 20);
const SERVER: &str = "172.20.0.253/20";
/// So large that a lease which ends while its machine stands still hardly ever goes to another.
const POOL: &str = "172.20.8.1,172.20.14.254";
/// The duration of a lease in seconds: the shortest that dnsmasq gives.
pub const LEASE_SECONDS: u64 = 120;
/// The machine that the site's server sends to the operator's computer. All others boot by ProxyDHCP, and need it.
pub const FIRST_GUEST: &str = "first-guest";

/// How often a client asks while the server is down: once a second, for longer than any node hesitates.
const UNANSWERED: usize = 8;

pub(super) struct GuestRack {
    pub(super) number: usize,
    leases: PathBuf,
    host: Host,
    server: Process,
    /// A computer that is none of the fabric's.
    site_client: Farm,
    /// How often the server has been started again.
    restarts: u8,
}

impl GuestRack {
    /// Starts the server after it has been stopped.
    fn start_again(&mut self, http_port: Option<u16>) -> anyhow::Result<()> {
        self.restarts += 1;
        let name = format!("dnsmasq{}", self.restarts);
        self.server = start_server(&self.host, &name, &self.leases, http_port)?;
        Ok(())
    }
}

fn start_server(host: &Host, name: &str, leases: &Path, http_port: Option<u16>) -> anyhow::Result<Process> {
    let port = http_port.map_or_default(|port| format!(":{port}"));
    let mut dnsmasq = host.command("dnsmasq");
    dnsmasq.args(["-d", "-C", "/dev/null", "--port=0", "--no-ping", "--dhcp-authoritative"]).args([
        format!("--dhcp-leasefile={}", leases.display()),
        format!("--dhcp-range={POOL},{LEASE_SECONDS}"),
        format!("--dhcp-option=option:router,{}", ROUTER.addr()),
        format!("--dhcp-host={},set:first", mac_of(FIRST_GUEST)),
        format!("--dhcp-boot=tag:first,http://{ORIGIN}{port}/boot.ipxe"),
        // The imitation of iPXE gets only broadcasts while it has no address.
        "--dhcp-broadcast".to_owned(),
    ]);
    let server = host.spawn(name, &mut dnsmasq)?;
    server.wait_for_log("IP range", DEADLINE)?;
    Ok(server)
}

impl Site {
    /// Adds that rack behind the others. The router does not relay its DHCP.
    pub fn add_guest_rack(&mut self) -> anyhow::Result<()> {
        let number = self.racks.switches.len();
        let switch = self.racks.add_without_relay(&self.lab, ROUTER)?;
        let host = plug(&self.lab, &switch, "site-server", mac_of("site-server"), Network::Ipv4)?;
        host.add_address(SERVER.parse()?)?;
        let leases = self.lab.directory().join("site.leases");
        let server = start_server(&host, "dnsmasq", &leases, self.home.http_port)?;
        let site_client = plug(&self.lab, &switch, "site-client", mac_of("site-client"), Network::Ipv4)?;
        let site_client = Farm::new(&site_client)?;
        self.guest_rack = Some(GuestRack { number, leases, host, server, site_client, restarts: 0 });
        Ok(())
    }

    /// Signs a configuration that leaves the addresses of that rack to the site, or one that lacks its subnet.
    pub fn list_guest_subnet(&mut self, is_listed: bool) -> anyhow::Result<()> {
        self.home.subnets = self.racks.sections();
        if !is_listed {
            // The command cannot know that this rack boots without its section.
            return self.home.configure_with("--allow unbootable");
        }
        let subnet = ROUTER.trunc();
        let pools = POOL.replace(',', "-");
        writeln!(self.home.subnets, "subnet.'{subnet}' = {{dhcp = 'site', pools = '{pools}'}}")?;
        self.home.configure()
    }

    /// Stops the server of that rack for some seconds, and checks that no node offers an address meanwhile.
    pub fn interrupt_site_server(&mut self) -> anyhow::Result<()> {
        let rack = self.guest_rack.as_mut().context("there is no guest rack")?;
        rack.server.kill()?;
        let number = rack.restarts + 1;
        let client = mac(number);
        for _ in 0..UNANSWERED {
            rack.site_client.discover(number)?;
            let mut answers = rack.site_client.within(Duration::from_secs(1));
            let offer = answers.find(|reply| reply.chaddr.0 == client && !reply.yiaddr.is_unspecified());
            ensure!(offer.is_none(), "a node has offered an address of the site: {offer:?}");
        }
        rack.start_again(self.home.http_port)
    }

    /// Gives the server of that rack the URL with the present `http-port`, as `docs/04-networking/07-firewalls.md` asks.
    pub fn update_site_url(&mut self) -> anyhow::Result<()> {
        let Some(rack) = &mut self.guest_rack else { return Ok(()) };
        rack.server.kill()?;
        rack.start_again(self.home.http_port)
    }

    /// Returns the router's address in `rack`, if that is the guest rack.
    pub(super) fn guest_router(&self, rack: usize) -> Option<Ipv4Addr> {
        self.guest_rack.as_ref().filter(|guest| guest.number == rack).map(|_| ROUTER.addr())
    }

    /// Checks that a machine of that rack has only the address that it booted with, and a lease for it. Returns its end.
    pub fn check_lease(&self, machine: &Machine) -> anyhow::Result<u64> {
        let name = &machine.name;
        let booted = machine.progress().lease.with_context(|| format!("{name} has no address"))?.address;
        let host = machine.host()?;
        let shown = host.namespace().ip(&["-4", "-brief", "address", "show", "dev", host.interface()])?;
        let addresses: Vec<Ipv4Net> = shown.split_whitespace().filter_map(|word| word.parse().ok()).collect();
        ensure!(addresses == [booted], "{name} has booted with {booted}, and has {addresses:?}");

        let file = &self.guest_rack.as_ref().context("there is no guest rack")?.leases;
        let lease = Lease::find(&fs::read_to_string(file)?, machine.mac);
        let lease =
            lease.with_context(|| format!("the site has no lease for {name}, which uses {booted}"))?;
        ensure!(
            lease.address == booted.addr(),
            "{name} uses {booted}, but its lease is for {}",
            lease.address
        );
        ensure!(lease.end >= SystemTime::UNIX_EPOCH.elapsed()?.as_secs(), "the lease of {name} has ended");
        Ok(lease.end)
    }
}
