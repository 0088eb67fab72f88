//! Finds what keeps a container image from working on a machine: masked units, and dangling links into `/var`.

use std::collections::{HashMap, HashSet};

use super::add::Added;
use super::{Root, firmware, rules};
use crate::tar::Kind;

/// The units that base images mask, and that a machine needs.
const NEEDED_UNITS: [&str; 10] = [
    "getty.target",
    "console-getty.service",
    "systemd-logind.service",
    "systemd-udevd.service",
    "systemd-udev-trigger.service",
    "systemd-remount-fs.service",
    "systemd-modules-load.service",
    "systemd-random-seed.service",
    "dev-hugepages.mount",
    "sys-fs-fuse-connections.mount",
];

/// The directories that bootc images have as links into `/var`, and their modes.
const LINKED: [(&str, u32); 6] =
    [("root", 0o700), ("home", 0o755), ("opt", 0o755), ("srv", 0o755), ("mnt", 0o755), ("usr/local", 0o755)];

impl Root {
    /// Returns a sentence about masked units that a machine needs. They stay masked, because that may be intentional.
    pub(crate) fn mask_note(&self) -> Option<String> {
        let members: HashMap<_, _> = self.members().collect();
        let is_masked = |unit: &&str| {
            let member = members.get(format!("etc/systemd/system/{unit}").as_bytes());
            member.is_some_and(|member| {
                member.link == b"/dev/null" || member.kind == Kind::File && member.size == 0
            })
        };
        let masked: Vec<&str> = NEEDED_UNITS.into_iter().filter(is_masked).collect();
        if masked.is_empty() {
            return None;
        }
        Some(format!(
            "The root masks units that a machine needs for its logins and devices. Run this when you make it: \
             systemctl unmask {}",
            masked.join(" ")
        ))
    }

    /// Returns the missing directories that `/home` and the like lead to, parents first.
    ///
    /// systemd would make them at boot, but a machine is configured before that.
    pub(super) fn link_targets(&self) -> Vec<Added> {
        let members: HashMap<_, _> = self.members().collect();
        let mut added = Vec::new();
        let mut made: HashSet<&[u8]> = self.plan.implied.iter().map(Vec::as_slice).collect();
        let mut targets = Vec::new();
        for (name, mode) in LINKED {
            if let Some(link) = members.get(name.as_bytes()).filter(|member| member.kind == Kind::Symlink) {
                targets.push((firmware::target(name.as_bytes(), &link.link), mode));
            }
        }
        for (target, mode) in &targets {
            if !target.starts_with(b"var/") || rules::is_left_out(target) {
                continue;
            }
            let ends = memchr::memchr_iter(b'/', target).chain([target.len()]);
            for path in ends.filter_map(|end| target.get(..end)) {
                match members.get(path) {
                    Some(member) if member.kind == Kind::Directory => {}
                    // Another link decides where the rest is.
                    Some(_) => break,
                    None if made.insert(path) => added.push(Added::Directory {
                        path: String::from_utf8_lossy(path).into_owned(),
                        mode: if path == target { *mode } else { 0o755 },
                    }),
                    None => {}
                }
            }
        }
        added
    }
}
