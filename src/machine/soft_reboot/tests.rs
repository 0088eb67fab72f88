use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::process::Command;

use linux::squashfs::excerpt::Excerpt;

use super::obstacles::{check_lines, check_roots};
use super::*;

const INIT: [(&str, u32, &str); 5] = [
    ("etc", DIRECTORY, ""),
    ("etc/bootfabric", DIRECTORY, ""),
    ("init", FILE | 0o755, "the program"),
    ("sbin", DIRECTORY, ""),
    ("sbin/modprobe", SYMLINK, "../init"),
];

fn first_stage(directory: &Path, more: &[(&str, u32, &str)]) -> PathBuf {
    let mut plain = Vec::new();
    for (name, mode, content) in INIT.iter().chain(more) {
        let mut entry =
            cpio::NewcBuilder::new(name).mode(*mode).write(&mut plain, content.len().try_into().unwrap());
        entry.write_all(content.as_bytes()).unwrap();
        entry.finish().unwrap();
    }
    cpio::newc::trailer(&mut plain).unwrap();
    let path = directory.join("first-stage");
    fs::write(&path, zstd::encode_all(&plain[..], 1).unwrap()).unwrap();
    path
}

/// Writes a root from a first stage with `more` entries.
fn root_with(more: &[(&str, u32, &str)]) -> anyhow::Result<tempfile::TempDir> {
    let state = tempfile::tempdir()?;
    let root = tempfile::tempdir()?;
    let first_stage = &first_stage(state.path(), more);
    let key = state.path().join("key");
    fs::write(&key, "secret")?;
    let carried =
        Carried { root: None, kernel: first_stage, first_stage, key: Some(&key), step: Some(b"starting") };
    write_root(root.path(), carried).map(|()| root)
}

#[test]
fn the_next_root_starts_the_first_stage_with_key_and_step() {
    let root = root_with(&[(OWN_ROOT_MARKER, FILE, "")]).unwrap();
    let read = |name: &str| fs::read_to_string(root.path().join(name)).unwrap();
    assert_eq!(
        ["sbin/init", "carried/node.key", "carried/step.json"].map(read),
        ["the program", "secret", "starting"]
    );
    let mode = |name: &str| fs::metadata(root.path().join(name)).unwrap().mode();
    assert_eq!([mode("sbin/init") & 0o100, mode("carried") & 0o777], [0o100, 0o700]);
}

#[test]
fn a_hostile_first_stage_is_refused() {
    let why = |more: &[_]| format!("{:#}", root_with(more).unwrap_err());
    assert!(why(&[("../out", FILE, "")]).contains("the name ../out"));
    let outside = tempfile::tempdir().unwrap();
    let link = ("link", SYMLINK, outside.path().to_str().unwrap());
    assert!(why(&[link, ("link/out", FILE, "")]).contains("the name link/out"));
}

#[test]
fn the_next_state_has_the_blobs_without_a_copy_and_a_new_line_and_id() {
    let state = tempfile::tempdir().unwrap();
    let blob = &state.path().join("blob");
    for name in ["blob", "record", "other"] {
        fs::write(state.path().join(name), name).unwrap();
    }
    let carried = Carried { root: Some(blob), kernel: blob, first_stage: blob, key: None, step: None };
    let next = Next {
        carried,
        line: "bootfabric.name=a",
        links_blobs: true,
        kernel_state_files: &["record", "missing"],
    };
    (0..2).for_each(|_| write_state(state.path(), &next).unwrap());
    let directory = state.path().join(NEXT_STATE);
    assert_eq!(fs::metadata(blob).unwrap().nlink(), 4);
    assert_eq!(sealed::booted(&directory).unwrap(), next.line);
    assert_ne!(boot_id(&directory).unwrap(), boot_id(state.path()).unwrap());
    assert!(directory.join("record").exists() && !directory.join("other").exists());
}

#[test]
fn only_arguments_of_the_kernel_must_stay() {
    let old = "initrd=first-stage retain_initrd quiet console=tty0 console=ttyS0 bootfabric.release=ab\n";
    let why = |new| check_lines(old, new).err().map_or_default(|error| error.to_string());
    assert_eq!(why("quiet console=tty0 console=ttyS0 bootfabric.release=cd bootfabric.root=zram"), "");
    assert!(why("console=tty0 console=ttyS0").contains("`quiet`"));
    assert!(why("quiet console=tty0 console=ttyS0 iommu=pt").contains("`iommu=pt`"));
    assert!(why("quiet console=ttyS0 console=tty0").contains("order"));
}

#[test]
fn roots_may_differ_in_all_but_what_the_kernel_has_loaded() {
    let directory = tempfile::tempdir().unwrap();
    let pack = |change: &str, block_size: &str| {
        let script = format!(
            "rm -rf root root.sqfs; mkdir root; cd root
             mkdir -p usr/lib/modules/6/weak usr/lib/firmware usr/lib/systemd/system etc/apparmor.d opt
             : >usr/lib/systemd/system/soft-reboot.target
             {{ seq 9000; head -c 300000 /dev/zero; seq 9000; }} >usr/lib/modules/6/gpu.ko
             echo 1 >opt/vendor.ko; ln -s /opt/vendor.ko usr/lib/modules/6/weak/
             echo 1 >usr/lib/firmware/a; echo 2 >usr/lib/firmware/b; ln -s a usr/lib/firmware/used
             {change}; mksquashfs . ../root.sqfs -comp zstd -b {block_size} -quiet -no-progress"
        );
        assert!(
            Command::new("sh").args(["-ec", &script]).current_dir(&directory).status().unwrap().success()
        );
        Excerpt::open(&directory.path().join("root.sqfs"), Path::new("")).unwrap()
    };
    let old = pack(":", "128K");
    for (change, expected) in [
        ("echo new >etc/motd; touch -d 2001-01-01 usr/lib/firmware/a", ""),
        (
            "printf x | dd of=usr/lib/modules/6/gpu.ko bs=1 seek=200000 conv=notrunc status=none",
            "6/gpu.ko differs",
        ),
        ("echo 2 >opt/vendor.ko", "weak/vendor.ko differs"),
        ("ln -sf b usr/lib/firmware/used", "firmware/used differs"),
        ("rm usr/lib/firmware/b", "firmware/b differs"),
        (": >etc/apparmor.d/new", "/etc/apparmor.d/new differs"),
    ] {
        let why = check_roots(&old, &pack(change, "16K")).err().map_or_default(|error| error.to_string());
        assert!(why.ends_with(expected) && why.is_empty() == expected.is_empty(), "{change}: {why}");
    }
    assert!(
        check_roots(&pack("rm -r usr/lib/systemd", "16K"), &old).unwrap_err().to_string().contains("254")
    );
}
