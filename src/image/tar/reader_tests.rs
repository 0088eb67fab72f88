use std::assert_matches;

use proptest::prelude::*;

use super::*;
use crate::tar::member::{END, padding};
use crate::tar::xattr::attribute;

/// Offset of the type flag in a header.
const FLAG: usize = 156;

fn member(path: &[u8], content: &[u8]) -> Vec<u8> {
    let new = Member { size: content.len() as u64, ..Member::new(path, Kind::File, 0o644) };
    [&new.header(), content, padding(new.size)].concat()
}

fn link(path: &[u8], kind: Kind, target: &[u8]) -> Vec<u8> {
    Member { link: target.to_vec(), ..Member::new(path, kind, 0o777) }.header()
}

fn all(bytes: &[u8]) -> Result<Vec<(Member, Vec<u8>)>, TarError> {
    let mut reader = TarReader::new(bytes);
    let mut members = Vec::new();
    while let Some(member) = reader.next()? {
        let mut content = Vec::new();
        reader.copy(&mut content)?;
        members.push((member, content));
    }
    Ok(members)
}

fn error(bytes: &[u8]) -> String {
    all(bytes).unwrap_err().to_string()
}

#[test]
fn written_members_round_trip() {
    let long = [b"usr/", [b'x'; 150].as_slice()].concat();
    let bytes = [
        Member { mtime: -5, ..Member::new(b"usr", Kind::Directory, 0o755) }.header(),
        member(&long, b"content"),
        link(b"bin", Kind::Symlink, b"/anywhere/../at all"),
        link(b"copy", Kind::HardLink, &long),
        END.to_vec(),
    ]
    .concat();
    let members = all(&bytes).unwrap();
    let seen: Vec<_> = members.iter().map(|(member, _)| (member.path.as_slice(), member.kind)).collect();
    assert_eq!(
        seen,
        [
            (b"usr".as_slice(), Kind::Directory),
            (&long, Kind::File),
            (b"bin", Kind::Symlink),
            (b"copy", Kind::HardLink)
        ]
    );
    assert_eq!((members[0].0.mtime, members[1].1.as_slice()), (-5, b"content".as_slice()));
}

#[test]
fn gnu_tar_reads_and_writes_the_same() {
    use std::process::{Command, Stdio};
    let dir = tempfile::tempdir().unwrap();
    let deep = dir.path().join("d".repeat(120));
    std::fs::create_dir(&deep).unwrap();
    std::fs::write(deep.join("f".repeat(90)), "deep").unwrap();
    std::fs::write(dir.path().join("plain"), vec![7; 1000]).unwrap();
    for format in ["gnu", "pax", "ustar"] {
        let made = Command::new("tar")
            .arg("-C")
            .arg(dir.path())
            .args(["--format", format, "-cf", "-", "."])
            .output();
        let made = made.unwrap();
        if format == "ustar" {
            assert!(!made.status.success() || all(&made.stdout).is_ok());
            continue;
        }
        let members = all(&made.stdout).unwrap();
        let find = |end: u8| members.iter().find(|(member, _)| member.path.last() == Some(&end));
        assert_eq!(find(b'f').unwrap().1, b"deep", "{format}");
        assert_eq!(find(b'n').unwrap().1.len(), 1000, "{format}");
    }
    let mut child =
        Command::new("tar").args(["-tvf", "-"]).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let bytes = [member(&[b'y'; 200], b"x"), END.to_vec()].concat();
    child.stdin.take().unwrap().write_all(&bytes).unwrap();
    let listing = String::from_utf8(child.wait_with_output().unwrap().stdout).unwrap();
    assert!(listing.contains(&"y".repeat(200)), "{listing}");
}

#[test]
fn members_that_escape_the_root_are_refused_by_name() {
    for path in ["../etc/passwd", "a/../../b", "..//x"] {
        let bytes = [member(b"good", b""), member(path.as_bytes(), b"")].concat();
        let error = error(&bytes);
        assert!(error.contains(path) && error.contains("leads out"), "{error}");
    }
    let error = error(&link(b"innocent", Kind::HardLink, b"../../etc/shadow"));
    assert!(error.contains("innocent -> ../../etc/shadow"), "{error}");
    let long = [b"../".as_slice(), &[b'x'; 200]].concat();
    assert_matches!(all(&member(&long, b"")), Err(TarError::Outside { .. }));
}

#[test]
fn a_name_that_is_too_long_is_not_said_to_leave_the_root() {
    let error = error(&member(&[b'x'; MAX_NAME + 1], b""));
    assert!(error.ends_with("has a name of more than 4096 bytes, or with a NUL byte"), "{error}");
}

/// Writes `size` into the header that `bytes` begin with, and the right checksum.
fn with_size(mut bytes: Vec<u8>, size: usize) -> Vec<u8> {
    bytes[124..136].copy_from_slice(format!("{size:011o}\0").as_bytes());
    sealed(bytes)
}

