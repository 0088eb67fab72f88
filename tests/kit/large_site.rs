//! Generates the configuration of a large site, for tests and for the benchmark `site`.
//!
//! The order of the sections, that of the names and that of the addresses all differ. The same size and seed give the same files.

use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;

/// The options of `init` for a site. It has a secret, so its fabric is private.
pub const INIT: [&str; 5] = ["--private", "--subnet", "10.64.0.0/16", "--pool", "10.64.252.0-10.64.255.250"];
/// The file of each compute node that has the changed line. It is on no trial, for which a canary would wait a minute.
pub const CHANGED_FILE: &str = "/etc/security/site-note";
/// The most machines whose racks fit below the pool.
pub const MAX_MACHINES: usize = 250 * PER_RACK;
const PER_RACK: usize = 40;

const SUBNET: &str = r#"[subnet."10.64.0.0/16"]
routers = "10.64.0.1"
dns = "10.64.0.1"
domain = "site.example"
"#;
const NEWER_IN_SUBNET: &str = r#"dhcp = "fabric"

[hosts]
"10.64.0.5" = "head"

[device.leaf1]
mac = "52:54:00:ff:01:01"
address = "10.64.0.20"
"#;
const ALL: &str = r#"
[all]
files."/etc/slurm/slurm.conf".template = "slurm.conf"
files."/etc/motd".template = "motd"
files."/etc/munge/munge.key".secret = "munge.key"
bmc.user = "admin"
"#;
const NEWER_IN_ALL: &str = r#"health-checks = "boot"
health-timeout = 900
ntp = "@login"
users.ann = { uid = 1001, group = "users" }
agent = { cpus = "0", open-ports = true }
"#;
const GROUPS: &str = r#"
[node.login1]
mac = "02:00:00:00:aa:01"
address = "10.64.0.11"
group = "login"
vars.slot = 0

[group.login]

[group.gpu]
vars.cpus = 192
"#;
const NEWER_IN_GPU: &str = r#"restart = "firmware"
scratch.local = { disks = "nvme", mount = "/local" }
network.rail1 = { ports = "pci:0000:18:00.0", rename = true, address = "10.81.0.0/16", name-suffix = "-r1" }
network.rail2 = { ports = "pci:0000:28:00.0", rename = true, address = "10.82.0.0/16", name-suffix = "-r2" }
network.rail3 = { ports = "pci:0000:38:00.0", rename = true, address = "10.83.0.0/16", name-suffix = "-r3" }
network.rail4 = { ports = "pci:0000:48:00.0", rename = true, address = "10.84.0.0/16", name-suffix = "-r4" }
"#;
const SLURM: &str = "ClusterName=site
SlurmctldHost=login1
{% for name in groups.compute.nodes %}
NodeName={{ name }} NodeAddr={{ nodes[name].address }} CPUs={{ nodes[name].vars.cpus }}
{% endfor %}
PartitionName=main Nodes=ALL Default=YES State=UP
";

/// The fields that a site uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fields {
    /// Addresses, groups, racks, BMCs, variables, a secret and two templates.
    Fewer,
    /// Also rails, scratch disks, a device and the other fields of recent releases.
    All,
}

/// A compute node.
#[derive(Debug, Clone)]
pub struct Machine {
    pub name: String,
    pub mac: [u8; 6],
    pub address: Ipv4Addr,
    /// Whether it is in the group `gpu`, whose machines erase their NVMe disks. Give no real agent such a machine.
    pub has_gpus: bool,
    rack: u8,
    slot: u8,
}

impl Machine {
    pub fn mac_text(&self) -> String {
        self.mac.map(|byte| format!("{byte:02x}")).join(":")
    }

    fn groups(&self) -> &'static [&'static str] {
        if self.has_gpus { &["compute", "gpu"] } else { &["compute"] }
    }

    fn section(&self) -> String {
        let Self { name, address, rack, slot, .. } = self;
        format!(
            "[node.{name}]\nmac = \"{}\"\naddress = \"{address}\"\ngroup = {:?}\nrack = \"r{rack:03}\"\n\
             bmc.address = \"10.65.{rack}.{slot}\"\nvars.slot = {slot}\nvars.serial = \"S{rack:04}{slot:03}\"\n",
            self.mac_text(),
            self.groups(),
        )
    }

    fn row(&self) -> String {
        let Self { name, address, rack, slot, .. } = self;
        let groups = self.groups().join(",");
        format!("{name},{},{address},\"{groups}\",r{rack:03},10.65.{rack}.{slot},admin\n", self.mac_text())
    }
}

/// A site with one login node and many compute nodes.
#[derive(Debug)]
pub struct Site {
    /// The compute nodes, in the order of their sections.
    pub machines: Vec<Machine>,
    fields: Fields,
}

impl Site {
    pub fn new(count: usize, fields: Fields) -> Self {
        Self::from_seed(count, fields, 1)
    }

    pub fn from_seed(count: usize, fields: Fields, seed: u64) -> Self {
        assert!(count <= MAX_MACHINES, "a site has at most {MAX_MACHINES} machines");
        let mut random = fastrand::Rng::with_seed(seed);
        let mut numbers: Vec<usize> = (0..count).collect();
        random.shuffle(&mut numbers);
        let mut machines = Vec::new();
        for (place, number) in numbers.into_iter().enumerate() {
            let rack = u8::try_from(place / PER_RACK + 1).unwrap();
            let slot = u8::try_from(place % PER_RACK + 1).unwrap();
            machines.push(Machine {
                name: format!("c{number:05}"),
                mac: [0x3c, 0xec, 0xef, 0, rack, slot],
                address: Ipv4Addr::new(10, 64, rack, slot),
                has_gpus: slot.is_multiple_of(4),
                rack,
                slot,
            });
        }
        random.shuffle(&mut machines);
        Self { machines, fields }
    }

    /// Writes the files into `directory`. Another `note` changes one line, and the [`CHANGED_FILE`] of all compute nodes.
    pub fn write(&self, directory: &Path, note: &str) {
        let newer = |text| if self.fields == Fields::All { text } else { "" };
        let compute =
            format!("\n[group.compute]\nvars.cpus = 128\nfiles.\"{CHANGED_FILE}\".text = {note:?}\n");
        let cluster =
            [SUBNET, newer(NEWER_IN_SUBNET), ALL, newer(NEWER_IN_ALL), GROUPS, newer(NEWER_IN_GPU), &compute];
        fs::create_dir_all(directory).unwrap();
        for (name, text) in [
            ("cluster.toml", cluster.concat()),
            ("nodes.toml", self.machines.iter().map(Machine::section).collect()),
            ("slurm.conf", SLURM.to_owned()),
            ("motd", "{{ node.name }}, slot {{ slot | default(0) }}\n".to_owned()),
            ("munge.key", "not a real key\n".repeat(64)),
        ] {
            fs::write(directory.join(name), text).unwrap();
        }
    }

    /// Returns the compute nodes as a CSV list for `config import`.
    pub fn list(&self) -> String {
        let rows: String = self.machines.iter().map(Machine::row).collect();
        format!("name,mac,address,group,rack,bmc,bmc-user\n{rows}")
    }
}
