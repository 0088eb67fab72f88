//! Finds an image's kernel: in a Debian package, a directory, files, or the root itself.
//!
//! Owns finding the kernel and its modules where distributions keep them, and making the module index where it is
//! missing. What has to be written goes into a temporary directory; the operator's files stay as they are.

pub(crate) mod arm64;
pub(crate) mod bzimage;
mod find;
mod format;

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, bail, ensure};
use fabric::trust::Arch;
use tempfile::TempDir;

#[cfg(test)]
pub(crate) use bzimage::tests::sample as sample_kernel;
use linux::module_index::{ModuleIndex, ModuleName};
use linux::tool::{DEPMOD, DPKG_DEB};
use linux::{file_head, root_dir};
use model::kernel_features::Features;

use crate::cross;
use crate::space::TemporaryError;
pub(crate) use find::{IN_MODULES as NAMES_IN_MODULES, is_part as is_part_of_kernel};
pub(crate) use format::Format;

/// First bytes of a Debian package.
const PACKAGE_MAGIC: &[u8] = b"!<arch>\n";

/// What to do about a package that has only a part of a kernel.
const SPLIT: &str = "Debian's linux-image-amd64 only depends on linux-image-VERSION, and newer kernels are in \
    linux-binary-VERSION, linux-modules-VERSION and linux-base-VERSION: give each of these with --kernel";

/// Largest kernel that is read, in bytes; distributions' are below 100 MB.
const MAX_KERNEL: u64 = 512 << 20;

/// Where to take the kernel from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KernelSource {
    /// A Debian package of a kernel, such as `linux-image-6.1.0-40-amd64_….deb`.
    Package(PathBuf),
    /// A directory laid out like `/`: an unpacked package, or a root.
    Directory(PathBuf),
    /// A kernel, and the directory of its modules: `lib/modules/VERSION`, or one that contains it.
    Files {
        /// The kernel.
        vmlinuz: PathBuf,
        /// The directory of the kernel's modules.
        modules: PathBuf,
    },
    /// Several Debian packages that make up one kernel.
    Packages(Vec<PathBuf>),
}

impl KernelSource {
    /// Detects the kind of source at `path`; a kernel file needs its `modules`.
    ///
    /// # Errors
    /// If `path` cannot be read, or is a kernel file alone.
    pub fn detect(path: &Path, modules: Option<&Path>) -> anyhow::Result<Self> {
        if fs::metadata(path).with_context(|| format!("cannot read `{}`", path.display()))?.is_dir() {
            let packages = find::packages(path);
            if !packages.is_empty() && find::candidates(path).is_empty() {
                return Ok(Self::Packages(packages));
            }
            return Ok(Self::Directory(path.to_owned()));
        }
        if is_package(path)? {
            return Ok(Self::Package(path.to_owned()));
        }
        let Some(modules) = modules else {
            bail!(
                "`{}` is a kernel without modules: name their directory (lib/modules/VERSION) with --module-dir",
                path.display()
            );
        };
        Ok(Self::Files { vmlinuz: path.to_owned(), modules: modules.to_owned() })
    }

    /// As [`detect`](Self::detect), for one path or several. Several must all be packages.
    ///
    /// # Errors
    /// As [`detect`](Self::detect), and if one of several is no package.
    pub fn detect_all(paths: &[PathBuf], modules: Option<&Path>) -> anyhow::Result<Option<Self>> {
        match paths {
            [] => return Ok(None),
            [path] => return Self::detect(path, modules).map(Some),
            _ => {}
        }
        for path in paths {
            ensure!(
                !path.is_dir() && is_package(path)?,
                "`{}` is no Debian package: repeat --kernel only for the packages of one kernel",
                path.display()
            );
        }
        Ok(Some(Self::Packages(paths.to_vec())))
    }
}

