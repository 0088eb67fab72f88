//! Tests erasing against libblkid: if `wipefs` sees a signature that we did not write, erasing needs the disk's code.

use std::assert_matches;

use super::others::{FORMATS, MD, make_md, shell, signatures, write};
use super::*;

/// Enough for XFS.
const MIB: u64 = 320;

/// Calls `check` for each kind of content, with its name and a function that writes it to a device.
fn for_each_content(mut check: impl FnMut(&str, &dyn Fn(&str))) {
    for version in MD {
        check(&format!("md {version}"), &|device| make_md(version, device));
    }
    for script in FORMATS {
        check(script, &|device| drop(shell(script, device)));
    }
}

impl Machine {
    /// Returns the signatures on the disk and on the partition of scratch.
    fn signatures(&self) -> String {
        let devices = [self.disk.clone(), self.partition()];
        devices.iter().filter(|device| Path::new(device).exists()).map(|device| signatures(device)).collect()
    }

    /// Lets `make` write to `device`, and checks that neither scratch nor an installation erases that. Returns its code.
    fn spares(&mut self, fields: &str, device: &str, (name, make): (&str, &dyn Fn(&str))) -> String {
        let ours = self.signatures();
        make(device);
        let theirs = self.signatures();
        assert!(theirs.lines().any(|line| !ours.contains(line)), "{name}: wipefs sees only {theirs}");
        let report = self.attempt(fields);
        assert!(!report.contains("a: new") && self.signatures() == theirs, "{name} on {device}: {report}");
        let refused = crate::disk::check(&self.disk.parse().unwrap(), false).unwrap_err();
        assert_matches!(refused.downcast_ref(), Some(crate::disk::DiskError::NotEmpty { .. }), "{name}");
        self.reboot();
        permission(&report).to_owned()
    }
}

#[test]
fn no_content_counts_as_empty() {
    for_each_content(|name, make| {
        let Some(mut machine) = Machine::new(MIB) else { return };
        machine.spares("", &machine.disk.clone(), (name, make));
    });
}

fn no_content_counts_as_former(kind: &str, is_in_partition: bool) {
    let Some(mut machine) = Machine::new(MIB) else { return };
    let fields = format!("type = '{kind}'");
    let made = format!("a: new {kind} on DISK");
    let device = if is_in_partition { machine.partition() } else { machine.disk.clone() };
    assert_eq!(machine.attempt(&fields), made);
    machine.reboot();
    for_each_content(|name, make| {
        if !is_in_partition && name.starts_with("lvm") {
            // LVM refuses a disk with partitions. The label of scratch survives this.
            shell("partx --delete --nr 1 $0; wipefs -q --all --force $0", &device);
        }
        let erase = machine.spares(&fields, &device, (name, make));
        assert_eq!(machine.attempt(&format!("{fields}; {erase}")), made, "{name}");
        machine.reboot();
        // No remnant of it makes the new scratch look changed.
        assert_matches!(machine.content(), Content::Scratch { change: None, .. }, "{name}");
    });
}

#[test]
fn no_content_in_the_partition_counts_as_former_ext4() {
    no_content_counts_as_former("ext4", true);
}

#[test]
fn no_content_in_the_partition_counts_as_former_xfs() {
    no_content_counts_as_former("xfs", true);
}

#[test]
fn no_content_in_the_partition_counts_as_former_swap() {
    no_content_counts_as_former("swap", true);
}

#[test]
fn no_content_on_the_whole_disk_counts_as_former_scratch() {
    no_content_counts_as_former("ext4", false);
}

/// Debian has no program that makes these.
#[test]
fn signatures_far_from_the_ends_are_seen() {
    // No sample falls on them.
    const SIZE: u64 = 20 << 30;
    let luks = [b"SKUL\xba\xbe\0\x02".as_slice(), &[0; 248], &(4_u64 << 20).to_be_bytes()].concat();
    for (at, bytes) in [
        (1 << 20, b"\x0d\xd0\x01\xc0".as_slice()),
        (2 << 20, b"\x5e\xf1\xab\x2f"),
        (4 << 20, &luks),
        (SIZE - 3087 * 512, b"Promise Technology, Inc."),
    ] {
        let Some(mut machine) = Machine::new(SIZE >> 20) else { return };
        let disk = machine.disk.clone();
        let name = format!("the signature at {at}");
        let erase = machine.spares("type = 'swap'", &disk, (&name, &|device| write(device, at, bytes)));
        assert_eq!(machine.attempt(&format!("type = 'swap'; {erase}")), "a: new swap on DISK");
        machine.reboot();
        machine.spares("type = 'swap'", &disk, (&name, &|device| write(device, at, bytes)));
    }
}

