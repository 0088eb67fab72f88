//! The limits of the kernel's tables of neighbours (`gc_thresh1` to `gc_thresh3` in arp(7)).
//!
//! The kernel drops packets to a new neighbour while the table is full of entries that are in use. All network
//! namespaces share the table, and only the first one shows its limits.

use std::io;
use std::path::Path;

/// The directory of the limits for IPv4.
pub const DIRECTORY: &str = "/proc/sys/net/ipv4/neigh/default";
/// The directory of the limits for IPv6.
pub const IPV6_DIRECTORY: &str = "/proc/sys/net/ipv6/neigh/default";
/// Below the first limit the kernel keeps all entries. Above the second it drops those that are five seconds old. The
/// third is the size of the table.
const NAMES: [&str; 3] = ["gc_thresh1", "gc_thresh2", "gc_thresh3"];
/// Most neighbours that the table is sized for. An entry takes memory only while it exists.
const MAX_NEIGHBOURS: u32 = 65_536;

/// Returns the limits that are too low for this many neighbours, with better values in the kernel's own proportions.
fn too_low(directory: &Path, neighbours: u32) -> io::Result<Vec<(&'static str, u32)>> {
    let neighbours = neighbours.min(MAX_NEIGHBOURS).next_power_of_two();
    let mut low = Vec::new();
    for (name, wanted) in NAMES.into_iter().zip([neighbours / 4, neighbours, neighbours * 2]) {
        if read(directory, name)? < wanted {
            low.push((name, wanted));
        }
    }
    Ok(low)
}

fn read(directory: &Path, name: &str) -> io::Result<u32> {
    std::fs::read_to_string(directory.join(name))?.trim().parse().map_err(io::Error::other)
}

/// Raises the limits in `directory` for this many neighbours. Lowers none.
///
/// # Errors
/// If a limit cannot be read or written.
pub fn raise(directory: &Path, neighbours: u32) -> io::Result<()> {
    let mut low = too_low(directory, neighbours)?.into_iter().rev();
    low.try_for_each(|(name, value)| std::fs::write(directory.join(name), value.to_string()))
}

/// A table that is too small.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Shortage {
    /// The number of entries that it holds.
    pub size: u32,
    /// The arguments of `sysctl -w` that enlarge it.
    pub settings: String,
}

/// Checks whether the table holds this many neighbours. `None` if it does, or if `directory` does not show the limits.
#[must_use]
pub fn shortage(directory: &Path, neighbours: u32) -> Option<Shortage> {
    let size = read(directory, NAMES[2]).ok().filter(|size| *size < neighbours.min(MAX_NEIGHBOURS))?;
    let low = too_low(directory, neighbours).ok()?;
    let family = if directory == Path::new(IPV6_DIRECTORY) { "ipv6" } else { "ipv4" };
    let settings: Vec<_> =
        low.iter().map(|(name, value)| format!("net.{family}.neigh.default.{name}={value}")).collect();
    Some(Shortage { size, settings: settings.join(" ") })
}

#[cfg(test)]
mod tests {
    use super::*;

    const DEFAULT: [u32; 3] = [128, 512, 1024];

    fn table(limits: [u32; 3]) -> tempfile::TempDir {
        let directory = tempfile::tempdir().unwrap();
        for (name, limit) in NAMES.iter().zip(limits) {
            std::fs::write(directory.path().join(name), format!("{limit}\n")).unwrap();
        }
        directory
    }

    #[test]
    fn limits_rise_with_the_subnet_and_never_fall() {
        let raised = |limits, neighbours| {
            let table = table(limits);
            raise(table.path(), neighbours).unwrap();
            assert_eq!(shortage(table.path(), neighbours), None);
            NAMES.map(|name| read(table.path(), name).unwrap())
        };
        assert_eq!(raised(DEFAULT, 256), DEFAULT);
        assert_eq!(raised(DEFAULT, 8190), [2048, 8192, 16_384]);
        assert_eq!(raised([0, 100_000, 200_000], 8192), [2048, 100_000, 200_000]);
        assert_eq!(raised(DEFAULT, u32::MAX), [16_384, 65_536, 131_072]);
    }

    #[test]
    fn a_shortage_names_only_the_limits_that_must_rise() {
        assert_eq!(shortage(table(DEFAULT).path(), 1024), None);
        let settings =
            "net.ipv4.neigh.default.gc_thresh2=4096 net.ipv4.neigh.default.gc_thresh3=8192".to_owned();
        assert_eq!(shortage(table([1024; 3]).path(), 3000), Some(Shortage { size: 1024, settings }));
        assert_eq!(shortage(tempfile::tempdir().unwrap().path(), 3000), None, "a network namespace");
    }
}
