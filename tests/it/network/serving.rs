//! A node on a computer that is not ideal: it serves or names the cause, and does the computer no harm.

mod bridges;
mod disturbances;
mod firewalls;
mod guest;
mod leaving;

use std::net::{Ipv4Addr, UdpSocket};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use netlab::{Host, Process};
use pxe::ping::{PING, PONG};

use testkit::link::{CLIENTS, Farm, Link, Node, PXE_CLIENT};
use testkit::operator::{Operator, PARTS, release_for};
use testkit::{TIMEOUT, eventually, this_program};

/// How long the node may take for each answer to a machine.
const ANSWER: Duration = Duration::from_secs(1);
/// The MAC address of a machine that no node has seen.
const UNSEEN: &str = "02:bf:00:00:00:99";

/// An operator's computer without an address, and a host on its switch that asks as a bare machine does.
struct Laptop {
    link: Link,
    operator: Operator,
    host: Host,
    client: Host,
    /// Keeps the mount namespace in which all its programs run.
    mounts: Process,
}

impl Laptop {
    fn new(name: &'static str) -> anyhow::Result<Option<Self>> {
        Self::with_root(name, 0)
    }

    /// Gives the fabric's image a root of about `kib`.
    fn with_root(name: &'static str, kib: usize) -> anyhow::Result<Option<Self>> {
        let Some(link) = Link::new(name)? else { return Ok(None) };
        let operator = Operator::new(this_program(), link.lab.directory().join("operator"))?;
        operator.make_parts()?;
        let mut noise = vec![0; kib << 10];
        blake3::Hasher::new().finalize_xof().fill(&mut noise);
        std::fs::write(operator.path("root/noise"), noise)?;
        operator.done("init")?;
        operator.done(&format!("image build --name base --version 1 --fast {PARTS}"))?;
        let host = link.lab.host("laptop", &link.switch)?;
        let client = link.host("client", CLIENTS)?;
        let mut holder = host.command("unshare");
        holder.args([
            "--mount",
            "--uts",
            "sh",
            "-ec",
            "mount -t tmpfs run /run; echo ready; exec sleep infinity",
        ]);
        let mounts = host.spawn("mounts", &mut holder)?;
        mounts.wait_for_log("ready", TIMEOUT)?;
        Ok(Some(Self { link, operator, host, client, mounts }))
    }

    /// Prepares a script that runs as root in the operator's directory. `sudo` does nothing more there.
    fn shell(&self, script: &str) -> Command {
        let script = format!(
            "cd \"$0\"; sudo() {{ \"$@\"; }}; bootfabric() {{ exec {} \"$@\"; }}\n{script}",
            this_program()
        );
        let mut command = self.host.command("nsenter");
        command.args(["--mount", "--uts", "--target", &self.mounts.pid().to_string(), "sh", "-ec", &script]);
        command.arg(&self.operator.directory).env("BOOTFABRIC_DIR", "home").env("BOOTFABRIC_STATE", "state");
        command
    }

    fn run(&self, script: &str) -> anyhow::Result<String> {
        let output = self.shell(script).output()?;
        ensure!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(String::from_utf8(output.stdout)?)
    }

    /// Runs `up` on `eth0` with these `options`, after the shell's commands `first`. Does not wait for it.
    fn spawn(&self, first: &str, options: &str) -> anyhow::Result<Process> {
        let events = self.host.events_path().display();
        let script =
            format!("{first}\nbootfabric up --interface eth0 --name laptop --events {events} {options}");
        Ok(self.host.spawn("up", &mut self.shell(&script))?)
    }

    /// Starts the node.
    fn up(&self, options: &str) -> anyhow::Result<Process> {
        self.up_after("", options)
    }

    fn up_after(&self, first: &str, options: &str) -> anyhow::Result<Process> {
        let events = self.host.events().from_now();
        let node = self.spawn(first, options)?;
        events.wait_for_name("node-started", TIMEOUT).with_context(|| node.describe())?;
        Ok(node)
    }

    /// Returns the IPv4 addresses of `eth0`.
    fn addresses(&self) -> anyhow::Result<Vec<String>> {
        let listed = self.run("ip -brief -4 address show dev eth0")?;
        Ok(listed.split_whitespace().skip(2).map(str::to_owned).collect())
    }

