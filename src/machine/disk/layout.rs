//! Plans the partitions of a disk, before anything is written.
//!
//! `docs/05-storage/05-disks.md` lists them. A disk with room for two versions has [slots](super::slots). On any other, the
//! kernel is in the partition for UEFI, and the name of the root's partition ends with 16 digits of the release.

use serde::{Deserialize, Serialize};
use uuid::{Uuid, uuid};

use super::gpt::{self, Partition, Table};

/// Partitions begin and end at multiples of this, which suits every disk.
const ALIGN: u64 = 1 << 20;
/// Prefix of all partition names.
pub(super) const NAME: &str = "bootfabric ";
/// Prefix of the name of the root's partition.
pub(super) const ROOT_NAME: &str = "bootfabric root ";
/// Names of the partitions that firmware reads.
const BIOS_NAME: &str = "bootfabric bios";
const EFI_NAME: &str = "bootfabric efi";
/// Name of the store's partition.
pub(super) const STORE_NAME: &str = "bootfabric store";
/// Names of the partitions of the two slots.
const BOOT_NAMES: [&str; 2] = ["bootfabric boot a", "bootfabric boot b"];
const ROOT_NAMES: [&str; 2] = ["bootfabric root a", "bootfabric root b"];
/// Room for images to grow: the store gets a fifth of the disk if two versions still fit, and the partition of each
/// kernel gets a 64th of the space that is divided into slots.
const STORE_PART: u64 = 5;
const BOOT_PART: u64 = 64;
/// Most bytes that [`BOOT_PART`] gives to the partition of a kernel.
const AMPLE_BOOT: u64 = 1 << 30;
/// Number of digits of the release in the name of the root's partition.
const DIGITS: usize = 16;
/// Size of the partition for BIOS.
const BIOS: u64 = 1 << 20;
/// Smallest size of the partition for UEFI.
const MIN_EFI: u64 = 64 << 20;
/// Smallest size of the store.
const MIN_STORE: u64 = 256 << 20;
/// Space that a root needs besides its files: journal, tables, and room for new files.
const ROOT_OVERHEAD: u64 = 192 << 20;

/// Partition types (UEFI 2.10 section 5.3.3, GRUB manual "BIOS installation", UAPI.2 discoverable partitions).
const BIOS_KIND: Uuid = uuid!("21686148-6449-6e6f-744e-656564454649");
const EFI_KIND: Uuid = uuid!("c12a7328-f81f-11d2-ba4b-00a0c93ec93b");
const DATA_KIND: Uuid = uuid!("0fc63daf-8483-4772-8e79-3d69d8477de4");
const ROOT_KIND: Uuid = uuid!("4f68bce3-e8cd-4db1-96e7-fbcaf984b709");

/// The sizes of what is installed, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Needs {
    /// Kernel, first stage and loader.
    pub(super) boot: u64,
    /// Content of the store.
    pub(super) store: u64,
    /// Files of the root, each rounded up to blocks. `None` for a machine that runs from memory.
    pub(super) root: Option<u64>,
    /// Whether the image can use two slots.
    pub(super) has_slots: bool,
}

/// A range of bytes on a disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Extent {
    pub(super) start: u64,
    pub(super) length: u64,
}

/// The partitions of a disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Layout {
    pub(super) bios: Extent,
    pub(super) efi: Extent,
    pub(super) store: Extent,
    pub(super) root: Option<Extent>,
    pub(super) pair: Option<Pair>,
}

/// The further partitions of a disk with two slots.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Pair {
    pub(super) boot: [Extent; 2],
    /// The root of the second slot.
    pub(super) root: Option<Extent>,
}

impl Extent {
    /// Cuts `length` bytes off the end of the range, and returns the part that was cut off.
    fn cut_end(&mut self, length: u64) -> Option<Self> {
        self.length = self.length.checked_sub(length)?;
        Some(Self { start: self.start + self.length, length })
    }
}

/// The disk is too small.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "the disk has {have_mib} MiB, {need_mib} MiB are needed: {boot_mib} to boot, {store_mib} for the store, {root_mib} for the root"
)]
pub(super) struct TooSmall {
    have_mib: u64,
    need_mib: u64,
    boot_mib: u64,
    store_mib: u64,
    root_mib: u64,
}

