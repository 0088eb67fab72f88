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
//! | `etc/bootfabric/edition` | the edition of the program |
//! | `etc/bootfabric/program.json` | the hash and the version of the program |
//! | `etc/bootfabric/earlier-builds` | the builds of this version that upgrades have replaced |
//! | `etc/bootfabric/sealable` | marks a program that can start from a signed image |
//! | `etc/bootfabric/soft-reboot` | marks a program that can start from a soft reboot |
//! | `etc/bootfabric/modules` | names of modules that are always loaded |
//! | `etc/bootfabric/image.json` | kernel version, options of the build, compressor, and the list of parts that `image show` prints |
//! | `etc/modprobe.d/image.conf` | the parameters and blacklist of modules, from the root's `modprobe.d` |
//! | `lib/modules/VERSION/` | modules, their part of the index, and the aliases of network drivers that were left out |
//! | `lib/firmware/` | firmware that these modules may request, as far as it was found |
//! | `bin/busybox` | the emergency shell |
//! | `usr/lib/bootfabric/disk/` | the parts of GRUB for disks, in images that can be installed |
//! | elsewhere | tools at their own paths with their libraries, and links to them in `bin` |

mod base;
mod compress;
mod facts;
pub(crate) mod program;

use std::fs::File;
use std::io::Read;
use std::path::Path;

use anyhow::Context;
use linux::archive::Unpacked;
use linux::module_index::ModuleIndex;
use linux::module_index::rules::{self, Rules};
use model::{kernel_features, secrets};

pub(crate) use self::base::{Base, Programs, read_program};
pub(crate) use self::base::{PRIVATE, TRUST_ROOT};
use self::compress::Compressor;
pub use self::facts::Part;
pub(crate) use self::facts::{FACTS, Facts, RecordedOptions};
use crate::cpio::Archive;
use crate::firmware::{self, FirmwareReport, FirmwareSource};
use crate::inputs::{REMEDY, check_secrets};
use crate::kernel::Kernel;
use crate::modules::{self, Absent, Packed};
use crate::progress::{Progress, Step};
use crate::reuse::Versions;
use crate::root::Root;
use crate::{Effort, microcode};

/// The set of modules for disks.
const STORAGE: &str = "storage";

/// The directories whose files depend on the kernel and on the root.
pub(crate) const MODULES: &str = "lib/modules/";
pub(crate) const FIRMWARE: &str = "lib/firmware/";
/// The names of the modules that are always loaded.
const ALWAYS_LOADED: &str = "etc/bootfabric/modules";
/// A marker file in every first stage. bootfabric 0.6.0 signs a first stage for Secure Boot only if it has this file.
const SEALABLE: &str = "etc/bootfabric/sealable";
/// The [edition](model::version::EDITION) of the program.
const EDITION_FILE: &str = "etc/bootfabric/edition";
/// Most bytes that are read of a small file.
const MAX_FACTS: u64 = 1 << 20;
/// What to put into a first stage.
pub(crate) struct Request<'a> {
    pub(crate) kernel: &'a Kernel,
    /// Sets of modules and single ones.
    pub(crate) modules: &'a [String],
    /// The parameters and the blacklist of the modules.
    pub(crate) rules: &'a Rules,
    /// Where firmware comes from.
    pub(crate) firmware: &'a FirmwareSource,
    pub(crate) root: &'a Root,
    /// The options of the build.
    pub(crate) options: &'a RecordedOptions,
    pub(crate) effort: Effort,
    /// Whether the files and the parameters of modules may have secrets.
    pub(crate) allows_secrets: bool,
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
    /// The main archive, cut into segments that are compressed separately.
    segments: Vec<Vec<u8>>,
    compressor: Compressor,
    parts: Vec<Part>,
    absent: Vec<Absent>,
    firmware: FirmwareReport,
}

/// Collects the contents of a first stage. Everything that can be wrong with them is reported here.
pub(crate) fn collect(
    base: Base,
    request: &Request<'_>,
    progress: &dyn Progress,
) -> anyhow::Result<Uncompressed> {
    progress.begin(Step::Kernel, None);
    let Request { kernel, .. } = request;
    let options = RecordedOptions { unpacks_zstd: kernel.unpacks_zstd, ..request.options.clone() };
    let mut layout = Layout { archive: base.archive, parts: base.program, options };
    let features = serde_json::to_vec(&kernel.features)?;
    layout.archive.file(kernel_features::FILE.trim_start_matches('/'), 0o644, features)?;
    let index = ModuleIndex::open(&kernel.index)?;
    let version = kernel.version.as_str();
    let mut wanted = request.modules.to_vec();
    if request.options.disk && !wanted.iter().any(|set| set == STORAGE) {
        wanted.push(STORAGE.to_owned());
    }
    let selection =
        modules::select_with(&index, version, kernel.arch, &wanted, &|module| modules::read(kernel, module))?;
    layout.archive.file(
        rules::OF_IMAGE.trim_start_matches('/'),
        0o644,
        request.rules.to_string().into_bytes(),
    )?;
    layout.archive.file(ALWAYS_LOADED, 0o644, lines(&selection.load))?;
    let packed = modules::add_to(&mut layout.archive, &selection, &index, kernel)?;
    layout.modules(&packed, version);
    let firmware = layout.firmware(request, &packed)?;
    let microcode = layout.microcode(request)?;
    refuse_secrets(&layout.archive, request)?;
    layout.parts.extend(base.tools);
    let compressor = Compressor::choose(kernel.unpacks_zstd, layout.archive.content().1, request.effort);
    let facts = Facts {
        kernel_version: version.to_owned(),
        modules: request.modules.to_vec(),
        parts: layout.parts,
        compressor: compressor.label(),
        options: Some(layout.options),
    };
    facts.put_into(&mut layout.archive)?;
    let segments = compress::segments(&layout.archive)?;
    progress.end();
    Ok(Uncompressed {
        microcode,
        segments,
        compressor,
        parts: facts.parts,
        absent: selection.absent,
        firmware,
    })
}

