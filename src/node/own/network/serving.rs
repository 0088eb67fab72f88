//! Checks whether booting machines can reach this node, at its start and after each netlink notification.
//!
//! The node follows its interface and its address, and restores the addresses that it has added to an operator's
//! computer. It reports any other problem as a fault, and repeats the check on a timer only while that fault lasts.
//! The kernel sends no notification when another program binds the DHCP or TFTP port, or when a rule redirects a
//! machine's request. So an operator's computer polls for those two cases.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use config::configuration::Configuration;
use config::network::attempts::Attempts;
use config::network::fault::{NetworkFault, Problem};
use config::network::links::Step;
use config::network::observed::ObservedInterface;
use config::network::serving::{Addressing, Needs, NewAddress, replacement};
use futures::future::OptionFuture;
use ipnet::{IpNet, Ipv4Net};
use machine::network::State;
use machine::network::netlink::LinkIndex;
use machine::network::serving::{self, Checked};
use model::event::Event;
use model::node_options::DhcpMode;
use model::ports::{Ports, TFTP};
use pxe::dhcp::interface::Interface;
use pxe::dhcp::pool::Pool;
use pxe::dhcp::{Authority, Mode, arp};
use pxe::link_changes::LinkChanges;
use tokio::time::{Instant, sleep_until};

use crate::own::network::Network;
use crate::own::network::firewall::{self, DHCP_SERVER, Firewall, Traffic};
use crate::own::network::silence::StallDetector;
use crate::subjects::boots::Boots;
use crate::subjects::{
    ActiveSettings, Fault, FaultOutput, Link, Options, Phase, Reader, Services, Shared, Writer, any_change,
};
use crate::supervisor::spawn_change;

/// The wait after a new route or rule, which come in bursts.
const SETTLE: Duration = Duration::from_secs(1);
/// Pause between two checks while the node has a fault.
const RETRY: Duration = Duration::from_secs(2);
/// Pause between two checks while a firewall is the fault.
/// The legacy iptables sends no notifications, and `ufw limit` allows five probes in 30 s.
const FIREWALL_RETRY: Duration = Duration::from_secs(8);
/// Pause between two looks for what the kernel does not announce.
const POLL: Duration = Duration::from_secs(2);
/// How long an address may be missing before the node takes another. A DHCP client removes it before it renews it.
const ADDRESS_GRACE: Duration = Duration::from_secs(2);
/// How long a restored address must stay to count as repaired. Also the pause after several repairs in a row have not lasted.
const CONTEST: Duration = Duration::from_secs(5);
/// Most addresses of the pool whose routes are looked up. A route may cover only a part of the subnet.
const SAMPLES: u32 = 16;

/// The inputs, the outputs and the memory of the checks.
pub(crate) struct ServingCheck {
    settings: Reader<Option<Shared<ActiveSettings>>>,
    services: Reader<Services>,
    boots: Reader<Boots>,
    /// How many nodes are connected.
    connected: Reader<usize>,
    fault: FaultOutput,
    is_checked: Writer<bool>,
    /// The interface that the node has started on, and its permanent MAC address if it is a NIC.
    interface: String,
    nic: Option<String>,
    attempts: Attempts,
    firewall: Firewall,
    silence: StallDetector,
    /// The index and the address of the interface to poll for, and when that is due; `None` on a booted machine.
    polled: Option<(u32, Ipv4Addr, Instant)>,
    started: Instant,
    /// When the next check is due; `None` if none is scheduled.
    due: Option<Instant>,
    /// Since when the interface lacks an address that the node has not added.
    lost_address_at: Option<Instant>,
}

/// The netlink notifications that only this check needs: those about routing and about the firewall.
pub(super) struct Additions {
    routes: LinkChanges,
    /// `None` if the kernel has no nftables.
    firewall: Option<LinkChanges>,
}

impl Additions {
    pub(super) fn subscribe() -> std::io::Result<Self> {
        Ok(Self { routes: LinkChanges::of_routing()?, firewall: LinkChanges::of_firewall().ok() })
    }
}

