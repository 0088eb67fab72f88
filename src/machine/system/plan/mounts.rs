//! Plans the lines of fstab for `mounts` and `swap`, and creates the mount points (fstab(5), systemd.mount(5)).

use std::collections::BTreeMap;

use config::configuration::layer::Mount;
use linux::root_dir::{Node, Owner};

use super::{FSTAB, Planner, ROOT, Wanted, first_word, is_below};
use crate::system::lines::{Format, leave};
use crate::system::units;

/// Filesystems that init mounts before it reads fstab. An entry only changes their options.
const OF_INIT: [&str; 7] = ["/dev", "/dev/pts", "/dev/shm", "/proc", "/run", "/run/lock", "/sys"];
/// Prefixes of the names of disks.
const DEVICES: [&str; 6] = ["/dev/", "UUID=", "LABEL=", "PARTUUID=", "PARTLABEL=", "ID="];
/// Types that need neither a disk nor a server.
const IN_MEMORY: [&str; 3] = ["tmpfs", "ramfs", "hugetlbfs"];
/// Types on a disk that systemd mounts only when the network is up.
const CLUSTERED: [&str; 4] = ["lustre", "gfs", "gfs2", "ocfs2"];
/// Options that can make a mount wait for the network, or for a service.
const WAITS: [&str; 4] =
    ["_netdev", "x-systemd.after", "x-systemd.requires", "x-systemd.requires-mounts-for"];
/// Options with which the operator decides what waits for a mount.
const OWN_ORDER: [&str; 9] = [
    "nofail",
    "noauto",
    "bg",
    "x-systemd.automount",
    "x-systemd.after",
    "x-systemd.requires",
    "x-systemd.requires-mounts-for",
    "x-systemd.wanted-by",
    "x-systemd.required-by",
];
/// How long the boot waits for a disk that may be missing, as for the disks in an image's own fstab.
const DEVICE_TIMEOUT: &str = "x-systemd.device-timeout";

/// Whether init mounts this point by itself.
pub(in crate::system) fn is_of_init(point: &str) -> bool {
    OF_INIT.contains(&point)
}

/// Returns the mount point in a line of fstab.
pub(in crate::system) fn mount_point(line: &str) -> Option<&str> {
    first_word(line).and(line.split_whitespace().nth(1))
}

/// Returns the mount point in a line of fstab, or the device if it has none, as for swap.
fn key(line: &str) -> Option<&str> {
    mount_point(line).filter(|point| point.starts_with('/')).or(first_word(line))
}

/// Escapes `text` for use as a field of fstab.
fn field(text: &str) -> String {
    text.replace('\\', "\\134").replace(' ', "\\040").replace('\t', "\\011")
}

/// Returns the line of fstab for a mount, without options for systemd; `None` if `what` is not set.
///
/// Running machines have recorded this text, and mount again if it changes.
pub(in crate::system) fn mount_line(point: &str, mount: &Mount) -> Option<String> {
    line(point, mount, "")
}

fn line(point: &str, mount: &Mount, more: &str) -> Option<String> {
    let kind = mount.kind.as_ref().map_or("auto", |kind| &kind.0);
    // The machine must boot even if a server is offline.
    let mut options = mount.options.as_ref().map_or("nofail", |options| &options.0).to_owned();
    if !["/usr", "/var"].contains(&point) && !options.split(',').any(|option| option == "nofail") {
        options.push_str(",nofail");
    }
    let line = [mount.what.as_ref()?.0.as_str(), point, kind, &options].map(field).join(" ");
    Some(format!("{line}{more} 0 0"))
}

fn is_device(what: &str) -> bool {
    DEVICES.iter().any(|prefix| what.starts_with(prefix))
}

/// Whether a mount certainly needs neither the network nor another mount.
fn is_local(what: &str, kind: &str, options: &str) -> bool {
    let waits = options.split(',').any(|option| WAITS.contains(&option.split('=').next().unwrap_or(option)));
    (is_device(what) || IN_MEMORY.contains(&kind)) && !CLUSTERED.contains(&kind) && !waits
}

