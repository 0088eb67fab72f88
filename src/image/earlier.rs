//! Reads an earlier version's build options and parts, so that the next version can reuse them.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use anyhow::Context;
use fabric::store::Store;
use fabric::trust::{Release, RootMode};
use linux::archive::Unpacked;
use linux::module_index::ModuleName;
use linux::root_dir::RootDir;
use linux::squashfs::excerpt::Excerpt;
use machine::disk::loader::EFI;
use model::arch::{ARM64_LOADER, UEFI_LOADER};
use model::kernel_features::{self, modes::WantedMode};
use model::paths::LOADER;
use model::root_memory;
use model::secure_boot::{GRUB, SHIM, is_signed};

use crate::cpio::Archive;
use crate::firmware::{self, FirmwareSource};
use crate::first_stage::{Base, FACTS, FIRMWARE, Facts, MODULES, RecordedOptions};
use crate::kernel::Kernel;
use crate::microcode;
use crate::root::Root;
use crate::stored::{Stored, verified};

/// The loaders that a build adds by itself.
const USUAL_LOADERS: [&str; 5] = ["undionly.kpxe", UEFI_LOADER, ARM64_LOADER, SHIM, GRUB];
/// Where roots have microcode.
const MICROCODE: [&str; 3] =
    ["lib/firmware/intel-ucode", "lib/firmware/amd-ucode", "usr/share/microcode_ctl"];

/// Returns the kernel arguments of `release`, without the one that every build adds.
pub(crate) fn arguments(release: &Release) -> String {
    let unpacked = root_memory::unpacked_arg_of(release);
    let words = model::kernel_cmdline::words(&release.cmdline).filter(|word| Some(*word) != unpacked);
    words.collect::<Vec<_>>().join(" ")
}

/// Whether `root` has the kernel `version` in one of the usual places.
pub(crate) fn has_kernel(root: &Excerpt, version: &str) -> bool {
    let in_boot = ["boot/vmlinuz-", "boot/Image-"].map(|start| format!("{start}{version}"));
    let in_modules = ["lib", "usr/lib"].map(|lib| format!("{lib}/modules/{version}/vmlinuz"));
    in_boot.iter().chain(&in_modules).any(|path| root.has(path))
}

/// A version whose first stage is in a store.
pub(crate) struct Earlier<'a> {
    store: &'a Store,
    pub(crate) release: &'a Release,
    /// The files of its first stage.
    pub(crate) files: Archive,
    pub(crate) microcode: Vec<u8>,
    pub(crate) facts: Facts,
    pub(crate) is_zstd: bool,
}

impl<'a> Earlier<'a> {
    /// Verifies and reads the first stage of `release`.
    pub(crate) fn open(store: &'a Store, release: &'a Release) -> anyhow::Result<Self> {
        let path = verified(store, release, &release.first_stage, "first stage")?;
        let read = || {
            let mut file = File::open(&path)?;
            machine::microcode::skip(&mut file)?;
            let content = Unpacked::rest_of(file)?;
            let is_zstd = matches!(content, Unpacked::Zstd(_));
            let files = Archive::read(content)?;
            let facts = files.get(FACTS).map(serde_json::from_slice).transpose()?.unwrap_or_default();
            anyhow::Ok(Self {
                store,
                release,
                files,
                microcode: machine::microcode::read(&path)?,
                facts,
                is_zstd,
            })
        };
        read().with_context(|| format!("cannot read the first stage of {}@{}", release.name, release.version))
    }

    /// Returns the sets of modules and the single ones that its build has requested.
    pub(crate) fn modules(&self) -> &[String] {
        &self.facts.modules
    }

    /// Whether machines can install it on their disks.
    pub(crate) fn is_for_disks(&self) -> bool {
        self.files.contains(&format!("{}/{EFI}", LOADER.trim_start_matches('/')))
    }

    /// Returns the version's build options. Infers them from the version's content if the build did not record them.
    pub(crate) fn options(&self) -> RecordedOptions {
        if let Some(recorded) = &self.facts.options {
            return recorded.clone();
        }
        let root = self.root().ok();
        let lacks = |path: &str| root.as_ref().is_some_and(|root| !root.has(path));
        let version = &self.release.kernel_version;
        let is_own = |name: &&str| firmware::candidates(name, version).iter().all(|path| lacks(path));
        let names =
            self.release.loaders.iter().filter(|loader| !is_signed(loader)).map(|loader| &loader.name);
        RecordedOptions {
            tools: self
                .facts
                .parts
                .iter()
                .map(|part| PathBuf::from(&part.name))
                .filter(|path| path.is_absolute())
                .collect(),
            disk: self.is_for_disks(),
            own_firmware: self
                .files
                .files_below(FIRMWARE)
                .map(|(name, _)| name)
                .filter(is_own)
                .map(str::to_owned)
                .collect(),
            own_microcode: if MICROCODE.into_iter().all(lacks) {
                microcode::all_updates(&self.microcode)
            } else {
                Vec::new()
            },
            own_kernel: root.as_ref().is_some_and(|root| !has_kernel(root, version)),
            loaders: names.filter(|name| !USUAL_LOADERS.contains(&name.as_str())).cloned().collect(),
            shim: model::shim::of(self.release).is_some(),
            unpacks_zstd: Some(self.is_zstd),
            ..RecordedOptions::default()
        }
    }