/// A kernel with its modules.
#[derive(Debug)]
pub(crate) struct Kernel {
    /// What `uname -r` will print.
    pub(crate) version: String,
    pub(crate) arch: Arch,
    /// The file that the kernel came from, for errors.
    origin: String,
    /// The bzImage, or the plain kernel for arm64.
    pub(crate) bytes: Vec<u8>,
    /// Directory of the modules, `lib/modules/VERSION`.
    pub(crate) modules: PathBuf,
    /// Directory of `modules.dep` and the like: the same, or a temporary one.
    pub(crate) index: PathBuf,
    /// Other kernels that were found in the same source.
    pub(crate) others: Vec<String>,
    /// Whether the kernel can unpack an initramfs compressed with zstd; `None` if its configuration is missing.
    pub(crate) unpacks_zstd: Option<bool>,
    /// What else the kernel can do.
    pub(crate) features: Features,
    /// The root that links in the directory of the modules refer to.
    root: PathBuf,
    /// Temporary directories that the paths above may lead into.
    kept: Vec<TempDir>,
}

impl Kernel {
    /// Finds the kernel of `source` and checks it.
    pub(crate) fn open(source: &KernelSource) -> anyhow::Result<Self> {
        match source {
            KernelSource::Package(path) => Self::in_packages(std::slice::from_ref(path)),
            KernelSource::Packages(paths) => Self::in_packages(paths),
            KernelSource::Directory(path) => Self::in_directory(path, &path.display().to_string()),
            KernelSource::Files { vmlinuz, modules } => {
                let version = version_of(vmlinuz)?;
                let found = find::modules_of(modules, &version)
                    .ok_or_else(|| no_modules(&version, &modules.display().to_string()))?;
                Self::complete(version, vmlinuz, found, Path::new("/"))
            }
        }
    }

    fn in_packages(paths: &[PathBuf]) -> anyhow::Result<Self> {
        let dir = TempDir::new().map_err(TemporaryError::from)?;
        for path in paths {
            DPKG_DEB.run([Path::new("-x"), path, dir.path()])?;
        }
        let names: Vec<String> = paths.iter().map(|path| path.display().to_string()).collect();
        let place = format!("the package{} {}", if paths.len() > 1 { "s" } else { "" }, names.join(", "));
        let mut kernel = Self::in_directory(dir.path(), &place)?;
        kernel.kept.push(dir);
        Ok(kernel)
    }

    /// Finds the newest kernel in `root`, a directory laid out like `/`; `place` names it in errors.
    /// The version comes from the kernel's header, because the file name may lack it.
    pub(crate) fn in_directory(root: &Path, place: &str) -> anyhow::Result<Self> {
        let mut found = Vec::new();
        let mut problem = None;
        for path in find::candidates(root) {
            let usable = version_of(&path).and_then(|version| match find::modules_below(root, &version) {
                Some(modules) => Ok((version, path, modules)),
                None => Err(no_modules(&version, place)),
            });
            match usable {
                Ok(kernel) => found.push(kernel),
                Err(error) => problem = problem.or(Some(error)),
            }
        }
        found.sort_by(|(a, ..), (b, ..)| find::compare(a, b));
        found.dedup_by(|(a, ..), (b, ..)| a == b);
        let Some((version, path, modules)) = found.pop() else {
            return Err(problem.unwrap_or_else(|| {
                anyhow!(
                    "there is no kernel in {place} (looked for boot/vmlinuz* and lib/modules/VERSION/vmlinuz): \
                     name a kernel package with --kernel. {SPLIT}"
                )
            }));
        };
        let others = found.into_iter().map(|(version, ..)| version).collect();
        let origin = format!("`{}` in {place}", path.file_name().unwrap_or_default().display());
        Ok(Self { origin, others, ..Self::complete(version, &path, modules, root)? })
    }

    /// Opens the kernel `version` in the file `vmlinuz`, whose modules are in `root`, a directory laid out like `/`.
    pub(crate) fn with_modules_in(root: &Path, version: &str, vmlinuz: &Path) -> anyhow::Result<Self> {
        let modules = find::modules_below(root, version).ok_or_else(|| no_modules(version, "the root"))?;
        Self::complete(version.to_owned(), vmlinuz, modules, root)
    }

