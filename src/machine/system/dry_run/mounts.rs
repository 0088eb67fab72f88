//! Checks mounts, swap and scratch against an image (mount(8), nfs(5), mount.cifs(8), mount.ceph(8)).

use std::net::IpAddr;
use std::path::Path;

use config::configuration::file::field;
use config::configuration::layer::Mount;
use config::configuration::layer::scratch::Disks;
use config::review::image::{ImageFindings, Module};

use super::{ConfiguredImage, VOLATILE, is_below};
use crate::disk::scratch::needs;

/// Filesystems that are part of the kernel without being a module.
const OF_KERNEL: [&str; 18] = [
    "bpf",
    "cgroup",
    "cgroup2",
    "cpuset",
    "debugfs",
    "devpts",
    "devtmpfs",
    "hugetlbfs",
    "mqueue",
    "proc",
    "pstore",
    "ramfs",
    "resctrl",
    "securityfs",
    "selinuxfs",
    "sysfs",
    "tmpfs",
    "tracefs",
];
/// Filesystems whose module has another name. Kernels before 5.2 do not list the aliases of built-in modules.
const OTHER_MODULES: [(&str, &str); 6] = [
    ("ext2", "ext4"),
    ("ext3", "ext4"),
    ("iso9660", "isofs"),
    ("nfs4", "nfs"),
    ("smb3", "cifs"),
    ("fuseblk", "fuse"),
];
/// Filesystems that need `mount.TYPE`: type, packages, and whether the kernel has a driver of that name.
const HELPERS: [(&str, &str, bool); 11] = [
    ("nfs", "nfs-common or nfs-utils", true),
    ("nfs4", "nfs-common or nfs-utils", true),
    ("cifs", "cifs-utils", true),
    ("smb3", "cifs-utils", true),
    ("ceph", "ceph-common", true),
    ("lustre", "of the Lustre client", true),
    ("glusterfs", "glusterfs-client or glusterfs-fuse", false),
    ("davfs", "davfs2", false),
    ("ntfs-3g", "ntfs-3g", false),
    ("sshfs", "sshfs", false),
    ("fuse", "fuse3", false),
];
/// Directories whose files nothing needs.
const DISPOSABLE: [&str; 2] = ["/var/tmp", "/var/cache"];
/// Directories with the state of a machine or its users. A mount there is usually meant to replace the image's files.
const STATE: [&str; 4] = ["/boot", "/home", "/root", "/var"];
/// Files that only keep their directory from being empty.
const PLACEHOLDERS: [&str; 2] = [".keep", ".gitkeep"];

/// Returns the filesystem type of a mount, or `None` for a bind mount, swap or an unknown type.
/// If no type is configured, recognises NFS and CIFS shares by their source, as `mount` does.
fn kind_of(mount: &Mount) -> Option<&str> {
    let what = mount.what.as_deref()?;
    match mount.kind.as_deref().unwrap_or("auto") {
        _ if is_bound(mount) => None,
        "auto" if what.starts_with("//") => Some("cifs"),
        "auto" if what.contains(":/") && !what.starts_with('/') && !what.contains(['#', '=']) => Some("nfs"),
        "auto" | "none" | "swap" => None,
        kind => Some(kind).filter(|kind| !kind.contains(',')),
    }
}

fn is_bound(mount: &Mount) -> bool {
    mount.has_option("bind") || mount.has_option("rbind")
}

/// Whether the kernel may mount a share without its helper, which looks up names and reads files with passwords.
fn may_do_without_helper(kind: &str, mount: &Mount) -> bool {
    let host = mount.what.as_deref().unwrap_or_default().split(['/', ',']).find(|part| !part.is_empty());
    let is_address = host.is_some_and(|host| {
        let without_port = host.split_once(':').map_or(host, |(address, _)| address);
        host.starts_with('[') || [host, without_port].iter().any(|text| text.parse::<IpAddr>().is_ok())
    });
    let has_any = |options: &[&str]| options.iter().any(|option| mount.has_option(option));
    match kind {
        "nfs" | "nfs4" => has_any(&["addr"]),
        "cifs" | "smb3" => (is_address || has_any(&["ip", "addr"])) && !has_any(&["credentials", "cred"]),
        "ceph" => (is_address || has_any(&["mon_addr"])) && !has_any(&["secretfile"]),
        _ => false,
    }
}

