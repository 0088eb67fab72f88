//! The first stage: the initramfs whose `/init` is this program.
//!
//! Owns its contents and their places. The same program, kernel, modules, tools and trust root give the same bytes.
//!
//! | path | content |
//! |---|---|
//! | `kernel/x86/microcode/` | the root's microcode, in an [uncompressed archive](machine::microcode) before the rest |
//! | `init` | the program, without debug information |
//! | `sbin/modprobe`, `usr/sbin/modprobe` | links to the program: the kernel runs one of them to load a module |
//! | `etc/bootfabric/trust-root` | the trust root in hexadecimal |
//! | `etc/bootfabric/private` | exists if the fabric is private, so that machines serve its members only |
//! | `etc/bootfabric/sealable` | marks a program that can start from a signed image |
//! | `etc/bootfabric/soft-reboot` | marks a program that can start from a soft reboot |
//! | `etc/bootfabric/modules` | names of modules that are always loaded |
//! | `etc/bootfabric/image.json` | kernel version, sets of modules, compressor, and the list of parts that `image show` prints |
//! | `etc/modprobe.d/image.conf` | the parameters and blacklist of modules, from the root's `modprobe.d` |
//! | `lib/modules/VERSION/` | modules, their part of the index, and the aliases of network drivers that were left out |
//! | `lib/firmware/` | firmware that these modules may request, as far as it was found |
//! | `bin/busybox` | the emergency shell |
//! | `usr/lib/bootfabric/disk/` | the parts of GRUB for disks, in images that can be installed |
//! | elsewhere | tools at their own paths with their libraries, and links to them in `bin` |

use std::fs::File;
use std::io::{Read, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use fabric::trust::{Arch, TrustRoot};
use linux::archive::Unpacked;
use linux::elf::Elf;
use linux::module_index::ModuleIndex;
use linux::module_index::rules::{self, Rules};
use linux::tool::{GZIP, MKE2FS};
use machine::disk::grub;
use model::kernel_features;
use model::paths::LOADER;
use serde::{Deserialize, Serialize};

use crate::closure::closure;
use crate::cpio::Archive;
use crate::firmware::{self, FirmwareReport, FirmwareSource};
use crate::kernel::Kernel;
use crate::modules::{self, Absent, Packed};
use crate::progress::{Progress, Step};
use crate::reuse::Versions;
use crate::root::Root;
use crate::{Effort, cross, microcode};

/// The set of modules for disks.
const STORAGE: &str = "storage";

/// Path of the file in which the first stage describes itself.
const FACTS: &str = "etc/bootfabric/image.json";
/// Exists in a first stage that can start from a signed image.
pub(crate) const SEALABLE: &str = "etc/bootfabric/sealable";
/// Most bytes that are read of such a file.
const MAX_FACTS: u64 = 1 << 20;

/// Directories that the first stage mounts on or writes to.
const DIRECTORIES: [&str; 7] = ["bin", "dev", "etc", "proc", "run", "sys", "sysroot"];

/// Paths that are searched for busybox.
const BUSYBOX: [&str; 3] = ["/bin/busybox", "/usr/bin/busybox", "/usr/lib/busybox/busybox"];

/// What to put into a first stage.
pub(crate) struct Request<'a> {
    pub(crate) program: &'a Path,
    pub(crate) trust_root: &'a TrustRoot,
    /// Whether the fabric is private.
    pub(crate) private: bool,
    pub(crate) kernel: &'a Kernel,
    /// Sets of modules and single ones.
    pub(crate) modules: &'a [String],
    /// Their parameters and blacklist.
    pub(crate) rules: &'a Rules,
    /// Where firmware comes from.
    pub(crate) firmware: &'a FirmwareSource,
    pub(crate) root: &'a Root,
    /// Absolute paths of tools.
    pub(crate) tools: &'a [PathBuf],
    /// Whether to add what installing on disks needs.
    pub(crate) disk: bool,
    /// Whether to add busybox, if it is installed, as the emergency shell.
    pub(crate) shell: bool,
    pub(crate) effort: Effort,
}

/// A part of the first stage and its size before compression.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Part {
    /// Its display name.
    pub name: String,
    /// Number of its files.
    pub files: usize,
    /// Their bytes.
    pub bytes: u64,
}

/// A first stage.
#[derive(Debug)]
pub(crate) struct FirstStage {
    pub(crate) bytes: Vec<u8>,
    pub(crate) parts: Vec<Part>,
    pub(crate) absent: Vec<Absent>,
    pub(crate) firmware: FirmwareReport,
    /// `zstd` or `gzip`.
    pub(crate) compression: &'static str,
    /// Sentences for the operator.
    pub(crate) notes: Vec<String>,
}