impl ServingCheck {
    pub(crate) fn new(
        interface: String,
        settings: Reader<Option<Shared<ActiveSettings>>>,
        services: Reader<Services>,
        boots: Reader<Boots>,
        connected: Reader<usize>,
        fault: FaultOutput,
        is_checked: Writer<bool>,
    ) -> Self {
        Self {
            settings,
            services,
            boots,
            connected,
            fault,
            is_checked,
            interface,
            nic: None,
            attempts: Attempts::with_times(CONTEST, CONTEST),
            firewall: Firewall::default(),
            silence: StallDetector::default(),
            polled: None,
            started: Instant::now(),
            due: None,
            lost_address_at: None,
        }
    }

    /// Waits until a check is due, for at least `rest` after a notification. Cancel safe.
    pub(super) async fn due(&mut self, additions: &Additions, rest: Duration) {
        loop {
            tokio::select! {
                biased;
                Some(()) = OptionFuture::from(self.due.map(sleep_until)) => return,
                () = additions.routes.any() => {}
                Some(()) = OptionFuture::from(additions.firewall.as_ref().map(LinkChanges::any)) => {
                    self.silence.reset(Instant::now().into_std());
                }
                Some(()) = OptionFuture::from(self.polled.map(|(.., due)| sleep_until(due))) => {
                    self.polled = self.polled.map(|(index, address, _)| (index, address, Instant::now() + POLL));
                    if self.second_server().is_none() && !self.has_silent_machines() {
                        continue;
                    }
                }
                // The ports may have changed.
                () = any_change([&mut self.settings, &mut self.services]) => {}
            }
            self.due.get_or_insert_with(|| Instant::now() + SETTLE.max(rest));
        }
    }

    /// Returns the problem, if another program shares a port of DHCP or TFTP.
    fn second_server(&self) -> Option<Problem> {
        let (index, address, _) = self.polled?;
        let found = pxe::bind::second_owner(&[DHCP_SERVER, TFTP], index, address);
        let (port, owner) =
            found.inspect_err(|error| tracing::debug!(%error, "cannot list the sockets")).ok()??;
        Some(Problem::SecondServer { port, program: owner.command })
    }

    /// Whether a machine has got a lease, and has not requested its boot script.
    /// Always false while peers are connected: they test this node's ports, and may have got the request.
    fn has_silent_machines(&mut self) -> bool {
        let now = Instant::now().into_std();
        if self.polled.is_none() || self.connected.get() > 0 {
            self.silence.reset(now);
            return false;
        }
        self.boots.read(|boots| self.silence.is_found(boots, now))
    }

    /// Returns the problem, if this computer has rules that may keep the requests of machines from the node.
    async fn missing_requests(&mut self) -> Option<Problem> {
        if !self.has_silent_machines() {
            return None;
        }
        if !firewall::has_rules().await {
            self.silence.reset(Instant::now().into_std());
            return None;
        }
        Some(Problem::NoRequests { port: self.services.read(|services| services.http_port) })
    }
}

impl Network {
    /// Whether the node checks its network. In the first stage, PID 1 does.
    /// A stand-in, the node that serves during `node upgrade`, runs only for seconds and does not check.
    pub(super) fn checks_serving(&self) -> bool {
        self.phase.get() != Phase::FirstStage && !self.options.role.is_stand_in()
    }

    /// Follows the interface and its address, and restores the node's added addresses. Reports other problems as a fault.
    pub(super) async fn check_serving(&mut self) {
        self.serving.due = None;
        if self.checks_serving() {
            let found = self.find_fault().await;
            let pause = match &found {
                Ok(None) => None,
                Ok(Some(NetworkFault {
                    problem: Problem::Firewall(_) | Problem::NoRequests { .. }, ..
                })) => Some(FIREWALL_RETRY),
                _ => Some(RETRY),
            };
            self.serving.due = pause.map(|pause| Instant::now() + pause);
            match found {
                Ok(fault) => self.report(fault),
                // Interfaces may change while the kernel lists them.
                Err(error) => tracing::debug!("cannot check the network: {error:#}"),
            }
        }
        self.serving.is_checked.set(true);
    }