/// Refuses secrets in the parameters of modules and in the text files of `archive`: everybody can download a first stage.
fn refuse_secrets(archive: &Archive, request: &Request<'_>) -> anyhow::Result<()> {
    for (module, options) in request.rules.options.iter().filter(|_| !request.allows_secrets) {
        if let Some(secret) = secrets::in_arguments(options).next() {
            anyhow::bail!(
                "{secret} of the module {module} in the root's modprobe.d has a password or a token, and everybody on \
                 the switch could read it in the first stage: {REMEDY}"
            );
        }
    }
    for (name, content) in archive.files_below("") {
        // The index of modules is large, and comes from the kernel.
        if secrets::is_text(content) && !name.starts_with(MODULES) {
            check_secrets(Path::new(name), content, request.allows_secrets)
                .context("the first stage has a secret")?;
        }
    }
    Ok(())
}

impl Uncompressed {
    /// Compresses the first stage. Copies the segments that one of the `known` versions has already compressed.
    pub(crate) fn compress(self, known: &Versions) -> anyhow::Result<FirstStage> {
        let Self { microcode, segments, compressor, parts, absent, firmware } = self;
        let mut notes = Vec::new();
        let mut frames = vec![None; segments.len()];
        known.first_stages(|earlier| compressor.reuse(earlier, &segments, &mut frames), &mut notes);
        let bytes = [microcode, compressor.compress(&segments, frames)?].concat();
        Ok(FirstStage { bytes, parts, absent, firmware, compression: compressor.name(), notes })
    }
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
    read_start(path, name, MAX_FACTS)
}

/// Returns the edition of the program of the first stage `path`.
pub(crate) fn read_edition(path: &Path) -> anyhow::Result<u32> {
    match read_file(path, EDITION_FILE)? {
        Some(text) => Ok(std::str::from_utf8(&text)?.trim().parse()?),
        None => Ok(model::version::FIRST_EDITION),
    }
}

fn read_start(path: &Path, name: &str, most: u64) -> anyhow::Result<Option<Vec<u8>>> {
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
            entry.by_ref().take(most).read_to_end(&mut text)?;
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
struct Layout {
    archive: Archive,
    parts: Vec<Part>,
    options: RecordedOptions,
}

impl Layout {
    /// Records the sizes of the modules and their index.
    fn modules(&mut self, packed: &Packed, version: &str) {
        let prefix = format!("{MODULES}{version}/");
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
        if let FirmwareSource::Directory(directory) = request.firmware {
            let is_there =
                |name: &&String| firmware::locate(directory, name, &request.kernel.version).is_some();
            self.options.own_firmware = files.keys().filter(is_there).cloned().collect();
        }
        if !files.is_empty() {
            self.parts.push(Part::of("firmware", &mut self.archive, |archive| {
                for (name, bytes) in files {
                    archive.file(&format!("{FIRMWARE}{name}"), 0o644, bytes)?;
                }
                Ok(())
            })?);
        }
        Ok(report)
    }

    /// Returns the archive of microcode, and records its size.
    fn microcode(&mut self, request: &Request<'_>) -> anyhow::Result<Vec<u8>> {
        let own = request.root.kernel_directory();
        let places = request.firmware.places(&own);
        let archive = microcode::archive(&places, &request.kernel.version, request.kernel.arch)?;
        if let FirmwareSource::Directory(directory) = request.firmware {
            self.options.own_microcode =
                microcode::updates_from(directory, &request.kernel.version, &archive)?;
        }
        if !archive.is_empty() {
            let name = "microcode, which is never compressed".to_owned();
            self.parts.push(Part { name, files: 1, bytes: archive.len() as u64 });
        }
        Ok(archive)
    }
}

fn lines(names: &[String]) -> Vec<u8> {
    names.iter().flat_map(|name| [name.as_str(), "\n"]).collect::<String>().into_bytes()
}
