//! Finds the signatures of filesystems, volumes and RAID members at the ends of a disk or partition. Does no I/O.
//!
//! The places are those that libblkid reads (util-linux, `libblkid/src/superblocks/`). Of the formats that begin in the
//! first block, only the common ones are listed: they overwrite what was there, so they are noticed without a name.

use linux::little_endian::{u32_at, u64_at};

/// Bytes at the start that can hold a signature. The last is the second header of LUKS 2, at 4 MiB.
pub(super) const HEAD: u64 = (4 << 20) + BLOCK;
/// Bytes at the end that can hold a signature. The first is that of Promise RAID, 3,087 sectors before the end.
pub(super) const TAIL: u64 = 2 << 20;
/// Size of the usual superblock.
pub(super) const BLOCK: u64 = 4096;
const SECTOR: u64 = 512;

pub(super) const EXT: &str = "an ext filesystem";
pub(super) const XFS: &str = "an xfs filesystem";
pub(super) const SWAP: &str = "swap space";
const RAID: &str = "a RAID member";
const LUKS: &str = "a LUKS volume";
const MD_MAGIC: u32 = 0xa92b_4efc;

/// Signatures at the start: offset, bytes, description.
pub(super) const AT_START: [(u64, &[u8], &str); 29] = [
    (512, b"EFI PART", "a GPT partition table"),
    (4096, b"EFI PART", "a GPT partition table"),
    (1080, b"\x53\xef", EXT),
    (0x1_0040, b"_BHRfS_M", "a btrfs filesystem"),
    (0, b"XFSB", XFS),
    (0, b"LUKS\xba\xbe", LUKS),
    (512, b"LABELONE", "an LVM volume"),
    (4096, &MD_MAGIC.to_le_bytes(), RAID),
    // At the end of the first page, whatever its size.
    (4086, b"SWAPSPACE2", SWAP),
    ((16 << 10) - 10, b"SWAPSPACE2", SWAP),
    ((64 << 10) - 10, b"SWAPSPACE2", SWAP),
    (3, b"NTFS    ", "an NTFS filesystem"),
    (0, b"hsqs", "a squashfs"),
    (0x8001, b"CD001", "an ISO 9660 filesystem"),
    (0, b"bluestore block device", "a Ceph volume"),
    (4120, b"\xc6\x85\x73\xf6\x4e\x1a\x45\xca\x82\x65\xf5\x7f\x48\xba\x6d\x81", "a bcache volume"),
    // The name of the first value in the label.
    (0x4014, b"\0\0\0\x07version", "a ZFS member"),
    (0x2000, b"OCFSV2", "an OCFS2 filesystem"),
    (0x8000, b"JFS1", "a JFS filesystem"),
    (0x8001, b"BEA01", "a UDF filesystem"),
    (0x1_0000, b"\x01\x16\x19\x70", "a GFS filesystem"),
    (0x1_0000, b"ReIsEr4", "a Reiser filesystem"),
    (0x1_0034, b"ReIsEr", "a Reiser filesystem"),
    (0x255c, b"\x54\x19\x01\x00", "a UFS filesystem"),
    (0x1_055c, b"\x19\x01\x54\x19", "a UFS filesystem"),
    (4640, b"\xf0\x16\x78\x5a", RAID),
    (1 << 20, b"\x0d\xd0\x01\xc0", "a VMFS volume"),
    (2 << 20, b"\x5e\xf1\xab\x2f", "a VMFS filesystem"),
    (510, b"\x55\xaa", "a partition table or boot sector"),
];

/// Signatures at the end: bytes before the end, bytes, description.
const AT_END: [(u64, &[u8], &str); 5] = [
    (2 * SECTOR, b"Intel Raid ISM Cfg Sig. ", RAID),
    (2 * BLOCK, b"Intel Raid ISM Cfg Sig. ", RAID),
    (BLOCK - 60, b"\x83\x74\x02\x6b", "a DRBD volume"),
    (BLOCK - 60, b"\x83\x74\x02\x6c", "a DRBD volume"),
    (BLOCK - 60, b"\x83\x74\x02\x6d", "a DRBD volume"),
];

/// The places of Promise RAID, in sectors before the end.
const PROMISE: [u64; 13] = [16, 63, 255, 256, 399, 591, 675, 735, 911, 951, 974, 991, 3087];

/// The first and the last bytes of a disk or partition of `size` bytes. Either may be short, or empty.
#[derive(Debug)]
pub(super) struct Ends {
    pub(super) head: Vec<u8>,
    pub(super) tail: Vec<u8>,
    pub(super) size: u64,
}

/// A signature.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Signature {
    pub(super) at: u64,
    pub(super) what: &'static str,
    pub(super) confidence: Confidence,
}

/// How reliable a signature is if it lies where the content of a file could be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Confidence {
    /// Too little for libblkid: two bytes, or only a part of what it checks.
    Hint,
    /// The right bytes in the right place.
    Match,
    /// The signature also records that place, or the size of this device. A copy from another device would not.
    Proof,
}