    /// Returns the root mode to request for the next version.
    /// Keeps this version's mode, unless it is `Overlay` or a fallback that the build chose by itself.
    pub(crate) fn wanted_mode(&self, options: &RecordedOptions) -> WantedMode {
        let mode = self.release.root_mode;
        let was_chosen = mode == RootMode::Overlay || options.fallback_mode == Some(mode.to_string());
        if was_chosen { WantedMode::Any } else { WantedMode::Kept(mode) }
    }

    /// Opens the version's root to look up file names, without extracting any file.
    pub(crate) fn root(&self) -> anyhow::Result<Excerpt> {
        let root = Stored::find(self.store, self.release.root)
            .context("the image's root is missing in the store")?;
        // Nothing is copied, so it needs no directory.
        Excerpt::open(&root.path, Path::new("")).context("cannot read the image's root")
    }

    /// Returns the files of the version's first stage that come from neither the kernel nor the root.
    pub(crate) fn base(&self) -> Base {
        Base::of(&self.files, &self.facts.parts)
    }

    /// Returns the name and the file of each loader that no key has signed.
    pub(crate) fn loaders(&self) -> anyhow::Result<Vec<(String, PathBuf)>> {
        let mut loaders = Vec::new();
        for loader in self.release.loaders.iter().filter(|loader| !is_signed(loader)) {
            loaders.push((loader.name.clone(), verified(self.store, self.release, &loader.blob, "loader")?));
        }
        Ok(loaders)
    }

    /// Returns the source of the version's firmware. Extracts the files that the operator supplied into `directory`.
    pub(crate) fn firmware(
        &self,
        options: &RecordedOptions,
        directory: &Path,
    ) -> anyhow::Result<FirmwareSource> {
        if options.no_firmware {
            return Ok(FirmwareSource::None);
        }
        if options.own_firmware.is_empty() && options.own_microcode.is_empty() {
            return Ok(FirmwareSource::Root);
        }
        let copies = RootDir::open(directory)?;
        for (name, content) in self.files.files_below(FIRMWARE) {
            if options.own_firmware.iter().any(|own| own == name) {
                copies.write(name, content, 0o644)?;
            }
        }
        for microcode::Update { path, bytes } in &options.own_microcode {
            copies.write(
                path,
                self.microcode.get(bytes.clone()).context("the microcode is cut off")?,
                0o644,
            )?;
        }
        Ok(FirmwareSource::Directory(directory.to_owned()))
    }

    /// Returns the version's kernel, for use with the changed `root`.
    /// If `root` lacks the kernel's modules, extracts the modules of the first stage into `directory`.
    pub(crate) fn kernel(
        &self,
        options: &RecordedOptions,
        root: &Root,
        directory: &Path,
    ) -> anyhow::Result<Kernel> {
        let version = &self.release.kernel_version;
        let mut with_modules = root.kernel_directory();
        if !root.has_modules(version) {
            self.unpack_modules(directory)?;
            directory.clone_into(&mut with_modules);
        }
        let vmlinuz = verified(self.store, self.release, &self.release.kernel, "kernel")?;
        let mut kernel = Kernel::with_modules_in(&with_modules, version, &vmlinuz)?;
        // The kernel's configuration is not in the root.
        kernel.unpacks_zstd = options.unpacks_zstd;
        if let Some(features) = self.files.get(kernel_features::FILE.trim_start_matches('/')) {
            kernel.features = serde_json::from_slice(features)?;
        }
        Ok(kernel)
    }

    /// Writes the modules of the first stage below `directory`, except those that came from the root.
    fn unpack_modules(&self, directory: &Path) -> anyhow::Result<()> {
        let below = format!("{MODULES}{}/", self.release.kernel_version);
        let old_root = self.root()?;
        let of_root =
            [below.clone(), format!("usr/{below}")].map(|path| old_root.files_below(&path)).concat();
        let of_root: Vec<_> = of_root.iter().filter_map(|path| ModuleName::of_path(path.to_str()?)).collect();
        let copies = RootDir::open(directory)?;
        for (path, content) in self.files.files_below(&below) {
            let is_added = !path.starts_with("kernel/") && !path.starts_with("modules.");
            if !is_added || ModuleName::of_path(path).is_none_or(|name| !of_root.contains(&name)) {
                copies.write(format!("{below}{path}"), content, 0o644)?;
            }
        }
        Ok(fs::create_dir_all(directory.join(below).join("kernel"))?)
    }
}
