//! Writes the configuration of the lab's fabric, including the lab's own kernel arguments and health check.
//!
//! The basis is the real cluster's configuration if the topology sets `config`. Otherwise it is generated from the topology.

use std::collections::{BTreeSet, HashSet};
use std::fmt::Write;
use std::net::Ipv4Addr;

use config::configuration::bmc::Protocol;
use config::configuration::folder::Folder;
use fabric::trust::ConfigurationFiles;
use toml::de::DeTable;

use super::Topology;
use super::families::keep_network;
use crate::probe::{KERNEL_ARGS, health_files};

/// The configuration file for the settings that the lab adds.
const OWN: &str = "lab-machines.toml";
/// The kernel arguments without which the lab cannot watch a machine.
const NEEDED_KERNEL_ARGS: &str = "console=ttyS0 bootfabric.events=/dev/ttyS1";
/// Begins the lab's own file if it has arm64 machines: no `console=` suits both architectures.
const OWN_CONSOLES: &str = "# Each image names its own console.\n";
/// BMCs get the addresses after this one, which is in a range for tests (RFC 2544).
const BMCS: Ipv4Addr = Ipv4Addr::new(198, 18, 0, 0);

impl Topology {
    /// Returns the files that `config` names. A twin gets stand-ins in place of the real secrets.
    pub(super) fn cluster_files(&self) -> anyhow::Result<ConfigurationFiles> {
        match &self.config {
            None => Ok(ConfigurationFiles::new()),
            Some(path) if self.is_twin() => Ok(Folder::read_with_stand_ins(path.get_ref())?.files),
            Some(path) => Ok(Folder::read(path.get_ref())?.files),
        }
    }

    /// Returns the files of the configuration, without the IPv6 settings that the field `network` adds.
    ///
    /// # Errors
    /// If the cluster's configuration cannot be read, or leaves no room for the lab's kernel arguments.
    pub(crate) fn configuration(&self) -> anyhow::Result<ConfigurationFiles> {
        let mut files = self.cluster_files()?;
        anyhow::ensure!(
            own_kernel_args(&files).is_some(),
            "the lab adds `{NEEDED_KERNEL_ARGS}` to `kernel-args`, and some machine has no room for that: move some \
             arguments into `--cmdline` of the image"
        );
        let mut own = add_kernel_args(&mut files, self.has_arm64());
        if self.config.is_none() {
            let groups: BTreeSet<&String> =
                self.machine.values().filter_map(|machine| machine.group.as_ref()).collect();
            for group in groups {
                // Writing to a string cannot fail.
                let _ = writeln!(own, "[group.\"{group}\"]");
            }
            own.push_str(&self.subnet_sections());
            for (number, machine) in (1..).zip(self.machines()) {
                let _ = writeln!(own, "[node.{}]\nmac = \"{}\"", machine.name, machine.mac);
                let image = machine.text.image.as_ref().map(toml::Spanned::get_ref);
                let switch = machine.text.switch.get_ref();
                let rack = Some(switch.as_str()).filter(|switch| {
                    self.switch
                        .get(*switch)
                        .is_some_and(|section| section.uplink.is_some() && section.subnet.is_none())
                });
                let fixed = machine.text.address.as_ref().map(|address| address.get_ref().to_string());
                let bmc = self.bmc_of(machine.text);
                let address = bmc.map(|_| Ipv4Addr::from_bits(BMCS.to_bits() + number).to_string());
                for (field, value) in [
                    ("image", image.map(String::as_str)),
                    ("group", machine.text.group.as_deref()),
                    ("rack", rack),
                    ("address", fixed.as_deref()),
                    ("bmc.protocol", bmc.map(Protocol::name)),
                    ("bmc.address", address.as_deref()),
                    ("bmc.user", bmc.map(|_| "admin")),
                ] {
                    if let Some(value) = value {
                        let _ = writeln!(own, "{field} = \"{value}\"");
                    }
                }
            }
        }
        for machine in self.machines().iter().filter(|machine| machine.text.lacks_mac) {
            let _ = writeln!(own, "[node.{}]\nmac = \"{}\"", machine.name, machine.mac);
        }
        files.insert(OWN.to_owned(), own.into_bytes());
        for (name, content) in health_files(&self.health, self.patience().as_secs()) {
            files.insert(name.to_owned(), content.into_bytes());
        }
        Ok(files)
    }
}

