//! The optional files that loaders and installers probe for. They continue without them, so a miss is no failure.

/// How the names of such files begin: those of iPXE, of shim, and GRUB's for one machine or one network.
const STARTS: [&str; 4] = ["autoexec.ipxe", "revocations", "shim_certificate", "grub.cfg-"];
/// How the names of such files end: GRUB's lists, translations and fonts.
const ENDS: [&str; 4] = [".lst", ".mo", ".gmo", ".pf2"];
/// Whole names: those of GRUB, Anaconda and cloud-init.
const NAMES: [&str; 8] = [
    "grubenv",
    "custom.cfg",
    "updates.img",
    "product.img",
    ".treeinfo",
    "treeinfo",
    "vendor-data",
    "network-config",
];
/// GRUB's directories for one kind of firmware. Of their files it needs only its programs.
const PLATFORMS: [&str; 3] = ["x86_64-efi", "arm64-efi", "i386-pc"];
const PROGRAMS: [&str; 3] = [".efi", ".0", ".mod"];

/// Whether a client goes on without the file `name`.
pub(super) fn is_probe(name: &str) -> bool {
    let mut parts = name.rsplit('/');
    let file = parts.next().unwrap_or_default();
    let directory = parts.next().unwrap_or_default();
    STARTS.iter().any(|start| file.starts_with(start))
        || ENDS.iter().any(|end| file.ends_with(end))
        || NAMES.contains(&file)
        || PLATFORMS.contains(&directory) && !PROGRAMS.iter().any(|end| file.ends_with(end))
        // pxelinux tries the machine's UUID, its MAC address, and ever shorter parts of its address first.
        || directory == "pxelinux.cfg" && file != "default"
}
