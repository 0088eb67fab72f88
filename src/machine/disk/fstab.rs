//! Adapts `/etc/fstab` and `/etc/crypttab` of an image to the machine that runs it.
//!
//! A root that was copied from an installed machine names that machine's disks. systemd waits 90 s for each of them and
//! then stops in emergency mode. Here they become optional: a disk that exists is mounted before any service starts, as
//! before, and one that does not costs `TIMEOUT`. A crypttab entry that formats its device at each start is disabled:
//! here that device may hold data.

use std::io::{self, ErrorKind};
use std::path::Path;

use linux::root_dir::RootDir;

/// How long systemd waits for a disk that may be missing: disks behind a RAID controller take up to half a minute.
const TIMEOUT: &str = "x-systemd.device-timeout=30s";

/// Prefixes of the names of local disks.
const DEVICES: [&str; 6] = ["/dev/", "UUID=", "LABEL=", "PARTUUID=", "PARTLABEL=", "ID="];

/// Rewrites both files of the root at `tree`.
/// `root` is the UUID of its filesystem; `None` for a root in memory. Returns descriptions of the changes.
///
/// # Errors
/// If a file cannot be read or written.
pub fn adapt(tree: &Path, root: Option<&str>) -> io::Result<Vec<String>> {
    let tree = RootDir::open(tree)?;
    let mut changes = Vec::new();
    for (path, rewrite) in
        [("/etc/fstab", fstab as fn(&str, Option<&str>) -> Rewritten), ("/etc/crypttab", crypttab)]
    {
        let old = match tree.read(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => String::new(),
            old => old?,
        };
        let Rewritten { text, optional } = rewrite(&old, root);
        if text != old {
            tree.write(path, text.as_bytes(), 0o644)?;
        }
        if !optional.is_empty() {
            changes.push(format!("{path}: {} may be missing on this machine", optional.join(", ")));
        }
    }
    Ok(changes)
}

/// A file's new text, and the entries that became optional.
#[derive(Debug, Default, PartialEq, Eq)]
struct Rewritten {
    text: String,
    optional: Vec<String>,
}

impl Rewritten {
    fn line(&mut self, line: &str) {
        self.text.push_str(line);
        self.text.push('\n');
    }
}

/// fstab(5): device, mount point, type, options, two numbers.
fn fstab(old: &str, root: Option<&str>) -> Rewritten {
    let mut new = Rewritten::default();
    if let Some(uuid) = root {
        new.line(&format!("UUID={uuid} / ext4 errors=remount-ro 0 1"));
    }
    for line in old.lines() {
        match entry(line).as_slice() {
            [_, "/", ..] => {}
            [device, target, kind, rest @ ..] if is_local(device) && !is_optional(rest.first()) => {
                let order = if *kind == "swap" { "" } else { "x-systemd.before=local-fs.target," };
                let options = format!("{},nofail,{order}{TIMEOUT}", rest.first().unwrap_or(&"defaults"));
                let numbers = rest.get(1..).unwrap_or(&[]).join(" ");
                new.line(format!("{device} {target} {kind} {options} {numbers}").trim_end());
                new.optional.push(if *kind == "swap" { (*device).to_owned() } else { (*target).to_owned() });
            }
            _ => new.line(line),
        }
    }
    new
}

/// crypttab(5): name, device, key, options.
fn crypttab(old: &str, _: Option<&str>) -> Rewritten {
    let mut new = Rewritten::default();
    for line in old.lines() {
        match entry(line).as_slice() {
            [name, _, _, options, ..] if has(options, &["swap", "tmp"]) => {
                new.line(&format!("# formats a disk of another machine: {line}"));
                new.optional.push((*name).to_owned());
            }
            [name, device, rest @ ..] if is_local(device) && !is_optional(rest.get(1)) => {
                let key = rest.first().unwrap_or(&"none");
                let options = rest.get(1).unwrap_or(&"luks");
                new.line(&format!("{name} {device} {key} {options},nofail,{TIMEOUT}"));
                new.optional.push((*name).to_owned());
            }
            _ => new.line(line),
        }
    }
    new
}

/// Returns the fields of a line. A comment has none.
fn entry(line: &str) -> Vec<&str> {
    if line.trim_start().starts_with('#') { Vec::new() } else { line.split_whitespace().collect() }
}

fn is_local(device: &str) -> bool {
    DEVICES.iter().any(|prefix| device.starts_with(prefix))
}

fn is_optional(options: Option<&&str>) -> bool {
    options.is_some_and(|options| has(options, &["nofail", "noauto"]))
}

/// Whether `options` has one of `names`, with or without a value.
fn has(options: &str, names: &[&str]) -> bool {
    options.split(',').any(|option| names.contains(&option.split('=').next().unwrap_or(option)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const COPIED: &str = "# of another machine\nUUID=1 / ext4 errors=remount-ro 0 1\nUUID=C-8 /boot/efi vfat umask=0077 0 1\n\
                          /dev/mapper/vg-home\t/home ext4\nUUID=2 none swap sw 0 0\ntmpfs /tmp tmpfs\nnas:/data /data nfs\nLABEL=x /x xfs noauto\n";

    #[test]
    fn disks_of_another_machine_become_optional() {
        let new = fstab(COPIED, None);
        assert_eq!(
            new.text,
            "# of another machine\n\
             UUID=C-8 /boot/efi vfat umask=0077,nofail,x-systemd.before=local-fs.target,x-systemd.device-timeout=30s 0 1\n\
             /dev/mapper/vg-home /home ext4 defaults,nofail,x-systemd.before=local-fs.target,x-systemd.device-timeout=30s\n\
             UUID=2 none swap sw,nofail,x-systemd.device-timeout=30s 0 0\n\
             tmpfs /tmp tmpfs\nnas:/data /data nfs\nLABEL=x /x xfs noauto\n"
        );
        assert_eq!(new.optional, ["/boot/efi", "/home", "UUID=2"]);
        let again = fstab(&new.text, None);
        assert_eq!((again.text, again.optional.len()), (new.text, 0));

        let new = crypttab(
            "home UUID=3\nswap /dev/sda3 /dev/urandom swap\n# x\nkept UUID=4 none luks,nofail\n",
            None,
        );
        assert_eq!(
            new.text,
            "home UUID=3 none luks,nofail,x-systemd.device-timeout=30s\n\
             # formats a disk of another machine: swap /dev/sda3 /dev/urandom swap\n# x\nkept UUID=4 none luks,nofail\n"
        );
        assert_eq!(new.optional, ["home", "swap"]);
    }

    #[test]
    fn a_root_on_a_disk_gets_its_own_line() {
        assert_eq!(fstab("", Some("u")).text, "UUID=u / ext4 errors=remount-ro 0 1\n");
        assert_eq!(fstab("a / b\n# f / g", Some("u")).text, "UUID=u / ext4 errors=remount-ro 0 1\n# f / g\n");
    }

    /// A mounted image may hold any link; the files of the machine that mounts it stay as they are.
    #[test]
    fn an_image_cannot_change_files_outside_of_it() {
        let outer = tempfile::tempdir().unwrap();
        let own = outer.path().join("fstab");
        let tree = outer.path().join("tree");
        std::fs::write(&own, COPIED).unwrap();
        std::fs::create_dir_all(tree.join("etc")).unwrap();
        std::os::unix::fs::symlink(&own, tree.join("etc/fstab")).unwrap();
        assert!(adapt(&tree, Some("u")).is_err());
        assert_eq!(std::fs::read_to_string(own).unwrap(), COPIED);
    }
}
