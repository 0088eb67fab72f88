//! A switch with nodes whose release no machine boots, and DHCP clients on raw sockets.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use fabric::store::{Store, StoreOptions};
use fabric::trust::{Arch, KeyDir, Release, RootFormat, RootMode};
use image::versions;
use netlab::pcap::{DhcpKind, DhcpMessage};
use netlab::{Capture, Host, Lab, Process, Switch};
use operator::publish::{Fabric, Signer, publish};

use crate::operator::{Operator, each};
use crate::parts::run;
use crate::{TIMEOUT, eventually, this_program};

/// A client's first retry; iPXE, OVMF and udhcpc wait longer.
pub const RETRY: Duration = Duration::from_secs(1);

pub struct Link {
    pub lab: Lab,
    pub switch: Switch,
    pub capture: Capture,
}

pub struct Node {
    pub host: Host,
    pub process: Process,
    pub address: Ipv4Addr,
}

impl Link {
    pub fn new(name: &'static str) -> anyhow::Result<Option<Self>> {
        if !netlab::ready_or_skip()? {
            return Ok(None);
        }
        let lab = Lab::new(name)?;
        let switch = lab.switch("sw0")?;
        let capture = switch.capture("dhcp", "udp port 67 or udp port 68 or udp port 4011")?;
        Ok(Some(Self { lab, switch, capture }))
    }

    pub fn host(&self, name: &str, address: &str) -> anyhow::Result<Host> {
        Ok(self.lab.host_at(name, address.parse()?, &self.switch)?)
    }

    /// Adds a host without an address.
    pub fn bare_host(&self, name: &str) -> anyhow::Result<Host> {
        Ok(self.lab.host(name, &self.switch)?)
    }

    /// Returns an operator whose working directory is `name` in the lab's directory.
    pub fn operator(&self, name: &str) -> anyhow::Result<Operator> {
        Operator::new(this_program(), self.lab.directory().join(name))
    }

    /// Returns the operator of a new fabric with the release of [`put_image`]. `options` are those of `init`.
    pub fn operator_with_image(&self, options: &str) -> anyhow::Result<Operator> {
        let operator = self.operator("operator")?;
        operator.done(&format!("init {options}"))?;
        put_image(&operator.path("home"))?;
        Ok(operator)
    }

    /// Returns the operator of a new fabric, with the files of [`Operator::make_parts`] and no image.
    pub fn operator_with_parts(&self, options: &str) -> anyhow::Result<Operator> {
        let operator = self.operator("operator")?;
        operator.done(&format!("init {options}"))?;
        operator.make_parts()?;
        Ok(operator)
    }

    /// Returns another operator, with a copy of the fabric of `first` as it is now.
    pub fn colleague_of(&self, first: &Operator, name: &str) -> anyhow::Result<Operator> {
        let colleague = self.operator(name)?;
        run(Command::new("cp").arg("-a").arg(first.path("home")).arg(colleague.path("home")));
        Ok(colleague)
    }

    /// Makes the operator's directory of a new fabric, with a small release.
    pub fn make_home(&self, name: &str, pool: &str) -> anyhow::Result<PathBuf> {
        self.make_home_with(name, &["--pool", pool])
    }

    /// Makes the operator's directory as [`Self::make_home`] does, with these arguments of `bootfabric init`.
    pub fn make_home_with(&self, name: &str, more: &[&str]) -> anyhow::Result<PathBuf> {
        let home = self.lab.directory().join(format!("{name}.home"));
        let mut init = Command::new(this_program());
        init.args(["init", "--name", name, "--subnet", "10.77.0.0/22", "--fabric"]).arg(&home).args(more);
        let output = init.output()?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        put_image(&home)?;
        Ok(home)
    }

    pub fn start(&self, name: &str, number: u8, home: &Path, more: &[&str]) -> anyhow::Result<Node> {
        let address = Ipv4Addr::new(10, 77, 0, number);
        let host = self.host(name, &format!("{address}/22"))?;
        let process = self.up(&host, home, more)?;
        host.events().wait_for_name("node-started", TIMEOUT).with_context(|| process.describe())?;
        Ok(Node { host, process, address })
    }

