//! Checks limits, sharing and reuse. The tests of the crate `image` let the kernel judge random trees.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;

use proptest::prelude::*;

use super::*;
use crate::squashfs::Tree;

const LEVEL: i32 = 3;

fn entry<'a>(path: &'a [u8], kind: Kind<'a>) -> Entry<'a> {
    Entry { path, kind, mode: 0o644, owner: 0, group: 0, modified: 7, attributes: BTreeMap::new() }
}

fn packer(out: &Path, earlier: Option<Earlier>) -> Packer {
    Packer::new(File::create(out).unwrap(), LEVEL, 7, earlier).unwrap()
}

fn pack(out: &Path, files: &[(&str, &[u8])], earlier: Option<Earlier>) -> Packed {
    let mut packer = packer(out, earlier);
    for (name, content) in files {
        packer.add(&entry(name.as_bytes(), Kind::File)).unwrap();
        packer.write_all(content).unwrap();
    }
    packer.finish().unwrap()
}

fn earlier(path: &Path) -> Option<Earlier> {
    Some(Earlier::index(File::open(path).unwrap(), LEVEL).unwrap())
}

/// Returns bytes that cannot be compressed.
fn noise(seed: u8, length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    blake3::Hasher::new().update(&[seed]).finalize_xof().fill(&mut bytes);
    bytes
}

/// Returns bytes that can be compressed to about a half.
fn text(seed: u8, length: usize) -> Vec<u8> {
    hex::encode(noise(seed, length.div_ceil(2))).as_bytes()[..length].to_vec()
}

fn unsquashfs(squashfs: &Path, name: &str) -> Vec<u8> {
    let output = Command::new("unsquashfs").arg("-cat").arg(squashfs).arg(name).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    output.stdout
}

#[test]
fn only_new_blocks_are_compressed_wherever_the_others_have_moved() {
    let dir = tempfile::tempdir().unwrap();
    let at = |name: &str| dir.path().join(name);
    let large = text(1, 5 * BLOCK + 10);
    let random = noise(2, BLOCK + 10);
    let first = pack(&at("first"), &[("large", &large), ("random", &random), ("small", b"old")], None);
    assert_eq!(first, Packed { reused: 0, compressed: (large.len() + random.len() + 3) as u64 });

    let mut changed = large.clone();
    changed[2 * BLOCK] = b'!';
    let files = [("small", b"new".as_slice()), ("moved/random", &random), ("large", &changed)];
    let second = pack(&at("second"), &files, earlier(&at("first")));
    assert_eq!(second, Packed { reused: (5 * BLOCK + 20) as u64, compressed: (BLOCK + 3) as u64 });
    assert!(unsquashfs(&at("second"), "large") == changed);
    assert!(unsquashfs(&at("second"), "moved/random") == random);
}

#[test]
fn blocks_that_change_on_the_disk_are_compressed_again() {
    let dir = tempfile::tempdir().unwrap();
    let at = |name: &str| dir.path().join(name);
    let content = noise(1, 3 * BLOCK);
    pack(&at("first"), &[("file", &content)], None);
    let intact = fs::read(at("first")).unwrap();
    let indexed = earlier(&at("first"));
    let disk = File::options().write(true).open(at("first")).unwrap();
    disk.write_all_at(b"damage", 1000).unwrap();
    disk.set_len(2 * BLOCK as u64 + 1000).unwrap();
    let packed = pack(&at("second"), &[("file", &content)], indexed);
    assert_eq!(packed, Packed { reused: BLOCK as u64, compressed: 2 * BLOCK as u64 });
    assert!(fs::read(at("second")).unwrap() == intact);
}

#[test]
fn blocks_of_another_level_or_program_do_not_fit() {
    let dir = tempfile::tempdir().unwrap();
    let at = |name: &str| dir.path().join(name);
    fs::create_dir(at("tree")).unwrap();
    let mut foreign = Command::new("mksquashfs");
    foreign.arg(at("tree")).arg(at("foreign")).args(["-comp", "zstd", "-Xcompression-level", "3"]);
    assert!(foreign.output().unwrap().status.success());
    pack(&at("own"), &[("file", b"content")], None);
    let fits = |name: &str, level| Earlier::fits(&File::open(at(name)).unwrap(), level);
    assert!(fits("own", LEVEL));
    assert!(!fits("own", DEFAULT_LEVEL));
    assert!(!fits("foreign", LEVEL));
    assert!(Earlier::index(File::open(at("foreign")).unwrap(), LEVEL).is_err());
    assert!(Packer::new(File::create(at("new")).unwrap(), DEFAULT_LEVEL, 0, earlier(&at("own"))).is_err());
}

#[test]
fn equal_files_and_holes_take_no_room() {
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path().join("out");
    let content = noise(1, 2 * BLOCK + 5);
    let with_hole = [&content[..BLOCK], &[0; BLOCK], &content[BLOCK..]].concat();
    let zeros = vec![0; BLOCK + 1];
    let files = [
        ("a", content.as_slice()),
        ("b", &with_hole),
        ("c", b"x"),
        ("d", &zeros),
        ("e", b""),
        ("f", &content),
    ];
    pack(&out, &files, None);
    assert_eq!(fs::metadata(&out).unwrap().len(), 2 * BLOCK as u64 + SECTOR);
    assert_eq!(Tree::of_file(&File::open(&out).unwrap()).unwrap().holes(), 2 * BLOCK as u64 + 1);
    for (name, content) in files {
        assert!(unsquashfs(&out, name) == content, "{name}");
    }
}