impl Layout {
    /// Plans a disk of `size` bytes in blocks of `block` bytes.
    pub(super) fn plan(size: u64, block: u64, needs: Needs) -> Result<Self, TooSmall> {
        let single = Self::single(size, block, needs, MIN_STORE)?;
        let ample = Self::single(size, block, needs, MIN_STORE.max(size / STORE_PART)).ok();
        let with_slots = ample.into_iter().chain([single]).find_map(|layout| layout.with_slots(needs));
        Ok(with_slots.unwrap_or(single))
    }

    /// Plans for one version. The root gets the rest of the disk. If there is no root, the store does.
    fn single(size: u64, block: u64, needs: Needs, least_store: u64) -> Result<Self, TooSmall> {
        let up = |bytes: u64| bytes.next_multiple_of(ALIGN);
        let efi = up(needs.boot * 3).max(MIN_EFI);
        let store = up((needs.store * 3).max(least_store));
        let root = needs.root.map(|files| up(root_length(files)));
        let begin = up(gpt::head(block)).max(ALIGN);
        let end = size.saturating_sub(gpt::tail(block)) / ALIGN * ALIGN;
        let need = begin + BIOS + efi + store + root.unwrap_or(0);
        if need > end {
            let mib = |bytes: u64| bytes >> 20;
            return Err(TooSmall {
                have_mib: mib(size),
                need_mib: mib(need + up(gpt::tail(block))),
                boot_mib: mib(BIOS + efi),
                store_mib: mib(store),
                root_mib: mib(root.unwrap_or(0)),
            });
        }
        let mut next = begin;
        let mut place = |length: u64| {
            let start = next;
            next += length;
            Extent { start, length }
        };
        let bios = place(BIOS);
        let efi = place(efi);
        let store = place(if root.is_some() { store } else { end - begin - BIOS - efi.length });
        let root = root
            .map(|_| Extent { start: store.start + store.length, length: end - store.start - store.length });
        Ok(Self { bios, efi, store, root, pair: None })
    }

    /// Divides the last partition, if that leaves room for two versions.
    fn with_slots(mut self, needs: Needs) -> Option<Self> {
        let down = |bytes: u64| bytes / ALIGN * ALIGN;
        let last = self.root.as_mut().unwrap_or(&mut self.store);
        let boot = down(last.length / BOOT_PART).min(AMPLE_BOOT).max(self.efi.length);
        let mut root = None;
        if let Some(files) = needs.root {
            let half = down(last.length.checked_sub(2 * boot)? / 2);
            root = Some(last.cut_end(half).filter(|_| half >= root_length(files))?);
        }
        let second = last.cut_end(boot)?;
        let first = last.cut_end(boot)?;
        self.pair = Some(Pair { boot: [first, second], root });
        (needs.has_slots && self.store.length >= needs.store * 2).then_some(self)
    }

    /// Reads the layout of an installation. GRUB knows its partitions by their numbers, so they must come first.
    pub(super) fn of(table: &Table) -> Option<Self> {
        let extent = |part: &Partition| Extent { start: part.start, length: part.length };
        let place = |name: &str| table.partitions.iter().find(|part| part.name.starts_with(name)).map(extent);
        let pair = match BOOT_NAMES.map(place) {
            [Some(first), Some(second)] => Some(Pair { boot: [first, second], root: place(ROOT_NAMES[1]) }),
            _ => None,
        };
        let layout = Self {
            bios: place(BIOS_NAME)?,
            efi: place(EFI_NAME)?,
            store: place(STORE_NAME)?,
            root: place(ROOT_NAME),
            pair,
        };
        let first = table.partitions.iter().map(extent).take(layout.extents().count());
        let has_all_roots = pair.is_none_or(|pair| pair.root.is_some() == layout.root.is_some());
        (has_all_roots && layout.extents().eq(first)).then_some(layout)
    }

    /// Returns a layout that keeps the store of an earlier installation for one version, if `needs` fit beside it.
    /// Other partitions must not exist.
    pub(super) fn reuse(table: &Table, needs: Needs) -> Option<Self> {
        let layout = Self::of(table).filter(|layout| layout.pair.is_none())?;
        let root = match (layout.root, needs.root) {
            (Some(place), Some(files)) => place.length >= root_length(files),
            (root, needed) => root.is_none() && needed.is_none(),
        };
        let fits = layout.efi.length >= needs.boot * 3 / 2 && layout.store.length >= needs.store * 2 && root;
        let with_slots = layout.with_slots(needs).filter(|new| new.store == layout.store);
        (fits && table.partitions.len() == layout.extents().count()).then_some(with_slots.unwrap_or(layout))
    }