    /// Runs `bootfabric up` on a host, with a copy of the operator's directory `home`.
    pub fn up(&self, host: &Host, home: &Path, more: &[&str]) -> anyhow::Result<Process> {
        let own = self.lab.directory().join(format!("{}.own", host.name()));
        ensure!(Command::new("cp").arg("-a").arg(home).arg(&own).status()?.success());
        let mut up = host.command(this_program());
        up.args(["up", "--interface", host.interface(), "--name", host.name(), "--fabric"]).arg(&own);
        up.arg("--state").arg(own.join("state")).arg("--events").arg(host.events_path()).args(more);
        Ok(host.spawn("up", &mut up)?)
    }

    /// Starts nodes and waits until they know each other.
    pub fn nodes(&self, home: &Path, count: u8) -> anyhow::Result<Vec<Node>> {
        let start = |n: u8| self.start(&format!("node{n}"), n, home, &["--peer", "10.77.0.1"]);
        let nodes = (1..=count).map(start).collect::<anyhow::Result<Vec<_>>>()?;
        eventually("the nodes know each other", TIMEOUT, || {
            let peers =
                |node: &Node| node.host.events().all().iter().filter(|event| event.is("peer-up")).count();
            nodes.iter().all(|node| peers(node) + 1 >= nodes.len()).then_some(())
        })?;
        eventually("the nodes know each other as responders", TIMEOUT, || {
            nodes
                .iter()
                .all(|node| responders(node).is_ok_and(|count| count + 1 == nodes.len()))
                .then_some(())
        })?;
        eventually("the nodes have the leases of each other's addresses", TIMEOUT, || {
            let members = |node| {
                let status = status(node).ok()?;
                Some(status["leases"].as_array()?.iter().filter(|lease| lease["state"] == "member").count())
            };
            nodes.iter().all(|node| members(node) == Some(nodes.len())).then_some(())
        })?;
        Ok(nodes)
    }

    pub fn count(&self, kind: DhcpKind) -> anyhow::Result<usize> {
        Ok(self.capture.trace()?.dhcp.iter().filter(|seen| seen.kind == kind && !is_probe(seen)).count())
    }
}

pub fn is_probe(message: &DhcpMessage) -> bool {
    message.options.get(&60).is_some_and(|class| class == b"bootfabric")
}

impl Operator {
    /// Writes `cluster.toml`, and sets it as the configuration. Returns the command's messages.
    pub fn set_configuration(&self, text: &str) -> anyhow::Result<String> {
        self.write("cluster.toml", text);
        self.done("config set --yes cluster.toml")
    }

    /// Returns the command `bootfabric WORDS` in the network of `host`.
    pub fn command_on(&self, host: &Host, words: &str) -> Command {
        let local = self.command(words);
        let mut command = host.command(&self.program);
        command.args(local.get_args()).current_dir(&self.directory);
        command.envs(local.get_envs().filter_map(|(name, value)| Some((name, value?))));
        command
    }

    /// Returns what a command prints on standard output, whatever its exit status is.
    pub fn shown(&self, words: &str) -> String {
        String::from_utf8_lossy_owned(self.run(words).stdout)
    }

    /// Waits until `status` lists a machine that has all `fields` of this JSON object.
    pub fn wait_until_listed(&self, fields: &serde_json::Value) -> anyhow::Result<()> {
        let fields = fields.as_object().context("the fields are no object")?;
        let has_fields =
            |machine: &serde_json::Value| fields.iter().all(|(name, value)| machine[name] == *value);
        self.wait("status", |status| each(&status["machines"]).any(has_fields)).map(drop)
    }

    /// Waits until the machine `name` asks to join a private fabric, and admits it.
    pub fn admit_when_waiting(&self, name: &str) -> anyhow::Result<()> {
        self.wait("member ls", |members| each(&members["waiting"]).any(|machine| machine["name"] == name))?;
        self.done(&format!("member admit {name}")).map(drop)
    }
}

/// Returns how many events with this name the node of `host` has written.
pub fn count_events(host: &Host, name: &str) -> usize {
    host.events().all().iter().filter(|event| event.is(name)).count()
}

/// Gets a lease with busybox's client, which configures nothing. Returns the address.
pub fn udhcpc(host: &Host) -> anyhow::Result<Ipv4Addr> {
    let mut udhcpc = host.command("busybox");
    let output = udhcpc.args(["udhcpc", "-nqf", "-s", "/bin/true", "-i", host.interface()]).output()?;
    let messages = String::from_utf8_lossy_owned(output.stderr);
    ensure!(output.status.success(), "{} got no address: {messages}", host.name());
    let (_, rest) = messages.split_once("lease of ").with_context(|| format!("no lease in: {messages}"))?;
    Ok(rest.split(' ').next().unwrap_or_default().parse()?)
}

