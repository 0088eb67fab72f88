//! A running machine is a DHCP client: of a site's dnsmasq or Kea, and of the fabric behind a switch with snooping.

mod guest;
mod power_failure;

use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;

use anyhow::{Context, ensure};
use model::node_options::NodeConfig;
use netlab::pcap::Trace;
use netlab::{EventLog, Host, PortFilter, Process};
use node::control::{Outcome, Request, ask_node};
use node::own::next_boot::NextBoot;
use serde_json::{Value, json};

use testkit::first_stage::{kernel_command, with_line};
use testkit::link::Link;
use testkit::operator::{Operator, PARTS, each, get};
use testkit::site_servers;
use testkit::{TIMEOUT, eventually, this_program};

/// The network is 172.20.0.0/16, and shares nothing with the fabric's defaults.
const SERVER: Ipv4Addr = Ipv4Addr::new(172, 20, 0, 1);
const ORIGIN: Ipv4Addr = Ipv4Addr::new(172, 20, 0, 2);

/// A switch with a host for the site's DHCP server, and one for the operator's node.
struct GuestNetwork {
    operator: Operator,
    site: Host,
    origin: Host,
    link: Link,
}

/// A machine whose node runs, with the options of its boot.
struct LeaseHolder {
    host: Host,
    process: Process,
    config: NodeConfig,
}

impl GuestNetwork {
    fn new(name: &'static str, init: &str) -> anyhow::Result<Option<Self>> {
        let Some(link) = Link::new(name)? else { return Ok(None) };
        let site = link.host("site", &format!("{SERVER}/16"))?;
        let origin = link.host("origin", &format!("{ORIGIN}/16"))?;
        let operator = link.operator_with_parts(init)?;
        operator.done(&format!("image build --name test --version 1 {PARTS}"))?;
        Ok(Some(Self { operator, site, origin, link }))
    }

    /// Starts dnsmasq, which lets its clients renew every five seconds.
    fn dnsmasq(&self, more: &[&str]) -> anyhow::Result<Process> {
        let mut command = self.site.command("dnsmasq");
        command.args(["-d", "-C", "/dev/null", "--port=0"]);
        command.args(["--dhcp-range=172.20.8.100,172.20.8.200,2m", "--dhcp-option=option:T1,5"]);
        command.arg(format!("--dhcp-leasefile={}", self.operator.path("leases").display())).args(more);
        let process = self.site.spawn(&format!("dnsmasq{}", more.len()), &mut command)?;
        process.wait_for_log("IP range", TIMEOUT)?;
        Ok(process)
    }

    /// Starts Kea with leases of twelve seconds. It has forgotten the earlier ones.
    fn kea(&self) -> anyhow::Result<Process> {
        let subnet =
            json!({"id": 1, "subnet": "172.20.0.0/16", "pools": [{"pool": "172.20.8.100-172.20.8.200"}]});
        // There are none at the first start.
        let _ = fs::remove_file(site_servers::kea_leases(&self.site)?);
        site_servers::kea(&self.site, json!({"valid-lifetime": 12, "subnet4": [subnet]}))
    }

    /// Boots a machine as iPXE does, with the boot file of any server. `None` if it gets no address within 15 s.
    fn try_network_boot(&self, host: &Host, volatile: bool) -> anyhow::Result<Option<LeaseHolder>> {
        let Some(lease) = lab::light::dhcp::lease(host)? else { return Ok(None) };
        let server = lease.file.split('/').nth(2).context("the boot file is no URL")?.parse()?;
        let line = &kernel_command(host, server, &host.mac().to_string())?;
        let config = NodeConfig {
            address: Some(lease.address),
            volatile,
            ..with_line(self.operator.config_of(host)?, line)
        };
        self.start(host, config).map(Some)
    }

    /// Boots a machine with [`Self::try_network_boot`], in up to four attempts.
    fn network_boot(&self, host: &Host, volatile: bool) -> anyhow::Result<LeaseHolder> {
        for _ in 0..4 {
            if let Some(machine) = self.try_network_boot(host, volatile)? {
                return Ok(machine);
            }
        }
        anyhow::bail!("{} gets no address and boot file", host.name())
    }

    fn start(&self, host: &Host, config: NodeConfig) -> anyhow::Result<LeaseHolder> {
        let events = host.events().from_now();
        let process = self.operator.start_agent(Path::new(this_program()), host, &config)?;
        events.wait_for_name("node-started", TIMEOUT).with_context(|| process.describe())?;
        Ok(LeaseHolder { host: host.clone(), process, config })
    }