#[test]
fn what_linux_cannot_have_is_refused_by_name() {
    let dir = tempfile::tempdir().unwrap();
    let refusal = |second: Entry<'_>| {
        let mut packer = packer(&dir.path().join("out"), None);
        packer.add(&entry(b"file", Kind::File)).unwrap();
        packer.add(&second).unwrap_err().to_string()
    };
    let with = |name: &[u8], value: &[u8]| {
        let attributes = BTreeMap::from([(name.to_vec(), value.to_vec())]);
        refusal(Entry { attributes, ..entry(b"new", Kind::File) })
    };
    for (found, expected) in [
        (refusal(entry(b"file", Kind::Directory)), "`/file` would be in the image twice"),
        (refusal(entry(b"file/below", Kind::File)), "`/file/below` is below a file"),
        (refusal(entry(&[b'n'; 256], Kind::File)), "name of more than 255 bytes"),
        (refusal(entry("d/".repeat(2049).as_bytes(), Kind::File)), "path of more than 4096 bytes"),
        (refusal(entry(b"a/../b", Kind::File)), "invalid name"),
        (refusal(entry(b"", Kind::Directory)), "invalid name"),
        (refusal(entry(b"link", Kind::Symlink(b""))), "without a target"),
        (refusal(entry(b"link", Kind::Symlink(&[b't'; 4096]))), "more than 4095 bytes"),
        (refusal(entry(b"device", Kind::Block(0x1000, 0))), "too high"),
        (refusal(entry(b"device", Kind::Character(0, 1 << 20))), "too high"),
        (with(b"system.other", b""), "invalid name"),
        (with(b"user.", b""), "invalid name"),
        (with(b"user.large", &vec![0; 65537]), "more than 64 KiB"),
    ] {
        assert!(found.contains(expected), "{expected} not in: {found}");
    }
}

#[test]
fn a_hard_link_needs_a_file() {
    let dir = tempfile::tempdir().unwrap();
    let mut packer = packer(&dir.path().join("out"), None);
    packer.add(&entry(b"directory", Kind::Directory)).unwrap();
    assert!(packer.link(b"new", b"directory").unwrap_err().to_string().contains("to a directory"));
    assert!(packer.link(b"new", b"lost").unwrap_err().to_string().contains("does not exist"));
    assert!(packer.write(b"content").is_err());
}

#[test]
fn the_table_of_ids_can_be_filled() {
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path().join("out");
    let mut packer = packer(&out, None);
    for number in 1..=32767 {
        let name = number.to_string();
        packer
            .add(&Entry { owner: number, group: 100_000 + number, ..entry(name.as_bytes(), Kind::Fifo) })
            .unwrap();
    }
    let error = packer.add(&Entry { owner: 40_000, ..entry(b"last", Kind::Fifo) }).unwrap_err();
    assert!(error.to_string().contains("65535"), "{error}");
    packer.finish().unwrap();
    let listed = Command::new("unsquashfs").arg("-lln").arg(&out).arg("32767").output().unwrap();
    let listed = String::from_utf8(listed.stdout).unwrap();
    assert!(listed.contains(" 32767/132767 "), "{listed}");
}

/// Chooses files from few different blocks, so that they share some.
fn any_files() -> impl Strategy<Value = Vec<Vec<u8>>> {
    let block = prop_oneof![
        Just(vec![0; BLOCK]),
        (0_u8..3).prop_map(|seed| noise(seed, BLOCK)),
        (0_u8..3).prop_map(|seed| text(seed, BLOCK)),
    ];
    let tail = (0_u8..2, prop::sample::select(vec![0, 1, 700])).prop_map(|(seed, length)| text(seed, length));
    let file = (prop::collection::vec(block, 0..3), tail)
        .prop_map(|(blocks, tail)| [blocks.concat(), tail].concat());
    prop::collection::vec(file, 1..6)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, max_shrink_iters: 20, ..ProptestConfig::default() })]

    #[test]
    fn the_bytes_do_not_depend_on_the_earlier_squashfs(old in any_files(), new in any_files()) {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        let names = ["a", "b", "c", "d", "e"];
        let old: Vec<_> = names.into_iter().zip(old.iter().map(Vec::as_slice)).collect();
        let new: Vec<_> = names.into_iter().zip(new.iter().map(Vec::as_slice)).collect();
        pack(&at("old"), &old, None);
        pack(&at("alone"), &new, None);
        pack(&at("reused"), &new, earlier(&at("old")));
        prop_assert!(fs::read(at("alone")).unwrap() == fs::read(at("reused")).unwrap());
        for (name, content) in new {
            prop_assert!(unsquashfs(&at("reused"), name) == content, "{}", name);
        }
    }
}