    fn complete(version: String, vmlinuz: &Path, modules: PathBuf, root: &Path) -> anyhow::Result<Self> {
        let (arch, bytes) = match arm64::read(vmlinuz)? {
            Some(bytes) => (Arch::Aarch64, bytes),
            None => (Arch::X86_64, read(vmlinuz, MAX_KERNEL)?),
        };
        let least = if arch == Arch::Aarch64 { arm64::length(&bytes) } else { bzimage::length(&bytes) };
        ensure!(bytes.len() as u64 >= least, "`{}` is cut off: copy it again", vmlinuz.display());
        let config = find::config(root, vmlinuz, &modules, &version);
        let unpacks_zstd = config.as_ref().map(|text| text.lines().any(|line| line == "CONFIG_RD_ZSTD=y"));
        let root = fs::canonicalize(root).with_context(|| format!("cannot read `{}`", root.display()))?;
        let mut index = modules.clone();
        let mut kept = Vec::new();
        if !modules.join("modules.dep").exists() {
            let (made, dir) = make_index(&modules, &version)?;
            index = made;
            kept.push(dir);
        }
        let known = ModuleIndex::open(&index)?;
        // Nothing says what such a kernel has built in.
        let is_unknown = config.is_none() && known.builtin.is_empty();
        let has_module = |name: &str| {
            let name = ModuleName::new(name);
            is_unknown || known.builtin.contains(&name) || known.modules.contains_key(&name)
        };
        let features = Features::new(&version, config.as_deref(), has_module);
        let origin = format!("`{}`", vmlinuz.display());
        Ok(Self {
            version,
            arch,
            origin,
            bytes,
            modules,
            index,
            others: Vec::new(),
            unpacks_zstd,
            features,
            root,
            kept,
        })
    }

    /// Refuses a kernel for another architecture.
    pub(crate) fn for_arch(self, arch: Arch) -> anyhow::Result<Self> {
        if self.arch == arch {
            return Ok(self);
        }
        Err(cross::mismatch(&format!("{} is a kernel", self.origin), cross::machine(self.arch), arch))
    }

    /// Replaces its modules and their index by those in `directory`, which is inside `temporary`.
    pub(crate) fn use_modules(&mut self, directory: PathBuf, temporary: TempDir) {
        self.modules = directory.clone();
        self.index = directory;
        self.kept.push(temporary);
    }

    /// Follows the links to a module's file `path`, which may lead into the directory of another kernel (EL's
    /// `weak-updates`) but not out of the root that the kernel came from.
    pub(crate) fn real_path(&self, path: &Path) -> io::Result<PathBuf> {
        match path.strip_prefix(&self.root) {
            Ok(inside) => root_dir::real_path(&self.root, inside),
            Err(_) => Ok(path.to_owned()),
        }
    }
}

/// Reads the version of the kernel in the file `path`.
fn version_of(path: &Path) -> anyhow::Result<String> {
    let head = read(path, bzimage::HEAD)?;
    arm64::read(path)
        .and_then(|arm| arm.map_or_else(|| bzimage::version(&head), |kernel| arm64::version(&kernel)))
        .with_context(|| format!("`{}` cannot be booted", path.display()))
}

fn is_package(path: &Path) -> anyhow::Result<bool> {
    Ok(read(path, PACKAGE_MAGIC.len() as u64)? == PACKAGE_MAGIC)
}

fn read(path: &Path, limit: u64) -> anyhow::Result<Vec<u8>> {
    file_head::read(path, limit).with_context(|| format!("cannot read `{}`", path.display()))
}

fn no_modules(version: &str, place: &str) -> anyhow::Error {
    anyhow!(
        "there are no modules for kernel {version} in {place} (lib/modules/{version}): take kernel and modules from one source. {SPLIT}"
    )
}

/// Runs `depmod` for the modules in `modules`. It writes beside them, so it gets a directory of links to them.
fn make_index(modules: &Path, version: &str) -> anyhow::Result<(PathBuf, TempDir)> {
    let base = TempDir::new().map_err(TemporaryError::from)?;
    let index = base.path().join("lib/modules").join(version);
    let link = || -> io::Result<()> {
        fs::create_dir_all(&index)?;
        for entry in fs::read_dir(fs::canonicalize(modules)?)? {
            let entry = entry?;
            std::os::unix::fs::symlink(entry.path(), index.join(entry.file_name()))?;
        }
        Ok(())
    };
    link().map_err(TemporaryError::from)?;
    DEPMOD.run([Path::new("-b"), base.path(), Path::new(version)])?;
    Ok((index, base))
}

#[cfg(test)]
#[path = "kernel_tests.rs"]
pub(crate) mod tests;