    /// Gets a lease as a boot loader does, and starts the agent. Linux gets `prefix`, whatever the lease says.
    fn boot(&self, host: &Host, prefix: u8) -> anyhow::Result<LeaseHolder> {
        let mut loader = host.command("busybox");
        loader.args(["udhcpc", "-nqfB", "-t", "30", "-T", "1", "-s", "/bin/true", "-i", host.interface()]);
        let messages = String::from_utf8(loader.output()?.stderr)?;
        let (_, rest) = messages.split_once("lease of ").context(messages.clone())?;
        let address = format!("{}/{prefix}", rest.split(' ').next().unwrap_or_default());
        host.add_address(address.parse()?)?;
        if prefix > 16 {
            host.namespace().ip(&["route", "add", &ORIGIN.to_string(), "dev", host.interface()])?;
        }
        let line = &kernel_command(host, ORIGIN, &host.mac().to_string())?;
        let line = model::kernel_cmdline::Parsed::read(line).line;
        ensure!(
            line.address.is_some_and(|address| address.prefix_len() == 16),
            "a loader without a netmask gets {line:?}"
        );
        let config = NodeConfig {
            address: Some(address.parse()?),
            first_peers: line.peers,
            release: line.release,
            ..self.operator.config_of(host)?
        };
        self.start(host, config)
    }

    fn wait_for_resolver(&self, machine: &LeaseHolder, wanted: &str) -> anyhow::Result<()> {
        let read =
            || fs::read_to_string(self.operator.path(&format!("{}.etc/resolv.conf", machine.host.name())));
        eventually(wanted, TIMEOUT, || read().ok().filter(|text| text == wanted))
            .with_context(|| format!("it has {:?}; {}", read(), machine.process.describe()))?;
        Ok(())
    }

    /// Waits until `status` shows the only machine at `address`, and with these faults.
    fn wait_for_status(&self, address: &str, faults: &[&str]) -> anyhow::Result<()> {
        let is_shown = |machine: &Value| {
            let kinds: Vec<_> = each(&machine["faults"]).filter_map(Value::as_str).collect();
            machine["address"] == address && kinds == faults
        };
        let is_wanted = |status: &Value| {
            each(&status["machines"]).any(is_shown)
                && each(&status["peers"]).any(|peer| peer["address"] == address)
        };
        self.operator.wait("status", is_wanted).map(drop)
    }
}

impl LeaseHolder {
    fn address(&self) -> String {
        self.config.address.unwrap().addr().to_string()
    }

    fn ip(&self, words: &str) -> String {
        self.host.namespace().ip(&Vec::from_iter(words.split(' '))).unwrap()
    }

    /// Cuts its power. Only a store on a disk stays.
    fn power_off(&self) -> anyhow::Result<()> {
        self.process.kill()?;
        self.host.namespace().ip(&["address", "flush", "dev", self.host.interface(), "scope", "global"])?;
        self.host.namespace().ip(&["-6", "route", "flush", "proto", "ra"])?;
        fs::remove_dir_all(&self.config.state)?;
        fs::remove_dir_all(self.config.state.with_extension("etc"))?;
        if self.config.volatile {
            fs::remove_dir_all(&self.config.store)?;
        }
        Ok(())
    }

    fn wait_for_ip(&self, words: &str, wanted: &str) -> anyhow::Result<()> {
        eventually(wanted, TIMEOUT, || self.ip(words).contains(wanted).then_some(()))
            .with_context(|| format!("{}; {}", self.ip(words), self.process.describe()))
    }

    /// Waits for a lease at any time since the boot. Until the node has entered its root, its events go to its output.
    fn wait_for_any_lease(&self, server: Ipv4Addr) -> anyhow::Result<()> {
        let is_wanted = |line: &str| {
            let event: Value = serde_json::from_str(line).unwrap_or_default();
            event["event"] == "leased" && event["server"] == server.to_string()
        };
        let has_it = |path| fs::read_to_string(path).unwrap_or_default().lines().any(is_wanted);
        let is_leased = || has_it(self.process.log_path()) || has_it(self.host.events_path());
        eventually("a lease", 2 * TIMEOUT, || is_leased().then_some(()))
            .with_context(|| self.process.describe())
    }

    fn wait_for_lease(&self, events: &EventLog, server: Ipv4Addr) -> anyhow::Result<()> {
        let server = server.to_string();
        let is_wanted = |event: &netlab::Event| event.is("leased") && event.text("server") == Some(&server);
        events.wait_for("a lease", 2 * TIMEOUT, is_wanted).with_context(|| self.process.describe())?;
        Ok(())
    }
}

