//! Remembers the values that kernel parameters had before the configuration set them, and restores these.
//!
//! Init sets the parameters that are configured at boot before the node can read them, so their values in the image stay unknown.

use std::collections::{BTreeMap, HashMap};
use std::path::PathBuf;

use linux::wildcard;
use serde::{Deserialize, Serialize};

use super::action::parameter_file;

/// Files of which only one is in effect. Writing either sets the other to 0 (the kernel's admin-guide/sysctl/vm.rst).
const PAIRS: [[&str; 2]; 3] = [
    ["dirty_bytes", "dirty_ratio"],
    ["dirty_background_bytes", "dirty_background_ratio"],
    ["overcommit_kbytes", "overcommit_ratio"],
];

/// The earlier values, by the name of their `sysctl` entry. The next agent reads them after a handover.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct EarlierValues(BTreeMap<String, Earlier>);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Earlier {
    /// The content of files in `/proc/sys`; empty until they are read.
    values: BTreeMap<PathBuf, String>,
    /// Whether the configuration had set the parameter before, so that these values are not the image's.
    was_set: bool,
}

impl EarlierValues {
    /// Notes an entry that may be set next, unless it is known.
    pub(super) fn add(&mut self, name: &str, was_set: bool) {
        self.0.entry(name.to_owned()).or_insert_with(|| Earlier { values: BTreeMap::new(), was_set });
    }

    /// Reads the values that are not known yet. Some parameters exist only once their module is loaded.
    /// Returns whether it has found one.
    pub(super) fn read(&mut self) -> bool {
        // A pattern and another entry may share a file, which one of them has changed already.
        let known: HashMap<PathBuf, String> =
            self.0.values().flat_map(|parameter| parameter.values.clone()).collect();
        let mut has_found = false;
        for (name, earlier) in self.0.iter_mut().filter(|(_, earlier)| earlier.values.is_empty()) {
            for file in wildcard::paths(&parameter_file(name).to_string_lossy()).into_iter().map(in_effect) {
                if let Some(value) = known.get(&file).cloned().or_else(|| std::fs::read_to_string(&file).ok())
                {
                    earlier.values.insert(file, value);
                    has_found = true;
                }
            }
        }
        has_found
    }

    /// Restores the values of the entries that are not `configured`. Returns the entries that are back at the image's values.
    pub(super) fn restore(&mut self, configured: &BTreeMap<String, String>) -> Vec<String> {
        let removed: Vec<String> =
            self.0.keys().filter(|name| !configured.contains_key(*name)).cloned().collect();
        let mut restored = Vec::new();
        for name in removed {
            let Some(Earlier { values, was_set }) = self.0.remove(&name) else { continue };
            let mut is_restored = !values.is_empty() && !was_set;
            for (file, value) in values.iter().filter(|(file, _)| file.exists()) {
                if let Err(error) = std::fs::write(file, value) {
                    tracing::warn!(%error, "cannot restore {}", file.display());
                    is_restored = false;
                }
            }
            restored.extend(is_restored.then_some(name));
        }
        restored
    }
}

/// Whether the parameter `name` is one of the network.
#[must_use]
pub fn is_of_network(name: &str) -> bool {
    parameter_file(name).starts_with("/proc/sys/net")
}

/// Returns `file`, or the other one of its [pair](PAIRS) if that is in effect.
fn in_effect(file: PathBuf) -> PathBuf {
    let is_set = |file: &PathBuf| std::fs::read_to_string(file).is_ok_and(|value| value.trim() != "0");
    let pair = PAIRS.iter().find(|pair| pair.iter().any(|name| file.ends_with(name)));
    let set = pair.into_iter().flatten().map(|name| file.with_file_name(name)).find(is_set);
    set.unwrap_or(file)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn the_kernel_takes_back_earlier_values_also_of_patterns_and_empty_ones() {
        if !netlab::ready_or_skip().unwrap() {
            return;
        }
        let lab = netlab::Lab::new("parameters").unwrap();
        let host = lab.host("host", &lab.switch("sw0").unwrap()).unwrap();
        let names = ["net.ipv4.conf.*.tag", "net.ipv4.ip_local_reserved_ports", "net.ipv4.misspelt"];
        let files = ["conf/lo/tag", "conf/eth0/tag", "ip_local_reserved_ports"];
        let files = files.map(|file| Path::new("/proc/sys/net/ipv4").join(file));
        let values = || files.each_ref().map(|file| std::fs::read_to_string(file).unwrap());
        let check = || {
            let before = values();
            let mut earlier = EarlierValues::default();
            names.iter().for_each(|name| earlier.add(name, false));
            assert!(earlier.read());
            files.iter().for_each(|file| std::fs::write(file, "7").unwrap());
            assert!(!earlier.read());
            let overlapping = "net.ipv4.conf.lo.tag";
            earlier.add(overlapping, true);
            assert!(earlier.read());
            assert_eq!(earlier.restore(&BTreeMap::new()), names[..2]);
            assert_eq!(values(), before);
        };
        host.run_in(check).unwrap();
    }

    #[test]
    fn of_a_pair_the_file_that_is_in_effect_is_remembered() {
        let directory = tempfile::tempdir().unwrap();
        let file = |name| directory.path().join(name);
        for (bytes, ratio, asked, expected) in [
            ("0", "20", "dirty_bytes", "dirty_ratio"),
            ("8192", "0", "dirty_ratio", "dirty_bytes"),
            ("0", "0", "dirty_ratio", "dirty_ratio"),
            ("0", "20", "swappiness", "swappiness"),
        ] {
            std::fs::write(file("dirty_bytes"), bytes).unwrap();
            std::fs::write(file("dirty_ratio"), ratio).unwrap();
            assert_eq!(in_effect(file(asked)), file(expected));
        }
    }
}