/// Copies the lab's own entries from the `active` configuration into the `files` that replace it.
///
/// The lab's subnets and prefixes, and its names, images, groups and BMCs of machines stay unless `files` sets them.
pub fn keep_own_entries(files: &mut ConfigurationFiles, active: &ConfigurationFiles) {
    // Files that were exported from the lab have its entries already.
    let Some(earlier) = active.get(OWN).filter(|_| !files.contains_key(OWN)) else { return };
    let parse = |content: &[u8]| String::from_utf8_lossy(content).parse::<toml::Table>().unwrap_or_default();
    let sections = |table: &toml::Table, kind: &str| {
        table.get(kind).and_then(toml::Value::as_table).cloned().unwrap_or_default()
    };
    let texts = files.iter().filter(|(name, _)| name.ends_with(".toml"));
    let nodes: Vec<(String, toml::Value)> =
        texts.flat_map(|(_, text)| sections(&parse(text), "node")).collect();
    let macs = nodes.iter().filter_map(|(_, node)| node.get("mac"));
    let macs = macs.flat_map(|mac| mac.as_array().map_or(std::slice::from_ref(mac), Vec::as_slice));
    let macs: HashSet<String> = macs.filter_map(|mac| Some(mac.as_str()?.to_lowercase())).collect();
    let names = |list: &str| config::configuration::names::expand(list).unwrap_or_default();
    let is_set = |name: &str, field: &str| {
        nodes
            .iter()
            .any(|(list, node)| node.get(field).is_some() && names(list).iter().any(|listed| listed == name))
    };
    let texts = files.iter().filter(|(name, _)| name.ends_with(".toml"));
    let subnets: toml::Table = texts.flat_map(|(_, text)| sections(&parse(text), "subnet")).collect();
    let mut own = add_kernel_args(files, earlier.starts_with(OWN_CONSOLES.as_bytes()));
    let earlier = parse(earlier);
    for (name, subnet) in sections(&earlier, "subnet").iter().filter(|(name, _)| !subnets.contains_key(*name))
    {
        let _ = writeln!(own, "[subnet.\"{name}\"]");
        let fields = subnet.as_table().into_iter().flatten();
        own.extend(fields.filter_map(|(field, value)| Some(format!("{field} = \"{}\"\n", value.as_str()?))));
    }
    for group in sections(&earlier, "group").keys() {
        // Writing to a string cannot fail.
        let _ = writeln!(own, "[group.\"{group}\"]");
    }
    for (name, node) in sections(&earlier, "node") {
        let text = |field: &str| node.get(field)?.as_str();
        if text("mac").is_some_and(|mac| !macs.contains(mac)) && !is_set(&name, "mac") {
            let _ = writeln!(own, "[node.{name}]");
            for field in
                ["mac", "image", "group", "rack", "address"].into_iter().filter(|field| !is_set(&name, field))
            {
                own.extend(text(field).map(|value| format!("{field} = \"{value}\"\n")));
            }
            let bmc = node.get("bmc").and_then(toml::Value::as_table).filter(|_| !is_set(&name, "bmc"));
            for (field, value) in bmc.into_iter().flatten() {
                own.extend(value.as_str().map(|value| format!("bmc.{field} = \"{value}\"\n")));
            }
        }
    }
    files.insert(OWN.to_owned(), own.into_bytes());
    for (name, _) in health_files("", 0) {
        files.extend(active.get(name).map(|content| (name.to_owned(), content.clone())));
    }
    // Last, because its prefixes would count as sections of `files`.
    keep_network(files, active);
}

/// Returns the lab's kernel arguments that fit beside those of every machine in `files`.
fn own_kernel_args(files: &ConfigurationFiles) -> Option<&'static str> {
    let room = config::configuration::room_for_kernel_args(files);
    [KERNEL_ARGS, NEEDED_KERNEL_ARGS].into_iter().find(|arguments| arguments.len() <= room)
}

/// Adds the lab's kernel arguments to `[all]`, from which every machine gets them. Returns the beginning of the lab's
/// own file.
fn add_kernel_args(files: &mut ConfigurationFiles, has_arm64: bool) -> String {
    let arguments = own_kernel_args(files).unwrap_or(NEEDED_KERNEL_ARGS);
    let (start, arguments) = if has_arm64 {
        (OWN_CONSOLES, arguments.trim_start_matches("console=ttyS0 "))
    } else {
        ("", arguments)
    };
    for (_, content) in files.iter_mut().filter(|(name, _)| name.ends_with(".toml")) {
        let mut text = String::from_utf8_lossy(content).into_owned();
        let Some(value) = kernel_args_of_all(&text) else { continue };
        // The opening quotes, with the line break that TOML skips behind them.
        let written = text.get(value..).unwrap_or_default();
        let opening = ["\"\"\"\n", "'''\n", "\"\"\"", "'''", "\"", "'"]
            .into_iter()
            .find(|quote| written.starts_with(quote));
        if let Some(opening) = opening {
            text.insert_str(value + opening.len(), &format!("{arguments} "));
            *content = text.into_bytes();
        }
        return start.to_owned();
    }
    format!("{start}[all]\nkernel-args = \"{arguments}\"\n")
}