impl ConfiguredImage<'_> {
    /// Checks the entries of `mounts`, `swap` and `scratch`.
    pub(super) fn mounts(&self, verdict: &mut ImageFindings) {
        for (point, mount) in &self.system.mounts {
            let path = field("mounts", point);
            if let Some(kind) = kind_of(mount) {
                self.filesystem(&path, kind, mount, verdict);
            }
            // These show the files that were there before.
            let keeps_files = mount.what.as_deref().is_none_or(|what| what == point)
                || mount.kind.as_deref() == Some("overlay")
                || mount.has_option("remount");
            let is_file = self.image.excerpt.has(point) && !self.image.excerpt.is_directory(point);
            if !(keeps_files || is_file && is_bound(mount)) {
                self.hidden_files(&path, point, verdict);
            }
            self.needs_tool(&path, "mount", verdict);
        }
        for what in self.system.swap.keys() {
            let path = field("swap", what);
            if what.starts_with('/') && !self.exists(what) && !self.is_elsewhere(what) {
                let why = "there is no such file, and no mount above it: use a device, or `scratch` with type = \"swap\"";
                verdict.notes.push((path.clone(), why.to_owned()));
            }
            self.needs_tool(&path, "swapon", verdict);
        }
        self.scratch(verdict);
    }

    fn needs_tool(&self, path: &str, program: &str, verdict: &mut ImageFindings) {
        if !self.has_program(program) {
            verdict.notes.push((path.to_owned(), needs::lacks((program, "mount or util-linux"))));
        }
    }

    /// Checks that the image has the helper and the driver of the filesystem `kind`.
    fn filesystem(&self, path: &str, kind: &str, mount: &Mount, verdict: &mut ImageFindings) {
        // `mount` tries `mount.fuse.sshfs`, then `mount.fuse`.
        let base = kind.split('.').next().unwrap_or(kind);
        let has_helper = [kind, base].iter().any(|kind| self.has_program(&format!("mount.{kind}")));
        let known = HELPERS.iter().find(|(known, ..)| *known == base);
        if let Some((_, package, _)) = known.filter(|_| !has_helper) {
            let is_optional = may_do_without_helper(kind, mount)
                || ["nfs", "nfs4", "cifs"].contains(&kind) && self.is_busybox("mount");
            let list = if is_optional { &mut verdict.notes } else { &mut verdict.doubts };
            list.push((path.to_owned(), needs::lacks((&format!("mount.{base}"), package))));
        }
        let driver = match known {
            Some((_, _, false)) => "fuse",
            // An unknown helper may use any driver.
            None if has_helper || OF_KERNEL.contains(&kind) => return,
            _ => kind,
        };
        let module =
            OTHER_MODULES.iter().find(|(kind, _)| *kind == driver).map_or(driver, |(_, module)| module);
        let find = |name: &str| self.image.modules.find(name);
        match (find(&format!("fs-{driver}")), find(module)) {
            (Module::BuiltIn | Module::Loadable, _) => {}
            (_, Module::Missing) if known.is_none() => verdict.doubts.push((
                path.to_owned(),
                format!(
                    "there is no module {module} and no mount.{kind}: correct `type`, or add one to the image"
                ),
            )),
            (_, found) => verdict.needs_module(path.to_owned(), module, found),
        }
    }

    fn scratch(&self, verdict: &mut ImageFindings) {
        for (name, entry) in self.system.scratch.iter().filter(|(_, entry)| entry.fault.is_none()) {
            let path = field("scratch", name);
            let programs = needs::programs(entry.kind, entry.may_be_striped(), entry.keep).into_iter();
            let missing = programs.filter(|(program, _)| !self.has_program(program));
            verdict.faults.extend(missing.map(|missing| (path.clone(), needs::lacks(missing))));
            for (module, ..) in needs::modules(entry.kind, entry.may_be_striped()) {
                match self.image.modules.find(module) {
                    // Scratch is set up before any package.
                    Module::Missing => {
                        let why = format!("there is no module {module}: use a kernel that has it");
                        verdict.faults.push((path.clone(), why));
                    }
                    found => verdict.needs_module(path.clone(), module, found),
                }
            }
            if !entry.directories.is_empty() && !self.has_program("cp") {
                verdict.faults.push((path.clone(), needs::lacks(("cp", "coreutils"))));
            }
            if !entry.directories.is_empty() && entry.keep && matches!(entry.disks, Some(Disks::Rule(_))) {
                let why = "if its disk is missing, the rule takes any empty one, and services lose their data: name the disk";
                verdict.notes.push((path.clone(), why.to_owned()));
            }
            if !entry.directories.is_empty() && !entry.keep {
                let why =
                    "its directories lose their files at each boot: set `keep = true` unless they are caches";
                verdict.notes.push((path.clone(), why.to_owned()));
            }
            let Some(point) = &entry.mount else { continue };
            self.hidden_files(&path, point, verdict);
            if let Some(made) = self.planned.keys().find(|made| is_below(made, point)) {
                let why =
                    format!("it hides {made}, which the configuration creates: choose another mount point");
                verdict.notes.push((path, why));
            }
        }
    }

    /// Reports the files of the image that a filesystem on `point` would hide.
    fn hidden_files(&self, path: &str, point: &str, verdict: &mut ImageFindings) {
        let excerpt = &self.image.excerpt;
        if VOLATILE.iter().chain(&DISPOSABLE).any(|top| is_below(point, top)) || !excerpt.has(point) {
            return;
        }
        if !excerpt.is_directory(point) {
            return verdict
                .faults
                .push((path.to_owned(), format!("{point} is a file: choose another mount point")));
        }
        let mut files = excerpt.files_below(point);
        files.retain(|file| !PLACEHOLDERS.iter().any(|name| file.ends_with(name)));
        let Some(first) = files.first() else { return };
        let more =
            if files.len() > 1 { format!(" and {} more files", files.len() - 1) } else { String::new() };
        let why = format!(
            "it hides {}{more} of the image: choose another mount point, or leave {point} empty in the image",
            Path::new(point).join(first).to_string_lossy().escape_debug()
        );
        let is_state = point == "/usr" || STATE.iter().any(|top| is_below(point, top));
        if is_state { &mut verdict.notes } else { &mut verdict.faults }.push((path.to_owned(), why));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_share_needs_no_helper_if_the_kernel_gets_an_address() {
        for (kind, what, options, expected) in [
            ("ceph", "10.77.0.21:6789,10.77.0.22:/", "ro", true),
            ("ceph", "[2001:db8::1]:6789:/", "ro", true),
            ("ceph", "ann@1234.cephfs=/", "mon_addr=10.77.0.21", true),
            ("ceph", "ann@1234.cephfs=/", "ro", false),
            ("ceph", "mon1:/", "ro", false),
            ("cifs", "//2001:db8::1/share", "guest", true),
            ("cifs", "//nas/share", "guest", false),
        ] {
            let mount = serde_json::json!({ "what": what, "options": options });
            let mount: Mount = serde_json::from_value(mount).unwrap();
            assert_eq!(may_do_without_helper(kind, &mount), expected, "{what} {options}");
        }
    }
}
