//! Makes the kernel command line of an installed machine from the one that it booted with.

use super::words;

/// Keys after `bootfabric.` that are left out. An installed machine finds its address and peers at each start, takes
/// the release from its store, and does not install itself again.
const OMITTED: [&str; 13] = [
    "release",
    "peers",
    "peers6",
    "address",
    "ipv6",
    "ipv4",
    "root",
    "ramdisk-type",
    "disk",
    "disk-wipe",
    "installed-root",
    "store",
    "http-port",
];

/// Returns the words of `line` that an installed machine keeps.
#[must_use]
pub fn kept_words(line: &str) -> String {
    words(line).filter(|word| is_kept(word)).collect::<Vec<_>>().join(" ")
}

fn is_kept(word: &str) -> bool {
    let key = word.split('=').next().unwrap_or(word);
    match key.strip_prefix("bootfabric.") {
        Some(name) => !OMITTED.contains(&name.replace('_', "-").as_str()),
        None => !is_of_loader(word),
    }
}

/// Whether a word is one that boot loaders add, and that applies only to the files that they have loaded.
#[must_use]
pub fn is_of_loader(word: &str) -> bool {
    let key = word.split('=').next().unwrap_or(word);
    matches!(key, "initrd" | "BOOT_IMAGE" | "vmlinuz" | "kernel" | linux::initrd::RETAIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_of_the_network_boot_are_left_out() {
        let line = "vmlinuz initrd=first-stage retain_initrd console=ttyS0 bootfabric.release=ab bootfabric.address=10.77.0.2/24 \
                    bootfabric.mac=52:54:00:00:00:01 bootfabric.peers=10.77.0.1 bootfabric.root=disk bootfabric.disk=/dev/vda \
                    bootfabric.disk_wipe=yes bootfabric.name=a x=\"b  c\" -- single\n";
        assert_eq!(
            kept_words(line),
            "console=ttyS0 bootfabric.mac=52:54:00:00:00:01 bootfabric.name=a x=\"b  c\" -- single"
        );
    }
}
