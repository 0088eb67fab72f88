//! The part of the plan that concerns scratch disks. [`crate::disk::scratch`] does the work.
//!
//! The planned files are below `/run`. So a change starts no unit on a running system, and leaves nothing on an installed root.

use config::configuration::file::field;
use config::configuration::layer::scratch::are_nested;
use linux::root_dir::Node;
use model::paths::{PROGRAM, STATE};

use super::mounts::mount_point;
use super::{FSTAB, Planner, RUN_UNITS, Wanted};
use crate::disk::scratch::{ENTRIES, UNIT, UNIT_TIMEOUT};
use crate::system::units;

/// Returns the unit that sets up the disks before any service starts. The machine boots even if it fails.
fn unit(is_in_tmp: bool, has_journal: bool) -> String {
    // A `/tmp` from a server comes after `local-fs.target`, so waiting for it in all cases would make a cycle.
    let tmp = if is_in_tmp { " tmp.mount" } else { "" };
    // `systemd-journal-flush.service` does not wait for `local-fs.target`, so it needs an ordering of its own.
    let journal = if has_journal { " systemd-journal-flush.service" } else { "" };
    format!(
        "[Unit]\n\
         Description=Scratch and swap on local disks\n\
         DefaultDependencies=no\n\
         After=systemd-udevd.service systemd-udev-trigger.service\n\
         After=systemd-modules-load.service systemd-remount-fs.service{tmp}\n\
         Before=local-fs.target shutdown.target{journal}\n\
         Conflicts=shutdown.target\n\
         \n\
         [Service]\n\
         Type=oneshot\n\
         RemainAfterExit=yes\n\
         ExecStart={PROGRAM} scratch-up --unit\n\
         TimeoutStartSec={}\n",
        UNIT_TIMEOUT.as_secs()
    )
}