impl Ends {
    /// Returns the known bytes from `at` on, at most a [`BLOCK`].
    pub(super) fn block(&self, at: u64) -> &[u8] {
        let tail_at = self.size.saturating_sub(self.tail.len() as u64);
        let (bytes, at) = at.checked_sub(tail_at).map_or((&self.head, at), |at| (&self.tail, at));
        let rest = usize::try_from(at).ok().and_then(|at| bytes.get(at..)).unwrap_or_default();
        rest.get(..BLOCK as usize).unwrap_or(rest)
    }

    /// Returns all signatures. Those of RAID come first, because a member may show the start of its array too.
    pub(super) fn signatures(&self) -> Vec<Signature> {
        let before_end = |bytes: u64| (self.size / SECTOR * SECTOR).checked_sub(bytes);
        let promise = PROMISE.map(|sectors| (sectors * SECTOR, b"Promise Technology, Inc.".as_slice(), RAID));
        let at_end = AT_END.into_iter().chain(promise);
        let at_end = at_end.filter_map(|(distance, magic, what)| Some((before_end(distance)?, magic, what)));
        let plain = at_end.chain(AT_START).filter(|(at, magic, _)| self.block(*at).starts_with(magic));
        let plain = plain.map(|(at, magic, what)| {
            let is_hint = magic.len() < 4 || magic == MD_MAGIC.to_le_bytes();
            Signature { at, what, confidence: if is_hint { Confidence::Hint } else { Confidence::Match } }
        });
        let aligned = |unit: u64, units: u64| (self.size / unit).checked_sub(units).map(|start| start * unit);
        let md = [Some(0), Some(BLOCK), aligned(BLOCK, 2)].into_iter().flatten().filter_map(|at| self.md(at));
        let old_md = aligned(64 << 10, 1).and_then(|at| self.old_md(at));
        let ddf = [1, 257].into_iter().filter_map(|sectors| self.ddf(aligned(SECTOR, sectors)?));
        let luks = (14..=22).filter_map(|power| self.second_luks_header(1 << power));
        md.chain(old_md).chain(ddf).chain(plain).chain(luks).collect()
    }

    /// Recognises md's metadata 1.0 to 1.2 (`struct mdp_superblock_1` in linux/raid/md_p.h).
    fn md(&self, at: u64) -> Option<Signature> {
        let block = self.block(at);
        let magic = u32_at(block, 0)?;
        let version = u32_at(block, 4)?;
        let sector = u64_at(block, 144)?;
        (magic == MD_MAGIC && version == 1 && sector == at / SECTOR).then_some(Signature {
            at,
            what: RAID,
            confidence: Confidence::Proof,
        })
    }

    /// Recognises md's metadata 0.90 (`mdp_super_t`), which has the byte order of the machine that wrote it.
    fn old_md(&self, at: u64) -> Option<Signature> {
        let block = self.block(at);
        let is_swapped = u32_at(block, 0)? != MD_MAGIC;
        let word = |number: usize| {
            u32_at(block, 4 * number).map(|word| if is_swapped { word.swap_bytes() } else { word })
        };
        let used = u64::from(word(8)?) << 10;
        // RAID 0 records no size. Other levels use all of their smallest member, in whole chunks.
        let fits = used == 0 || used >= at - at / 8;
        let confidence = if fits && word(2)? >= 90 { Confidence::Proof } else { Confidence::Match };
        (word(0)? == MD_MAGIC && word(1)? == 0 && used <= at).then_some(Signature {
            at,
            what: RAID,
            confidence,
        })
    }

    /// Recognises the anchor of SNIA's DDF. It names the sector of the primary header, which is near the end too.
    fn ddf(&self, at: u64) -> Option<Signature> {
        let block = self.block(at);
        let primary = match block.first_chunk()? {
            b"\xde\x11\xde\x11" => u64_at(block, 96)?.swap_bytes(),
            b"\x11\xde\x11\xde" => u64_at(block, 96)?,
            _ => return None,
        };
        let distance = at.checked_sub(primary.checked_mul(SECTOR)?)?;
        let confidence =
            if primary > 0 && distance <= 64 << 20 { Confidence::Proof } else { Confidence::Match };
        Some(Signature { at, what: RAID, confidence })
    }

    /// Recognises the second header of LUKS 2, which records its offset.
    fn second_luks_header(&self, at: u64) -> Option<Signature> {
        let block = self.block(at);
        (block.starts_with(b"SKUL\xba\xbe") && u64_at(block, 256)?.swap_bytes() == at).then_some(Signature {
            at,
            what: LUKS,
            confidence: Confidence::Match,
        })
    }
}

impl Signature {
    /// Whether the signature cannot be the content of a file. `files` is the offset at which file data can begin.
    pub(super) fn is_certain(&self, files: u64) -> bool {
        match self.confidence {
            // The first block has numbers that can look like a signature of two bytes.
            Confidence::Hint => (BLOCK..files).contains(&self.at),
            Confidence::Match => self.at < files,
            Confidence::Proof => true,
        }
    }
}