/// A first stage before compression.
pub(crate) struct Uncompressed {
    /// The archive of microcode, which stays uncompressed.
    microcode: Vec<u8>,
    plain: Vec<u8>,
    /// The level of zstd; `None` for gzip.
    level: Option<i32>,
    parts: Vec<Part>,
    absent: Vec<Absent>,
    firmware: FirmwareReport,
}

/// Collects the contents of a first stage. Everything that can be wrong with them is reported here.
pub(crate) fn collect(request: &Request<'_>, progress: &dyn Progress) -> anyhow::Result<Uncompressed> {
    progress.begin(Step::Kernel, None);
    let mut layout = Layout::default();
    let arch = request.kernel.arch;
    layout.base(request)?;
    layout.part("program", |archive| add_program(archive, request.program, arch))?;
    let index = ModuleIndex::open(&request.kernel.index)?;
    let version = request.kernel.version.as_str();
    let mut wanted = request.modules.to_vec();
    if request.disk && !wanted.iter().any(|set| set == STORAGE) {
        wanted.push(STORAGE.to_owned());
    }
    let selection = modules::select_with(&index, version, arch, &wanted, &|module| {
        modules::read(request.kernel, module)
    })?;
    layout.archive.file(
        rules::OF_IMAGE.trim_start_matches('/'),
        0o644,
        request.rules.to_string().into_bytes(),
    )?;
    layout.archive.file("etc/bootfabric/modules", 0o644, lines(&selection.load))?;
    let packed = modules::add_to(&mut layout.archive, &selection, &index, request.kernel)?;
    layout.modules(&packed, version);
    let firmware = layout.firmware(request, &packed)?;
    let microcode = layout.microcode(request)?;
    for tool in request.tools {
        layout.part(&tool.display().to_string(), |archive| add_tool(archive, tool, arch))?;
    }
    if request.disk {
        layout.part("installing on disks (mke2fs, GRUB)", |archive| {
            add_tool(archive, &MKE2FS.find()?, arch)?;
            for (name, bytes) in grub::parts()? {
                archive.file(&format!("{}/{name}", LOADER.trim_start_matches('/')), 0o644, bytes)?;
            }
            Ok(())
        })?;
    }
    if let Some(busybox) = request.shell.then(|| find_busybox(arch, request.program)).flatten() {
        layout.part("emergency shell (busybox)", |archive| archive.file("bin/busybox", 0o755, busybox))?;
    }
    let unpacks_zstd = request.kernel.unpacks_zstd != Some(false);
    let level = unpacks_zstd.then(|| zstd_level(layout.archive.content().1, request.effort));
    let facts = Facts {
        kernel_version: version.to_owned(),
        modules: request.modules.to_vec(),
        parts: layout.parts,
        compressor: level.map(|level| format!("zstd {}, level {level}", zstd::zstd_safe::version_string())),
    };
    let text = serde_json::to_string(&facts)?;
    layout.archive.file(FACTS, 0o644, format!("{text}\n").into_bytes())?;
    let mut plain = Vec::new();
    layout.archive.write(&mut plain)?;
    progress.end();
    Ok(Uncompressed { microcode, plain, level, parts: facts.parts, absent: selection.absent, firmware })
}

impl Uncompressed {
    /// Compresses it on one processor, unless one of the `known` versions has the result.
    pub(crate) fn compress(self, known: &Versions) -> anyhow::Result<FirstStage> {
        let mut notes = Vec::new();
        let bytes = match known.first_stage(|bytes| self.is_in(bytes), &mut notes) {
            Some(bytes) => bytes,
            None => {
                let compressed = match self.level {
                    Some(level) => compress_zstd(&self.plain, level),
                    None => compress_gzip(&self.plain),
                };
                [self.microcode, compressed.context("cannot compress the first stage")?].concat()
            }
        };
        let compression = if self.level.is_some() { "zstd" } else { "gzip" };
        let Self { parts, absent, firmware, .. } = self;
        Ok(FirstStage { bytes, parts, absent, firmware, compression, notes })
    }

    /// Whether compressing it gives `first_stage`. Equal content proves that, because it names its compressor.
    pub(crate) fn is_in(&self, first_stage: &[u8]) -> bool {
        let Some(frame) = first_stage.strip_prefix(self.microcode.as_slice()) else { return false };
        zstd::bulk::decompress(frame, self.plain.len()).is_ok_and(|plain| plain == self.plain)
    }
}

/// The metadata of a first stage, stored in [`FACTS`].
#[derive(Serialize, Deserialize)]
struct Facts {
    kernel_version: String,
    modules: Vec<String>,
    #[serde(default)]
    parts: Vec<Part>,
    /// The version and level of zstd, if that compresses it.
    compressor: Option<String>,
}