fn sealed(mut bytes: Vec<u8>) -> Vec<u8> {
    bytes[148..156].fill(b' ');
    let sum: u32 = bytes[..BLOCK].iter().map(|&byte| u32::from(byte)).sum();
    bytes[148..156].copy_from_slice(format!("{sum:06o}\0 ").as_bytes());
    bytes
}

#[test]
fn names_are_relative_to_the_root_as_in_container_tools() {
    for (name, path) in [
        ("/", ""),
        ("./", ""),
        ("/etc/new", "etc/new"),
        ("//etc//new", "etc/new"),
        ("/../etc/new", "etc/new"),
        ("usr/../etc/new", "etc/new"),
    ] {
        let members = all(&link(name.as_bytes(), Kind::HardLink, b"/usr/bin/busybox")).unwrap();
        assert_eq!(members[0].0.path, path.as_bytes(), "{name}");
        assert_eq!(members[0].0.link, b"usr/bin/busybox");
    }
}

#[test]
fn oddities_of_other_tools_are_accepted() {
    let directory = Member::new(b"dir", Kind::Directory, 0o755).header();
    let next = member(b"next", b"content");
    // A size without content: of directories (Solaris) and of hard links (star).
    let sized =
        [with_size(directory.clone(), 4096), with_size(link(b"link", Kind::HardLink, b"dir/x"), 7)].concat();
    // An incremental archive lists the names of a directory behind it, and a label comes first.
    let mut listed = with_size(directory.clone(), 3);
    listed[FLAG] = b'D';
    let mut label = directory;
    label[FLAG] = b'V';
    let listed = [sealed(label), sealed(listed), b"Yx\0".to_vec(), padding(3).to_vec()].concat();
    for (bytes, count) in [(sized, 3), (listed, 2)] {
        let members = all(&[bytes, next.clone()].concat()).unwrap();
        assert_eq!(members.len(), count);
        assert!(members.iter().rev().skip(1).all(|(member, content)| member.size == 0 && content.is_empty()));
        assert_eq!(members[count - 1].1, b"content");
    }
}

/// `tar::Archive` fails here, which is why we read extended headers ourselves.
#[test]
fn an_attribute_with_line_breaks_hides_neither_owner_nor_size() {
    let large = Member {
        uid: 4_000_000_000,
        size: 7,
        records: attribute(b"user.x", b"two\nlines"),
        ..Member::new(&[b'x'; 150], Kind::File, 0o644)
    };
    let bytes = [&large.header(), b"content".as_slice(), padding(7)].concat();
    let (member, content) = all(&bytes).unwrap().swap_remove(0);
    assert_eq!((member.path.len(), content.as_slice()), (150, b"content".as_slice()));
    assert_eq!((member.uid, member.records), (large.uid, large.records));
}

#[test]
fn other_files_and_truncated_archives_are_distinguished() {
    assert_matches!(all(b"#!/bin/sh\n"), Err(TarError::NotATar));
    assert_matches!(all(&[1; 4096]), Err(TarError::NotATar));
    assert!(all(b"").unwrap().is_empty());
    let bytes = member(b"file", &[1; 700]);
    for cut in [600, 1300] {
        let error = error(&bytes[..cut]);
        assert!(error.contains("cut off after `file`"), "{error}");
    }
    let two = [bytes.clone(), member(b"next", b"")].concat();
    assert!(error(&two[..bytes.len() + 100]).contains("cut off"));
    let mut damaged = two;
    damaged[bytes.len()] ^= 1;
    assert!(error(&damaged).contains("checksum"));
}

#[test]
fn a_malformed_owner_does_not_become_root() {
    let mut bytes = member(b"file", b"");
    bytes[108..116].copy_from_slice(b"00x1750\0");
    assert!(error(&sealed(bytes)).contains("malformed"));
}

#[test]
fn a_binary_mode_and_a_prefix_without_a_version_are_read() {
    let mut bytes = member(b"file", b"");
    bytes[100..108].copy_from_slice(&(1u64 << 63 | 1 << 31 | 0o755).to_be_bytes());
    bytes[263..265].fill(0);
    bytes[345..348].copy_from_slice(b"usr");
    let (member, _) = all(&sealed(bytes)).unwrap().swap_remove(0);
    assert_eq!((member.path.as_slice(), member.mode), (b"usr/file".as_slice(), 0o755));
}

#[test]
fn blank_fields_and_binary_numbers_of_gnu_tar_are_read() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("old"), "content").unwrap();
    // The label's header has a blank size. The owner and the time do not fit into octal digits.
    let mut tar = std::process::Command::new("tar");
    tar.args(["--format=gnu", "--label=backup", "--owner=:3000000", "--mtime=@-5", "-cf", "-", "old"]);
    let members = all(&tar.current_dir(&dir).output().unwrap().stdout).unwrap();
    let [(member, content)] = members.as_slice() else { panic!("{members:?}") };
    assert_eq!((member.uid, member.mtime, content.as_slice()), (3_000_000, -5, b"content".as_slice()));
}

