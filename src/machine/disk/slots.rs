//! Manages a disk with two slots (A/B): writes the next version beside the one that boots.
//!
//! A *slot* is a partition for kernel and first stage, and one for the root unless that stays in memory. The
//! [`State`] says which slot starts. The partition table and the chosen slot are never written, and the state names a
//! version only when all of it is on the disk. So a power cut at any moment leaves a system that starts.
//!
//! Two builds of a version that differ only in their program share one root, with all that the machine has written to it.
//! Such builds have the same *system*, a hash from `system_of`. The GRUB menu of a slot names its root.

mod own_files;
mod root;
mod state;

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use fabric::id::{Hash, ObjectId};
use fabric::store::{Store, StoreOptions};
use fabric::trust::{Release, SignedRelease, TrustRoot};
use model::builds::system_of;
use model::disk_name::DiskName;
use model::kernel_cmdline::installed::kept_words;
use model::paths::LOADER;
use serde::{Deserialize, Serialize};

use self::own_files::RetainedRoot;
pub use self::state::{Slot, SpareStart, State};
use super::check::{Installed, ext_on};
use super::device::{self, Disk};
use super::error::{cannot_read, cannot_write};
use super::fat::{self, Source};
use super::image::Image;
use super::layout::{Extent, Layout, Pair};
use super::loader::{self, Entry, Loader, SELECT};
use super::prepare::Prepared;
use super::probe::Content;
use super::{partitions, snapshot};

/// GRUB's configuration of a disk with slots.
pub(super) const SELECT_SCRIPT: &str = include_str!("slots/select.cfg");
/// The file in the partition for UEFI with the [`State`].
const STATE_FILE: &str = "boot/grubenv";
/// A copy of the state, for a damaged sector. A disk may lack it.
const STATE_COPY: &str = "boot/grubenv.bak";
/// The file with the [`Label`].
const LABEL_FILE: &str = "boot/label.txt";

/// A version cannot be put on this disk, however often that is tried.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Unfit(String);

/// The disk can be read, but a part of its installation makes no sense.
#[derive(Debug, thiserror::Error)]
#[error("the installation on {} is damaged: save its data, then erase it by a network boot with bootfabric.disk-wipe=yes", .0.display())]
pub struct Damaged(PathBuf);

/// What an installation records for all later versions.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Label {
    /// The fabric that has installed the disk.
    pub fabric: Option<TrustRoot>,
    /// The kernel arguments of `image install --cmdline`.
    pub arguments: String,
}

/// A version that is about to be written.
#[derive(Debug)]
pub struct Next<'a> {
    /// The id of its release.
    pub id: ObjectId,
    /// The release.
    pub release: &'a Release,
    /// The kernel command line that it would get from the network.
    pub line: &'a str,
    /// The directory of the store, which has its blobs.
    pub store: &'a Path,
    /// The node's state directory.
    pub state: &'a Path,
}

/// A disk with two slots.
#[derive(Debug, Clone)]
pub struct Slots {
    disk: PathBuf,
    block: u64,
    layout: Layout,
    /// What its installation has recorded.
    pub label: Label,
}

/// Checks that a disk with slots can start the first stage in this file, and that its node will choose between them.
///
/// # Errors
/// [`Unfit`], or if the file cannot be read.
pub fn check_first_stage(path: &Path) -> anyhow::Result<()> {
    let script = Path::new(LOADER.trim_start_matches('/')).join(SELECT);
    let mut has_script = false;
    crate::first_stage::each_entry(path, |name, _, _| {
        has_script |= name == script;
        Ok(())
    })?;
    ensure!(
        has_script,
        Unfit("this version is not for disks: build it again with `image build --disk`".into())
    );
    Ok(())
}

impl Slots {
    /// Reads the disk `name`. Returns `None` unless it has slots.
    ///
    /// # Errors
    /// If it is missing or cannot be read.
    pub fn on(name: &DiskName) -> anyhow::Result<Option<Self>> {
        let disk = Disk::read_only(name)?;
        let Content::Installed(table) = disk.content()? else { return Ok(None) };
        let Some(layout) = Layout::of(&table).filter(|layout| layout.pair.is_some()) else { return Ok(None) };
        let label = read(&disk.path, layout.efi, LABEL_FILE, |text| serde_json::from_str(text).ok())?;
        Ok(Some(Self { disk: disk.path, block: disk.block, layout, label }))
    }

