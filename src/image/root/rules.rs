//! Which parts of a root go into an image.

/// Directories whose contents belong to a running system.
pub(super) const EMPTIED: [&str; 6] = ["dev", "proc", "run", "sys", "tmp", "var/lib/bootfabric"];

/// The originals that a node saves when it configures its machine, their lock, and their unfinished copy.
/// They may hold secrets, and another machine would restore them. All other files in that directory are the operator's.
const ORIGINALS: [&str; 3] =
    ["etc/bootfabric/configured", "etc/bootfabric/configured.lock", "etc/bootfabric/.configured.bootfabric"];

/// Keys and identifiers that each machine makes for itself when they are missing.
/// In an image they would be the same on all machines, and known to everybody who can fetch it.
const IDENTITY: [&str; 5] = [
    MACHINE_ID,
    "var/lib/dbus/machine-id",
    "var/lib/systemd/random-seed",
    "var/lib/systemd/credential.secret",
    "var/lib/NetworkManager/secret_key",
];
/// Prefixes of the paths of such files.
const IDENTITY_PREFIXES: [&str; 2] = ["etc/ssh/ssh_host_", "etc/dropbear/dropbear_"];

/// Records of logins during the build. These files are indexed by uid, so a large uid makes them terabytes long.
const LOGIN_RECORDS: [&str; 3] = ["var/log/lastlog", "var/log/faillog", "var/log/tallylog"];

/// The objects of a bootc image. Its files are hard links to them, and only bootc's own installation reads them.
const OBJECTS: &str = "sysroot/ostree/repo/objects/";

/// Makes a system label all its files and reboot. A root in memory would have it again after each reboot.
const AUTORELABEL: &str = ".autorelabel";

/// The machine's identifier.
/// Images with systemd have it as an empty file, which is filled when the machine starts; without the file systemd
/// would take every start for the first one, and ask for a time zone and passwords (machine-id(5)).
pub(super) const MACHINE_ID: &str = "etc/machine-id";

/// Directories that every root needs to mount filesystems on, with their permissions.
pub(super) const NEEDED: [(&str, u32); 5] =
    [("dev", 0o755), ("proc", 0o555), ("run", 0o755), ("sys", 0o555), ("tmp", 0o1777)];

/// Where systemd is.
pub(super) const SYSTEMD: [&str; 2] = ["usr/lib/systemd/systemd", "lib/systemd/systemd"];

/// Where the first stage looks for the root's init.
pub(super) const INITS: [&str; 5] = ["sbin/init", "usr/sbin/init", SYSTEMD[0], SYSTEMD[1], "init"];

/// Programs that reveal the architecture of a root: most roots have one of them.
const PROGRAMS: [&str; 6] =
    ["usr/bin/bash", "bin/bash", "usr/bin/dash", "bin/dash", "usr/bin/busybox", "bin/busybox"];

/// Whether the file `path` reveals the architecture of a root.
pub(super) fn reveals_architecture(path: &[u8]) -> bool {
    INITS.iter().chain(&PROGRAMS).any(|program| program.as_bytes() == path)
}

/// Whether `path` is left out of images.
pub(crate) fn is_left_out(path: &[u8]) -> bool {
    EMPTIED.iter().any(|directory| is_in(path, directory))
        || path == AUTORELABEL.as_bytes()
        || is_login_record(path)
        || path.starts_with(OBJECTS.as_bytes())
        || ORIGINALS.iter().any(|file| file.as_bytes() == path)
        || is_identity(path)
}

/// Whether `path` is below `directory`.
pub(super) fn is_in(path: &[u8], directory: &str) -> bool {
    path.strip_prefix(directory.as_bytes()).is_some_and(|rest| rest.starts_with(b"/"))
}

/// Whether `path` is a key or an identifier that each machine makes for itself.
pub(super) fn is_identity(path: &[u8]) -> bool {
    IDENTITY.iter().any(|file| file.as_bytes() == path)
        || IDENTITY_PREFIXES.iter().any(|start| path.starts_with(start.as_bytes()))
}

/// Whether `path` is a record of logins.
pub(super) fn is_login_record(path: &[u8]) -> bool {
    LOGIN_RECORDS.iter().any(|file| file.as_bytes() == path)
}

/// The extended attribute of a directory that hides those in the lower layers of an overlay.
pub(super) const OPAQUE: &[u8] = b"trusted.overlay.opaque";

/// Whether an extended attribute goes into an image: a squashfs can hold it, and it is not overlayfs metadata.
pub(super) fn keeps_attribute(name: &[u8]) -> bool {
    [b"user.".as_slice(), b"security.", b"trusted."].iter().any(|class| name.starts_with(class))
        && !name.starts_with(b"trusted.overlay.")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn machine_specific_files_are_left_out() {
        for path in [
            "proc/1",
            "dev/console",
            "run/x/y",
            "var/lib/bootfabric/store",
            ".autorelabel",
            "etc/machine-id",
            "etc/ssh/ssh_host_ed25519_key",
            "etc/ssh/ssh_host_ed25519_key.pub",
            "etc/dropbear/dropbear_rsa_host_key",
        ] {
            assert!(is_left_out(path.as_bytes()), "{path}");
        }
        for path in
            ["proc", "device/x", "usr/run/x", "var/lib/bootfabric", "var/tmp/x", "", "etc/ssh/sshd_config"]
        {
            assert!(!is_left_out(path.as_bytes()), "{path}");
        }
    }

    #[test]
    fn attributes_of_other_filesystems_are_left_out() {
        assert!(keeps_attribute(b"security.capability"));
        assert!(!keeps_attribute(b"trusted.overlay.opaque"));
        assert!(!keeps_attribute(b"system.posix_acl_access"));
    }
}
