//! The operator of a fabric: their commands, their node, and what they have chosen.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use fabric::swarm::NodeKey;
use fabric::trust::{Head, KeyDir, SignedHead};
use lab::light::http;
use netlab::{Host, Lab, Mac, Process, Switch};
use node::control::{Outcome, Request, ask_node};
use operator::publish::Publication;
use serde_json::Value;

use super::built::Built;
use super::kernel::{Kernel, noise};
use super::machine::{FirstStage, mac_of, plug};
use super::{DEADLINE, Status, Version};
use crate::eventually;
use crate::network::Network;
use crate::operator::{ETC, Operator, PARTS};
use crate::parts::KERNEL;
use crate::racks::ORIGIN;

/// The image of all machines that the configuration gives no other.
pub const COMMON: &str = "node";

/// The sizes of a version in KiB.
#[derive(Clone, Copy)]
pub struct Sizes {
    pub kernel: usize,
    pub root: usize,
}

impl Sizes {
    pub const SMALL: Self = Self { kernel: 32, root: 64 };

    pub const fn root(root: usize) -> Self {
        Self { root, ..Self::SMALL }
    }
}

/// A machine's section in the configuration.
#[derive(Clone, Default)]
pub struct Listing {
    /// The name of the machine's image; `None` for the common one.
    pub image: Option<String>,
    /// The version of the image; `None` for the released one.
    pub number: Option<u32>,
    pub address: Option<Ipv4Addr>,
    pub group: Option<String>,
    /// Whether it has a `sysctl` that leaves it no port for a connection.
    pub is_harmful: bool,
}

impl Listing {
    pub fn of(image: &str) -> Self {
        Self { image: Some(image.into()), ..Self::default() }
    }

    pub fn is_in(&self, group: &str) -> bool {
        group == "all" || self.group.as_deref() == Some(group)
    }
}

pub struct Home {
    pub built: BTreeMap<Version, Built>,
    /// The versions in `built` that are removed.
    pub removed: BTreeSet<Version>,
    /// The version of each image that was released last. It may have been removed since.
    released: BTreeMap<String, u32>,
    /// The finished rollout of each group that has one, the newest last.
    rollouts: Vec<(String, Version)>,
    /// All that the last command of [`Home::tell`] has printed.
    pub last_output: String,
    /// The machines in the configuration. [`Home::configure`] puts a change into force.
    pub listed: BTreeMap<String, Listing>,
    /// The version of a foreign image that each machine is to boot once.
    pub orders: BTreeMap<String, Version>,
    /// Every version that an order has named. The fabric may still keep it, because an installer may be running.
    pub ever_ordered: BTreeSet<Version>,
    /// The field `http-port`.
    pub http_port: Option<u16>,
    /// The `[subnet]` sections.
    pub(super) subnets: String,
    pub(super) network: Network,
    changes: u32,
    /// The number in a file of all machines. The counter of changes reaches no machine, because no template reads it.
    pub motd: Option<u32>,
    pub(super) operator: Operator,
    pub(super) stage: FirstStage,
    node: Option<(Host, Process)>,
}

impl Home {
    /// Makes the fabric `name` in 10.77.0.0/22. `more` are further arguments of `init`.
    pub(super) fn new(lab: &Lab, program: &Path, name: &str, more: &str) -> anyhow::Result<Self> {
        let operator = Operator::new(program, lab.directory().join(name))?;
        operator.make_parts()?;
        fs::create_dir(operator.path("root/etc"))?;
        for (name, text) in ETC {
            fs::write(operator.path("root/etc").join(name), text)?;
        }
        operator.done(&format!("init --name {name} --subnet 10.77.0.0/22 {more}"))?;
        let stage = FirstStage {
            fabric: name.into(),
            program: program.into(),
            trust_root: KeyDir::new(operator.path("home/keys")).trust_root()?,
            private: more.contains("--private"),
        };
        Ok(Self {
            built: BTreeMap::new(),
            removed: BTreeSet::new(),
            released: BTreeMap::new(),
            rollouts: Vec::new(),
            last_output: String::new(),
            listed: BTreeMap::new(),
            orders: BTreeMap::new(),
            ever_ordered: BTreeSet::new(),
            http_port: None,
            subnets: String::new(),
            network: Network::Ipv4,
            changes: 0,
            motd: None,
            operator,
            stage,
            node: None,
        })
    }

