//! Builds an image from its parts in a store of its own.
//!
//! Loaders, kernel, modules and root are checked before the long work begins. Signing and publishing the result is left
//! to the caller ([`versions`](crate::versions)).

use std::path::{Path, PathBuf};
use std::thread;

use anyhow::Context;
use fabric::content::BlobRef;
use fabric::trust::{Arch, Loader, Release, RootFormat, RootMode, Statement, TrustError, TrustRoot};
use linux::module_index::ModuleIndex;
use linux::squashfs::Tree;
use linux::tool::MKE2FS;
use machine::disk::grub;
use model::kernel_features::modes::{Conditions, WantedMode};
use model::root_memory;
use serde::Serialize;

use crate::build_store::BuildStore;
use crate::closure::closure;
use crate::firmware::{FirmwareReport, FirmwareSource};
use crate::first_stage::{self, Base, Part, Programs, RecordedOptions};
use crate::kernel::{Kernel, KernelSource, arm64};
use crate::loaders::{self, LoaderFile};
use crate::modules::{self, Absent};
use crate::progress::{Progress, Step};
use crate::reuse::Versions;
use crate::root::{Content, Root, RootSource, Secret, Snapshot};
use crate::shim::{self, ShimSource};
use crate::{Effort, bootable, cross};

/// Whether to add the kernel's modules to a root that has none for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RootModules {
    /// Add all of them, so that the booted system can load any.
    Add,
    /// Add none: the root is smaller, and the booted system has the modules that the first stage loaded.
    Leave,
}

/// What to build.
#[derive(Debug, Clone)]
pub struct BuildRequest {
    /// Where the root comes from.
    pub root: RootSource,
    /// Where the kernel comes from; `None`: from the root.
    pub kernel: Option<KernelSource>,
    /// Name of the image.
    pub name: String,
    /// Version of the image.
    pub version: String,
    /// Kernel arguments.
    pub cmdline: String,
    /// How nodes hold the root.
    pub root_mode: RootMode,
    /// Kernel modules for the first stage: sets and single ones.
    pub modules: Vec<String>,
    /// Whether to add modules to the root.
    pub root_modules: RootModules,
    /// Where the first stage's firmware comes from.
    pub firmware: FirmwareSource,
    /// Tools for the first stage, by their absolute paths.
    pub tools: Vec<PathBuf>,
    /// Boot loaders, in addition to the default ones or in their place.
    pub loaders: Vec<LoaderFile>,
    /// The program that becomes `/init`. The image is for its architecture.
    pub program: PathBuf,
    /// Whether the fabric is private.
    pub private: bool,
    /// Whether machines can install it on their disks.
    pub disk: bool,
    /// Whether to add busybox, if it is installed, as the first stage's emergency shell.
    pub shell: bool,
    /// Whether the first stage and the loaders, which everybody can download, may have secrets.
    pub allows_secrets: bool,
    /// How much time to spend on compression.
    pub effort: Effort,
}

/// A new image.
#[derive(Debug, Clone, Serialize)]
pub struct Built {
    /// The description of the new version (its blobs and kernel arguments), not yet signed.
    pub release: Release,
    /// The parts of the first stage, before compression.
    pub first_stage: Vec<Part>,
    /// Compression of the first stage.
    pub compression: &'static str,
    /// Members of module sets that the kernel does not have.
    pub absent_modules: Vec<Absent>,
    /// Firmware that modules may request and that is not in the first stage.
    pub firmware: FirmwareReport,
    /// Other kernels that were found in the same source.
    pub other_kernels: Vec<String>,
    /// Whether the kernel's modules were added to the root.
    pub modules_added_to_root: bool,
    /// Files of the root that look secret: everybody who can fetch the image can read them.
    pub secrets: Vec<Secret>,
    /// Whether the files have the labels of the root's SELinux policy.
    pub selinux_labels: bool,
    /// What the root has from an earlier version; `None` if all of it was compressed.
    pub reused: Option<Reused>,
    /// Sentences for the operator, such as the reason for the root mode.
    pub notes: Vec<String>,
}

/// The part of a root whose compressed blocks come from an earlier version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Reused {
    /// The earlier version, as `NAME@VERSION`.
    pub from: String,
    /// The size of the reused part in bytes, uncompressed.
    pub bytes: u64,
    /// Bytes of the rest, which the build has compressed.
    pub new_bytes: u64,
}

/// Checks the parts of `request` that need no root: name, version, kernel arguments, loaders, program, tools, and the
/// programs that building needs.
///
/// # Errors
/// If one of them is invalid.
pub fn check(request: &BuildRequest) -> anyhow::Result<()> {
    let arch = cross::of_program(&request.program);
    check_metadata(request, arch)?;
    loaders::read(&request.loaders, arch, &request.program)?;
    loaders::refuse_secrets(&request.loaders, request.allows_secrets)?;
    first_stage::read_program(&request.program, arch)?;
    request.tools.iter().try_for_each(|tool| closure(tool, arch).map(drop))?;
    if request.disk {
        MKE2FS.check()?;
        grub::parts()?;
    }
    Ok(())
}

