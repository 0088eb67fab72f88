//! Disturbs a node's interface, link, address, routes and filters at random. `SEED=N` draws another order.

use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use netlab::{Host, Port};

use crate::network::serving::{ANSWER, Laptop, boot};
use testkit::link::{Farm, PXE_CLIENT};
use testkit::random::{Dice, number};
use testkit::{TIMEOUT, eventually};

/// The time within which the node must serve, or name the cause.
const LIMIT: Duration = Duration::from_secs(10);
/// Gives `eth0` the node's address again, unless the node has added that itself.
const READDRESS: &str = "[ $added ] || ip address replace 10.77.0.1/22 dev eth0";

/// The cause that shows only after a machine's lease.
const NO_REQUESTS: &str = "their requests do not reach 80/tcp";

/// Something that happens to a computer.
#[derive(Debug, Clone, Copy)]
struct Disturbance {
    begin: Step,
    end: Step,
    /// Words of its cause, if the computer has its own address, and if the node has added one. Empty if the node serves.
    causes: [&'static str; 2],
}

#[derive(Debug, Clone, Copy)]
enum Step {
    /// Runs these scripts.
    Run(&'static str, &'static str),
    PullCable,
    PlugCable,
    PlugAdapter,
}

const fn scripts(begin: &'static str, end: &'static str, causes: [&'static str; 2]) -> Disturbance {
    Disturbance { begin: Step::Run(begin, ""), end: Step::Run(end, ""), causes }
}

/// Disturbances of the interface. Only one is in force at a time.
const OF_INTERFACE: [Disturbance; 9] = [
    Disturbance {
        begin: Step::Run(
            "ip -4 address flush dev eth0",
            "ip address replace 10.77.0.1/22 dev eth0 label eth0:1",
        ),
        end: Step::Run("ip -4 address flush dev eth0", READDRESS),
        causes: ["", ""],
    },
    scripts("ip link set eth0 down", "ip link set eth0 up", ["eth0 is down"; 2]),
    Disturbance { begin: Step::PullCable, end: Step::PlugCable, causes: ["eth0 has no link"; 2] },
    Disturbance {
        begin: Step::Run("ip link delete eth0", ""),
        end: Step::PlugAdapter,
        causes: ["eth0 is gone"; 2],
    },
    scripts("ip -4 address flush dev eth0", READDRESS, ["has lost the address 10.77.0.1/22", ""]),
    Disturbance {
        begin: Step::Run("ip -4 address flush dev eth0; ip address add 10.77.0.2/22 dev eth0", ""),
        end: Step::Run("ip -4 address flush dev eth0", READDRESS),
        causes: ["", ""],
    },
    scripts(
        "ip link set eth0 down; ip link set eth0 name usb0 up",
        "ip link set usb0 down; ip link set usb0 name eth0 up",
        ["", ""],
    ),
    scripts(
        "ip link add br0 up type bridge; ip link set eth0 master br0",
        "ip link delete br0",
        ["eth0 is a port of br0"; 2],
    ),
    Disturbance {
        begin: Step::Run(
            "ip link add br0 up type bridge; ip link set eth0 master br0",
            "ip -4 address flush dev eth0; ip address add 10.77.0.1/22 dev br0",
        ),
        end: Step::Run("ip link delete br0", READDRESS),
        causes: ["", ""],
    },
];

/// Disturbances of routes and filters.
const OF_RULES: [Disturbance; 9] = [
    scripts(
        "nft 'table ip n { chain p { type nat hook prerouting priority dstnat; tcp dport 80 redirect to :8080; }; }'",
        "nft delete table ip n",
        [NO_REQUESTS; 2],
    ),
    scripts(
        "ip link add vpn0 up type veth peer far; ip link set far up; ip route add 10.0.0.0/8 dev vpn0 table 52
        ip rule add preference 5270 lookup 52",
        "ip link delete vpn0; ip rule delete preference 5270",
        ["leave through vpn0"; 2],
    ),
    scripts("ip route add blackhole 10.77.3.0/24", "ip route delete 10.77.3.0/24", ["no route leads to"; 2]),
    scripts(
        "ip link add eth1 up type veth peer far; ip link set far up arp off; ip address add 10.77.0.7/22 dev eth1
        ip route add 10.77.0.0/22 dev eth1 table 53; ip rule add preference 5271 lookup 53",
        "ip link delete eth1; ip rule delete preference 5271",
        ["eth1, which has the same subnet"; 2],
    ),
    scripts(
        "ip link add site0 up type veth peer far; ip link set far up; ip address add 10.77.9.5/16 dev site0",
        "ip link delete site0",
        ["", "a part of 10.77.0.0/16 on site0"],
    ),
    scripts(
        "nft 'table inet f { chain i { type filter hook input priority 0; policy drop; iif lo accept; \
        ct state established accept; ip saddr 10.77.0.0/22 accept; }; }'",
        "nft delete table inet f",
        ["firewall blocks 67/udp on"; 2],
    ),
    scripts(
        "nft 'table ip f { chain i { type filter hook input priority 0; tcp dport 80 reject with tcp reset; }; }'",
        "nft delete table ip f",
        ["firewall blocks 80/tcp on"; 2],
    ),
    scripts(
        "iptables -A INPUT -p udp --dport 69 -j DROP",
        "iptables -F INPUT",
        ["firewall blocks 69/udp on"; 2],
    ),
    scripts(
        "nft 'table inet f { chain o { type filter hook output priority 0; policy drop; oif lo accept; }; }'",
        "nft delete table inet f",
        ["firewall blocks outgoing replies on"; 2],
    ),
];

/// A DHCP server on the same computer. It needs the interface with its address.
const SECOND_SERVER: Disturbance = scripts(
    "dnsmasq -C /dev/null --port=0 --interface=eth0 --bind-interfaces --dhcp-range=10.77.0.0,static \
    --dhcp-leasefile=/run/leases --pid-file=/run/dnsmasq.pid --user=root --log-facility=/run/dnsmasq.log",
    "kill $(cat /run/dnsmasq.pid)",
    ["(dnsmasq) also listens on 67/udp"; 2],
);

/// Takes a lease as iPXE does.
fn lease_as_ipxe(client: &Host) -> anyhow::Result<()> {
    let farm = Farm::new(client)?;
    let class = [&PXE_CLIENT[..], b"\x4d\x04iPXE"].concat();
    farm.send(2, 1, Ipv4Addr::UNSPECIFIED, &class)?;
    let offer = farm.next(Instant::now() + ANSWER).context("no node answers DHCP")?;
    let server = offer.server_id().context("the offer names no server")?;
    let chosen = [&[54, 4][..], &server.octets(), &[50, 4], &offer.yiaddr.octets(), &class].concat();
    farm.send(2, 3, Ipv4Addr::UNSPECIFIED, &chosen)
}

/// A laptop with the disturbances that are in force.
struct Disturbed {
    laptop: Laptop,
    is_added: bool,
    cable: Port,
    causes: Vec<&'static str>,
}

impl Disturbed {
    fn carry_out(&mut self, step: Step) -> anyhow::Result<()> {
        let run = |script: &str| {
            let added = if self.is_added { "yes" } else { "" };
            self.laptop.run(&format!("added={added}\n{script}")).map(drop)
        };
        match step {
            Step::Run(first, second) => run(&format!("{first}\n{second}")),
            Step::PullCable => Ok(self.cable.down()?),
            Step::PlugCable => Ok(self.cable.up()?),
            Step::PlugAdapter => {
                self.cable = self.laptop.host.connect(&self.laptop.link.switch, "eth0")?;
                run(READDRESS)
            }
        }
    }

    fn begin(&mut self, disturbance: &Disturbance) -> anyhow::Result<()> {
        self.causes.push(disturbance.causes[usize::from(self.is_added)]);
        self.carry_out(disturbance.begin)?;
        self.check().with_context(|| format!("after {:?}", disturbance.begin))
    }

    fn end(&mut self, disturbance: &Disturbance) -> anyhow::Result<()> {
        let own = disturbance.causes[usize::from(self.is_added)];
        self.causes.remove(self.causes.iter().position(|cause| *cause == own).unwrap());
        self.carry_out(disturbance.end)?;
        self.check().with_context(|| format!("after {:?}", disturbance.end))
    }

    /// Checks that the node names a cause that is in force, and else that it serves.
    fn check(&self) -> anyhow::Result<()> {
        let causes: Vec<&str> = self.causes.iter().copied().filter(|cause| !cause.is_empty()).collect();
        let laptop = &self.laptop;
        if causes.is_empty() {
            let serves = || boot(&laptop.client).ok().filter(|_| laptop.fault().is_none());
            eventually("the node serves", LIMIT, serves).with_context(|| format!("{:?}", laptop.fault()))?;
            return laptop.wait_until_it_serves().map(drop);
        }
        let named =
            || causes.iter().find(|cause| laptop.fault().is_some_and(|fault| fault.contains(**cause)));
        if causes == [NO_REQUESTS] {
            // A node that starts again with another address forgets the lease.
            eventually("the node misses the request", TIMEOUT, || {
                lease_as_ipxe(&laptop.client)?;
                eventually("the fault", LIMIT, named)
            })?;
        }
        eventually("the node names the cause", LIMIT, named)
            .with_context(|| format!("{:?} is none of {causes:?}", laptop.fault()))?;
        // Of two causes, the node may go on to name the other.
        if let [only] = causes[..] {
            laptop.wait_until_explained(only)?;
        }
        Ok(())
    }
}

fn shuffled(dice: &mut Dice, all: &[Disturbance]) -> Vec<Disturbance> {
    let mut rest = all.to_vec();
    (0..all.len()).map(|_| rest.swap_remove(dice.below(rest.len()))).collect()
}

/// Runs each disturbance once, in pairs that begin and end in a random order.
fn disturb(name: &'static str, is_added: bool) -> anyhow::Result<()> {
    let Some(laptop) = Laptop::new(name)? else { return Ok(()) };
    let seed = number("SEED")?.unwrap_or(u64::from(is_added));
    let mut dice = Dice::new(&seed.to_le_bytes());
    let node = if is_added {
        laptop.up("--address 10.77.0.1/22")?
    } else {
        laptop.up_after("ip address add 10.77.0.1/22 dev eth0", "")?
    };
    let cable = laptop.host.port().clone();
    let mut disturbed = Disturbed { laptop, is_added, cable, causes: Vec::new() };
    let context = || format!("SEED={seed}: {}", node.describe());
    disturbed.check().with_context(context)?;
    for pair in shuffled(&mut dice, &OF_INTERFACE).into_iter().zip(shuffled(&mut dice, &OF_RULES)) {
        let order = shuffled(&mut dice, &[pair.0, pair.1]);
        // The first to begin is the first to end, so each of the two is alone for a while.
        order.iter().try_for_each(|disturbance| disturbed.begin(disturbance)).with_context(context)?;
        order.iter().try_for_each(|disturbance| disturbed.end(disturbance)).with_context(context)?;
    }
    disturbed.begin(&SECOND_SERVER).with_context(context)?;
    disturbed.end(&SECOND_SERVER).with_context(context)?;
    ensure!(node.is_running(), "{}", context());
    Ok(())
}

#[test]
fn a_disturbed_node_with_the_computers_address_serves_or_names_the_cause() -> anyhow::Result<()> {
    disturb("own-address", false)
}

#[test]
fn a_disturbed_node_with_an_added_address_serves_or_names_the_cause() -> anyhow::Result<()> {
    disturb("added-address", true)
}

#[test]
fn beside_another_server_the_node_follows_the_computer_to_another_network() -> anyhow::Result<()> {
    let Some(laptop) = Laptop::new("new-address")? else { return Ok(()) };
    laptop.client.add_address("192.168.1.99/24".parse()?)?;
    let _node = laptop.up_after("ip address add 10.77.0.50/22 dev eth0", "--dhcp proxy")?;
    laptop.run("ip -4 address flush dev eth0; ip address add 192.168.1.60/24 dev eth0")?;
    assert_eq!(laptop.wait_until_it_serves()?.to_string(), "192.168.1.60");
    Ok(())
}

#[test]
fn a_second_nic_on_the_same_switch_is_no_fault() -> anyhow::Result<()> {
    let Some(laptop) = Laptop::new("second-nic")? else { return Ok(()) };
    laptop.host.connect(&laptop.link.switch, "eth1")?;
    let addresses = "ip address add 10.77.0.2/22 dev eth1; ip address add 10.77.0.1/22 dev eth0";
    let _node = laptop.up_after(addresses, "")?;
    ensure!(laptop.run("ip route get 10.77.2.2 from 10.77.0.1")?.contains("dev eth1"));
    laptop.wait_until_it_serves().map(drop)
}
