//! One switch, an operator with a small image, and machines that follow their boot script and run the real agent.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;

use anyhow::{Context, ensure};
use ipnet::Ipv4Net;
use model::families::Prefix;
use model::kernel_cmdline::Parsed;
use model::node_options::NodeConfig;
use netlab::{Capture, CaptureOptions, Cidr, Host, Lab, Switch};
use serde_json::Value;

use super::dhclient::{self, Class};
use testkit::link::Node;
use testkit::network::{Network, add_address, prefix_of};
use testkit::operator::{Operator, PARTS, each};
use testkit::site::DEADLINE;
use testkit::{eventually, this_program};

pub(super) const SUBNET: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(10, 61, 4, 0), 22);
const POOL: &str = "10.61.4.16-10.61.4.250";
/// Bytes kept of each frame: all of them, because tshark cannot judge a part.
const WHOLE_FRAMES: u32 = 1 << 17;

/// A switch whose capture has whole frames, and the operator of its fabric.
pub(super) struct Ipv6Switch {
    pub(super) operator: Operator,
    pub(super) switch: Switch,
    pub(super) capture: Capture,
    pub(super) lab: Lab,
}

/// Returns the prefix of [`SUBNET`].
pub(super) fn prefix() -> Prefix {
    prefix_of(SUBNET)
}

impl Ipv6Switch {
    /// Makes a fabric whose node does not run yet. `arguments` are those of `init`.
    pub(super) fn with_init(name: &str, arguments: &str) -> anyhow::Result<Option<Self>> {
        if !netlab::ready_or_skip()? {
            return Ok(None);
        }
        let lab = Lab::new(name)?;
        let switch = lab.switch("sw0")?;
        let options = CaptureOptions { snap_length: WHOLE_FRAMES, ..CaptureOptions::default() };
        let capture = switch.capture_with("switch", &options)?;
        let operator = Operator::new(this_program(), lab.directory().join("operator"))?;
        operator.make_parts()?;
        operator.done(&format!("init {arguments}"))?;
        operator.done(&format!("image build --name test --version 1 --fast {PARTS}"))?;
        Ok(Some(Self { operator, switch, capture, lab }))
    }

    /// Makes one in [`SUBNET`]. `more` are further arguments of `init`.
    pub(super) fn new(name: &str, network: Network, more: &str) -> anyhow::Result<Option<Self>> {
        let Some(site) = Self::with_init(name, &format!("--subnet {SUBNET} --pool {POOL} {more}"))? else {
            return Ok(None);
        };
        site.operator.set_configuration(&configuration(network, "first"))?;
        Ok(Some(site))
    }

    /// Adds a host without an address.
    pub(super) fn host(&self, name: &str) -> anyhow::Result<Host> {
        Ok(self.lab.host(name, &self.switch)?)
    }

    /// Adds a host with the addresses of 10.61.7.`last`, which is not in the pool.
    pub(super) fn fixed_host(&self, name: &str, last: u8, network: Network) -> anyhow::Result<Host> {
        let host = self.host(name)?;
        let number = Ipv4Net::new(Ipv4Addr::new(10, 61, 7, last), SUBNET.prefix_len())?;
        for address in network.families(SUBNET).on_link(number) {
            add_address(&host, host.interface(), address)?;
        }
        Ok(host)
    }

    /// Runs `up` on a host without an address, until it boots machines.
    pub(super) fn up(&self, host: Host) -> anyhow::Result<Node> {
        let process = self.operator.up_on(&host)?;
        let node = Node::started(host, process)?;
        self.wait_for_peers(0)?;
        Ok(node)
    }

    /// Boots a machine over IPv6, up to the start of its agent.
    pub(super) fn boot(&self, name: &str, private: bool) -> anyhow::Result<Node> {
        let host = self.host(name)?;
        let lease = dhclient::lease(&host, Class::Ipxe)?;
        let config = NodeConfig { private, ..self.options(&host, &lease.url)? };
        self.start(Path::new(this_program()), host, &config)
    }

