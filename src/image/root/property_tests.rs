//! Checks that a tree survives packing, directly or through GNU tar. The kernel, unsquashfs and sqfs2tar
//! read the image, and so does this program's own reader, whose bytes arrive in any order.

#[path = "../../linux/squashfs/tests/shuffled.rs"]
mod shuffled;

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt, symlink};
use std::path::Path;
use std::process::{Command, Stdio};

use linux::squashfs;
use nix::libc::{S_IFBLK, S_IFCHR, S_IFIFO, S_IFMT};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sys::stat::{Mode, SFlag, UtimensatFlags, makedev, mknod, utimensat};
use nix::sys::time::TimeSpec;
use proptest::prelude::*;
use tempfile::TempDir;

use super::tests::pack;
use crate::tree::Tree;

/// The option with which GNU tar stores all extended attributes.
const ATTRIBUTES: &str = "--xattrs-include=*";

/// A file to make. It is skipped if its path exists or has no parent.
#[derive(Debug, Clone)]
struct Made {
    path: Vec<Vec<u8>>,
    kind: Form,
    mode: u32,
    owner: (u32, u32),
    mtime: u32,
    /// The value of its extended attributes.
    attributes: Option<Vec<u8>>,
}

#[derive(Debug, Clone)]
enum Form {
    Directory,
    File(Vec<u8>),
    /// A sparse file of this many blocks of 64 KiB; the last of them is written.
    Sparse(u8),
    Symlink(String),
    /// To the nth file.
    HardLink(usize),
    /// Blocks of 128 KiB, each of one byte value or, for 255, of noise, and a few bytes less.
    Blocks(Vec<u8>, u8),
    Device(bool, u32),
    Fifo,
    /// A directory with this many files, whose names have at least this length.
    Crowd(usize, usize),
}

/// The attributes of a file that must survive.
#[derive(Debug, PartialEq)]
struct Facts {
    /// Kind and permissions.
    mode: u32,
    owner: (u32, u32),
    mtime: i64,
    /// All names of the same file.
    names: Vec<Vec<u8>>,
    links: u64,
    device: u64,
    content: Vec<u8>,
    attributes: BTreeMap<Vec<u8>, Vec<u8>>,
}

fn name() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![
        8 => "[a-d]".prop_map(String::into_bytes),
        1 => Just(vec![b'n'; 130]),
        1 => Just(vec![0xe4; 255]),
        1 => Just(b".wh.a".to_vec()),
        1 => Just(b"two words\nand a line".to_vec()),
        1 => Just(vec![b'x', 0xff, 0xc3]),
    ]
}

fn made() -> impl Strategy<Value = Made> {
    let form = prop_oneof![
        4 => Just(Form::Directory),
        3 => prop::collection::vec(any::<u8>(), 0..3000).prop_map(Form::File),
        1 => (1u8..5).prop_map(Form::Sparse),
        2 => "(\\.\\./|/)?[a-d]{1,3}|[a-z]{101,140}".prop_map(Form::Symlink),
        2 => (0usize..20).prop_map(Form::HardLink),
        1 => (any::<bool>(), 0_u32..1 << 20).prop_map(|(block, minor)| Form::Device(block, minor)),
        1 => Just(Form::Fifo),
        1 => (prop::collection::vec(prop::sample::select(vec![0, 1, 255]), 1..4), 0_u8..2)
            .prop_map(|(blocks, less)| Form::Blocks(blocks, less)),
        1 => (0_usize..300, 1_usize..255).prop_map(|(count, length)| Form::Crowd(count, length)),
    ];
    let owner =
        prop_oneof![Just((0, 0)), (any::<u32>(), any::<u32>()).prop_map(|(uid, gid)| (uid >> 1, gid >> 1))];
    let attributes = prop::option::weighted(0.3, prop::collection::vec(any::<u8>(), 0..300));
    (prop::collection::vec(name(), 1..4), form, 0u32..0o10000, owner, any::<u32>(), attributes).prop_map(
        |(path, kind, mode, owner, mtime, attributes)| Made { path, kind, mode, owner, mtime, attributes },
    )
}

fn block(value: u8) -> Vec<u8> {
    let mut block = vec![value; 128 << 10];
    if value == 255 {
        blake3::Hasher::new().finalize_xof().fill(&mut block);
    }
    block
}

