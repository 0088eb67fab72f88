//! One switch, an origin, and machines that boot from each other.
//!
//! A thin layer over [`netlab`] that understands the events of this program.

pub mod assets;
pub mod debian;
pub mod scenario;

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use assets::{Assets, RootKind};
use fabric::store::{Store, StoreOptions};
use image::versions;
use lab::spawn_up;
use model::event::{Event, Source};
use netlab::{
    Capture, DirectKernel, EventLog, Firmware, Host, Lab, Mac, Machine, MachineSpec, Process, Switch,
};
use node::control::status::Status;
use operator::home::Home;
use operator::publish::Fabric;

use crate::first_stage::append_voucher;

/// Timeout of a machine's boot, under emulation on a busy machine.
pub const BOOT_DEADLINE: Duration = Duration::from_secs(420);
/// Timeout of anything that takes seconds.
pub const STEP_DEADLINE: Duration = Duration::from_secs(120);
/// Memory of a machine: the image, the unpacked first stage, and a running Debian.
const MACHINE_MEMORY_MIB: u32 = 640;

/// Size of a machine's disk. The file is sparse.
const DISK_BYTES: u64 = 3 << 30;

/// The firmware of a lab machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Boot {
    /// SeaBIOS with the iPXE option ROM.
    Bios,
    /// OVMF: PXE, then `snponly.efi`.
    Uefi,
}

/// Options of a cluster.
#[derive(Debug, Clone)]
pub struct Options {
    /// Name of the lab.
    pub name: &'static str,
    /// Root filesystem of its machines.
    pub root: RootKind,
    /// The firmware of its machines.
    pub boot: Boot,
    /// Directory to keep consoles and captures in.
    pub keep: Option<PathBuf>,
}

/// A switch with nodes.
pub struct Cluster {
    lab: Lab,
    switch: Switch,
    capture: Capture,
    assets: Assets,
    options: Options,
}

/// A node in a network namespace.
pub struct HostNode {
    /// The namespace.
    pub host: Host,
    /// The node's process.
    pub process: Process,
    /// The operator's directory.
    pub home: PathBuf,
    /// The node's id and address.
    pub node: Started,
    program: PathBuf,
    state: PathBuf,
}

/// A node in a network namespace that may not serve yet.
pub struct StartingNode {
    /// The namespace.
    pub host: Host,
    /// The node's process.
    pub process: Process,
    /// The operator's directory.
    pub home: PathBuf,
    /// The node's state directory.
    pub state: PathBuf,
    program: PathBuf,
}

/// A node that is a virtual machine.
pub struct MachineNode {
    /// Name in the lab.
    pub name: String,
    /// The virtual machine.
    pub machine: Machine,
}

/// Id and address of a node that serves.
#[derive(Debug, Clone)]
pub struct Started {
    /// The node's id in the swarm.
    pub node: String,
    /// The node's address.
    pub address: Ipv4Addr,
}

impl Cluster {
    /// Makes a lab with a switch whose traffic is captured.
    ///
    /// # Errors
    /// If the lab cannot be made.
    pub fn new(assets: Assets, options: Options) -> anyhow::Result<Self> {
        let lab = Lab::keeping(options.name, options.keep.as_deref()).context("cannot make the lab")?;
        let switch = lab.switch("sw0")?;
        let capture = switch.capture("switch", "")?;
        Ok(Self { lab, switch, capture, assets, options })
    }

    /// Makes the lab of a test; returns `None` where tests that need a lab are skipped.
    /// The files are kept in `NETLAB_KEEP`.
    ///
    /// # Errors
    /// If this machine cannot run a lab, or the lab cannot be made.
    pub fn in_test(
        program: &Path,
        name: &'static str,
        root: RootKind,
        boot: Boot,
    ) -> anyhow::Result<Option<Self>> {
        if !netlab::ready_or_skip()? {
            return Ok(None);
        }
        let keep = std::env::var_os("NETLAB_KEEP").map(Into::into);
        Self::new(Assets::find(program)?, Options { name, root, boot, keep }).map(Some)
    }

    /// Returns the lab.
    #[must_use]
    pub fn lab(&self) -> &Lab {
        &self.lab
    }

    /// Returns the switch.
    #[must_use]
    pub fn switch(&self) -> &Switch {
        &self.switch
    }

    /// Returns the capture of the switch's traffic.
    #[must_use]
    pub fn capture(&self) -> &Capture {
        &self.capture
    }