    /// Reads the disk that has the directory `store`. Returns `None` unless it has slots.
    ///
    /// # Errors
    /// If it cannot be read.
    pub fn around(store: &Path) -> anyhow::Result<Option<Self>> {
        match device::disk_with(store) {
            Some(disk) => Self::on(&DiskName::Node(disk)),
            None => Ok(None),
        }
    }

    /// Writes the loader for UEFI and the first version to a disk that is being installed.
    pub(super) fn create(
        disk: &File,
        Prepared { layout, block, .. }: &Prepared,
        pair: Pair,
        loader: &Loader,
        label: &Label,
        release: ObjectId,
        entry: &Entry<'_>,
    ) -> io::Result<()> {
        let slots = layout.boot_numbers().map(Slot);
        write_boot(disk, pair.boot[0], *block, slots[0], release, entry)?;
        let state = State::new(slots, release).encode();
        let label = serde_json::to_vec(label)?;
        let files = [
            loader.for_uefi(),
            (loader::CONFIG, Source::Bytes(loader.select().unwrap_or_default())),
            (STATE_FILE, Source::Bytes(state.as_bytes())),
            (STATE_COPY, Source::Bytes(state.as_bytes())),
            (LABEL_FILE, Source::Bytes(&label)),
        ];
        fat::make(disk, layout.efi, *block, files)
    }

    /// Whether each slot has a root. Otherwise the machine runs from memory.
    #[must_use]
    pub fn has_roots(&self) -> bool {
        self.layout.root.is_some()
    }

    /// Whether the directory `root` is on this disk.
    #[must_use]
    pub fn holds(&self, root: &Path) -> bool {
        device::disk_with(root).as_ref() == Some(&self.disk)
    }

    /// Returns the filesystems that belong to `release`, if the disk has it.
    ///
    /// # Errors
    /// If the disk cannot be read.
    pub fn find(&self, release: ObjectId) -> anyhow::Result<Option<Installed>> {
        self.state()?.slot_of(release).map(|slot| self.filesystems(slot)).transpose()
    }

    /// Returns the UUID of the store's filesystem.
    ///
    /// # Errors
    /// If the disk cannot be read.
    pub fn store(&self) -> anyhow::Result<String> {
        self.uuid(self.layout.store)
    }

    /// Reads the state.
    ///
    /// # Errors
    /// If the disk cannot be read, or the state is damaged.
    pub fn state(&self) -> anyhow::Result<State> {
        self.state_in(STATE_FILE).or_else(|error| self.state_in(STATE_COPY).map_err(|_| error))
    }

    fn state_in(&self, file: &str) -> anyhow::Result<State> {
        read(&self.disk, self.layout.efi, file, State::decode)
    }

    fn lacks(&self, file: &str) -> bool {
        let text = File::open(&self.disk).and_then(|disk| fat::read(&disk, self.layout.efi, file));
        text.is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
    }

    /// Changes the state, and returns what the disk has afterwards. `directory` is the node's state directory.
    ///
    /// # Errors
    /// If the disk cannot be read or written to.
    pub fn update(&self, directory: &Path, change: impl FnOnce(&mut State)) -> anyhow::Result<State> {
        // Locks a file and not the disk, because udev skips the events of a locked disk.
        let file = File::create(directory.join("disk.lock")).with_context(cannot_write(directory))?;
        let _lock = lock_as_root(file)?;
        let mut new = self.state()?;
        change(&mut new);
        for file in [STATE_FILE, STATE_COPY] {
            let holds_it = || self.state_in(file).is_ok_and(|state| state == new);
            if holds_it() || file == STATE_COPY && self.lacks(file) {
                continue;
            }
            fat::overwrite(&self.writable()?, self.layout.efi, file, &new.encode())
                .with_context(cannot_write(&self.disk))?;
            ensure!(holds_it(), "{} does not hold what was written to it", self.disk.display());
        }
        Ok(new)
    }