fn make(root: &Path, all: &[Made]) {
    fs::create_dir(root.join("sbin")).unwrap();
    fs::write(root.join("sbin/init"), "#!").unwrap();
    let path_of = |made: &Made| root.join(OsStr::from_bytes(&made.path.join(&b'/')));
    for made in all {
        let path = path_of(made);
        if path.symlink_metadata().is_ok()
            || !path.parent().unwrap().symlink_metadata().is_ok_and(|at| at.is_dir())
        {
            continue;
        }
        match &made.kind {
            Form::Directory => fs::create_dir(&path).unwrap(),
            Form::File(content) => fs::write(&path, content).unwrap(),
            Form::Sparse(blocks) => {
                let file = File::create(&path).unwrap();
                file.write_at(b"end", u64::from(*blocks) << 16).unwrap();
            }
            Form::Symlink(target) => symlink(target, &path).unwrap(),
            Form::HardLink(which) => drop(all.get(*which).map(|other| fs::hard_link(path_of(other), &path))),
            Form::Device(block, minor) => {
                let kind = if *block { SFlag::S_IFBLK } else { SFlag::S_IFCHR };
                let _ = mknod(&path, kind, Mode::empty(), makedev(300, (*minor).into()));
            }
            Form::Fifo => nix::unistd::mkfifo(&path, Mode::empty()).unwrap(),
            Form::Blocks(blocks, less) => {
                let mut content: Vec<u8> = blocks.iter().flat_map(|value| block(*value)).collect();
                content.truncate(content.len() - usize::from(*less));
                fs::write(&path, content).unwrap();
            }
            Form::Crowd(count, length) => {
                fs::create_dir(&path).unwrap();
                for number in 0..*count {
                    File::create(path.join(format!("{number:x<length$}"))).unwrap();
                }
            }
        }
        // Ownership first: changing it clears permissions and capabilities.
        let (uid, gid) = made.owner;
        let _ = std::os::unix::fs::lchown(&path, Some(uid), Some(gid));
        if !path.is_symlink() {
            let _ = fs::set_permissions(&path, std::os::unix::fs::PermissionsExt::from_mode(made.mode));
        }
        if let Some(value) = &made.attributes {
            // If the filesystem and the kind of file allow them.
            let _ = xattr::set(&path, "user.test=100%", value);
            let _ = xattr::set(&path, "trusted.test", value);
        }
        // unsquashfs changes the owner of a link last, which removes its capabilities.
        if made.attributes.is_some() && !path.is_symlink() {
            // cap_net_raw+ep, as the kernel stores it: struct vfs_cap_data, revision 2.
            let net_raw = [1, 0, 0, 2, 0, 0x20, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
            let _ = xattr::set(&path, "security.capability", &net_raw);
        }
    }
    // Times last, the deepest first: making a file changes the time of its directory.
    for made in all.iter().rev() {
        let time = TimeSpec::new(made.mtime.into(), 0);
        let _ =
            utimensat(nix::fcntl::AT_FDCWD, &path_of(made), &time, &time, UtimensatFlags::NoFollowSymlink);
    }
}

fn facts(root: &Path) -> BTreeMap<Vec<u8>, Facts> {
    let mut found = BTreeMap::new();
    let mut inodes = BTreeMap::<u64, Vec<Vec<u8>>>::new();
    let mut open = vec![root.to_owned()];
    while let Some(dir) = open.pop() {
        for entry in fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            let meta = path.symlink_metadata().unwrap();
            let name = path.strip_prefix(root).unwrap();
            let content = match meta.file_type() {
                kind if kind.is_file() => fs::read(&path).unwrap(),
                kind if kind.is_symlink() => fs::read_link(&path).unwrap().as_os_str().as_bytes().to_vec(),
                _ => Vec::new(),
            };
            let attributes = xattr::list(&path).into_iter().flatten();
            let attributes = attributes
                .filter_map(|name| Some((name.as_bytes().to_vec(), xattr::get(&path, &name).ok()??)));
            let facts = Facts {
                mode: meta.mode(),
                owner: (meta.uid(), meta.gid()),
                mtime: meta.mtime(),
                names: Vec::new(),
                // Some filesystems do not count the subdirectories.
                links: if meta.is_dir() { 0 } else { meta.nlink() },
                device: meta.rdev(),
                content,
                attributes: attributes.collect(),
            };
            let name = name.as_os_str().as_bytes().to_vec();
            inodes.entry(meta.ino()).or_default().push(name.clone());
            found.insert(name, (meta.ino(), facts));
            if meta.is_dir() {
                open.push(path);
            }
        }
    }
    inodes.values_mut().for_each(|names| names.sort());
    let with_names =
        |(name, (inode, facts)): (_, (u64, Facts))| (name, Facts { names: inodes[&inode].clone(), ..facts });
    found.into_iter().map(with_names).collect()
}

