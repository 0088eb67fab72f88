//! Remembers the values that kernel parameters had before the configuration set them, and restores these.
//!
//! Only parameters that were added on the running machine are known. Init has set the others before the node could look.

use std::path::{Path, PathBuf};

use compact::SortedMap;
use serde::{Deserialize, Serialize};

use super::super::plan::matches;
use super::action::parameter_file;

/// The earlier value of each file in `/proc/sys`, by the name of its entry. A successor process reads it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct EarlierValues(SortedMap<String, SortedMap<PathBuf, String>>);

impl EarlierValues {
    /// Notes an entry that is about to be set for the first time.
    pub(super) fn add(&mut self, name: &str) {
        self.0.entry(name.to_owned()).or_default();
    }

    /// Reads the values that are not known yet. Some parameters exist only once their module is loaded.
    /// Returns whether it has found one.
    pub(super) fn read(&mut self) -> bool {
        let mut has_found = false;
        for (name, values) in self.0.iter_mut().filter(|(_, values)| values.is_empty()) {
            for file in expand(&parameter_file(name)) {
                if let Ok(value) = std::fs::read_to_string(&file) {
                    values.insert(file, value);
                    has_found = true;
                }
            }
        }
        has_found
    }

    /// Restores the values of the entries that are not `configured`. Returns the names of those that have left no trace.
    pub(super) fn restore(&mut self, configured: &SortedMap<String, String>) -> Vec<String> {
        let removed: Vec<String> =
            self.0.keys().filter(|name| !configured.contains_key(*name)).cloned().collect();
        let mut restored = Vec::new();
        for name in removed {
            let values = self.0.remove(&name).unwrap_or_default();
            let mut is_restored = !values.is_empty();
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

/// Returns the paths that match a `pattern` with wildcards.
fn expand(pattern: &Path) -> Vec<PathBuf> {
    let mut found = vec![PathBuf::new()];
    for part in pattern {
        let Some(part) = part.to_str().filter(|part| part.contains('*')) else {
            found.iter_mut().for_each(|path| path.push(part));
            continue;
        };
        let entries = found.iter().flat_map(std::fs::read_dir).flatten().flatten();
        let matching = entries.filter(|entry| matches(part, &entry.file_name().to_string_lossy()));
        found = matching.map(|entry| entry.path()).collect();
    }
    found
}

#[cfg(test)]
mod tests {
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
            names.iter().for_each(|name| earlier.add(name));
            assert!(earlier.read());
            files.iter().for_each(|file| std::fs::write(file, "7").unwrap());
            assert!(!earlier.read());
            assert_eq!(earlier.restore(&SortedMap::new()), names[..2]);
            assert_eq!(values(), before);
        };
        host.run_in(check).unwrap();
    }
}
