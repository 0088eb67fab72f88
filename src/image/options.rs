//! The options of a build other than its root. They come from the command line, from a recipe, or from the last version.

use std::path::PathBuf;

use fabric::trust::{Arch, Release};
use model::arch;
use model::kernel_features::modes::WantedMode;

use crate::build_store::BuildStore;
use crate::earlier::{self, Earlier};
use crate::firmware::FirmwareSource;
use crate::loaders::LoaderFile;

/// The modules of a first stage, unless the operator names others.
pub const DEFAULT_MODULES: &str = "pc";

/// Returns the kernel arguments of an image for `arch`, unless the operator names others.
#[must_use]
pub fn default_arguments(arch: Arch) -> String {
    format!("console=tty0 console={},115200", arch::serial_console(arch))
}

/// Options as one source gives them. Those that are empty, `None` or false have their default.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent flags")]
pub struct Options {
    /// The kernel's packages, directory or file.
    pub kernel: Vec<PathBuf>,
    /// The modules of a kernel file.
    pub module_dir: Option<PathBuf>,
    /// Kernel arguments.
    pub cmdline: Option<String>,
    /// How nodes hold the root.
    pub root_mode: Option<WantedMode>,
    /// Kernel modules for the first stage: sets and single ones.
    pub modules: Vec<String>,
    /// Whether the root gets no modules.
    pub no_root_modules: bool,
    /// Where the first stage's firmware comes from.
    pub firmware: Option<FirmwareSource>,
    /// Tools for the first stage.
    pub tools: Vec<PathBuf>,
    /// Whether machines can install the image on their disks.
    pub disk: bool,
    /// The operator's own boot loaders.
    pub loaders: Vec<LoaderFile>,
    /// The program of the first stage.
    pub program: Option<PathBuf>,
    /// Whether the first stage gets no emergency shell.
    pub no_shell: bool,
    /// Whether to compress less.
    pub fast: bool,
    /// Whether the image boots through its distribution's shim.
    pub shim: bool,
}

/// Replaces `own` by `other` if only that is set. Returns whether it did.
fn fill<T: Default + PartialEq>(own: &mut T, other: T) -> bool {
    let is_taken = *own == T::default() && other != T::default();
    if is_taken {
        *own = other;
    }
    is_taken
}

impl Options {
    /// Fills the options that are not set here from `other`.
    /// Returns the filled options as command-line flags, except kernel, program and `fast`, which versions do not inherit.
    pub fn fill_from(&mut self, other: Self) -> Vec<String> {
        if fill(&mut self.kernel, other.kernel) {
            self.module_dir = other.module_dir;
        }
        fill(&mut self.program, other.program);
        fill(&mut self.fast, other.fast);
        let mut taken = Vec::new();
        if fill(&mut self.cmdline, other.cmdline) {
            taken.extend(self.cmdline.iter().map(|line| format!("--cmdline '{line}'")));
        }
        if fill(&mut self.root_mode, other.root_mode)
            && let Some(WantedMode::Kept(mode) | WantedMode::Named(mode)) = self.root_mode
        {
            taken.push(format!("--root-mode {mode}"));
        }
        if fill(&mut self.modules, other.modules) {
            taken.push(format!("--modules {}", self.modules.join(",")));
        }
        if fill(&mut self.firmware, other.firmware) {
            let is_none = self.firmware == Some(FirmwareSource::None);
            taken.push(if is_none { "--no-firmware" } else { "the files of --firmware" }.to_owned());
        }
        if fill(&mut self.tools, other.tools) {
            taken.extend(self.tools.iter().map(|tool| format!("--tool {}", tool.display())));
        }
        for loader in other.loaders {
            if self.loaders.iter().all(|own| own.name != loader.name) {
                taken.push(format!("--loader {}", loader.name));
                self.loaders.push(loader);
            }
        }
        for (own, other, flag) in [
            (&mut self.disk, other.disk, "--disk"),
            (&mut self.shim, other.shim, "--shim"),
            (&mut self.no_shell, other.no_shell, "--no-shell"),
            (&mut self.no_root_modules, other.no_root_modules, "--no-root-modules"),
        ] {
            taken.extend(fill(own, other).then(|| flag.to_owned()));
        }
        taken
    }

    /// Returns the options that `release` shows without its blobs: only the kernel arguments.
    #[must_use]
    pub fn of_release(release: &Release) -> Self {
        let cmdline =
            Some(earlier::arguments(release)).filter(|line| *line != default_arguments(release.arch));
        Self { cmdline, ..Self::default() }
    }

    /// Returns the options that the next version inherits from `release`. Those are all but kernel, program and effort.
    /// Extracts the operator's firmware files into a directory of `place`.
    ///
    /// # Errors
    /// If the fabric's store lacks a part of it.
    pub fn of_version(release: &Release, place: &BuildStore) -> anyhow::Result<Self> {
        let earlier = Earlier::open(&place.fabric_store, release)?;
        let recorded = earlier.options();
        let mut loaders = Vec::new();
        if !recorded.loaders.is_empty() {
            let own = earlier.loaders()?.into_iter().filter(|(name, _)| recorded.loaders.contains(name));
            loaders.extend(own.map(|(name, path)| LoaderFile { name, path }));
        }
        let firmware = earlier.firmware(&recorded, &place.directory()?)?;
        Ok(Self {
            root_mode: Some(earlier.wanted_mode(&recorded)).filter(|mode| *mode != WantedMode::Any),
            modules: if earlier.modules() == [DEFAULT_MODULES] {
                Vec::new()
            } else {
                earlier.modules().to_vec()
            },
            no_root_modules: recorded.no_root_modules,
            firmware: Some(firmware).filter(|source| *source != FirmwareSource::Root),
            tools: recorded.tools,
            disk: recorded.disk,
            loaders,
            no_shell: recorded.no_shell,
            shim: recorded.shim,
            ..Self::of_release(release)
        })
    }
}