    async fn find_fault(&mut self) -> anyhow::Result<Option<NetworkFault>> {
        let needs = self.needs();
        let settings = self.serving.settings.get();
        let configuration = settings.as_ref().map(|settings| &*settings.configuration);
        // Without DHCP no machine boots from the node, and the node may be behind a router.
        let boots_machines = self.options.dhcp != DhcpMode::Off;
        let machines =
            if boots_machines { sample_machines(self.options.address, configuration) } else { Vec::new() };
        let Checked { interface, steps, problem } = self.compare(&needs, &machines).await?;
        steps.iter().filter_map(event_of).for_each(|event| self.events.emit(event));
        let Some(seen) = interface else {
            return Ok(Some(NetworkFault { interface: self.link.get().name, problem: Problem::Gone }));
        };
        if seen.name == needs.interface {
            self.serving.nic.clone_from(&seen.nic);
        }
        self.follow(Link { name: seen.name.clone(), index: Some(LinkIndex(seen.index)) })?;
        if matches!(problem, Some(Problem::NoAddress(_))) {
            self.replace_address(&seen, configuration).await?;
        } else {
            self.serving.lost_address_at = None;
        }
        let problem = match problem {
            Some(Problem::SameSubnet { other }) if self.is_on_same_switch(&other).await => None,
            problem => problem,
        };
        let is_polled = boots_machines && !self.options.role.owns_machine();
        let poll_at = self.serving.polled.map_or_else(|| Instant::now() + POLL, |(.., due)| due);
        self.serving.polled = is_polled.then_some((seen.index, self.options.address.addr(), poll_at));
        let mut problem = problem.or_else(|| self.serving.second_server());
        if problem.is_none()
            && let Some(machine) = machines.first()
        {
            problem = self.test_firewall(&seen.name, *machine, configuration).await;
        }
        if problem.is_none() {
            problem = self.serving.missing_requests().await;
        }
        Ok(problem.map(|problem| NetworkFault { interface: seen.name, problem }))
    }

    fn needs(&self) -> Needs {
        let Options { address, families, role, state, .. } = &*self.options;
        // The configuration may have moved a machine's address to a bond or a VLAN.
        let configured = role.owns_machine().then(|| State::read(state)).flatten();
        let main = families.main(address.addr());
        let on_link = families.on_link(*address).into_iter().find(|own| own.addr() == main);
        Needs {
            interface: configured
                .map_or_else(|| self.serving.interface.clone(), |state| state.interface().to_owned()),
            nic: self.serving.nic.clone(),
            last_index: self.link.get().index.map(|index| index.0),
            address: on_link.unwrap_or(IpNet::V4(*address)),
            added: self.options.added_addresses(),
        }
    }

    async fn compare(&mut self, needs: &Needs, machines: &[Ipv4Addr]) -> anyhow::Result<Checked> {
        let needs = needs.clone();
        let machines: Vec<IpAddr> =
            machines.iter().map(|number| self.options.families.main(*number)).collect();
        let mut attempts = self.serving.attempts.clone();
        let now = self.serving.started.elapsed();
        let work = move || (serving::check(&needs, &machines, &mut attempts, now), attempts);
        let (checked, attempts) = spawn_change(work).await?;
        self.serving.attempts = attempts;
        Ok(checked?)
    }

    /// Lets the node of an operator's computer start again with another address, if its own has not returned.
    async fn replace_address(
        &mut self,
        seen: &ObservedInterface,
        configuration: Option<&Configuration>,
    ) -> anyhow::Result<()> {
        let lost_at = *self.serving.lost_address_at.get_or_insert_with(Instant::now);
        // A booted machine follows its lease.
        if self.options.role.owns_machine()
            || !self.options.families.has_ipv4()
            || lost_at.elapsed() < ADDRESS_GRACE
        {
            return Ok(());
        }
        let lost = self.options.address;
        let mut present = Vec::new();
        for address in &seen.addresses {
            if let IpNet::V4(address) = address {
                present.push(*address);
            }
        }
        let subnet = configuration.and_then(|configuration| configuration.subnet_of(lost.addr()));
        let addressing = match subnet {
            Some(subnet) if self.gives_addresses().await => {
                Addressing::Nodes { is_in_pool: Pool::new(subnet).contains(lost.addr()) }
            }
            _ => Addressing::Others,
        };
        let Some(new @ NewAddress { address, is_added }) = replacement(lost, &present, addressing) else {
            return Ok(());
        };
        if is_added {
            serving::add_address(&seen.name, address.into())?;
        }
        self.new_address.set(Some(new));
        Ok(())
    }