/// Packs the `tree` in `dir`, directly or from a tar with these options, and compares what each reader finds with it.
fn judge(dir: &Path, tar: Option<&[&str]>, order: u64) {
    let at = |name: &str| dir.join(name);
    let mut expected = facts(&at("tree"));
    let mut source = at("tree");
    if let Some(options) = tar {
        source = at("tar");
        run(Command::new("tar").args(options).arg("-C").arg(at("tree")).arg("-cf").arg(&source).arg("."));
        for (name, facts) in &mut expected {
            if !options.contains(&ATTRIBUTES) {
                facts.attributes.clear();
            }
            // GNU tar stores as many pipes and devices as there are names.
            if [S_IFIFO, S_IFCHR, S_IFBLK].contains(&(facts.mode & S_IFMT)) {
                facts.names = vec![name.clone()];
                facts.links = 1;
            }
        }
    }
    pack(&source, &at("image")).unwrap();
    let compare = |reader: &str, root: &Path| {
        let mut found = facts(root);
        for (name, _) in super::rules::NEEDED {
            found.remove(name.as_bytes());
        }
        for (name, facts) in &expected {
            assert_eq!(Some(facts), found.get(name), "{reader}: {:?}", String::from_utf8_lossy(name));
        }
        assert_eq!(expected.len(), found.len(), "{reader}");
    };
    let mounted = Tree::in_memory(&at("image"), &at("mounted")).unwrap();
    compare("the kernel", &mounted.lower());
    run(Command::new("unsquashfs").args(["-quiet", "-no-progress", "-dest"]).arg(at("out")).arg(at("image")));
    compare("unsquashfs", &at("out"));
    fs::create_dir(at("own")).unwrap();
    shuffled::unpack_shuffled(&at("image"), &at("own"), order).unwrap();
    compare("the first stage", &at("own"));
    // This is how `image export` reads it.
    run(Command::new("sqfs2tar").arg("--no-skip").arg(at("image")).stdout(Stdio::null()));
}

fn run(command: &mut Command) {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
}

/// The directory's entries fill many blocks, which the kernel finds by the index.
/// The link's inode number is far from those beside it.
#[test]
fn a_huge_directory_is_read_by_all() {
    if !netlab::ready_or_skip().unwrap() {
        return;
    }
    let dir = TempDir::new().unwrap();
    let _memory = in_memory(dir.path());
    let tree = dir.path().join("tree");
    fs::create_dir(&tree).unwrap();
    let made = |path: &str, kind| {
        let path = path.split('/').map(|name| name.as_bytes().to_vec()).collect();
        Made { path, kind, mode: 0o755, owner: (0, 0), mtime: 1, attributes: None }
    };
    let all = [
        made("first", Form::Fifo),
        made("huge", Form::Crowd(34_000, 6)),
        made("huge/sub", Form::Directory),
        made("huge/sub/a", Form::Fifo),
        made("huge/sub/b", Form::HardLink(0)),
        made("huge/z", Form::HardLink(0)),
    ];
    make(&tree, &all);
    judge(dir.path(), None, 1);
}

/// Mounts a tmpfs on `directory` for this thread, until the result is dropped. It makes many files faster than a disk.
fn in_memory(directory: &Path) -> impl Drop {
    crate::tree::own_mounts().unwrap();
    mount(Some("test"), directory, Some("tmpfs"), MsFlags::empty(), None::<&str>).unwrap();
    std::mem::DropGuard::new(directory, |directory| umount2(directory, MntFlags::MNT_DETACH).unwrap())
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 48,
        max_shrink_iters: 200,
        failure_persistence: Some(Box::new(proptest::test_runner::FileFailurePersistence::WithSource("regressions"))),
        ..ProptestConfig::default()
    })]

    #[test]
    fn an_unpacked_image_equals_the_tree_of_its_tar(
        all in prop::collection::vec(made(), 0..40),
        format in prop::sample::select(vec!["--format=gnu", "--format=pax", "--format=posix"]),
        sparse in any::<bool>(),
        is_tar in prop::bool::weighted(0.7),
        order in any::<u64>(),
    ) {
        // Owners and devices need root, as the lab does.
        if !netlab::ready_or_skip().unwrap() {
            return Ok(());
        }
        let dir = TempDir::new().unwrap();
        fs::create_dir(dir.path().join("tree")).unwrap();
        make(&dir.path().join("tree"), &all);
        let mut options = vec![format];
        // Only pax headers hold attributes.
        options.extend((format != "--format=gnu").then_some(ATTRIBUTES));
        options.extend(sparse.then_some("-S"));
        judge(dir.path(), is_tar.then_some(&options), order);
    }
}