    /// Writes a version into the spare slot, unless the disk already has it. The chosen slot remains the one that boots.
    ///
    /// # Errors
    /// [`Unfit`], or if the disk cannot be written to. The chosen version still starts.
    pub fn write(&self, next: &Next<'_>) -> anyhow::Result<Installed> {
        let mount_point = next.state.join("next-root");
        fs::create_dir_all(&mount_point).with_context(cannot_write(&mount_point))?;
        // The previous process of the node may still be writing.
        let _lock = lock_as_root(File::open(&mount_point)?)?;
        if let Some(installed) = self.find(next.id)? {
            return Ok(installed);
        }
        let image = Image::of(&next.id.to_string(), next.release);
        let blob = |id: &str| next.store.join("blobs").join(id);
        for id in [&image.kernel, &image.first_stage, &image.root] {
            snapshot::verify(&blob(id), id)?;
        }
        let state = self.state()?;
        let slot = state.spare;
        let boot = self.boot_place(slot)?;
        let system = Some(system_of(next.release));
        let mut systems = self.systems(state, next.store)?;
        let in_use = self.root_number(state.chosen)?;
        let number = if systems[in_use] == system { in_use } else { 1 - in_use };
        let place = self.roots().nth(number);
        let keeps_root = systems[number] == system;
        check_room("kernel", fat::room_for(next.release.kernel.size + next.release.first_stage.size), boot)?;
        let new_root = place.filter(|_| !keeps_root);
        let root =
            new_root.map(|place| root::Root::plan(&self.disk, place, &blob(&image.root))).transpose()?;
        // A root with no recorded system or release is unused or half written, so it has no files of users.
        if let Some(root) =
            root.as_ref().filter(|_| systems[number].is_some() || state.spare_release.is_some())
        {
            self.refuse_loss(&root.partition, in_use, &mount_point)?;
        }

        if !keeps_root {
            systems[number] = None;
        }
        let vacate = |state: &mut State| {
            state.vacate();
            state.systems = systems;
        };
        ensure!(
            self.update(next.state, vacate)?.spare == slot,
            "the disk's chosen version has changed meanwhile"
        );
        if let Some(root) = root {
            // Erases the slot's kernel before its root is overwritten: without a state, GRUB starts any slot that has a kernel.
            fat::make(&self.writable()?, boot, self.block, []).with_context(cannot_write(&self.disk))?;
            root.fill(&mount_point)?;
        }
        let installed = self.with_root(place)?;
        let entry = Entry {
            title: &image.title,
            line: &format!("{} {} {}", kept_words(next.line), self.label.arguments, installed.arguments()),
            kernel: &blob(&image.kernel),
            first_stage: &blob(&image.first_stage),
        };
        write_boot(&self.writable()?, boot, self.block, slot, next.id, &entry)
            .with_context(cannot_write(&self.disk))?;
        self.update(next.state, |state| {
            state.spare_release = Some(next.id);
            state.systems[number] = system;
        })?;
        Ok(installed)
    }

    /// Refuses to overwrite the root on `partition` if it has files of users that the remaining root, number `in_use`, lacks.
    fn refuse_loss(&self, partition: &Path, in_use: usize, mount_point: &Path) -> anyhow::Result<()> {
        if self.holds(Path::new("/")) {
            return own_files::refuse_loss(partition, &RetainedRoot::Running, mount_point);
        }
        let place = self.roots().nth(in_use);
        let other = partitions::known(&self.disk).into_iter().find(|part| Some(part.place) == place);
        let other = other.context("the kernel does not know the partition of the root")?;
        own_files::refuse_loss(partition, &RetainedRoot::On(&other.path), mount_point)
    }

    /// Returns the system in each root: by the release of its slot if the `store` has that, else as `state` records it.
    fn systems(&self, state: State, store: &Path) -> anyhow::Result<[Option<Hash>; 2]> {
        let store = Store::open_reader(store, StoreOptions::default())?;
        let read = |id: ObjectId| {
            let signed = SignedRelease::decode(&store.object(&id)?).ok()?;
            signed.verify(&self.label.fabric?).ok()
        };
        let mut systems = state.systems;
        for (slot, id) in [(state.spare, state.spare_release), (state.chosen, Some(state.chosen_release))] {
            if let Some(release) = id.and_then(read) {
                systems[self.root_number(slot)?] = Some(system_of(&release));
            }
        }
        Ok(systems)
    }