    async fn gives_addresses(&self) -> bool {
        let Some(dhcp) = self.serving.services.get().dhcp else { return false };
        dhcp.handle.state().await.is_ok_and(|state| state.acting == Mode::Full)
    }

    /// Whether the node's own address answers a probe from the interface `other`. If so, packets sent there reach machines too.
    async fn is_on_same_switch(&self, other: &str) -> bool {
        let Ok(other) = Interface::find(other) else { return false };
        let Options { families, address, .. } = &*self.options;
        arp::probe_in(*families, &other, address.addr(), arp::PROBE_TIME).await.unwrap_or(false)
    }

    /// Returns the problem, if the firewall blocks a `machine`. Only neighbours can test the rules for IPv6.
    async fn test_firewall(
        &mut self,
        interface: &str,
        machine: Ipv4Addr,
        configuration: Option<&Configuration>,
    ) -> Option<Problem> {
        let configuration = configuration.filter(|_| self.options.families.has_ipv4())?;
        let traffic = Traffic {
            interface: interface.to_owned(),
            node: self.options.address.addr(),
            machine,
            ports: Ports {
                http: self.serving.services.read(|services| services.http_port),
                ..configuration.ports()
            },
            needs_boot_server: self.options.dhcp == DhcpMode::Proxy4011,
            could_be_opened: self.options.role.owns_machine() && !configuration.opens_ports(),
        };
        let tftp = self.serving.services.get().tftp;
        match self.serving.firewall.test(traffic, tftp.as_deref()).await {
            Ok(blocked) => blocked.map(Problem::Firewall),
            Err(error) => {
                tracing::debug!(%error, "cannot test the firewall");
                None
            }
        }
    }

    fn report(&self, fault: Option<NetworkFault>) {
        let fault = fault.map(Fault::Network);
        // The node that has run in this process before may have ended with a fault.
        let is_first_of_resumed = self.options.role.is_resumed() && !self.serving.is_checked.get();
        if !self.serving.fault.set(fault.clone()) && !is_first_of_resumed {
            return;
        }
        self.events.emit(match fault.as_ref().map(Fault::symptom) {
            Some(symptom) => Event::CannotServe {
                fault: symptom.kind.name().to_owned(),
                cause: symptom.detail,
                remedy: symptom.remedy.unwrap_or_default(),
            },
            None => Event::CanServe,
        });
    }
}

fn event_of(step: &Step) -> Option<Event> {
    let Step::AddAddress(interface, IpNet::V4(address)) = step else { return None };
    let reason = format!("the node has added it again to {interface}, which had lost it");
    Some(Event::AddressTaken { address: address.addr(), prefix: address.prefix_len(), reason })
}

/// Returns addresses that machines may have in the subnet of the node at `own`. A fixed one comes first.
fn sample_machines(own: Ipv4Net, configuration: Option<&Configuration>) -> Vec<Ipv4Addr> {
    let is_neighbour = |address: &Ipv4Addr| own.contains(address) && *address != own.addr();
    let mut samples = Vec::new();
    if let Some(configuration) = configuration {
        let mut fixed = configuration.names().flat_map(|name| configuration.addresses_of(name).to_vec());
        samples.extend(fixed.find(is_neighbour));
        let subnet = configuration.subnet_of(own.addr()).filter(|subnet| subnet.authority != Authority::Site);
        if let Some(&(first, last)) = subnet.and_then(|subnet| subnet.ranges.first()) {
            let step = last.to_bits().saturating_sub(first.to_bits()) / SAMPLES + 1;
            let spread = (first.to_bits()..=last.to_bits()).step_by(step as usize).map(Ipv4Addr::from_bits);
            samples.extend(spread.filter(is_neighbour));
        }
    }
    if samples.is_empty() {
        samples.extend(own.hosts().find(is_neighbour));
    }
    samples
}