#[test]
fn a_machine_takes_its_network_from_dnsmasq_and_moves_when_that_refuses_its_address() -> anyhow::Result<()> {
    let Some(network) = GuestNetwork::new("lease-dnsmasq", "")? else { return Ok(()) };
    let first = network.dnsmasq(&[
        "--dhcp-option=option:dns-server,172.20.0.53,172.20.0.54",
        "--dhcp-option=option:domain-search,lab.example,campus.example",
        "--dhcp-option=option:mtu,1450",
        "--dhcp-option=option:ntp-server,172.20.0.123",
        "--dhcp-option=option:classless-static-route,0.0.0.0/0,172.20.0.254,192.0.2.0/24,172.20.0.7",
    ])?;
    let _up = network.operator.up_on(&network.origin)?;
    let machine = network.boot(&network.link.bare_host("m1")?, 22)?;
    let address = machine.address();
    machine.wait_for_ip("-4 address", &format!("{address}/16"))?;
    machine.wait_for_ip("route", "192.0.2.0/24 via 172.20.0.7")?;
    machine.wait_for_ip("route", "default via 172.20.0.254")?;
    ensure!(!machine.ip("-4 address").contains("/22"));
    machine.wait_for_ip("link show eth0", "mtu 1450")?;
    let leases = fs::read_to_string(network.operator.path("leases"))?;
    ensure!(leases.contains(" m1 "), "dnsmasq does not know its name: {leases}");
    let lease = fs::read_to_string(machine.config.state.join("lease.json"))?;
    ensure!(lease.contains("172.20.0.123"), "it has no time server: {lease}");
    let servers = "nameserver 172.20.0.53\nnameserver 172.20.0.54\n";
    network.wait_for_resolver(&machine, &format!("search lab.example campus.example\n{servers}"))?;
    machine.wait_for_lease(&machine.host.events().from_now(), SERVER)?;

    let next: Outcome<NextBoot> =
        ask_node(&machine.config.state, &Request::NextBoot { image: None }, Some(TIMEOUT))?;
    let next = next.map_err(anyhow::Error::msg)?;
    let line = model::kernel_cmdline::Parsed::read(&next.line).line;
    ensure!(line.address == format!("{address}/16").parse().ok(), "kexec would use {}", next.line);
    ensure!(line.gateway == Some([172, 20, 0, 254].into()), "kexec would use {}", next.line);

    first.kill()?;
    fs::remove_file(network.operator.path("leases"))?;
    let forgetful = network.dnsmasq(&[])?;
    machine.wait_for_lease(&machine.host.events().from_now(), SERVER)?;
    machine.wait_for_ip("-4 address", &format!("{address}/16"))?;

    machine.wait_for_ip("link show eth0", "mtu 1500")?;

    forgetful.kill()?;
    let reserved = format!("--dhcp-host={},172.20.9.9", machine.host.mac());
    let _second = network.dnsmasq(&[&reserved, "--dhcp-option=option:dns-server,172.20.0.55"])?;
    machine.wait_for_ip("-4 address", "172.20.9.9/16")?;
    machine.wait_for_ip("route", &format!("default via {SERVER}"))?;
    ensure!(!machine.ip("-4 address").contains(&address) && !machine.ip("route").contains("192.0.2.0"));
    network.wait_for_resolver(&machine, "nameserver 172.20.0.55\n")?;
    network.wait_for_status("172.20.9.9", &[]).with_context(|| machine.process.describe())?;
    let (_, script) = get(&network.site, [172, 20, 9, 9].into(), "/boot.ipxe?mac=02:00:00:00:00:09")?;
    ensure!(script.starts_with(b"#!ipxe"), "it does not serve at its new address");
    Ok(())
}

#[test]
fn a_machine_keeps_its_lease_of_kea_through_a_handover_and_its_address_while_kea_is_away()
-> anyhow::Result<()> {
    let Some(network) = GuestNetwork::new("lease-kea", "")? else { return Ok(()) };
    let kea = network.kea()?;
    let _up = network.operator.up_on(&network.origin)?;
    let machine = network.boot(&network.link.bare_host("m1")?, 16)?;
    machine.wait_for_any_lease(SERVER)?;

    let mut successor = machine.host.command("nsenter");
    successor.args(["--mount", "--uts", "--target", &machine.process.pid().to_string()]);
    successor
        .args(["env", "PATH=/run/bin", this_program(), "agent", "--take-over"])
        .arg(&machine.config.state);
    let successor = machine.host.spawn("service", &mut successor)?;
    machine.process.wait(TIMEOUT).with_context(|| successor.describe())?;
    let machine = LeaseHolder { process: successor, ..machine };
    machine.wait_for_lease(&machine.host.events().from_now(), SERVER)?;

    kea.kill()?;
    network.wait_for_status(&machine.address(), &["lease"])?;
    let _kea = network.kea()?;
    machine.wait_for_lease(&machine.host.events().from_now(), SERVER)?;
    network.wait_for_status(&machine.address(), &[])
}