/// Checks that the program at `path` can be the `/init` of a first stage for `arch`.
///
/// # Errors
/// If it cannot; the message says how to get one that can.
pub fn check_program(path: &Path, arch: Arch) -> anyhow::Result<()> {
    first_stage::read_program(path, arch).map(drop)
}

/// Checks the kernel of `request`, unless it comes from the root: its modules, and that it allows the root mode `wanted`.
/// [`build_with`] repeats these checks. Call this to fail early, before making a root that takes long.
///
/// # Errors
/// If no root could boot with it.
pub fn check_kernel(request: &BuildRequest, wanted: WantedMode) -> anyhow::Result<()> {
    let Some(source) = &request.kernel else { return Ok(()) };
    let kernel = Kernel::open(source)?.for_arch(cross::of_program(&request.program))?;
    let conditions =
        Conditions { kernel: &kernel.features, line: &request.cmdline, selinux: None, has_attributes: false };
    if request.disk {
        conditions.check_disk().map_err(anyhow::Error::msg)?;
    }
    conditions.choose(wanted).map_err(anyhow::Error::msg)?;
    modules::select(&ModuleIndex::open(&kernel.index)?, &kernel.version, kernel.arch, &request.modules)
        .map(drop)
}

/// Builds the image of `request` for the fabric with this trust root. The blobs go into `place`.
/// Blocks for seconds to minutes.
///
/// # Errors
/// If a part is missing or invalid, the image could not boot, or the store cannot be written.
pub fn build(
    request: &BuildRequest,
    trust_root: &TrustRoot,
    place: &BuildStore,
    progress: &dyn Progress,
) -> anyhow::Result<Built> {
    build_with(request, WantedMode::Named(request.root_mode), &ShimSource::None, trust_root, place, progress)
}

/// As [`build`], with `wanted` in place of the root mode of `request`, and with the `shim` of its distribution.
///
/// # Errors
/// As [`build`].
pub fn build_with(
    request: &BuildRequest,
    wanted: WantedMode,
    shim: &ShimSource,
    trust_root: &TrustRoot,
    place: &BuildStore,
    progress: &dyn Progress,
) -> anyhow::Result<Built> {
    let arch = cross::of_program(&request.program);
    check_metadata(request, arch)?;
    let loaders = loaders::read(&request.loaders, arch, &request.program)?;
    // Opens a separate kernel first: it is read quickly, and is the most frequent mistake.
    let own_kernel =
        request.kernel.as_ref().map(|source| Kernel::open(source)?.for_arch(arch)).transpose()?;
    let BuildRequest { program, tools, disk, shell, .. } = request;
    let programs = Programs { arch, init: program, tools, disk: *disk, shell: *shell };
    let base = Base::collect(&programs, trust_root, request.private)?;
    let options = RecordedOptions {
        tools: tools.clone(),
        disk: *disk,
        no_shell: !shell,
        no_root_modules: request.root_modules == RootModules::Leave,
        no_firmware: request.firmware == FirmwareSource::None,
        own_kernel: own_kernel.is_some(),
        loaders: request.loaders.iter().map(|loader| loader.name.clone()).collect(),
        shim: *shim != ShimSource::None,
        ..RecordedOptions::default()
    };
    let root = Root::survey(&request.root, true, &place.target, progress)?;
    let known = place.known.for_image(&request.name, arch);
    let inputs = BuildInputs { arch, root, own_kernel, base, loaders, options, known };
    assemble(request, inputs, wanted, shim, place, progress)
}

/// The parts of a version. A build reads them from files. An update of the root reuses the earlier version's other parts.
pub(crate) struct BuildInputs {
    pub(crate) arch: Arch,
    pub(crate) root: Root,
    /// `None` if the root has the kernel.
    pub(crate) own_kernel: Option<Kernel>,
    pub(crate) base: Base,
    /// The names and contents of the loaders.
    pub(crate) loaders: Vec<(String, Vec<u8>)>,
    pub(crate) options: RecordedOptions,
    /// The versions that compressed parts can come from.
    pub(crate) known: Versions,
}