    /// Runs a command that must succeed, and returns what it prints on standard output.
    pub fn run(&self, words: &str) -> anyhow::Result<Vec<u8>> {
        let output = self.operator.run(words);
        ensure!(output.status.success(), "{words}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(output.stdout)
    }

    /// Runs a command that must succeed, and keeps what it prints in `last_output`.
    pub fn tell(&mut self, words: &str) -> anyhow::Result<()> {
        let output = self.operator.run(words);
        self.last_output = String::from_utf8([output.stdout, output.stderr].concat())?;
        ensure!(output.status.success(), "{words}: {}", self.last_output);
        Ok(())
    }

    /// Builds the next version of an image. Only the first one is released.
    pub fn build(&mut self, image: &str, sizes: Sizes) -> anyhow::Result<Version> {
        let version = self.write_kernel(image, sizes.kernel)?;
        fs::write(self.operator.path("root/noise"), noise(&version.to_string(), sizes.root << 10))?;
        self.tell(&format!("image build --name {image} --version {} --fast {PARTS}", version.number))?;
        self.remember(version)
    }

    /// Adds the next version of a foreign image, with a kernel of `kib`. Its installer reads the file `answers`.
    pub fn add_foreign(&mut self, image: &str, kib: usize) -> anyhow::Result<Version> {
        let version = self.write_kernel(image, kib)?;
        fs::write(self.operator.path("answers"), version.to_string())?;
        let files = format!("--kernel kernel/boot/vmlinuz-{KERNEL} --file answers --cmdline {{url}}/answers");
        self.run(&format!("image add {image} --version {} {files}", version.number))?;
        self.remember(version)
    }

    /// Writes the kernel of the next version of an image, and returns that version.
    fn write_kernel(&self, image: &str, kib: usize) -> anyhow::Result<Version> {
        let number = u32::try_from(self.built.keys().filter(|version| version.image == image).count())? + 1;
        let version = Version { image: image.into(), number };
        let kernel = Kernel { fabric: self.stage.fabric.clone(), version: version.clone(), size: kib << 10 };
        let path = self.operator.path(&format!("kernel/boot/vmlinuz-{KERNEL}"));
        fs::write(&path, kernel.file(&fs::read(&path)?))?;
        Ok(version)
    }

    fn remember(&mut self, version: Version) -> anyhow::Result<Version> {
        self.read_build(&version)?;
        if version.number == 1 {
            self.release(&version)?;
        }
        Ok(version)
    }

    fn read_build(&mut self, version: &Version) -> anyhow::Result<()> {
        let shown: Value = serde_json::from_slice(&self.run(&format!("image show {version} --json"))?)?;
        self.built.insert(version.clone(), Built::new(&shown, &self.operator.path("home/store"))?);
        Ok(())
    }

    /// Reads which build each version has after an upgrade.
    pub fn read_builds(&mut self) -> anyhow::Result<()> {
        let mut versions = Vec::from_iter(self.built.keys().cloned());
        versions.retain(|version| !self.removed.contains(version));
        versions.iter().try_for_each(|version| self.read_build(version))
    }

    pub fn release(&mut self, version: &Version) -> anyhow::Result<()> {
        self.tell(&format!("image release {version}"))?;
        self.released.insert(version.image.clone(), version.number);
        Ok(())
    }

    pub fn release_for_all(&mut self, version: &Version) -> anyhow::Result<()> {
        self.tell(&format!("image release {version} --all"))?;
        self.released.insert(version.image.clone(), version.number);
        self.rollouts.retain(|(_, rolled_out)| rolled_out.image != version.image);
        Ok(())
    }

    /// Runs `image rm`. Returns false if it refuses, and fails if it ends in any other way.
    pub fn remove(&mut self, version: &Version) -> anyhow::Result<bool> {
        let output = self.operator.run(&format!("image rm {version}"));
        if output.status.success() {
            self.removed.insert(version.clone());
            return Ok(true);
        }
        let words = String::from_utf8_lossy(&output.stderr);
        let is_refusal = output.status.code() == Some(1) && words.contains("--force");
        ensure!(is_refusal, "`image rm {version}` has ended with {}: {words}", output.status);
        Ok(false)
    }

    /// Signs the removal of `count` versions that no machine has seen. Building them would take minutes.
    pub fn remove_many(&self, count: usize) -> anyhow::Result<()> {
        let key = KeyDir::new(self.operator.path("home/keys")).operator()?;
        let mut publication = Publication::default();
        for number in 0..count {
            let name = format!("version/nightly/{}.{number}/x86_64", self.changes);
            publication
                .heads
                .push(SignedHead::sign(&key, &Head { name, generation: 2, target: None })?.bytes().to_vec());
        }
        // No command removes so many names that never existed.
        let change = serde_json::from_value(serde_json::to_value(publication)?)?;
        let done: Outcome<Value> =
            ask_node(&self.operator.path("state"), &Request::Publish(change), Some(DEADLINE))?;
        done.map(drop).map_err(anyhow::Error::msg)
    }

    /// Finishes the rollout of `group`, which is the newest one and leads to `version`.
    pub fn finish(&mut self, group: &str, version: Version) -> anyhow::Result<()> {
        self.rollouts.retain(|(other, _)| other != group);
        self.rollouts.push((group.into(), version));
        self.tell(&format!("rollout finish --yes --group {group}"))
    }

    /// Sets a new configuration, which differs from the last one even if `listed` does not.
    pub fn configure(&mut self) -> anyhow::Result<()> {
        self.configure_with("")
    }

    /// Sets a new configuration as [`Self::configure`] does, with these `options` of `config set`.
    pub fn configure_with(&mut self, options: &str) -> anyhow::Result<()> {
        self.changes += 1;
        let mut text = self.http_port.map_or_default(|port| format!("http-port = {port}\n"));
        writeln!(text, "{}all.vars.change = {}", self.subnets, self.changes)?;
        if let Some(number) = self.motd {
            writeln!(text, "all.files.'/etc/motd'.text = '{number}'")?;
        }
        for group in
            self.listed.values().filter_map(|listing| listing.group.as_ref()).collect::<BTreeSet<_>>()
        {
            writeln!(text, "[group.{group}]")?;
        }
        for (name, listing) in &self.listed {
            writeln!(text, "[node.{name}]\nmac = '{}'", mac_of(name))?;
            let image = listing.image.as_deref().unwrap_or(COMMON);
            match listing.number {
                Some(number) => writeln!(text, "image = '{image}@{number}'")?,
                None => writeln!(text, "image = '{image}'")?,
            }
            if let Some(group) = &listing.group {
                writeln!(text, "group = '{group}'")?;
            }
            if listing.is_harmful {
                writeln!(text, "sysctl.'net.ipv4.ip_local_reserved_ports' = '1024-65535'")?;
            }
            if let Some(address) = listing.address {
                writeln!(text, "address = '{address}'")?;
            }
        }
        fs::write(self.operator.path("cluster.toml"), text)?;
        self.run(&format!("config set --yes cluster.toml {options}")).map(drop)
    }

    /// Orders machines to boot a foreign image once.
    pub fn order(&mut self, names: &[String], image: &str) -> anyhow::Result<()> {
        let version = self.released(image);
        self.orders.extend(names.iter().map(|name| (name.clone(), version.clone())));
        self.ever_ordered.insert(version);
        self.run(&format!("boot once --yes {image} {}", names.join(","))).map(drop)
    }

    pub fn cancel(&mut self, names: &[String]) -> anyhow::Result<()> {
        self.orders.retain(|name, _| !names.contains(name));
        self.run(&format!("boot cancel {}", names.join(","))).map(drop)
    }

    /// Admits the node key of the machine `name`, which is made if it is missing. Returns its file.
    pub(super) fn admit(&self, name: &str) -> anyhow::Result<PathBuf> {
        let file = self.operator.path(&format!("{name}.key"));
        let node = NodeKey::load_or_create(&file)?.node_id();
        self.run(&format!("member admit {node} --name {name}"))?;
        Ok(file)
    }

    pub fn has_fixed_address(&self, name: &str) -> bool {
        self.listed.get(name).is_some_and(|listing| listing.address.is_some())
    }

    pub fn is_private(&self) -> bool {
        self.stage.private
    }

    /// Returns the versions of an image that are not removed.
    pub fn versions_of(&self, image: &str) -> Vec<Version> {
        let versions = self.built.keys().filter(|version| version.image == image);
        versions.filter(|version| !self.removed.contains(version)).cloned().collect()
    }

    pub fn released(&self, image: &str) -> Version {
        Version { image: image.into(), number: self.released[image] }
    }

    /// Returns the version that the machine `name` must boot now.
    pub fn chosen(&self, name: &str) -> Version {
        self.orders.get(name).cloned().unwrap_or_else(|| self.configured(name))
    }

    /// Returns the version that the machine `name` must boot if it has no order.
    pub fn configured(&self, name: &str) -> Version {
        self.version_for(&self.listed.get(name).cloned().unwrap_or_default())
    }

    /// Returns the version that unlisted machines must boot.
    pub fn common(&self) -> Version {
        self.version_for(&Listing::default())
    }

    fn version_for(&self, listing: &Listing) -> Version {
        let image = listing.image.as_deref().unwrap_or(COMMON);
        if let Some(number) = listing.number {
            return Version { image: image.into(), number };
        }
        let rollout =
            self.rollouts.iter().rfind(|(group, version)| version.image == image && listing.is_in(group));
        rollout.map_or_else(|| self.released(image), |(_, version)| version.clone())
    }

    /// Returns the version that the boot script of the operator's node gives to the machine `name`.
    pub fn scripted(&self, name: &str) -> anyhow::Result<&Version> {
        let (host, _) = self.node().context("the operator is away")?;
        let port = self.http_port.unwrap_or(80);
        let address = self.network.families(format!("{ORIGIN}/22").parse()?).main(ORIGIN);
        let origin = SocketAddr::new(address, port);
        let url = format!("http://{origin}/boot.ipxe?mac={}&uuid=", mac_of(name));
        let script = String::from_utf8(http::get(host, &url, DEADLINE)?)?;
        let found = self.built.iter().find(|(_, built)| script.contains(&built.id));
        found.map(|(version, _)| version).with_context(|| format!("{name} gets no version: {script}"))
    }

    /// Returns the versions that some machine boots, and the released ones of foreign images.
    pub fn in_use(&self) -> BTreeSet<Version> {
        let mut versions = BTreeSet::from([self.common()]);
        versions.extend(self.listed.keys().map(|name| self.configured(name)));
        versions.extend(self.orders.values().cloned());
        let released = self.released.keys().map(|image| self.released(image));
        versions.extend(released.filter(|version| self.built[version].is_foreign));
        versions.retain(|version| !self.removed.contains(version));
        versions
    }

    /// Plugs in the operator's computer, and runs `up` until it boots machines.
    pub(super) fn arrive(&mut self, lab: &Lab, switch: &Switch, address: Ipv4Addr) -> anyhow::Result<()> {
        let host = plug(lab, switch, &self.computer(), self.mac(), self.network)?;
        self.network.configure(&host, format!("{address}/22").parse()?)?;
        let process = self.operator.up_on(&host)?;
        self.node = Some((host, process));
        eventually("the operator's node serves", DEADLINE, || {
            ensure!(self.status()?.0["serves_boot"] == true, "it does not");
            Ok(())
        })
    }

    /// Ends `up`, which says goodbye to its peers, and then leaves.
    pub fn stop(&mut self) -> anyhow::Result<()> {
        let (_, process) = self.node().context("the operator has left already")?;
        process.terminate()?;
        process.wait(DEADLINE)?;
        self.leave()
    }

    /// Unplugs the operator's computer without a warning.
    pub fn leave(&mut self) -> anyhow::Result<()> {
        let (host, _) = self.node.take().context("the operator has left already")?;
        host.port().down()?;
        Ok(host.delete()?)
    }

    /// Returns the operator's computer and its node, unless the operator is away.
    pub fn node(&self) -> Option<&(Host, Process)> {
        self.node.as_ref()
    }

    /// Returns the directory of the operator's store.
    pub fn store(&self) -> PathBuf {
        self.operator.path("home/store")
    }

    /// Downloads `url` to the operator's computer, whose address is no lease.
    pub fn get(&self, url: &str) -> anyhow::Result<Vec<u8>> {
        let (host, _) = self.node().context("the operator is away")?;
        http::get(host, url, DEADLINE).with_context(|| format!("the operator cannot get {url}"))
    }

    pub fn is_here(&self) -> bool {
        self.node.is_some()
    }

    fn computer(&self) -> String {
        format!("{}-laptop", self.stage.fabric)
    }

    /// Returns the MAC address of the operator's computer.
    pub fn mac(&self) -> Mac {
        mac_of(&self.computer())
    }

    /// Runs `status` on the operator's computer.
    pub fn status(&self) -> anyhow::Result<Status> {
        Status::ask(&self.stage.program, &self.operator.path("state")).context("status of the operator")
    }
}