#[test]
fn endless_headers_are_refused() {
    let records = attribute(b"user.x", &vec![b'x'; 300 << 10]);
    let one = Member { records, ..Member::new(b"f", Kind::File, 0o644) }.header();
    // Only the extended headers, again and again.
    let extended = &one[..one.len() - BLOCK];
    assert!(error(&extended.repeat(5)).contains("too long"));
}

proptest! {
    #[test]
    fn the_crate_tar_reads_the_same_members(
        path in "[a-z]{1,90}(/[a-z]{1,90}){0,2}",
        target in "[a-z./]{1,150}",
        (uid, gid) in (any::<u32>(), 0..70_000u32),
        content: Vec<u8>,
    ) {
        let file = Member { uid, gid, size: content.len() as u64, ..Member::new(path.as_bytes(), Kind::File, 0o4750) };
        let symlink = link(b"link", Kind::Symlink, target.as_bytes());
        let bytes = [&file.header(), &content, padding(file.size), &symlink, &END].concat();
        let mut archive = tar::Archive::new(bytes.as_slice());
        let mut entries = archive.entries()?;
        for (member, content) in all(&bytes)? {
            let mut entry = entries.next().unwrap()?;
            prop_assert_eq!(entry.path_bytes(), member.path);
            prop_assert_eq!(entry.link_name_bytes().unwrap_or_default(), member.link);
            prop_assert_eq!(entry.header().mode()?, member.mode);
            if member.kind == Kind::File {
                prop_assert_eq!((entry.header().uid()?, entry.header().gid()?), (uid.into(), gid.into()));
            }
            let mut theirs = Vec::new();
            entry.read_to_end(&mut theirs)?;
            prop_assert_eq!(theirs, content);
        }
        prop_assert!(entries.next().is_none());
    }

    #[test]
    fn damage_never_panics(at in 0usize..3000, value: u8, cut in 0usize..3000) {
        let long = [b'x'; 150];
        let mut bytes = [member(&long, b"content"), member(b"b", &[2; 600]), END.to_vec()].concat();
        let at = at % bytes.len();
        bytes[at] = value;
        let _ = all(&bytes);
        let _ = all(&bytes[..cut.min(bytes.len())]);
    }

    #[test]
    fn damage_with_a_right_checksum_never_panics(at in 0usize..512, value: u8) {
        let mut bytes = member(b"a", b"content");
        bytes[at] = value;
        let _ = all(&sealed(bytes));
    }
}

#[test]
fn holes_are_filled_in_all_formats() {
    use std::os::unix::fs::FileExt;
    use std::process::Command;
    let dir = tempfile::tempdir().unwrap();
    let file = std::fs::File::create(dir.path().join("fil\u{e9}")).unwrap();
    // More pieces than fit into a header, and a hole at the end.
    for at in 0..40u64 {
        file.write_at(format!("piece {at}").as_bytes(), at * 100_000).unwrap();
    }
    file.set_len(5_000_000).unwrap();
    let content = std::fs::read(dir.path().join("fil\u{e9}")).unwrap();
    let formats = ["--format=gnu", "--sparse-version=0.0", "--sparse-version=0.1", "--sparse-version=1.0"];
    for format in formats {
        let mut tar = Command::new("tar");
        tar.arg(format).args((format != "--format=gnu").then_some("--format=pax"));
        let output = tar.arg("-C").arg(dir.path()).args(["-Scf", "-", "fil\u{e9}"]).output().unwrap();
        assert!(output.stdout.len() < content.len(), "{format}: stored with its holes");
        let (member, read) = all(&output.stdout).unwrap().swap_remove(0);
        assert_eq!((member.path.as_slice(), member.size), ("fil\u{e9}".as_bytes(), 5_000_000), "{format}");
        assert!(read == content, "{format}");
        // It is passed on as a plain file.
        let passed = [&member.header(), read.as_slice(), padding(member.size), &END].concat();
        assert!(all(&passed).unwrap()[0].1 == content, "{format}");
    }
    let mut header = member(b"file", b"x");
    header[FLAG] = b'S';
    assert!(error(&sealed(header)).contains("map of a sparse file"));
}

#[test]
fn an_owner_beyond_32_bits_does_not_become_root() {
    let records = crate::tar::pax::record(b"uid", b"4294967296");
    let header = Member { records, ..Member::new(b"su", Kind::File, 0o4755) }.header();
    let error = TarReader::new(header.as_slice()).next().unwrap_err().to_string();
    assert!(error.contains("`su` has an owner that Linux cannot have"), "{error}");
}