impl Planner<'_> {
    /// Returns the mount points in the planned fstab, except for the root.
    pub(super) fn mount_points(&self) -> Vec<String> {
        let fstab = self.plan.texts.iter().filter(|text| text.path == FSTAB);
        let points = fstab.flat_map(|text| text.now.lines()).filter_map(mount_point);
        points.filter(|point| point.starts_with('/') && *point != "/").map(str::to_owned).collect()
    }

    /// Plans the list of entries, and the unit that sets them up at boot.
    pub(super) fn scratch(&mut self) {
        let mut entries = self.system.scratch.clone();
        if entries.is_empty() {
            return;
        }
        let points = self.mount_points();
        for (name, entry) in &mut entries {
            let other =
                entry.mount.as_ref().and_then(|own| points.iter().find(|point| are_nested(own, point)));
            if let (None, Some(point)) = (&entry.fault, other) {
                entry.fault =
                    Some(format!("{FSTAB} of the image mounts {point}: choose another mount point"));
            }
            if entry.fault.is_none() {
                entry.fault = entry.directories.keys().find_map(|path| self.directory_fault(path, &points));
            }
            for (path, files) in &mut entry.directories {
                *files = self.files_in(path);
            }
            if let Some(why) = &entry.fault {
                self.problem(format!("{}: {why}", field("scratch", name)));
            }
        }
        match serde_json::to_string_pretty(&entries) {
            Ok(text) => self.want(format!("{STATE}/{ENTRIES}"), Wanted::text(text + "\n")),
            Err(error) => return self.problem(format!("scratch: {error}")),
        }
        if units::starts_with_systemd(self) {
            let mut points = entries
                .values()
                .filter(|entry| entry.fault.is_none())
                .filter_map(|entry| entry.mount.as_ref());
            let directories: Vec<&str> =
                entries.values().flat_map(|entry| entry.directories.keys()).map(String::as_str).collect();
            self.hold_services(&directories);
            let has_journal = directories.iter().any(|path| are_nested(path, "/var/log/journal"));
            let text = unit(points.any(|point| are_nested(point, "/tmp")), has_journal);
            self.want(format!("{RUN_UNITS}/{UNIT}"), Wanted::text(text));
            let link = Node::Link(format!("../{UNIT}"));
            self.want(format!("{RUN_UNITS}/local-fs.target.wants/{UNIT}"), Wanted::new(link));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::system::tests::system;
    use crate::system::{Options, Root, apply_with};

    fn image(files: &[(&str, &str)]) -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        let users = [("etc/passwd", "root:x:0:0::/root:/bin/sh\n"), ("etc/group", "root:x:0:\n")];
        for (path, text) in users.iter().chain(files) {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        root
    }

    /// Applies a configuration to an image with systemd and these further files. Returns the image, and the problems.
    fn applied(files: &[(&str, &str)], text: &str) -> (tempfile::TempDir, Vec<String>) {
        let image = image(&[files, &[("usr/lib/systemd/systemd", "")]].concat());
        let root = Root::with_own_run(image.path()).unwrap();
        let problems = apply_with(&system(text), &root, &Options::default()).unwrap().problems;
        (image, problems)
    }

    #[test]
    fn services_wait_for_their_directories_and_the_disk_gets_the_configured_files() {
        let units = [
            ("usr/lib/systemd/system/db.service", ""),
            ("usr/lib/systemd/system/app.service", ""),
            ("usr/lib/systemd/system/other.service", ""),
        ];
        let text = "all.scratch.a = {disks = 'nvme', directories = '/var/lib/db'}\nall.files.'/var/lib/db/a'.text = ''\n\
                    all.files.'/etc/systemd/system/app.service.d/a.conf'.text = 'RequiresMountsFor=/var/lib/db'";
        let (image, problems) = applied(&units, text);
        assert_eq!(problems, [""; 0]);
        let is_held = |name: &str| image.path().join(format!("run/systemd/system/{name}.service.d")).exists();
        assert!(is_held("db") && is_held("app") && !is_held("other"));
        let entries = fs::read_to_string(image.path().join("run/bootfabric").join(ENTRIES)).unwrap();
        assert!(entries.contains("\"/var/lib/db/a\": true"), "{entries}");
        let (_, problems) =
            applied(&[("var/lib/db", "")], "all.scratch.a = {disks = 'nvme', directories = '/var/lib/db'}");
        assert_eq!(problems, ["scratch.a: /var/lib/db is a file: correct `directories`"]);
    }

    #[test]
    fn containers_do_not_make_a_machine_with_another_init_seem_to_run_systemd() {
        let (image, _) = applied(&[("usr/bin/podman", ""), ("sbin/init", "")], "");
        assert!(!image.path().join("run/systemd/system").exists());

        fs::remove_file(image.path().join("sbin/init")).unwrap();
        std::os::unix::fs::symlink("/usr/lib/systemd/systemd", image.path().join("sbin/init")).unwrap();
        let root = Root::with_own_run(image.path()).unwrap();
        apply_with(&system(""), &root, &Options::default()).unwrap();
        assert!(image.path().join("run/systemd/system/var-lib-containers.mount").exists());
    }

    #[test]
    fn disks_and_a_time_group_do_not_make_a_machine_with_another_init_seem_to_run_systemd() {
        let files = [("usr/lib/systemd/system/db.service", ""), ("sbin/init", "")];
        let directories = "all.scratch.a = {disks = 'nvme', directories = '/var/lib/db'}";
        for text in [
            directories,
            "all.scratch.a = {disks = 'nvme', mount = '/scratch'}",
            "all.ntp = '@all'\nnode.n2 = {mac = '52:54:00:00:00:02', address = '10.77.0.12'}",
        ] {
            let (image, _) = applied(&files, text);
            assert!(!image.path().join("run/systemd/system").exists(), "{text}");
            let (image, _) = applied(&[], text);
            assert!(image.path().join("run/systemd/system").exists(), "{text}");
        }
        let (_, problems) = applied(&files, directories);
        assert_eq!(
            problems,
            ["scratch.a: without systemd, services would not wait for `directories`: use `mount`"]
        );
        let wrapper = [("sbin/init", "#!/bin/sh\nexec /usr/lib/systemd/systemd\n")];
        let (image, _) = applied(&wrapper, directories);
        assert!(image.path().join("run/systemd/system").exists());
    }

    #[test]
    fn a_machine_that_names_systemd_with_init_can_have_directories() {
        let image = image(&[("usr/lib/systemd/systemd", ""), ("sbin/init", "")]);
        let root = Root::with_own_run(image.path()).unwrap();
        let mut system = system("all.scratch.a = {disks = 'nvme', directories = '/var/lib/db'}");
        system.init = Some("/usr/lib/systemd/systemd".to_owned());
        let applied = apply_with(&system, &root, &Options::default()).unwrap();
        assert_eq!(applied.problems, [""; 0]);
        assert!(image.path().join("run/systemd/system").exists());
    }

    #[test]
    fn containers_are_in_memory_unless_the_configuration_has_a_place_for_them() {
        let is_mounted = |program: &str, text: &str| {
            let (image, _) = applied(&[(program, "")], text);
            image.path().join("run/systemd/system/local-fs.target.wants/var-lib-containers.mount").exists()
        };
        assert!(is_mounted("usr/bin/podman", "") && !is_mounted("usr/bin/dockerd", ""));
        assert!(is_mounted("usr/bin/other", "all.packages.a.container = 'a'"));
        assert!(!is_mounted("usr/bin/podman", "all.mounts.'/var/lib/containers'.what = 'tmpfs'"));
        assert!(!is_mounted(
            "usr/bin/podman",
            "all.scratch.a = {disks = 'nvme', directories = '/var/lib/containers'}"
        ));
    }

    #[test]
    fn the_unit_comes_and_goes_with_the_entries_and_a_mount_of_the_image_is_respected() {
        let image =
            image(&[("usr/lib/systemd/systemd", ""), ("etc/fstab", "/dev/a / ext4\n/dev/b /var ext4\n")]);
        let root = Root::with_own_run(image.path()).unwrap();
        let apply = |text: &str| apply_with(&system(text), &root, &Options::default()).unwrap().problems;
        let unit = image.path().join(format!("run/systemd/system/local-fs.target.wants/{UNIT}"));
        assert_eq!(apply("all.scratch.a = {disks = 'nvme', mount = '/scratch'}"), [""; 0]);
        assert!(fs::read_to_string(&unit).unwrap().contains("scratch-up --unit\n"));
        let problems = apply("all.scratch.a = {disks = 'nvme', mount = '/var/cache'}");
        assert_eq!(problems, ["scratch.a: /etc/fstab of the image mounts /var: choose another mount point"]);
        let entries = image.path().join("run/bootfabric").join(ENTRIES);
        assert!(fs::read_to_string(&entries).unwrap().contains("mounts /var"));
        apply("");
        assert!(!unit.is_symlink() && !entries.exists());
    }
}