impl Node {
    /// Waits until the `process` on `host` has started its node, with an address of its own choice.
    pub fn started(host: Host, process: Process) -> anyhow::Result<Self> {
        let started =
            host.events().wait_for_name("node-started", TIMEOUT).with_context(|| process.describe())?;
        let address = started.text("address").context("the node has no address")?.parse()?;
        Ok(Self { host, process, address })
    }

    /// Whether the node has written an event with this stage.
    pub fn has_reached(&self, stage: &str) -> bool {
        self.host.events().all().iter().any(|event| event.text("stage") == Some(stage))
    }

    pub fn wait_for_stage(&self, stage: &str) -> anyhow::Result<()> {
        let is = |event: &netlab::Event| event.is("dhcp") && event.text("stage") == Some(stage);
        self.host.events().wait_for(stage, TIMEOUT, is).with_context(|| self.process.describe())?;
        Ok(())
    }
}

/// Returns what `bootfabric status` shows on a node.
pub fn status(node: &Node) -> anyhow::Result<serde_json::Value> {
    let state = node.process.log_path().with_file_name(format!("{}.own", node.host.name())).join("state");
    let output =
        node.host.command(this_program()).args(["status", "--json", "--state"]).arg(state).output()?;
    anyhow::ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(serde_json::from_slice(&output.stdout)?)
}

/// The number of other nodes that a node knows as DHCP responders.
pub fn responders(node: &Node) -> anyhow::Result<usize> {
    let status = status(node)?;
    let peers = status["peers"].as_array().context("no peers")?;
    Ok(peers.iter().filter(|peer| peer["serves_boot"] == true).count())
}

/// Signs a release of a few bytes and stores it.
pub fn put_image(home: &Path) -> anyhow::Result<()> {
    put_version(home, "1")
}

/// Signs a release of a few bytes with this `version`, and stores it.
pub fn put_version(home: &Path, version: &str) -> anyhow::Result<()> {
    put_root(home, version, format!("root {version}").as_bytes())
}

/// Like [`put_version`], with these bytes as the root.
pub fn put_root(home: &Path, version: &str, root: &[u8]) -> anyhow::Result<()> {
    let store = Store::open(&home.join("store"), StoreOptions::default())?;
    let mut release = Release {
        name: "test".into(),
        version: version.into(),
        generation: 1,
        arch: Arch::X86_64,
        kernel: store.add_bytes(b"a kernel")?,
        kernel_version: "6".into(),
        first_stage: store.add_bytes(b"a first stage")?,
        root: store.add_bytes(root)?,
        root_format: RootFormat::Squashfs,
        loaders: vec![],
        cmdline: "quiet".into(),
        root_mode: RootMode::Overlay,
        memory_needed_mib: 1,
    };
    let operator = KeyDir::new(home.join("keys")).operator()?;
    let fabric = Fabric::of(store, operator.trust_root())?;
    let mut signer = Signer::new(&fabric, &operator);
    versions::add(&mut signer, &mut release)?;
    publish(&fabric.store, fabric.trust_root, &signer.publication)?;
    Ok(())
}

/// Many DHCP clients on one socket.
pub struct Farm {
    pub socket: UdpSocket,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Offer {
    pub address: Ipv4Addr,
    pub server: Ipv4Addr,
}

impl Farm {
    pub fn new(host: &Host) -> anyhow::Result<Self> {
        let socket = host.run_in(|| UdpSocket::bind("0.0.0.0:68"))??;
        let device = std::ffi::OsString::from(host.interface());
        nix::sys::socket::setsockopt(&socket, nix::sys::socket::sockopt::BindToDevice, &device)?;
        socket.set_broadcast(true)?;
        socket.set_read_timeout(Some(Duration::from_millis(20)))?;
        Ok(Self { socket })
    }

    /// Sends a message of client `n`.
    pub fn send(&self, n: u8, kind: u8, ciaddr: Ipv4Addr, options: &[u8]) -> anyhow::Result<()> {
        self.socket.send_to(&packet(n, kind, ciaddr, options), "255.255.255.255:67")?;
        Ok(())
    }