    /// Returns the root filesystem of its machines.
    #[must_use]
    pub fn root(&self) -> RootKind {
        self.options.root
    }

    /// Makes an operator's directory with the image in its store.
    ///
    /// # Errors
    /// If building the image fails.
    pub fn make_home(&self, name: &str) -> anyhow::Result<PathBuf> {
        let home = self.lab.directory().join(format!("{name}.home"));
        self.assets.home(self.options.root, &home)?;
        Ok(home)
    }

    /// As [`Cluster::make_home`], with an image that machines can install on disks, and with `line` added to its kernel
    /// arguments.
    ///
    /// # Errors
    /// If building the image fails.
    pub fn make_disk_home(&self, name: &str, line: &str) -> anyhow::Result<PathBuf> {
        let home = self.lab.directory().join(format!("{name}.home"));
        self.assets.disk_home(self.options.root, line, &home)?;
        Ok(home)
    }

    /// Returns the path of the program.
    #[must_use]
    pub fn program(&self) -> &Path {
        self.assets.program()
    }

    /// Starts a node in a namespace of its own and waits until it serves. `more` are arguments of `bootfabric up`.
    ///
    /// # Errors
    /// If it does not start.
    pub fn start_host(&self, name: &str, home: PathBuf, more: &[&str]) -> anyhow::Result<HostNode> {
        self.spawn_host(name, home, more)?.started()
    }

    /// Starts a node in a namespace of its own. `more` are arguments of `bootfabric up`.
    ///
    /// # Errors
    /// If the namespace or the process cannot be made.
    pub fn spawn_host(&self, name: &str, home: PathBuf, more: &[&str]) -> anyhow::Result<StartingNode> {
        spawn_node(&self.lab, &self.switch, self.assets.program(), name, home, more)
    }

    /// Powers on a bare machine.
    ///
    /// # Errors
    /// If the virtual machine does not start.
    pub fn power_on(&self, name: &str, mac: Option<Mac>) -> anyhow::Result<MachineNode> {
        self.power_on_with(name, mac, MACHINE_MEMORY_MIB)
    }

    /// Powers on a bare machine with `memory_mib` of memory.
    ///
    /// # Errors
    /// If the virtual machine does not start.
    pub fn power_on_with(
        &self,
        name: &str,
        mac: Option<Mac>,
        memory_mib: u32,
    ) -> anyhow::Result<MachineNode> {
        let mut spec = self.spec(name).memory_mib(memory_mib);
        if let Some(mac) = mac {
            spec = spec.mac(mac);
        }
        self.power_on_as(&spec)
    }

    /// Powers on a machine with the disk image `disk`, which is made if it is missing.
    ///
    /// # Errors
    /// If the file cannot be made or the virtual machine does not start.
    pub fn power_on_with_disk(&self, name: &str, mac: Mac, disk: &Path) -> anyhow::Result<MachineNode> {
        make_disk(disk)?;
        self.power_on_as(&self.spec(name).mac(mac).disk(disk))
    }

    /// Returns the description of a machine with this cluster's firmware.
    #[must_use]
    pub fn spec(&self, name: &str) -> MachineSpec {
        let firmware = match self.options.boot {
            Boot::Bios => Firmware::Bios,
            Boot::Uefi => Firmware::uefi(),
        };
        MachineSpec::new(name, firmware).memory_mib(MACHINE_MEMORY_MIB)
    }

    /// Powers on the machine that `spec` describes.
    ///
    /// # Errors
    /// If the virtual machine does not start.
    pub fn power_on_as(&self, spec: &MachineSpec) -> anyhow::Result<MachineNode> {
        let machine = self.lab.machine(spec, &self.switch)?;
        Ok(MachineNode { name: machine.name().to_owned(), machine })
    }

    /// Returns the kernel and root filesystems.
    #[must_use]
    pub fn assets(&self) -> &Assets {
        &self.assets
    }
}

/// Makes a file that can be a machine's disk, if it is missing or empty.
///
/// # Errors
/// If it cannot be made.
pub fn make_disk(path: &Path) -> anyhow::Result<()> {
    let file = std::fs::File::options().create(true).truncate(false).write(true).open(path);
    let file = file.with_context(|| format!("cannot make {}", path.display()))?;
    if file.metadata()?.len() == 0 {
        file.set_len(DISK_BYTES)?;
    }
    Ok(())
}