/// Reads the list of parts in the first stage `path`; empty if it has none.
///
/// # Errors
/// If it cannot be unpacked or is not an initramfs.
pub fn parts(path: &Path) -> anyhow::Result<Vec<Part>> {
    let Some(text) = read_file(path, FACTS)? else { return Ok(Vec::new()) };
    Ok(serde_json::from_slice::<Facts>(&text)?.parts)
}

/// Reads the small file `name` of the first stage `path`, if it has one.
pub(crate) fn read_file(path: &Path, name: &str) -> anyhow::Result<Option<Vec<u8>>> {
    let mut file = File::open(path)?;
    machine::microcode::skip(&mut file)?;
    let mut archive = Unpacked::rest_of(file)?;
    loop {
        let mut entry = ::cpio::NewcReader::new(archive)?;
        if entry.entry().is_trailer() {
            return Ok(None);
        }
        if entry.entry().name() == name {
            let mut text = Vec::new();
            entry.by_ref().take(MAX_FACTS).read_to_end(&mut text)?;
            return Ok(Some(text));
        }
        archive = entry.finish()?;
    }
}

/// Reads which modules the first stage `path` has, and which are built into its kernel `version`.
pub fn module_index(path: &Path, version: &str) -> anyhow::Result<linux::module_index::ModuleIndex> {
    let read = |name: &str| {
        let bytes = read_file(path, &format!("lib/modules/{version}/{name}"))?.unwrap_or_default();
        anyhow::Ok(String::from_utf8_lossy(&bytes).into_owned())
    };
    Ok(linux::module_index::ModuleIndex::parse(&read("modules.dep")?, "", "", &read("modules.builtin")?))
}

/// The archive, with the sizes of its parts.
#[derive(Default)]
struct Layout {
    archive: Archive,
    parts: Vec<Part>,
}

impl Layout {
    fn base(&mut self, request: &Request<'_>) -> anyhow::Result<()> {
        for name in DIRECTORIES {
            self.archive.directory(name)?;
        }
        // The kernel opens it before anything is mounted.
        self.archive.character_device("dev/console", 0o600, (5, 1))?;
        self.archive.file(
            "etc/bootfabric/trust-root",
            0o644,
            format!("{}\n", request.trust_root).into_bytes(),
        )?;
        let features = serde_json::to_vec(&request.kernel.features)?;
        self.archive.file(kernel_features::FILE.trim_start_matches('/'), 0o644, features)?;
        self.archive.file(SEALABLE, 0o644, Vec::new())?;
        self.archive.file(machine::soft_reboot::SUPPORTED, 0o644, Vec::new())?;
        self.archive.file(machine::soft_reboot::KEEPS_DEVICES, 0o644, Vec::new())?;
        if request.private {
            self.archive.file("etc/bootfabric/private", 0o644, Vec::new())?;
        }
        Ok(())
    }

    /// Records the sizes of the modules and their index.
    fn modules(&mut self, packed: &Packed, version: &str) {
        let prefix = format!("lib/modules/{version}/");
        let (mut files, mut bytes) = self.archive.content_below(&prefix);
        for (class, (of_class, their_bytes)) in &packed.classes {
            let name = format!("modules: {class}");
            self.parts.push(Part { name, files: *of_class, bytes: *their_bytes });
            files -= of_class;
            bytes -= their_bytes;
        }
        self.parts.push(Part { name: "index of the modules".into(), files, bytes });
    }

    fn firmware(&mut self, request: &Request<'_>, packed: &Packed) -> anyhow::Result<FirmwareReport> {
        if *request.firmware == FirmwareSource::None {
            return Ok(FirmwareReport::default());
        }
        let unpacked = request.root.firmware(&packed.firmware, &request.kernel.version)?;
        let own =
            unpacked.as_ref().map_or_else(|| request.root.kernel_directory(), |dir| dir.path().to_owned());
        let places = request.firmware.places(&own);
        let (files, report) = firmware::find(&packed.firmware, &places, &request.kernel.version)?;
        if !files.is_empty() {
            self.part("firmware", |archive| {
                for (name, bytes) in files {
                    archive.file(&format!("lib/firmware/{name}"), 0o644, bytes)?;
                }
                Ok(())
            })?;
        }
        Ok(report)
    }

    /// Returns the archive of microcode, and records its size.
    fn microcode(&mut self, request: &Request<'_>) -> anyhow::Result<Vec<u8>> {
        let own = request.root.kernel_directory();
        let places = request.firmware.places(&own);
        let archive = microcode::archive(&places, &request.kernel.version, request.kernel.arch)?;
        if !archive.is_empty() {
            let name = "microcode, which is never compressed".to_owned();
            self.parts.push(Part { name, files: 1, bytes: archive.len() as u64 });
        }
        Ok(archive)
    }