#[test]
fn behind_snooping_machines_renew_at_the_trusted_node_and_confirm_when_their_link_returns()
-> anyhow::Result<()> {
    let Some(network) =
        GuestNetwork::new("lease-own", "--subnet 172.20.0.0/16 --pool 172.20.8.1-172.20.8.99")?
    else {
        return Ok(());
    };
    let text = "all.lease = 60\nall.options.domain-search = ['lab.example', 'campus.example']\n\
        subnet.'172.20.0.0/16' = {dns = '172.20.0.53', domain = 'lab.example'}\n";
    network.operator.set_configuration(text)?;
    let _up = network.operator.up_on(&network.origin)?;
    let mut machines = Vec::new();
    for name in ["m1", "m2", "m3"] {
        let host = network.link.bare_host(name)?;
        host.port().filter(PortFilter { multicast: false, dhcp_replies: true })?;
        machines.push(network.boot(&host, 16)?);
    }
    let mut later = Vec::new();
    for machine in &machines {
        machine.wait_for_any_lease(ORIGIN)?;
        later.push(machine.host.events().from_now());
    }
    network.wait_for_resolver(&machines[0], "search lab.example campus.example\nnameserver 172.20.0.53\n")?;

    let replugged = &machines[0].host;
    let capture =
        network.origin.port().capture("confirmations", "udp and src host 0.0.0.0 and dst port 67")?;
    replugged.port().down()?;
    replugged.port().up()?;
    for (machine, events) in machines.iter().zip(&later) {
        machine.wait_for_lease(events, ORIGIN)?;
    }
    let is_confirmed = |trace: &Trace| trace.dhcp_of(replugged.mac()).next().map(drop);
    capture.wait_for("a request after the link has returned", TIMEOUT, is_confirmed)?;
    Ok(())
}

#[test]
fn a_wider_subnet_and_other_routes_need_a_reboot_and_the_machine_says_so_until_then() -> anyhow::Result<()> {
    let Some(network) =
        GuestNetwork::new("lease-wider", "--subnet 172.20.0.0/16 --pool 172.20.8.1-172.20.8.99")?
    else {
        return Ok(());
    };
    let host = network.link.bare_host("m1")?;
    let set = |prefix: u8, router: u8, more: &str| {
        let subnet = format!("subnet.'172.20.0.0/{prefix}'.routers = '172.20.0.{router}'");
        let text = format!("{subnet}\nnode.m1.mac = '{}'\n{more}", host.mac());
        network.operator.set_configuration(&text)
    };
    let wait_for_state = |state: &str| {
        let status = network.operator.wait("config status", |status| {
            let machine = &status["machines"][0];
            machine["configured"] == status["generation"] && machine["state"] == state
        });
        status.map(drop)
    };
    set(16, 250, "")?;
    let up = network.operator.up_on(&network.origin)?;
    let machine = network.boot(&host, 16)?;
    machine.wait_for_ip("route", "default via 172.20.0.250")?;
    wait_for_state("done")?;

    let routes = "node.m1.options.classless-static-route = ['192.0.2.0/24 via 172.20.0.7', '0.0.0.0/0 via 172.20.0.251']";
    for (prefix, router, more) in [(16, 251, ""), (16, 250, routes), (15, 250, "")] {
        let messages = set(prefix, router, more)?;
        ensure!(messages.contains("need a reboot: m1"), "{messages}");
        wait_for_state("needs-reboot")?;
        network.operator.done("config undo --yes")?;
        wait_for_state("done")?;
    }

    set(15, 250, routes)?;
    up.kill()?;
    let _up = network.operator.up_on(&network.origin)?;
    wait_for_state("needs-reboot")?;
    machine.process.kill()?;
    fs::remove_dir_all(&machine.config.state)?;
    let _agent = network.operator.start_agent(Path::new(this_program()), &host, &machine.config)?;
    machine.wait_for_ip("-4 address", &format!("{}/15", machine.address()))?;
    machine.wait_for_ip("route", "default via 172.20.0.251")?;
    wait_for_state("done")
}