impl HostNode {
    /// Returns the output of `bootfabric status`.
    ///
    /// # Errors
    /// If the node does not answer.
    pub fn status(&self) -> anyhow::Result<Status> {
        ask_status(&self.host, &self.program, &self.state)
    }

    /// Runs a command of its operator and returns the output.
    ///
    /// # Errors
    /// If the command fails, with its error message.
    pub fn operate(&self, arguments: &[&str]) -> anyhow::Result<String> {
        let output = self.command(arguments).output()?;
        ensure!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    }

    /// Sets a configuration that is one file with this text. Returns the output of `config set`.
    ///
    /// # Errors
    /// If the command fails, with its error message.
    pub fn configure(&self, text: &str) -> anyhow::Result<String> {
        let file = self.home.with_file_name("cluster.toml");
        std::fs::write(&file, text)?;
        self.operate(&["config", "set", "--yes", &file.to_string_lossy()])
    }

    /// Returns a command of `bootfabric` for this node and its fabric.
    #[must_use]
    pub fn command(&self, arguments: &[&str]) -> std::process::Command {
        let mut command = self.ask(arguments);
        command.arg("--fabric").arg(&self.home);
        command
    }

    /// Returns a command of `bootfabric` that needs only this node.
    #[must_use]
    pub fn ask(&self, arguments: &[&str]) -> std::process::Command {
        let mut command = self.host.command(&self.program);
        command.args(arguments).arg("--state").arg(&self.state);
        command
    }

    /// Describes a machine that boots this node's image without firmware or DHCP: QEMU loads the kernel.
    /// This is faster, for tests that cover neither. The machine gets the address 10.77.0.`last`, with `last` from 2 to
    /// 15, which is not in the pool, and `more` on its kernel command line. It brings a voucher along, as after a kexec.
    ///
    /// # Errors
    /// If the node's directory does not hold the image.
    pub fn direct(&self, name: &str, last: u8, more: &str) -> anyhow::Result<MachineSpec> {
        self.direct_at(name, last, &format!("10.77.0.{last}/22"), more)
    }

    /// As [`HostNode::direct`], with any address. `last` ends its MAC address.
    ///
    /// # Errors
    /// If the node's directory does not hold the image.
    pub fn direct_at(&self, name: &str, last: u8, address: &str, more: &str) -> anyhow::Result<MachineSpec> {
        let home = Home::at(Some(&self.home))?;
        let store = Store::open_reader(&home.store_path(), StoreOptions::default())?;
        let versions = versions::list(&Fabric::of(store.clone(), home.trust_root()?)?)?;
        let booted = versions.into_iter().find(|version| version.booted_by.others).context("no release")?;
        let id = booted.id;
        let release = booted.release.context("no release")?;
        let path = |blob| store.blob(blob).map(|blob| blob.path()).context("no such blob");
        let mac = Mac([0x52, 0x54, 0x00, 0xd1, 0xec, last]);
        let line = format!(
            "{} {more} bootfabric.release={id} bootfabric.address={address} bootfabric.mac={mac} bootfabric.peers={}",
            release.cmdline, self.node.address
        );
        let kernel = path(&release.kernel.blob)?;
        let first_stage = self.home.with_file_name(format!("{name}.first-stage"));
        append_voucher(&self.home, &path(&release.first_stage.blob)?, mac, &first_stage)?;
        let firmware = Firmware::Kernel(DirectKernel::new(&kernel, &first_stage, &line));
        Ok(MachineSpec::new(name, firmware).memory_mib(MACHINE_MEMORY_MIB).mac(mac))
    }
}

impl StartingNode {
    /// Waits until the node serves.
    ///
    /// # Errors
    /// If it does not within [`BOOT_DEADLINE`].
    pub fn started(self) -> anyhow::Result<HostNode> {
        let node = started(self.host.events()).with_context(|| self.process.describe())?;
        let Self { host, process, home, program, state } = self;
        Ok(HostNode { host, process, home, node, program, state })
    }

    /// Returns the output of `bootfabric status`.
    ///
    /// # Errors
    /// If the node does not answer.
    pub fn status(&self) -> anyhow::Result<Status> {
        ask_status(&self.host, &self.program, &self.state)
    }

    /// Restarts it after its process has ended, with the same store.
    ///
    /// # Errors
    /// If the process cannot be started.
    pub fn restart(&mut self, more: &[&str]) -> anyhow::Result<()> {
        self.process = spawn_up(&self.host, &self.program, &self.home, &self.state, more)?;
        Ok(())
    }
}

