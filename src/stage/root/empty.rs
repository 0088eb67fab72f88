//! Makes empty filesystems without `mkfs`, which the first stage does not contain.
//!
//! Each `.zst` file holds the blocks that `mkfs` wrote to a small device, except all-zero ones. Writing them to an
//! empty device recreates the filesystem, which the kernel then grows to the size of the device. `tests::make`
//! regenerates the files.
//!
//! Kernels since 4.16 support all features used.
//!
//! A block must fill a page. zram changes a part of a page by reading and rewriting all of it without a lock, so two
//! processors that write neighbouring blocks could undo each other's change (`zram_bvec_write_partial` in Linux).

use std::fs::{File, OpenOptions};
use std::io::{self, Read};
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::path::Path;

/// Bytes of a block in the `.zst` files, and of the smallest page.
const BLOCK: usize = 4096;

/// Size of a record: the block's number, little-endian, and the block.
const RECORD: usize = 4 + BLOCK;

/// An empty filesystem.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum EmptyFilesystem {
    /// Two groups of 64 MiB, a log of 16 MiB, no limit on inodes.
    Xfs,
    /// One group of up to 32,768 blocks, an inode for each block, no journal.
    Ext4,
    /// Like [`Self::Ext4`], with blocks of 16 KiB.
    Ext4Of16K,
    /// Like [`Self::Ext4`], with blocks of 64 KiB.
    Ext4Of64K,
}

impl EmptyFilesystem {
    /// Returns the ext4 for a kernel whose pages have `page` bytes.
    pub(super) fn ext4(page: u64) -> Self {
        [Self::Ext4Of16K, Self::Ext4Of64K]
            .into_iter()
            .find(|filesystem| filesystem.block_size() == page)
            .unwrap_or(Self::Ext4)
    }

    /// Returns the bytes of its blocks.
    pub(super) fn block_size(self) -> u64 {
        match self {
            Self::Xfs | Self::Ext4 => BLOCK as u64,
            Self::Ext4Of16K => 16 << 10,
            Self::Ext4Of64K => 64 << 10,
        }
    }

    /// Returns the filesystem's name, which is also that of its kernel module.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Xfs => "xfs",
            _ => "ext4",
        }
    }

    /// Returns the minimum device size in bytes.
    pub(super) fn min_size(self) -> u64 {
        match self {
            Self::Xfs => 128 << 20,
            _ => 64 << 20,
        }
    }

    fn packed(self) -> &'static [u8] {
        match self {
            Self::Xfs => include_bytes!("empty-xfs.zst"),
            Self::Ext4 => include_bytes!("empty-ext4.zst"),
            Self::Ext4Of16K => include_bytes!("empty-ext4-16k.zst"),
            Self::Ext4Of64K => include_bytes!("empty-ext4-64k.zst"),
        }
    }

    /// Writes the filesystem to the device `node`, which must be empty.
    pub(super) fn write(self, node: &Path) -> io::Result<()> {
        let device = OpenOptions::new().write(true).open(node)?;
        self.for_each_block(|number, block| device.write_all_at(block, u64::from(number) * BLOCK as u64))
    }

    fn for_each_block(self, mut take: impl FnMut(u32, &[u8]) -> io::Result<()>) -> io::Result<()> {
        let mut blocks = zstd::Decoder::with_buffer(self.packed())?;
        let mut record = [0; RECORD];
        loop {
            match blocks.read_exact(&mut record) {
                Ok(()) => {}
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(()),
                Err(error) => return Err(error),
            }
            let (number, block) = record.split_first_chunk().ok_or(io::ErrorKind::InvalidData)?;
            take(u32::from_le_bytes(*number), block)?;
        }
    }

    /// Grows the filesystem to `bytes`, while it is mounted on `target`.
    pub(super) fn grow(self, target: &Path, bytes: u64) -> io::Result<()> {
        let blocks = bytes / self.block_size();
        if bytes <= self.min_size() {
            return Ok(());
        }
        let directory = File::open(target)?;
        match self {
            Self::Xfs => grow_xfs(&directory, blocks),
            _ => grow_ext4(&directory, blocks),
        }
    }
}

/// `struct xfs_growfs_data` of linux/fs/xfs/libxfs/xfs_fs.h.
#[repr(C)]
struct XfsGrowth {
    blocks: u64,
    /// Share of the space that inodes may take, in percent; 0 for no limit.
    inode_percent: u32,
}

nix::ioctl_write_ptr!(
    /// Grows the data section of a mounted XFS.
    xfs_grow_data,
    b'X',
    110,
    XfsGrowth
);
nix::ioctl_write_ptr!(
    /// Grows a mounted ext4 to a number of blocks.
    ext4_resize,
    b'f',
    16,
    u64
);

#[expect(unsafe_code, reason = "an ioctl of the filesystem")]
fn grow_xfs(directory: &File, blocks: u64) -> io::Result<()> {
    let growth = XfsGrowth { blocks, inode_percent: 0 };
    // SAFETY: `growth` has the layout of the kernel's structure, lives through the call and is only read.
    unsafe { xfs_grow_data(directory.as_raw_fd(), &raw const growth) }?;
    Ok(())
}

