//! Recognises files that people bring in place of a root or a kernel, and says how to use each.

use std::io::Read;
use std::path::Path;

use linux::archive::Unpacked;

/// How many bytes of a file are needed to recognise all formats. The magic number of an ISO file has the highest offset.
pub(crate) const HEAD: u64 = 0x8006;

const DISK: &str = "take its root out with `guestfish --ro -a FILE -i tar-out / root.tar xattrs:true selinux:true numericowner:true`, \
    and give that to `bootfabric image build`";

/// A format: the offset of its magic number ("mark"), the magic number, the format's name, and the advice for the operator.
type Format = (usize, &'static [u8], &'static str, &'static str);

/// Formats that nothing here can use as they are.
const CONTAINERS: [Format; 7] = [
    (
        0x8001,
        b"CD001",
        "an ISO image",
        "unpack it with `bsdtar -xf FILE`, and give its kernel, initrd and live root to `bootfabric image add` \
         (docs/02-images/08-third-party.md)",
    ),
    (0, b"QFI\xfb", "a qcow2 disk image", DISK),
    (0, b"KDMV", "a VMDK disk image", DISK),
    (
        32,
        b"SIF_MAGIC",
        "a SIF container",
        "unpack it with `apptainer build --sandbox DIR FILE`, and give the directory to `bootfabric image build`",
    ),
    (
        0,
        b"hsqs",
        "a squashfs",
        "convert it with `sqfs2tar FILE >root.tar` for `bootfabric image build`, or serve it as a live root with \
         `bootfabric image add --file`",
    ),
    (0, b"XFSB", "an XFS image", MOUNT),
    (0, b"PK\x03\x04", "a ZIP archive", "unpack it with `unzip FILE`"),
];
const MOUNT: &str =
    "mount it with `mount -o loop,ro FILE DIR`, and give the directory to `bootfabric image build`";

/// Further formats that are no root. Some marks are short, so the order matters.
const OTHERS: [Format; 6] = [
    (0, b"MZ", "an EFI program", "boot it with `bootfabric image add --efi`"),
    (0, b"#!ipxe", "an iPXE script", "boot it with `bootfabric image add --script`"),
    (
        0,
        b"07070",
        "an initrd (cpio)",
        "boot it with `bootfabric image add --initrd`, or unpack it with `cpio -i`",
    ),
    (0x200, b"EFI PART", "a disk image", DISK),
    (0x438, b"\x53\xef", "an ext4 image", MOUNT),
    (0x1fe, b"\x55\xaa", "a disk image", DISK),
];

/// Whether `head` has `mark` at the offset `at`.
fn has(head: &[u8], at: usize, mark: &[u8]) -> bool {
    head.get(at..).is_some_and(|rest| rest.starts_with(mark))
}

fn refuse(formats: &[Format], path: &Path, head: &[u8]) -> anyhow::Result<()> {
    match formats.iter().find(|(at, mark, ..)| has(head, *at, mark)) {
        Some((.., name, remedy)) => anyhow::bail!("`{}` is {name}: {remedy}", path.display()),
        None => Ok(()),
    }
}

/// Refuses a file that begins with `head` if it is a disk, a filesystem or a container.
pub(crate) fn refuse_container(path: &Path, head: &[u8]) -> anyhow::Result<()> {
    refuse(&CONTAINERS, path, head)
}

/// Returns an error that names the real format of a file that could not be read as the tar of a root.
/// Returns `Ok` for a tar or an unknown format. The file may be compressed.
pub(crate) fn refuse_as_root(path: &Path) -> anyhow::Result<()> {
    let mut head = Vec::new();
    if let Some(Ok(file)) = path.is_file().then(|| Unpacked::open(path)) {
        // What was read before an error still counts.
        let _ = file.take(HEAD).read_to_end(&mut head);
    }
    if has(&head, 257, b"ustar") {
        return Ok(());
    }
    refuse_container(path, &head)?;
    anyhow::ensure!(
        crate::kernel::Format::of(&head).is_none(),
        "`{}` is a kernel: name it with --kernel beside a root, or boot it as it is with `bootfabric image add`",
        path.display()
    );
    refuse(&OTHERS, path, &head)
}