#[test]
fn a_code_stands_for_every_partition() {
    for table in ["label: gpt\n,8M\n,8M\n,", "label: dos\n,8M\n,,E\n,8M\n,8M"] {
        let Some(machine) = Machine::new(64) else { return };
        shell(&format!("echo '{table}' | sfdisk -q --no-reread --no-tell-kernel $0"), &machine.disk);
        let places =
            crate::disk::tables::extents(&File::open(&machine.disk).unwrap(), 64 << 20, 512).unwrap();
        assert_eq!(places.len(), 3);
        for at in places.iter().flat_map(|place| [place.start + 0x1_0000, place.start + place.length - 8192])
        {
            let report = machine.attempt("");
            write(&machine.disk, at, b"a thesis");
            let next = machine.attempt(permission(&report));
            assert!(next.contains("DISK holds") && permission(&next) != permission(&report), "{at}: {next}");
        }
    }
}

#[test]
fn a_disk_in_use_gets_no_code() {
    let Some(mut machine) = Machine::new(MIB) else { return };
    let disk = machine.disk.clone();
    let partition = machine.partition();
    let has_no_code = |machine: &Machine| {
        let listed = Listed::of(machine.describe());
        let report = machine.attempt("");
        assert_eq!((listed.obstacle.as_deref(), listed.erase), (Some("is in use"), None));
        assert!(report.contains("is in use") && !report.contains("erase"), "{report}");
    };
    machine.attempt("");
    assert!(Listed::of(machine.describe()).erase.is_some(), "mounted scratch shows its code");
    machine.reboot();
    for script in ["true", "mkfs.btrfs -q -f $0"] {
        shell(script, &partition);
        // Ceph does this.
        for device in [&disk, &partition] {
            let _claim = survey::claim(Path::new(device)).unwrap();
            has_no_code(&machine);
        }
        assert!(Listed::of(machine.describe()).erase.is_some());
    }

    // The table of mounts names only the first device of a btrfs.
    let Some(first) = Machine::new(MIB) else { return };
    shell(&format!("mkfs.btrfs -q -f {} $0", first.disk), &partition);
    shell(
        &format!("mkdir $0; mount -o device={partition} {} $0", first.disk),
        first.point().to_str().unwrap(),
    );
    has_no_code(&machine);
    assert_eq!(
        machine.describe().obstacle,
        Some(survey::Obstacle::InUse),
        "seen without a claim, as at boot"
    );
}

#[test]
fn a_reported_code_is_withdrawn_when_the_disk_gets_a_user() {
    let (Some(machine), Some(other)) = (Machine::new(16), Machine::new(16)) else { return };
    write(&other.disk, 0, b"bluestore block device");
    let attempt = || machine.attempt_on("", &|| vec![machine.describe(), other.describe()]);
    assert!(attempt().contains("holds a Ceph volume: leave it out, or set erase"));
    let claim = survey::claim(Path::new(&other.disk)).unwrap();
    assert_eq!(attempt(), "");
    drop(claim);
    assert!(attempt().contains("set erase"));
}

/// udev examines a disk again when a writer closes it.
#[test]
fn a_survey_opens_no_disk_for_writing_and_leaves_no_claim() {
    let Some(machine) = Machine::new(16) else { return };
    let watch = rustix::fs::inotify::init(rustix::fs::inotify::CreateFlags::NONBLOCK).unwrap();
    rustix::fs::inotify::add_watch(&watch, &machine.disk, rustix::fs::inotify::WatchFlags::CLOSE_WRITE)
        .unwrap();
    let mut watch = File::from(watch);
    let mut has_event = || std::io::Read::read(&mut watch, &mut [0; 256]).is_ok();
    assert_eq!(Listed::of(machine.describe()).obstacle, None);
    assert!(!has_event());
    run("mkfs.ext4", &["-q", &machine.disk]);
    assert!(has_event());
}