    fn part(
        &mut self,
        name: &str,
        add: impl FnOnce(&mut Archive) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let (files, bytes) = self.archive.content();
        add(&mut self.archive)?;
        let (files_after, bytes_after) = self.archive.content();
        self.parts.push(Part {
            name: name.to_owned(),
            files: files_after - files,
            bytes: bytes_after - bytes,
        });
        Ok(())
    }
}

/// Reads the part of the program `path` that becomes `/init`.
pub(crate) fn read_program(path: &Path, arch: Arch) -> anyhow::Result<Vec<u8>> {
    let file =
        std::fs::read(path).with_context(|| format!("cannot read the program `{}`", path.display()))?;
    cross::check_elf(path, "a program", &file, arch)?;
    let elf = Elf::parse(&file)
        .with_context(|| format!("`{}` cannot be the first stage's program", path.display()))?;
    ensure!(
        elf.is_static(),
        "`{}` is not statically linked, and the first stage has no libraries. Install a static bootfabric, \
         or name one with --program:\n  \
         sudo apt-get install musl-tools\n  \
         rustup target add {arch}-unknown-linux-musl\n  \
         cargo install --locked --target {arch}-unknown-linux-musl --git URL bootfabric\n  \
         sudo install ~/.cargo/bin/bootfabric /usr/local/bin/\n\
         `cargo install --list` shows the URL. In a checkout, `make build && sudo make install` does the same.",
        path.display(),
    );
    Ok(elf.loaded_part(&file))
}

fn add_program(archive: &mut Archive, path: &Path, arch: Arch) -> anyhow::Result<()> {
    archive.file("init", 0o755, read_program(path, arch)?)?;
    archive.symlink("sbin/modprobe", "../init")?;
    // The kernels of Enterprise Linux and Fedora have this `CONFIG_MODPROBE_PATH`.
    archive.symlink("usr/sbin/modprobe", "../../init")
}

/// Adds a tool at its own path, as it may look for its files from there, and a link to it in `bin`.
fn add_tool(archive: &mut Archive, tool: &Path, arch: Arch) -> anyhow::Result<()> {
    for path in closure(tool, arch)? {
        let name = path.display().to_string();
        let name = name.trim_start_matches('/');
        if archive.contains(name) {
            continue;
        }
        let bytes = std::fs::read(&path).with_context(|| format!("cannot read `{}`", path.display()))?;
        archive.file(name, 0o755, bytes)?;
    }
    if let Some(name) = tool.file_name().and_then(|name| name.to_str()) {
        let link = format!("bin/{name}");
        if !archive.contains(&link) {
            archive.symlink(&link, &tool.display().to_string())?;
        }
    }
    Ok(())
}

/// Reads busybox, if there is one that runs on `arch` without libraries.
fn find_busybox(arch: Arch, program: &Path) -> Option<Vec<u8>> {
    BUSYBOX.into_iter().map(PathBuf::from).chain(cross::places(arch, program, "busybox")).find_map(|path| {
        let file = std::fs::read(&path).ok()?;
        cross::check_elf(&path, "a shell", &file, arch).ok()?;
        Elf::parse(&file).is_ok_and(|elf| elf.is_static()).then_some(file)
    })
}

fn lines(names: &[String]) -> Vec<u8> {
    names.iter().flat_map(|name| [name.as_str(), "\n"]).collect::<String>().into_bytes()
}

/// Returns the level for a first stage whose files have `bytes`.
fn zstd_level(bytes: u64, effort: Effort) -> i32 {
    /// Bytes beyond which the usual level would miss the size budget of 16 MB, and the level that is used then.
    const LARGE: (u64, i32) = (60_000_000, 19);
    if effort == Effort::Full && bytes > LARGE.0 { LARGE.1 } else { effort.first_stage_level() }
}

fn compress_zstd(plain: &[u8], level: i32) -> anyhow::Result<Vec<u8>> {
    let mut encoder = zstd::Encoder::new(Vec::new(), level)?;
    encoder.set_pledged_src_size(Some(plain.len() as u64))?;
    encoder.write_all(plain)?;
    Ok(encoder.finish()?)
}

/// Compresses with gzip, for kernels that were built without zstd.
fn compress_gzip(plain: &[u8]) -> anyhow::Result<Vec<u8>> {
    let mut file = tempfile::NamedTempFile::new()?;
    file.write_all(plain)?;
    Ok(GZIP.filter(&["-9nc"], file.path())?)
}