    /// Returns the position of a slot among the two.
    fn position(&self, Slot(number): Slot) -> anyhow::Result<usize> {
        Ok(self.layout.boot_numbers().iter().position(|own| *own == number).ok_or_else(|| self.damaged())?)
    }

    /// Returns the partition with the kernel of a slot.
    fn boot_place(&self, slot: Slot) -> anyhow::Result<Extent> {
        let position = self.position(slot)?;
        Ok(self
            .layout
            .pair
            .and_then(|pair| pair.boot.get(position).copied())
            .ok_or_else(|| self.damaged())?)
    }

    /// Returns the two partitions for roots; none if the machine runs from memory.
    fn roots(&self) -> impl Iterator<Item = Extent> {
        self.layout.root.into_iter().chain(self.layout.pair.and_then(|pair| pair.root))
    }

    /// Returns which root (0 or 1) a complete slot boots: the one in its GRUB menu, else its own.
    fn root_number(&self, slot: Slot) -> anyhow::Result<usize> {
        let boot = self.boot_place(slot)?;
        let menu = read(&self.disk, boot, loader::CONFIG, |text| Some(text.to_owned())).unwrap_or_default();
        let named = self.roots().position(|place| self.uuid(place).is_ok_and(|uuid| menu.contains(&uuid)));
        named.map_or_else(|| self.position(slot), Ok)
    }

    fn filesystems(&self, slot: Slot) -> anyhow::Result<Installed> {
        self.with_root(self.roots().nth(self.root_number(slot)?))
    }

    fn with_root(&self, place: Option<Extent>) -> anyhow::Result<Installed> {
        let root = place.map(|place| self.uuid(place)).transpose()?;
        Ok(Installed { disk: self.disk.clone(), root, store: self.store()? })
    }

    fn uuid(&self, place: Extent) -> anyhow::Result<String> {
        let found = File::open(&self.disk).and_then(|disk| ext_on(&disk, place));
        Ok(found.with_context(cannot_read(&self.disk))?.with_context(|| self.damaged())?.uuid)
    }

    fn writable(&self) -> anyhow::Result<File> {
        File::options().read(true).write(true).open(&self.disk).with_context(cannot_write(&self.disk))
    }

    fn damaged(&self) -> Damaged {
        Damaged(self.disk.clone())
    }
}

/// Reads the file `name` in the partition at `place`.
fn read<T>(
    disk: &Path,
    place: Extent,
    name: &str,
    decode: impl FnOnce(&str) -> Option<T>,
) -> anyhow::Result<T> {
    match File::open(disk).and_then(|file| fat::read(&file, place, name)) {
        Err(error) if error.raw_os_error().is_some() => Err(error).with_context(cannot_read(disk)),
        text => Ok(text.ok().as_deref().and_then(decode).ok_or_else(|| Damaged(disk.to_owned()))?),
    }
}

/// Fills the kernel partition of a slot. The kernel command line names the release, because the store has several.
fn write_boot(
    disk: &File,
    place: Extent,
    block: u64,
    Slot(number): Slot,
    release: ObjectId,
    entry: &Entry<'_>,
) -> io::Result<()> {
    let entry = Entry { line: &format!("{} bootfabric.release={release}", entry.line), ..*entry };
    let config = entry.menu(&format!("($disk,gpt{number})"));
    fat::make(disk, place, block, entry.files(&config))
}

fn check_room(what: &str, bytes: u64, place: Extent) -> Result<(), Unfit> {
    if bytes <= place.length {
        return Ok(());
    }
    let need = bytes.div_ceil(1 << 20);
    let have = place.length >> 20;
    Err(Unfit(format!(
        "the {what} needs {need} MiB, and its partition has {have} MiB: install a larger disk"
    )))
}

/// Closes `file` to users, and locks it. Anybody who can open a file can lock it for ever (flock(2)).
fn lock_as_root(file: File) -> std::io::Result<File> {
    file.set_permissions(std::os::unix::fs::PermissionsExt::from_mode(0o700))?;
    file.lock()?;
    Ok(file)
}
