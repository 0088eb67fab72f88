//! Spreads filesystems in memory over the NUMA nodes, so that a job finds the same free memory on each.

use std::collections::BTreeSet;
use std::fs;

/// Returns what to append to the options of a tmpfs (tmpfs(5)); empty on a machine with one node.
pub(crate) fn tmpfs_option() -> String {
    // A kernel without NUMA lacks the files, and would refuse the option.
    let read =
        |name: &str| fs::read_to_string(format!("/sys/devices/system/node/{name}")).unwrap_or_default();
    option(&read("has_memory"), &read("has_cpu"))
}

/// Formats the interleave option. Omits NUMA nodes without processors: their memory belongs to a GPU, or is slow.
fn option(with_memory: &str, with_processors: &str) -> String {
    let nodes = &numbers(with_memory) & &numbers(with_processors);
    if nodes.len() < 2 {
        return String::new();
    }
    format!(",mpol=interleave:{}", nodes.iter().map(u16::to_string).collect::<Vec<_>>().join(","))
}

/// Parses a list such as `0-2,4`.
fn numbers(list: &str) -> BTreeSet<u16> {
    let mut all = BTreeSet::new();
    for part in list.trim().split(',') {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        if let (Ok(first), Ok(last)) = (first.parse::<u16>(), last.parse()) {
            all.extend(first..=last);
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_nodes_with_memory_and_processors_count() {
        assert_eq!(option("0-1,3-9\n", "0-3\n"), ",mpol=interleave:0,1,3");
        assert_eq!([option("0-8\n", "0\n"), option("", "")], ["", ""]);
    }
}