    /// Returns the options that the first stage makes of the boot script at `url`.
    pub(super) fn options(&self, host: &Host, url: &str) -> anyhow::Result<NodeConfig> {
        let script = script(host, url)?;
        let line = script.lines().find(|line| line.starts_with("kernel ")).context("there is no kernel")?;
        let line = Parsed::read(line).line;
        Ok(NodeConfig {
            address: line.address,
            families: line.families(),
            first_peers: line.peers,
            first_peers6: line.peers6,
            release: line.release,
            ..self.operator.config_of(host)?
        })
    }

    /// Boots `program` over IPv4 from the node `origin`, on a [`Self::fixed_host`].
    pub(super) fn boot_over_ipv4(
        &self,
        program: impl AsRef<Path>,
        name: &str,
        last: u8,
        origin: &Node,
    ) -> anyhow::Result<Node> {
        let host = self.fixed_host(name, last, Network::Ipv4)?;
        let config = self.options(&host, &url_at(origin.address, "boot.ipxe"))?;
        self.start(program.as_ref(), host, &config)
    }

    fn start(&self, program: &Path, host: Host, config: &NodeConfig) -> anyhow::Result<Node> {
        let address = config.address.context("the script has given no number")?.addr();
        Ok(Node { process: self.operator.start_agent(program, &host, config)?, host, address })
    }

    /// Waits until the operator's node is connected to `count` peers, and all of them boot machines. Returns its status.
    pub(super) fn wait_for_peers(&self, count: usize) -> anyhow::Result<Value> {
        self.operator.wait("status", |status| {
            let serves = |peer: &Value| peer["connected"] == true && peer["serves_boot"] == true;
            let peers = each(&status["peers"]);
            status["serves_boot"] == true && peers.len() == count && peers.clone().all(serves)
        })
    }

    /// Waits until each of the `machines` has the [`configuration`] with this `motd`.
    pub(super) fn wait_for_motd(&self, machines: &[Node], motd: &str) -> anyhow::Result<()> {
        machines.iter().try_for_each(|machine| self.operator.wait_for_file(machine, "motd", Some(motd)))
    }
}

/// Returns a configuration of [`SUBNET`] that writes `motd` to `/etc/motd`.
pub(super) fn configuration(network: Network, motd: &str) -> String {
    format!(
        "{}subnet.'{SUBNET}' = {{pools = '{POOL}'{}}}\nall.files.'/etc/motd'.text = '{motd}'\n",
        network.ipv4_field(),
        network.prefix_field(SUBNET)
    )
}

/// Returns the URL of `path` on the node at `address`, as a boot script writes it.
pub(super) fn url_at(address: impl Into<IpAddr>, path: &str) -> String {
    format!("http://{}/{path}", SocketAddr::new(address.into(), 80))
}

/// Downloads `url` with curl, by TFTP or by HTTP.
pub(super) fn download(host: &Host, url: &str) -> anyhow::Result<String> {
    let mut curl = host.command("curl");
    let output = curl.args(["-fsSg", "--noproxy", "*", "--max-time", "30", url]).output()?;
    ensure!(output.status.success(), "{url}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}

/// Requests the host's boot script from `url` until it loads a kernel.
pub(super) fn script(host: &Host, url: &str) -> anyhow::Result<String> {
    eventually("a boot script loads a kernel", DEADLINE, || {
        let script = download(host, &format!("{url}?mac={}", host.mac()))?;
        ensure!(script.contains("\nkernel "), "it does not:\n{script}");
        Ok(script)
    })
}

/// Returns the addresses of a host without the link-local ones, those of IPv4 first.
pub(super) fn addresses(host: &Host) -> anyhow::Result<Vec<Cidr>> {
    let shown =
        host.namespace().ip(&["-oneline", "address", "show", "dev", host.interface(), "scope", "global"])?;
    Ok(shown.split_whitespace().filter_map(|word| word.parse().ok()).collect())
}