#[expect(unsafe_code, reason = "an ioctl of the filesystem")]
fn grow_ext4(directory: &File, blocks: u64) -> io::Result<()> {
    // SAFETY: the kernel reads one number, which lives through the call.
    unsafe { ext4_resize(directory.as_raw_fd(), &raw const blocks) }?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    /// Reads block `wanted` of an empty filesystem.
    fn block(empty: EmptyFilesystem, wanted: u32) -> Option<Vec<u8>> {
        let mut found = None;
        let look = |number, block: &[u8]| {
            found = (number == wanted).then(|| block.to_vec()).or(found.take());
            Ok(())
        };
        empty.for_each_block(look).unwrap();
        found
    }

    #[test]
    fn the_superblocks_have_the_expected_sizes() {
        assert_eq!(size_of::<XfsGrowth>(), 16);
        let xfs = block(EmptyFilesystem::Xfs, 0).unwrap();
        assert_eq!(&xfs[..4], b"XFSB");
        let number = |at: usize| u32::from_be_bytes(xfs[at..at + 4].try_into().unwrap());
        assert_eq!(number(4), 4096, "bytes of a block");
        assert_eq!(u64::from(number(12)) * 4096, EmptyFilesystem::Xfs.min_size());
        let ext4 = block(EmptyFilesystem::Ext4, 0).unwrap();
        let number = |at: usize| u32::from_le_bytes(ext4[1024 + at..1024 + at + 4].try_into().unwrap());
        assert_eq!(ext4[1024 + 56..1024 + 58], [0x53, 0xef], "magic");
        assert_eq!((u64::from(number(4)) * 4096, number(24)), (EmptyFilesystem::Ext4.min_size(), 2));
        assert_eq!(number(32), number(40), "an inode for each block of a group");
    }

    #[test]
    fn all_blocks_lie_within_the_smallest_device() {
        for empty in [EmptyFilesystem::Xfs, EmptyFilesystem::Ext4] {
            let mut count = 0;
            let check = |number, block: &[u8]| {
                count += 1;
                assert!(u64::from(number) * 4096 < empty.min_size());
                assert!(block.iter().any(|byte| *byte != 0));
                Ok(())
            };
            empty.for_each_block(check).unwrap();
            assert!((5..200).contains(&count), "{empty:?}: {count}");
        }
    }

    #[test]
    fn e2fsck_accepts_the_ext4_of_each_page_size_after_it_has_grown() {
        for page in [4096, 16_384, 65_536] {
            let empty = EmptyFilesystem::ext4(page);
            let file = tempfile::NamedTempFile::new().unwrap();
            assert_eq!(1024 << block(empty, 0).unwrap()[1024 + 24], page);
            file.as_file().set_len(5 << 30).unwrap();
            empty.write(file.path()).unwrap();
            for (program, option) in [("resize2fs", "-f"), ("e2fsck", "-fn")] {
                let output = Command::new(program).arg(option).arg(file.path()).output().unwrap();
                assert!(output.status.success(), "{page}: {output:?}");
            }
        }
    }

    #[test]
    #[ignore = "tool: makes the empty filesystems in the source again, with mkfs.xfs and mke2fs"]
    fn make() {
        let dir = tempfile::tempdir().unwrap();
        let all = [
            (EmptyFilesystem::Xfs, "xfs"),
            (EmptyFilesystem::Ext4, "ext4"),
            (EmptyFilesystem::Ext4Of16K, "ext4-16k"),
            (EmptyFilesystem::Ext4Of64K, "ext4-64k"),
        ];
        for (empty, name) in all {
            let ext4 = format!("{EXT4} -b {}", empty.block_size());
            let (program, options) =
                if empty == EmptyFilesystem::Xfs { ("mkfs.xfs", XFS) } else { ("mke2fs", &*ext4) };
            let image = dir.path().join(name);
            File::create(&image).unwrap().set_len(empty.min_size()).unwrap();
            let mut command = Command::new(program);
            command.args(options.split_whitespace()).arg(&image).env("E2FSPROGS_FAKE_TIME", "1");
            assert!(command.status().unwrap().success());
            let mut records = Vec::new();
            for (number, block) in (0_u32..).zip(std::fs::read(&image).unwrap().chunks(BLOCK)) {
                if block.iter().any(|byte| *byte != 0) {
                    records.extend(number.to_le_bytes());
                    records.extend(block);
                }
            }
            let packed = zstd::encode_all(records.as_slice(), 19).unwrap();
            let path = format!("{}/root/empty-{name}.zst", env!("CARGO_MANIFEST_DIR"));
            std::fs::write(path, packed).unwrap();
        }
    }

    const XFS: &str = "-q --unsupported -m uuid=626f6f74-6661-6272-6963-000000000001,crc=1,finobt=1,rmapbt=0,reflink=0 \
                       -m bigtime=0,inobtcount=0 -i sparse=1,nrext64=0 -n ftype=1 -d agcount=2 -l size=16m -s size=4096";
    const EXT4: &str = "-q -F -g 32768 -I 256 -N 32768 -m 0 -E resize=16777216,lazy_itable_init=0 -U 626f6f74-6661-6272-6963-000000000002 \
                        -O none,ext_attr,resize_inode,dir_index,filetype,extent,flex_bg,sparse_super,large_file,huge_file,dir_nlink,extra_isize";
}