/// Checks the `inputs`, and makes a version of them. A build uses this, and so does an update that changes the root.
///
/// The `inputs` replace the root, the kernel, the program, the tools and the loaders of `request`.
pub(crate) fn assemble(
    request: &BuildRequest,
    inputs: BuildInputs,
    wanted: WantedMode,
    shim: &ShimSource,
    place: &BuildStore,
    progress: &dyn Progress,
) -> anyhow::Result<Built> {
    let BuildInputs { arch, mut root, own_kernel, base, mut loaders, mut options, known } = inputs;
    root.check_arch(arch)?;
    let own_modules = own_kernel.as_ref().map(|kernel| Snapshot::of(&kernel.modules)).transpose()?;
    if let Some(Secret { path, kind }) = root.secrets().iter().find(|secret| secret.signs()) {
        anyhow::bail!(
            "/{path} in the root is a {kind}, and any reader of the image could sign with it: remove it from the root"
        );
    }
    let ids_note = keep_ids(&mut root, place)?;
    let mut kernel = match own_kernel {
        Some(kernel) => kernel,
        None => Kernel::in_directory(&root.kernel_directory(), "the root")?.for_arch(arch)?,
    };
    let choice = bootable::choose(&kernel.features, &request.cmdline, &root, request.disk, wanted)?;
    let is_fallback = wanted == WantedMode::Any && choice.mode != RootMode::Overlay;
    options.fallback_mode = is_fallback.then(|| choice.mode.to_string());
    let is_unused = |version: &&String| **version != kernel.version && !kernel.others.contains(version);
    let unused: Vec<String> = root.module_versions().filter(is_unused).cloned().collect();
    kernel.others.extend(unused);
    let mut of_root = modules::ModulesOfRoot::join(&root, &mut kernel)?;
    let shim_note = add_shim(request, shim, &root, &kernel, &mut loaders)?;
    if place.secure_boot || shim_note.is_some() {
        of_root.check_signatures(&kernel)?;
    }
    let planned = first_stage::Request {
        kernel: &kernel,
        modules: &request.modules,
        rules: &of_root.rules,
        firmware: &request.firmware,
        root: &root,
        options: &options,
        effort: request.effort,
        allows_secrets: request.allows_secrets,
    };
    let first_stage = first_stage::collect(base, &planned, progress)?;
    let add_modules = request.root_modules == RootModules::Add && !root.has_modules(&kernel.version);
    let add_files = of_root.complete(&mut root, &mut kernel, add_modules)?;
    let (packed, first_stage) = thread::scope(|scope| {
        let first_stage = scope.spawn(|| first_stage.compress(&known));
        let packed = pack_root(place, &known, &root, add_files.then_some(&kernel), request.effort, progress);
        progress.begin(Step::FirstStage, None);
        let first_stage = first_stage.join();
        progress.end();
        (packed, first_stage)
    });
    own_modules.iter().try_for_each(Snapshot::check_unchanged)?;
    let packed = packed?;
    let first_stage = first_stage.unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;

    let old_loader = loaders::age_note(&loaders);
    let store = &place.store;
    let loader = |(name, bytes): (String, Vec<u8>)| Ok(Loader { name, blob: store.add_bytes(&bytes)? });
    let blobs = Blobs {
        loaders: loaders.into_iter().map(loader).collect::<anyhow::Result<_>>()?,
        kernel: store.add_bytes(&kernel.bytes)?,
        first_stage: store.add_bytes(&first_stage.bytes)?,
        root: packed.blob,
    };
    let unchecked = kernel.unpacks_zstd.is_none().then(|| {
        let version = &kernel.version;
        format!("Only the modules of the kernel were checked, because its configuration is missing (boot/config-{version}).")
    });
    let unpacked = packed.content.argument(arm64::page_size(&kernel.bytes));
    Ok(Built {
        release: release(request, arch, choice.mode, &kernel.version, &unpacked, blobs),
        first_stage: first_stage.parts,
        compression: first_stage.compression,
        absent_modules: first_stage.absent,
        firmware: first_stage.firmware,
        other_kernels: kernel.others,
        modules_added_to_root: add_modules,
        secrets: root.secrets().to_vec(),
        selinux_labels: root.has_policy(),
        reused: packed.reused,
        notes: choice
            .notes
            .into_iter()
            .chain(root.owner_note())
            .chain(root.init_note())
            .chain(root.label_notes())
            .chain(root.mask_note())
            .chain(root.dropped_notes())
            .chain(ids_note)
            .chain(unchecked)
            .chain(of_root.notes)
            .chain(old_loader)
            .chain(shim_note)
            .chain(packed.notes)
            .chain(first_stage.notes)
            .collect(),
    })
}

/// Gives `root` the uids and gids of an earlier version, if `place` names one. Returns a note if any id changes.
fn keep_ids(root: &mut Root, place: &BuildStore) -> anyhow::Result<Option<String>> {
    let Some((version, earlier)) = &place.ids_from else { return Ok(None) };
    let shifts: Vec<String> = root.keep_ids(earlier)?.iter().map(ToString::to_string).collect();
    Ok((!shifts.is_empty())
        .then(|| format!("To keep the ids of {version}, the build has changed {}.", shifts.join(", "))))
}