/// Returns the options that make services wait for a mount, which `nofail` alone would prevent. `late` are the mount
/// points that may need the network, as fstab spells them.
fn order(point: &str, mount: &Mount, late: &[&str]) -> String {
    let what = mount.what.as_deref().unwrap_or_default();
    let kind = mount.kind.as_deref().unwrap_or("auto");
    if is_of_init(point) || kind == "swap" || OWN_ORDER.iter().any(|option| mount.has_option(option)) {
        return String::new();
    }
    // `local-fs.target` comes before the network, so nothing that needs the network may come before it.
    if late.iter().any(|late| is_below(&field(point), late)) {
        // systemd recognizes a share by its type only, and does not know all types.
        let is_share =
            what.starts_with("//") || !what.starts_with('/') && !is_device(what) && what.contains(':');
        let is_known = kind.starts_with("nfs") || mount.has_option("_netdev");
        let network = if is_share && !is_known { ",_netdev" } else { "" };
        return format!("{network},x-systemd.before=remote-fs.target");
    }
    let needs_timeout = is_device(what) && !mount.has_option(DEVICE_TIMEOUT);
    let timeout = if needs_timeout { format!(",{DEVICE_TIMEOUT}=30s") } else { String::new() };
    format!(",x-systemd.before=local-fs.target{timeout}")
}

impl Planner<'_> {
    /// Plans the lines of fstab and the mount points.
    pub(super) fn mounts(&mut self) {
        let format = Format { key, without: leave };
        let text = self.text(FSTAB, format);
        let mounts = &self.system.mounts;
        let swap = &self.system.swap;
        if mounts.is_empty() && swap.is_empty() && text.is_none() {
            return;
        }
        let mut lines = BTreeMap::new();
        for (point, mount) in mounts {
            lines.extend(mount_line(point, mount).map(|line| (field(point), line)));
        }
        let plain = text.iter().map(|text| text.before.as_str()).chain(lines.values().map(String::as_str));
        let late: Vec<String> = plain.flat_map(str::lines).filter_map(late_point).collect();
        let late: Vec<&str> = late.iter().map(String::as_str).collect();
        let has_systemd = units::has_systemd(self);
        for (point, mount) in mounts {
            // `/usr` and `/var` need no ordering options: they get no `nofail`, because the machine cannot boot without them.
            let is_ordered = !["/usr", "/var"].contains(&point.as_str()) && has_systemd;
            let more = if is_ordered { order(point, mount, &late) } else { String::new() };
            let Some(line) = line(point, mount, &more) else {
                self.problem(format!("mounts.\"{point}\": set `what`, the device or the share"));
                continue;
            };
            // `mount` follows every link. Accessing a mounted share could block on its server.
            if !crate::system::is_covered(point, &self.root.mounted)
                && let Some(error) = self.root.at(point).redirection(point)
            {
                self.problem(format!("mounts.\"{point}\": {error}"));
                lines.remove(&field(point));
                continue;
            }
            lines.insert(field(point), line);
            self.mount_point(point);
        }
        for (what, options) in swap {
            let comma = if options.is_empty() { "" } else { "," };
            lines.insert(what.clone(), format!("{what} none swap {options}{comma}nofail 0 0"));
        }
        self.lines(FSTAB, text, lines, format);
    }

    /// Plans the directory on which something is mounted.
    fn mount_point(&mut self, point: &str) {
        // Accessing a mounted share could block on its server.
        let mut above = self.system.mounts.keys().filter(|above| is_below(point, above));
        let is_covered = above.any(|above| self.root.mounted.contains(above));
        let is_of_kernel = ["/dev", "/proc", "/sys"].iter().any(|top| is_below(point, top));
        let directory = Node::Directory(Owner { mode: 0o755, ..ROOT });
        let wanted = if is_covered || is_of_kernel {
            Wanted::staying()
        } else {
            Wanted { only_at_first: true, ..Wanted::new(directory) }
        };
        self.want(point, wanted);
    }
}

/// Returns the mount point in a line of fstab, if the mount may need the network or another mount.
fn late_point(line: &str) -> Option<String> {
    let fields: Vec<&str> = line.split_whitespace().collect();
    let point = mount_point(line).filter(|point| *point != "/" && !is_of_init(point))?;
    let field = |index: usize| fields.get(index).copied().unwrap_or_default();
    (!is_local(field(0), field(2), field(3))).then(|| point.to_owned())
}