/// Returns where the value of `all.kernel-args` begins in a TOML file.
fn kernel_args_of_all(text: &str) -> Option<usize> {
    let (table, _) = DeTable::parse_recoverable(text);
    Some(table.get_ref().get("all")?.get_ref().as_table()?.get("kernel-args")?.span().start)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    /// Returns the kernel arguments of n1 in a lab with this configuration.
    fn kernel_args(cluster: &str) -> anyhow::Result<String> {
        let directory = tempfile::tempdir()?;
        std::fs::write(directory.path().join("cluster.toml"), cluster)?;
        let text = "config = 'cluster.toml'\nhost.h = { switch = 's', node = true }\nimage.x.source = 'x'\n\
                    [switch.s]\n[machine.a]\nswitch = 's'";
        let files = Topology::parse("lab.toml", text, directory.path())?.configuration()?;
        let settings = fabric::trust::Settings::default_for_bare_switch("test");
        Ok(config::configuration::Configuration::read(&files, &settings)?.kernel_args(Some("n1")).to_owned())
    }

    #[test]
    fn a_machine_gets_the_lab_s_kernel_arguments_once_before_those_of_all_its_layers() {
        let groups: String = (1..=5).map(|n| format!("group.g{n}.kernel-args = 'g={n}'\n")).collect();
        let node =
            "[node.n1]\nmac = '52:54:00:00:00:01'\ngroup = ['g1', 'g2', 'g3', 'g4', 'g5']\nkernel-args = 'n'";
        for (all, own) in [("", ""), ("all.kernel-args = \"a\"", " a"), ("all.kernel-args = '''\na'''", " a")]
        {
            let found = kernel_args(&format!("{all}\n{groups}{node}")).unwrap();
            assert_eq!(found, format!("{KERNEL_ARGS}{own} g=1 g=2 g=3 g=4 g=5 n"));
        }
    }

    #[test]
    fn long_kernel_arguments_get_only_those_that_the_lab_needs() {
        let with = |length| {
            kernel_args(&format!(
                "[node.n1]\nmac = '52:54:00:00:00:01'\nkernel-args = '{}'",
                "a".repeat(length)
            ))
        };
        assert_eq!(with(469).unwrap(), format!("{NEEDED_KERNEL_ARGS} {}", "a".repeat(469)));
        assert!(with(470).unwrap_err().to_string().contains("--cmdline"));
    }

    #[test]
    fn a_new_configuration_keeps_the_entries_of_the_lab() {
        let text = "[switch.s]\n[machine.a]\nswitch = 's'\ncount = 3\ngroup = 'g'\nbmc = 'ipmi'\n\
                    [image.x]\nsource = 'x'\n[host.h]\nswitch = 's'\nnode = true\n";
        let active = Topology::parse("lab.toml", text, Path::new("/")).unwrap().configuration().unwrap();
        let new = "all.kernel-args = 'quiet'\n[group.h]\n[node]\n'a[1]'.group = 'h'\nown.mac = 'MAC'\n";
        let mut files =
            config::configuration::one_text(&new.replace("MAC", &netlab::Mac::numbered(0x8003).to_string()));
        keep_own_entries(&mut files, &active);
        let settings = fabric::trust::Settings::default_for_bare_switch("test");
        let read = config::configuration::Configuration::read(&files, &settings).unwrap();
        assert_eq!(read.names_in_order(), ["a1", "a2", "own"]);
        assert_eq!((read.members("h"), read.members("g")), (vec!["a1"], vec!["a2"]));
        assert_eq!(read.kernel_args(Some("a1")), format!("{KERNEL_ARGS} quiet"));
        assert_eq!(read.bmc("a2").unwrap().authority(), "198.18.0.2:623");
        assert_eq!(files["lab-health.sh"], active["lab-health.sh"]);
        let exported = files.clone();
        keep_own_entries(&mut files, &exported);
        assert_eq!(files, exported);
    }

    #[test]
    fn machines_have_their_names_images_and_racks() {
        let text = "[image.x]\nsource = 'x.toml'\n[switch.core]\n[switch.r]\nuplink = 'core'\n\
                    [machine.a]\nswitch = 'r'\nimage = 'x'\ngroup = 'g'\n[host.h]\nswitch = 'core'\nnode = true\n";
        let topology = Topology::parse("lab.toml", text, Path::new("/")).unwrap();
        let files = topology.configuration().unwrap();
        let own = String::from_utf8(files[OWN].clone()).unwrap();
        assert!(own.ends_with("image = \"x\"\ngroup = \"g\"\nrack = \"r\"\n"), "{own}");
        assert!(own.contains("[node.a]\nmac = \"02:"), "{own}");
    }
}