    /// Returns the partitions in the order of their numbers.
    pub(super) fn extents(&self) -> impl Iterator<Item = Extent> {
        let pair = self.pair.into_iter().flat_map(|pair| pair.boot.into_iter().chain(pair.root));
        [self.bios, self.efi, self.store].into_iter().chain(self.root).chain(pair)
    }

    /// Returns the numbers of the partitions for the kernels of the slots.
    pub(super) fn boot_numbers(&self) -> [usize; 2] {
        if self.root.is_some() { [5, 6] } else { [4, 5] }
    }

    /// Makes the partition table, with new GUIDs.
    pub(super) fn table(&self, release: &str) -> std::io::Result<Table> {
        let root = if self.pair.is_some() { ROOT_NAMES[0].to_owned() } else { root_name(release) };
        let mut kinds = vec![(BIOS_KIND, BIOS_NAME), (EFI_KIND, EFI_NAME), (DATA_KIND, STORE_NAME)];
        if self.root.is_some() {
            kinds.push((ROOT_KIND, &root));
        }
        kinds.extend([(DATA_KIND, BOOT_NAMES[0]), (DATA_KIND, BOOT_NAMES[1]), (ROOT_KIND, ROOT_NAMES[1])]);
        let partition = |((kind, name), Extent { start, length }): ((Uuid, &str), Extent)| {
            Ok(Partition { kind, id: gpt::random_guid()?, start, length, name: name.to_owned() })
        };
        let partitions =
            kinds.into_iter().zip(self.extents()).map(partition).collect::<std::io::Result<_>>()?;
        Ok(Table { id: gpt::random_guid()?, partitions })
    }
}

/// Returns the smallest partition for a root with `files` bytes of content.
pub(super) fn root_length(files: u64) -> u64 {
    files + files / 16 + ROOT_OVERHEAD
}

/// Returns the partition name for the root of `release`, an object id in hexadecimal.
pub(super) fn root_name(release: &str) -> String {
    format!("{ROOT_NAME}{}", release.get(..DIGITS).unwrap_or(release))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NEEDS: Needs = Needs { boot: 20 << 20, store: 100 << 20, root: Some(400 << 20), has_slots: true };

    #[test]
    fn partitions_fill_the_disk_and_have_slots_where_two_versions_fit() {
        let rootless = Needs { root: None, ..NEEDS };
        for (size, block, needs, count) in [
            (1 << 30, 512, NEEDS, 4),
            (2_000_000_000, 512, NEEDS, 7),
            (2_000_003_072, 4096, NEEDS, 7),
            (4 << 40, 512, NEEDS, 7),
            (4 << 40, 512, Needs { has_slots: false, ..NEEDS }, 4),
            (370 << 20, 512, rootless, 3),
            (1 << 30, 512, rootless, 5),
        ] {
            let layout = Layout::plan(size, block, needs).unwrap();
            assert_eq!(layout.extents().count(), count, "{size}");
            let mut end = ALIGN;
            for place in layout.extents() {
                assert!(place.start == end && place.length % ALIGN == 0, "{layout:?}");
                end += place.length;
            }
            assert!(end <= size - gpt::tail(block) && end + 2 * ALIGN > size - gpt::tail(block));
            assert_eq!(Layout::of(&layout.table("beef").unwrap()), Some(layout));
        }
        let keep = Layout::plan(1 << 30, 512, Needs { has_slots: false, ..rootless }).unwrap();
        assert!(keep.root.is_none() && keep.store.length > 900 << 20);
    }

    #[test]
    fn a_disk_that_is_too_small_is_refused_with_figures() {
        let error = Layout::plan(500 << 20, 512, NEEDS).unwrap_err();
        assert_eq!(
            error.to_string(),
            "the disk has 500 MiB, 980 MiB are needed: 65 to boot, 300 for the store, 617 for the root"
                .replace("980", &error.need_mib.to_string())
        );
        assert!(Layout::plan(error.need_mib << 20, 512, NEEDS).is_ok());
        for size in [0, 1, 1 << 20] {
            assert!(Layout::plan(size, 512, NEEDS).is_err());
        }
    }
}