    pub fn discover(&self, n: u8) -> anyhow::Result<()> {
        self.send(n, 1, Ipv4Addr::UNSPECIFIED, &[])
    }

    pub fn request(&self, n: u8, offer: Offer) -> anyhow::Result<()> {
        let options = [&[54, 4][..], &offer.server.octets(), &[50, 4], &offer.address.octets()].concat();
        self.send(n, 3, Ipv4Addr::UNSPECIFIED, &options)
    }

    /// Waits for the next message of a server until `end`.
    pub fn next(&self, end: Instant) -> Option<DhcpMessage> {
        let mut buffer = [0; 1500];
        while Instant::now() < end {
            if let Ok((length, _)) = self.socket.recv_from(&mut buffer)
                && let Some(message) = DhcpMessage::parse(&buffer[..length])
                && message.op == 2
            {
                return Some(message);
            }
        }
        None
    }

    /// Returns the messages of servers that arrive within `time`.
    pub fn within(&self, time: Duration) -> impl Iterator<Item = DhcpMessage> {
        let end = Instant::now() + time;
        std::iter::from_fn(move || self.next(end))
    }

    /// Gets leases for several clients at once, with retries. Returns each lease and the number of attempts.
    pub fn lease(&self, clients: &BTreeSet<u8>) -> anyhow::Result<BTreeMap<u8, (Offer, u32)>> {
        let mut begun: BTreeMap<u8, (Instant, u32)> = BTreeMap::new();
        let mut done = BTreeMap::new();
        let end = Instant::now() + TIMEOUT;
        while done.len() < clients.len() {
            ensure!(Instant::now() < end, "only {done:?} of {clients:?}");
            for &n in clients.iter().filter(|n| !done.contains_key(*n)) {
                let (at, count) = begun.get(&n).copied().unwrap_or((end, 0));
                if count == 0 || at.elapsed() >= RETRY {
                    self.discover(n)?;
                    begun.insert(n, (Instant::now(), count + 1));
                }
            }
            let Some(message) = self.next(Instant::now() + Duration::from_millis(50)) else { continue };
            let n = message.xid.to_be_bytes()[3];
            let Some(server) = message.server_id().filter(|_| clients.contains(&n)) else { continue };
            let offer = Offer { address: message.yiaddr, server };
            match message.kind {
                DhcpKind::Offer => self.request(n, offer)?,
                DhcpKind::Ack => {
                    done.insert(n, (offer, begun.get(&n).map_or(0, |begun| begun.1)));
                }
                _ => {}
            }
        }
        Ok(done)
    }
}

/// Encodes a message of client `n`; the transaction is its number.
pub fn packet(n: u8, kind: u8, ciaddr: Ipv4Addr, options: &[u8]) -> Vec<u8> {
    let mut bytes = vec![0; 240];
    bytes[..4].copy_from_slice(&[1, 1, 6, 0]);
    bytes[7] = n;
    bytes[10] = 0x80;
    bytes[12..16].copy_from_slice(&ciaddr.octets());
    bytes[28..34].copy_from_slice(&mac(n));
    bytes[236..].copy_from_slice(&[99, 130, 83, 99]);
    bytes.extend_from_slice(&[53, 1, kind]);
    bytes.extend_from_slice(options);
    bytes.push(255);
    bytes
}

/// The options by which x86-64 UEFI firmware identifies itself: vendor class, architecture, machine id.
pub const PXE_CLIENT: [u8; 57] = {
    let mut options = [0; 57];
    let text = b"\x3c\x20PXEClient:Arch:00007:UNDI:003000\x5d\x02\x00\x07\x61\x11";
    let mut at = 0;
    while at < text.len() {
        options[at] = text[at];
        at += 1;
    }
    options
};

pub fn mac(n: u8) -> [u8; 6] {
    [2, 0xbf, 0, 0, 0, n]
}

pub fn distinct<'a>(offers: impl IntoIterator<Item = &'a (Offer, u32)>) -> BTreeSet<Ipv4Addr> {
    offers.into_iter().map(|(offer, _)| offer.address).collect()
}

pub const POOL: &str = "10.77.0.16-10.77.3.239";
/// Address of the host with the clients, outside of the pool.
pub const CLIENTS: &str = "10.77.3.250/22";