/// Starts a node in a namespace of its own on `switch`. `more` are arguments of `bootfabric up`.
///
/// # Errors
/// If the namespace or the process cannot be made.
pub fn spawn_node(
    lab: &Lab,
    switch: &Switch,
    program: &Path,
    name: &str,
    home: PathBuf,
    more: &[&str],
) -> anyhow::Result<StartingNode> {
    let host = lab.host(name, switch)?;
    let state = lab.directory().join(format!("{name}.state"));
    let process = spawn_up(&host, program, &home, &state, more)?;
    Ok(StartingNode { host, process, home, program: program.to_owned(), state })
}

fn ask_status(host: &Host, program: &Path, state: &Path) -> anyhow::Result<Status> {
    let output = host.command(program).args(["status", "--json", "--state"]).arg(state).output()?;
    ensure!(output.status.success(), "no status: {}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&output.stdout).context("the status cannot be read")
}

impl MachineNode {
    /// Returns its events.
    #[must_use]
    pub fn events(&self) -> &EventLog {
        self.machine.events()
    }

    /// Waits until it serves as a node.
    ///
    /// # Errors
    /// If it does not within [`BOOT_DEADLINE`].
    pub fn started(&self) -> anyhow::Result<Started> {
        started(self.events())
    }

    /// Waits for the event `name`.
    ///
    /// # Errors
    /// If it does not come within [`BOOT_DEADLINE`].
    pub fn wait_for(&self, name: &str) -> anyhow::Result<Event> {
        let event = self.events().wait_for_name(name, BOOT_DEADLINE)?;
        parse(&event).with_context(|| format!("event {name} of {}", self.name))
    }

    /// Waits until `events` have this state of a rollout, and returns its reason.
    ///
    /// # Errors
    /// If it does not come within the `timeout`.
    pub fn reaches(&self, events: &EventLog, state: &str, timeout: Duration) -> anyhow::Result<String> {
        let is_there = |event: &netlab::Event| event.is("rollout-step") && event.text("state") == Some(state);
        let event = events.wait_for(&format!("{} {state}", self.name), timeout, is_there);
        match parse(&event.with_context(|| self.machine.describe())?)? {
            Event::RolloutStep { why, .. } => Ok(why),
            other => anyhow::bail!("unexpected {other:?}"),
        }
    }

    /// Returns how often its console has shown `text`.
    #[must_use]
    pub fn count(&self, text: &str) -> usize {
        self.machine.console().text().matches(text).count()
    }

    /// Waits until the blob with this role is complete, and returns its sources.
    ///
    /// # Errors
    /// If it has not grown since the last check. The checks are [`BOOT_DEADLINE`] apart.
    pub fn complete(&self, role: &str) -> anyhow::Result<Vec<Source>> {
        let mut received = None;
        let event = loop {
            let before = received;
            let wanted = |event: &netlab::Event| {
                let is_of_blob = event.text("role") == Some(role);
                if is_of_blob && event.is("progress") {
                    received = received.max(event.number("bytes"));
                }
                is_of_blob && event.is("blob-complete")
            };
            match self.events().wait_for(&format!("{role} complete"), BOOT_DEADLINE, wanted) {
                Err(netlab::Error::Timeout { .. }) if received > before => {}
                result => break result?,
            }
        };
        match parse(&event)? {
            Event::BlobComplete { sources, .. } => Ok(sources),
            other => anyhow::bail!("unexpected {other:?}"),
        }
    }

    /// Returns the events from now on. Later waits for console output also ignore what came before.
    #[must_use]
    pub fn later_events(&self) -> EventLog {
        self.machine.console().skip();
        self.machine.events().from_now()
    }

    /// Waits until the root's own init has started, and returns the hash of the root. Checks that it is the release's.
    ///
    /// # Errors
    /// If one of these does not happen.
    pub fn handed_over(&self) -> anyhow::Result<String> {
        hashed_and_handed_over(&self.name, self.events())
    }

    /// Waits until the root has booted, and returns its hash.
    /// Checks that it is the release's, and that a root with systemd runs the agent as a service.
    ///
    /// # Errors
    /// If one of these does not happen.
    pub fn booted(&self, root: RootKind) -> anyhow::Result<String> {
        self.booted_in(self.events(), root)
    }

    /// As [`MachineNode::booted`], for a reboot: `events` are those since then ([`MachineNode::later_events`]).
    ///
    /// # Errors
    /// If one of these does not happen.
    pub fn booted_in(&self, events: &EventLog, root: RootKind) -> anyhow::Result<String> {
        let hash = hashed_and_handed_over(&self.name, events)?;
        self.machine.console().wait_for(root.booted_text(), BOOT_DEADLINE)?;
        if root != RootKind::Busybox {
            match parse(&events.wait_for_name("took-over", BOOT_DEADLINE)?)? {
                Event::TookOver { fetched: 0 } => {}
                other => anyhow::bail!("{}: the service fetched again: {other:?}", self.name),
            }
        }
        Ok(hash)
    }
}

/// Checks that the boot with these `events` found the blobs with these `roles` in its memory.
///
/// # Errors
/// If it has downloaded a part of one.
pub fn check_not_downloaded(events: &EventLog, roles: &[&str]) -> anyhow::Result<()> {
    for role in roles {
        let wanted = |event: &netlab::Event| event.is("blob-complete") && event.text("role") == Some(role);
        match parse(&events.wait_for(&format!("{role} complete"), BOOT_DEADLINE, wanted)?)? {
            Event::BlobComplete { sources, bytes, reused, .. } if sources.is_empty() && bytes == reused => {}
            other => anyhow::bail!("the {role} was downloaded again: {other:?}"),
        }
    }
    Ok(())
}

fn hashed_and_handed_over(name: &str, events: &EventLog) -> anyhow::Result<String> {
    let hashed = parse(&events.wait_for_name("root-hashed", BOOT_DEADLINE)?)?;
    let Event::RootHashed { computed, expected, matches } = hashed else {
        anyhow::bail!("unexpected {hashed:?}")
    };
    ensure!(matches && computed == expected, "{name}: the device hashes to {computed}, not {expected}");
    events.wait_for_name("handed-over", BOOT_DEADLINE)?;
    Ok(computed)
}

fn started(events: &EventLog) -> anyhow::Result<Started> {
    let event = events.wait_for_name("node-started", BOOT_DEADLINE)?;
    match parse(&event)? {
        Event::NodeStarted { node, address, .. } => Ok(Started { node, address }),
        other => anyhow::bail!("unexpected {other:?}"),
    }
}

/// Parses an event of this program.
///
/// # Errors
/// If it is not one, which is a defect: names and fields are an interface.
pub fn parse(event: &Arc<netlab::Event>) -> anyhow::Result<Event> {
    serde_json::from_value(event.value.clone())
        .with_context(|| format!("not an event of this program: {}", event.value))
}

/// Waits for a failure of `phase`, and returns its error and remedy. It ignores other phases.
///
/// # Errors
/// If it does not come within [`BOOT_DEADLINE`].
pub fn failure_of(events: &EventLog, phase: &str) -> anyhow::Result<(String, String)> {
    let failed = |event: &netlab::Event| event.is("phase-failed") && event.text("phase") == Some(phase);
    let event = events.wait_for(&format!("a failure of {phase}"), BOOT_DEADLINE, failed)?;
    let error = event.text("error").context("no error")?;
    let remedy = event.text("remedy").context("no remedy")?;
    Ok((error.to_owned(), remedy.to_owned()))
}

/// As [`failure_of`], for a boot in which nothing else is wrong.
///
/// An earlier phase may only miss its deadline, and then succeed: deadlines count real time, of which an emulated machine on a
/// busy computer gets any share.
///
/// # Errors
/// Also if an earlier phase has failed for another reason.
pub fn first_failure_of(events: &EventLog, phase: &str) -> anyhow::Result<(String, String)> {
    let wanted = failure_of(events, phase)?;
    for event in events.all().iter().filter(|event| event.is("phase-failed")) {
        if event.text("phase") == Some(phase) {
            break;
        }
        let is_late = event.text("error").is_some_and(|error| error.contains("made no progress for"));
        ensure!(is_late, "another phase has failed before {phase}: {}", event.value);
    }
    Ok(wanted)
}

/// Adds up the bytes of `sources` by address.
#[must_use]
pub fn by_address(sources: &[Source]) -> BTreeMap<Ipv4Addr, u64> {
    let mut bytes = BTreeMap::new();
    for source in sources {
        if let Ok(address) = source.address.parse() {
            *bytes.entry(address).or_default() += source.bytes;
        }
    }
    bytes
}