/// Adds shim and GRUB to `loaders`, if the image is to have them. Returns a note for the operator; `None` without a shim.
fn add_shim(
    request: &BuildRequest,
    source: &ShimSource,
    root: &Root,
    kernel: &Kernel,
    loaders: &mut Vec<(String, Vec<u8>)>,
) -> anyhow::Result<Option<String>> {
    let of_root = root.kernel_directory();
    let mut places: Vec<&Path> = Vec::new();
    if let ShimSource::Distribution(downloads) = source {
        places.extend(downloads.as_deref());
        places.push(&of_root);
        if let Some(KernelSource::Directory(directory)) = &request.kernel {
            places.push(directory);
        }
    }
    shim::complete(loaders, &places, &kernel.bytes)
}

/// A root in the store of a build.
struct PackedRoot {
    blob: BlobRef,
    content: Content,
    reused: Option<Reused>,
    /// Sentences for the operator.
    notes: Vec<String>,
}

/// Packs `root`, with the modules of `add_modules`, into a blob. Takes blocks from one of the `known` versions.
fn pack_root(
    place: &BuildStore,
    known: &Versions,
    root: &Root,
    add_modules: Option<&Kernel>,
    effort: Effort,
    progress: &dyn Progress,
) -> anyhow::Result<PackedRoot> {
    let mut notes = Vec::new();
    let mut from = None;
    let earlier = |bytes| {
        let blocks = known.blocks(effort, bytes, &mut notes, progress)?;
        from = Some(blocks.label);
        Some(blocks.earlier)
    };
    let squashfs = place.directory()?.join("root.squashfs");
    let (content, packed) = root.pack(add_modules, effort, earlier, &squashfs, progress)?;
    let from = from.filter(|_| packed.reused > 0);
    let reused = from.map(|from| Reused { from, bytes: packed.reused, new_bytes: packed.compressed });
    // The first stage reads roots with `Tree` too, so a root that exceeds the reader's limits fails here and not at boot.
    let file = std::fs::File::open(&squashfs)?;
    let holes = Tree::of_file(&file).context("machines could not read the root")?.holes();
    progress.begin(Step::Store, Some(file.metadata()?.len()));
    let blob = place.adopt(&squashfs, progress)?;
    progress.end();
    Ok(PackedRoot { blob, content: content.without(holes), reused, notes })
}

/// Computes how much memory machines need for `release`.
pub(crate) fn set_memory_needed(release: &mut Release) {
    // `needed_mib` takes the present value as a minimum.
    release.memory_needed_mib = 0;
    let needed = root_memory::needed_mib(release, release.root_mode);
    release.memory_needed_mib = u32::try_from(needed).unwrap_or(u32::MAX);
}

/// The blobs of an image.
struct Blobs {
    kernel: BlobRef,
    first_stage: BlobRef,
    root: BlobRef,
    loaders: Vec<Loader>,
}

/// Creates the `Release`. `unpacked` is the kernel argument that states the size of the unpacked root.
fn release(
    request: &BuildRequest,
    arch: Arch,
    root_mode: RootMode,
    kernel_version: &str,
    unpacked: &str,
    blobs: Blobs,
) -> Release {
    let mut release = Release {
        name: request.name.clone(),
        version: request.version.clone(),
        generation: 1,
        arch,
        kernel: blobs.kernel,
        kernel_version: kernel_version.to_owned(),
        first_stage: blobs.first_stage,
        root: blobs.root,
        root_format: RootFormat::Squashfs,
        loaders: blobs.loaders,
        cmdline: format!("{} {unpacked}", request.cmdline).trim_start().to_owned(),
        root_mode,
        memory_needed_mib: 0,
    };
    set_memory_needed(&mut release);
    release
}

/// Refuses an invalid name, version or kernel command line, and what `arch` lacks, before anything is built.
/// A release is checked when it is encoded, so this encodes one with placeholder blobs.
fn check_metadata(request: &BuildRequest, arch: Arch) -> anyhow::Result<()> {
    if request.disk {
        cross::only_x86(arch, "installation on a disk", "leave out --disk, and boot from the network")?;
    }
    cross::check_line(&request.cmdline, arch)?;
    let stand_in = fabric::content::index_bytes(b"stand-in")
        .map(|index| index.reference())
        .map_err(|_| TrustError::Malformed { what: "release" })?;
    let loader = |name: &String| Loader { name: name.clone(), blob: stand_in };
    let loaders = request.loaders.iter().map(|file| loader(&file.name)).collect();
    let blobs = Blobs { kernel: stand_in, first_stage: stand_in, root: stand_in, loaders };
    release(request, arch, request.root_mode, "0", &root_memory::unpacked_arg(0, 0), blobs).to_payload()?;
    Ok(())
}

#[cfg(test)]
#[path = "build_tests.rs"]
mod tests;