    /// Returns the cause that the node has reported last, unless that has ended.
    fn fault(&self) -> Option<String> {
        let events = self.host.events().all();
        let last = events.iter().rfind(|event| event.is("cannot-serve") || event.is("can-serve"))?;
        last.text("cause").map(str::to_owned)
    }

    /// Waits until `status --check` fails, and `explain` names this cause first. Returns the remedy.
    fn wait_until_explained(&self, cause: &str) -> anyhow::Result<String> {
        let is_first = |text: &serde_json::Value| text.as_str().is_some_and(|text| text.contains(cause));
        let explained =
            self.operator.wait(&format!("explain {UNSEEN}"), |json| is_first(&json["causes"][0]["cause"]))?;
        // A node that follows the computer to another address names the loss of the old one in between.
        eventually("`status --check` names the cause", TIMEOUT, || {
            let check = self.operator.run("status --check");
            let messages = String::from_utf8(check.stdout)?;
            ensure!(
                check.status.code() == Some(3) && messages.contains(cause),
                "{}: {messages}",
                check.status
            );
            Ok(())
        })?;
        Ok(explained["causes"][0]["remedy"].as_str().context("there is no remedy")?.to_owned())
    }

    /// Waits until a machine can boot, and no command says otherwise. Returns the node's address.
    fn wait_until_it_serves(&self) -> anyhow::Result<Ipv4Addr> {
        let address = eventually("a machine can boot", TIMEOUT, || boot(&self.client))
            .with_context(|| format!("{:?}", self.fault()))?;
        self.operator.wait("status", |status| status["needs_person"] == false)?;
        ensure!(self.fault().is_none(), "it still reports {:?}", self.fault());
        Ok(address)
    }

    /// Starts the node of a machine that has booted from the laptop at 10.77.0.1.
    fn start_machine(&self, host: &Host, number: u8) -> anyhow::Result<Node> {
        let release = release_for(&self.client, Ipv4Addr::new(10, 77, 0, 1))?;
        self.operator.boot(this_program().as_ref(), host, number, &release, false)
    }
}

/// Asks once for an offer, and tries TFTP, HTTP and the swarm of the node that makes it. Returns that node's address.
fn boot(client: &Host) -> anyhow::Result<Ipv4Addr> {
    // A replugged adapter has another MAC address here.
    client.namespace().ip(&["neighbour", "flush", "all"])?;
    let farm = Farm::new(client)?;
    farm.send(1, 1, Ipv4Addr::UNSPECIFIED, &PXE_CLIENT)?;
    let offer = farm.next(Instant::now() + ANSWER).context("no node answers DHCP")?;
    let server = offer.server_id().context("the offer names no server")?;
    client.run_in(|| {
        let socket = UdpSocket::bind("0.0.0.0:0")?;
        socket.set_read_timeout(Some(ANSWER))?;
        socket.send_to(PING, (server, 69))?;
        socket.recv(&mut [0; PONG.len()]).context("TFTP does not answer")?;
        for port in [80, 7744] {
            std::net::TcpStream::connect_timeout(&(server, port).into(), ANSWER)
                .with_context(|| format!("port {port} of {server} does not answer"))?;
        }
        anyhow::Ok(server)
    })?
}

/// Returns the directory into which `tests/setup.sh` has unpacked a package. It is missing if the package is installed.
fn unpacked(package: &str) -> String {
    model::paths::assets_directory().join("servers").join(package).display().to_string()
}

/// Returns the shell's commands that show the files of an unpacked package, and those of `./etc`, in their places.
///
/// In a container the root is an overlay, and the kernel allows only one more on top of it.
fn install(package: &str) -> String {
    format!(
        "package={}; mkdir -p etc
        if [ -d $package ]; then
            mkdir /run/usr; [ -L $package/lib ] || cp -a $package/lib /run/usr
            mount -t overlay usr -o lowerdir=/run/usr:$package/usr:/usr /usr
            cp -rn $package/etc/. etc
        fi
        mkdir /run/etc /run/work; cp -a etc/. /run/etc; chmod 755 /run/etc
        mount -t overlay etc -o lowerdir=/etc,upperdir=/run/etc,workdir=/run/work /etc",
        unpacked(package)
    )
}

/// Starts a system bus, which ends with the lab.
const BUS: &str =
    "mkdir -p /run/dbus; dbus-daemon --session --fork --address=unix:path=/run/dbus/system_bus_socket";
