//! Disks and erase codes of release 0.1.4.

use std::io::Write;

use super::others::{make_md, md_superblock, shell, write};
use super::*;
use crate::disk::partitions;
use crate::disk::scratch::content::LayoutChange;

const SET: &str = "6f1c0d2e-3b4a-4c5d-8e6f-708192a3b4c5";

/// Writes the label and the table of that release to a disk of `mib` MiB.
fn mark(disk: &File, mib: u64, kind: &str, (index, count): (usize, usize), keep: bool) -> Label {
    let text = format!(
        r#"{{"fabric":"ours","entry":"a","set":"{SET}","index":{index},"count":{count},"length":{},"kind":"{kind}","keep":{keep},"boot":"earlier","is_ready":true}}"#,
        (mib - 2) << 20
    );
    let label: Label = serde_json::from_str(&text).unwrap();
    assert_eq!(serde_json::to_string(&label).unwrap(), text);
    label.take(disk, mib << 20, 512).unwrap();
    label
}

/// Returns a machine with scratch as that release makes it: the filesystem fills the partition.
fn released(kind: &str, keep: bool) -> Option<Machine> {
    let (mib, format) = match kind {
        "ext4" => (32, format!("mkfs.ext4 -q -F -m 0 -U {SET} $0")),
        "xfs" => (304, format!("mkfs.xfs -q -f -m uuid={SET} $0")),
        _ => (32, "mkswap $0".to_owned()),
    };
    let machine = Machine::new(mib)?;
    let disk = File::options().read(true).write(true).open(&machine.disk).unwrap();
    partitions::add(&disk, 1, mark(&disk, mib, kind, (0, 1), keep).extent()).unwrap();
    shell(&format, &machine.partition());
    Some(machine)
}

/// Fills a mounted filesystem with copies of `block`. Returns the hash of the file.
fn fill(point: &Path, block: &[u8]) -> blake3::Hash {
    let mut file = File::create(point.join("file")).unwrap();
    for piece in [block.repeat(256), block.to_vec()] {
        while file.write_all(&piece).is_ok() {}
    }
    file.sync_all().unwrap();
    blake3::hash(&fs::read(point.join("file")).unwrap())
}

#[test]
fn full_kept_filesystems_stay_ours_although_their_files_are_images_of_other_disks() {
    for (kind, version) in [("ext4", "0.90"), ("ext4", "1.0"), ("ext4", "1.2"), ("xfs", "0.90")] {
        let Some(mut machine) = released(kind, true) else { return };
        let fields = format!("type = '{kind}'; keep = true");
        let opened = format!("a: existing {kind} on DISK");
        assert_eq!(machine.attempt(&fields), opened);
        let mut block = md_superblock(version, 16 << 20).1;
        block[0x40..0x48].copy_from_slice(b"_BHRfS_M");
        let hash = fill(&machine.point(), &block);
        machine.reboot();
        assert_eq!(machine.attempt(&fields), opened, "{version}");
        assert_eq!(blake3::hash(&fs::read(machine.point().join("file")).unwrap()), hash);

        // Its code survives a mount.
        machine.reboot();
        let report = machine.attempt(&format!("type = '{kind}'"));
        machine.reboot();
        let erase = format!("{fields}; {}", permission(&report));
        assert_eq!(machine.attempt(&erase), format!("a: new {kind} on DISK"));
    }
}

#[test]
fn no_file_reaches_the_end_of_a_new_partition() {
    let Some(mut machine) = Machine::new(32) else { return };
    machine.attempt("");
    fill(&machine.point(), &md_superblock("1.0", 30 << 20).1);
    machine.reboot();
    assert_eq!(machine.attempt(""), "a: new ext4 on DISK");
}

#[test]
fn used_swap_stays_ours() {
    let Some(machine) = released("swap", false) else { return };
    let mut pages = vec![0; (30 << 20) - 4096];
    blake3::Hasher::new().finalize_xof().fill(&mut pages);
    pages[..4096].copy_from_slice(&md_superblock("1.0", 16 << 20).1);
    write(&machine.partition(), 4096, &pages);
    assert_eq!(machine.attempt("type = 'swap'"), "a: new swap on DISK");
}

#[test]
fn a_raid_on_kept_scratch_is_neither_mounted_nor_erased_by_the_code_of_the_scratch() {
    for version in ["0.90", "1.0", "1.2"] {
        let Some(machine) = released("ext4", true) else { return };
        let code = Listed::of(machine.describe()).erase.unwrap();
        assert_eq!(code, "a8f4d74dbaa0");
        make_md(version, &machine.partition());
        let before = machine.digest();
        let report = machine.attempt(&format!("keep = true; erase = '{code}'"));
        let expected = format!("DISK holds a RAID member over scratch.a (the code {code} does not cover");
        assert!(report.contains(&expected) && machine.digest() == before, "{report}");
    }
}

#[test]
fn the_members_of_a_stripe_are_checked_too() {
    const SIZE: u64 = 32 << 20;
    let change = |at: u64, bytes: &[u8]| {
        let disk = tempfile::tempfile().unwrap();
        disk.set_len(SIZE).unwrap();
        mark(&disk, SIZE >> 20, "ext4", (1, 2), true);
        disk.write_all_at(bytes, at).unwrap();
        match Content::read(&disk, Shape { serial: "", size: SIZE, block: 512, partitions: &[] }).unwrap() {
            Content::Scratch { change, .. } => change,
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(change(2 << 20, &b"XFSB".repeat(29 << 18)), None, "files");
    // That release did not clear the end of a partition.
    let (at, block) = md_superblock("1.0", 30 << 20);
    assert_eq!(change((1 << 20) + at, &block), Some(LayoutChange::Possible("a RAID member")));
    let (at, block) = md_superblock("1.2", 30 << 20);
    assert_eq!(change((1 << 20) + at, &block), Some(LayoutChange::Reformatted));
    // The stripe as a whole has become a member.
    let block = md_superblock("1.0", 58 << 20).1;
    assert_eq!(change((31 << 20) - 8192, &block), Some(LayoutChange::Added("a RAID member")));
}

/// The codes are those that `bootfabric disks` of that release shows.
#[test]
fn an_earlier_code_erases_only_a_disk_that_it_stands_for() {
    let table = |partitions: &str| {
        format!("printf 'label: dos\nlabel-id: 1\n{partitions}' | sfdisk -q --no-reread --no-tell-kernel $0")
    };
    for (script, has_raid, code, is_enough) in [
        ("echo a thesis >$0".to_owned(), false, "b69029177609", true),
        (table(",30M\n"), false, "3ceb8d6faa36", true),
        (table(",30M\n"), true, "3ceb8d6faa36", false),
        (table(",8M\n,8M\n"), false, "38ee5faf57f1", false),
    ] {
        let Some(machine) = Machine::new(32) else { return };
        shell(&script, &machine.disk);
        if has_raid {
            let (at, block) = md_superblock("1.0", 30 << 20);
            write(&machine.disk, (1 << 20) + at, &block);
        }
        let before = machine.digest();
        let mut report = machine.attempt(&format!("erase = '{code}'"));
        if !is_enough {
            let expected = format!("the code {code} does not cover all that is on it");
            assert!(report.contains(&expected) && machine.digest() == before, "{report}");
            report = machine.attempt(permission(&report));
        }
        assert_eq!(report, "a: new ext4 on DISK");
    }
}
