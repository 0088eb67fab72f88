//! Makes a [foreign image](model::foreign) (a third-party image, such as an installer) from an operator's files.
//! Everything is checked before anything is copied.
//!
//! The result is an ordinary `Release`: its root blob holds all files, and its first stage blob holds their `Manifest`.

mod arguments;
mod files;
pub(crate) mod fuzz;
mod programs;
mod script;

use std::path::{Path, PathBuf};

use anyhow::{bail, ensure};
use fabric::trust::{Arch, Loader, Release, RootFormat, RootMode, Statement};
use model::foreign::arguments::{Values, missing_file};
use model::foreign::{FORWARDED, LOCAL_DISK, MARK, Manifest, Start, own_loader};
use model::secure_boot::{SECOND_STAGE, SHIM};

pub use self::files::NamedPath;
use self::files::{Files, Text};
use crate::build_store::BuildStore;
use crate::inputs::check_arguments;
use crate::loaders::{self, LoaderFile};
use crate::progress::Progress;
use crate::shim;

/// Longest value of `{url}`: address, port and the id of the release.
const LONGEST_URL: usize = "http://255.255.255.255:65535/boot//files".len() + 64;

/// Most warnings of one kind about the files of an image.
const MAX_WARNINGS: usize = 20;

/// What to add.
#[derive(Debug, Clone)]
pub struct Request {
    /// Name of the image.
    pub name: String,
    /// Version of the image.
    pub version: String,
    /// The architecture of its programs.
    pub arch: Arch,
    /// A kernel.
    pub kernel: Option<PathBuf>,
    /// The kernel's initrds, in order.
    pub initrds: Vec<PathBuf>,
    /// An EFI program. UEFI machines start it in place of the kernel.
    pub efi: Option<PathBuf>,
    /// An iPXE script, in place of both.
    pub script: Option<PathBuf>,
    /// The arguments of the kernel and the EFI program.
    pub arguments: String,
    /// Further files and directories.
    pub files: Vec<NamedPath>,
    /// Boot loaders, in addition to the default ones or in their place.
    pub loaders: Vec<LoaderFile>,
    /// Whether a private key in a file gets only a warning.
    pub allows_private_keys: bool,
}

/// A new foreign image.
#[derive(Debug, Clone)]
pub struct Added {
    /// The release, not yet signed.
    pub release: Release,
    /// The list of the image's files.
    pub manifest: Manifest,
    /// What may be a mistake.
    pub warnings: Vec<String>,
}

/// Checks the files of `request`, and copies them into `place`. Blocks.
///
/// # Errors
/// If a file is not what its option says, an argument names a missing file, or the store cannot be written.
pub fn add(request: &Request, place: &BuildStore, progress: &dyn Progress) -> anyhow::Result<Added> {
    ensure!(
        request.name != LOCAL_DISK,
        "`{LOCAL_DISK}` stands for a machine's own disk: choose another name"
    );
    let mut files = Files::new(request.allows_private_keys);
    let mut warnings = check_arguments(&request.arguments, "", request.allows_private_keys)?;
    let arguments = arguments::checked(&request.arguments, &request.initrds, &mut warnings)?;
    request.files.iter().try_for_each(|file| files.add_tree(file))?;
    let mut manifest = request.add_programs(&arguments, &mut files, &mut warnings)?;
    let listing = files.listing();
    if let Some(path) = missing_file(&arguments, &listing) {
        ensure!(path.starts_with('/'), "a slash is missing in the arguments: write {{url}}/{path}");
        bail!("the arguments name {{url}}{path}, which is no file of the image: {}", files.remedy());
    }
    warnings.extend(arguments::incomplete_seed(&arguments, &listing));
    warnings.extend(shortened(std::mem::take(&mut files.secrets)));
    let mut of_files = std::mem::take(&mut files.warnings);
    of_files.extend(request.missing_of_scripts(&files.scripts, &listing));
    warnings.extend(shortened(of_files));
    manifest.links = listing.links;
    let loaders = request.loaders(&files, &mut warnings)?;
    crate::loaders::refuse_secrets(&request.loaders, request.allows_private_keys)?;
    let store = &place.store;
    let loader = |(name, bytes): (String, Vec<u8>)| Ok(Loader { name, blob: store.add_bytes(&bytes)? });
    let forwarder = store.add_bytes(forwarder().as_bytes())?;
    let mut release = Release {
        name: request.name.clone(),
        version: request.version.clone(),
        generation: 1,
        arch: request.arch,
        kernel: forwarder,
        kernel_version: MARK.to_owned(),
        first_stage: forwarder,
        root: forwarder,
        root_format: RootFormat::Squashfs,
        loaders: loaders.into_iter().map(loader).collect::<anyhow::Result<_>>()?,
        cmdline: arguments,
        root_mode: RootMode::Overlay,
        memory_needed_mib: 0,
    };
    // Encoding checks the name, the version and the arguments.
    release.to_payload()?;
    (release.root, manifest.files) = files.pack(place, progress)?;
    release.first_stage = store.add_bytes(&manifest.encode()?)?;
    Ok(Added { release, manifest, warnings })
}

/// Sorts `warnings`, and replaces all but the first few by their number.
fn shortened(mut warnings: Vec<String>) -> Vec<String> {
    warnings.sort();
    warnings.dedup();
    let more = warnings.len().saturating_sub(MAX_WARNINGS);
    warnings.truncate(MAX_WARNINGS);
    if more > 0 {
        warnings.push(format!("there are {more} more such warnings"));
    }
    warnings
}

/// Returns the iPXE script that is stored as the kernel, for nodes too old to support foreign images.
///
/// Such a node serves the script as a kernel. The script fails there, and the node's boot script tries the next node.
/// The URL has no MAC address, because iPXE takes a relative URL with a colon for an absolute one.
fn forwarder() -> String {
    format!(
        "#!ipxe\nchain --timeout=10000 /{FORWARDED} && exit ||\n\
         echo bootfabric: this node is too old for foreign images\nexit 1\n"
    )
}

impl Request {
    /// Returns a warning for each of `scripts`, except the start script, that names a missing file.
    /// This is no error, because a boot may never run that script.
    fn missing_of_scripts(&self, scripts: &[Text], listing: &Manifest) -> Vec<String> {
        let mut warnings = Vec::new();
        let first = self.script.as_ref().and_then(|path| path.canonicalize().ok());
        for Text { name, path, text } in scripts {
            let is_ipxe = text.starts_with("#!ipxe");
            let missing = if is_ipxe && first.is_some() && first != path.canonicalize().ok() {
                let directory = name.rsplit_once('/').map_or("", |(directory, _)| directory);
                script::missing(text, directory, listing)
            } else if !is_ipxe && self.efi.is_some() {
                script::missing_of_grub(text, listing)
            } else {
                continue;
            };
            if let Some(script::Missing { line, file, .. }) = missing.first() {
                warnings.push(format!("{}:{line}: `{file}` is no file of the image", path.display()));
            }
        }
        warnings
    }

    /// Reads the loaders. If the EFI program is a shim, adds it as a loader, because firmware under Secure Boot refuses iPXE.
    fn loaders(&self, files: &Files, warnings: &mut Vec<String>) -> anyhow::Result<Vec<(String, Vec<u8>)>> {
        let mut loaders = loaders::read(&self.loaders, self.arch, &std::env::current_exe()?)?;
        if self.script.is_some() {
            warnings.extend(loaders::age_note(&loaders));
        }
        for (name, bytes) in loaders.clone() {
            if self.loaders.iter().any(|named| named.name == name) {
                loaders.push((own_loader(&name), bytes));
            }
        }
        // A program that is too large for a loader is no shim.
        let program = self.efi.as_deref().and_then(|path| loaders::content(path).ok());
        let Some(shim) = program
            .filter(|program| self.arch == Arch::X86_64 && shim::trust::certificates(program).is_some())
        else {
            return Ok(loaders);
        };
        if !shim::trust::names_microsoft(&shim) {
            warnings.push(
                "Microsoft has not signed this shim, so the factory's Secure Boot keys refuse it".to_owned(),
            );
        } else if shim::trust::lacks_an_authority(&shim) {
            let authority = shim::trust::needed_authority(&shim);
            warnings.push(format!("under Secure Boot, firmware must trust {authority} to start this shim"));
        }
        if self.loaders.iter().any(|named| named.name == SHIM) {
            warnings.push(format!(
                "UEFI machines start this shim through iPXE, because a loader is named `{SHIM}`"
            ));
        } else if files.names().any(|name| name == SECOND_STAGE) {
            loaders.push((SHIM.to_owned(), shim));
        } else {
            warnings.push(format!(
                "the EFI program is a shim, which loads {SECOND_STAGE}: add that with --file {SECOND_STAGE}=PATH"
            ));
        }
        Ok(loaders)
    }

    /// Checks the programs and adds them to `files`. Returns how each firmware starts them.
    fn add_programs(
        &self,
        arguments: &str,
        files: &mut Files,
        warnings: &mut Vec<String>,
    ) -> anyhow::Result<Manifest> {
        let alone = |program: &str| Start { program: program.to_owned(), initrds: Vec::new() };
        let mut manifest = Manifest::default();
        if let Some(path) = &self.kernel {
            let kernel = programs::kernel(path, self.arch)?;
            let mut start = alone("kernel");
            match kernel.unpacked {
                Some(bytes) => files.add_bytes(&start.program, path, bytes)?,
                None => files.add(&start.program, path)?,
            }
            for (number, path) in (1..).zip(&self.initrds) {
                warnings.extend(programs::initrd(path)?);
                let name = format!("initrd{number}");
                if number < self.initrds.len() {
                    files.add_padded(&name, path)?;
                } else {
                    files.add(&name, path)?;
                }
                start.initrds.push(name);
            }
            let length = longest_line(arguments, &start);
            ensure!(
                length <= kernel.max_line,
                "the arguments can grow to {length} characters, and `{}` takes {}: shorten them",
                path.display(),
                kernel.max_line
            );
            manifest.bios = kernel.bios.then(|| start.clone());
            manifest.uefi = kernel.uefi.then_some(start);
        }
        if let Some(path) = &self.efi {
            programs::efi(path, self.arch, arguments)?;
            files.add(&manifest.uefi.insert(alone("program.efi")).program, path)?;
        }
        if let Some(path) = &self.script {
            add_script(path, files, warnings)?;
            manifest.uefi = Some(alone(Manifest::SCRIPT));
            manifest.bios = manifest.uefi.clone().filter(|_| self.arch == Arch::X86_64);
        }
        Ok(manifest)
    }
}

/// Adds the script that machines start. Refuses it if it certainly ends at a missing file.
fn add_script(path: &Path, files: &mut Files, warnings: &mut Vec<String>) -> anyhow::Result<()> {
    let text = programs::script(path)?;
    for script::Missing { line, file, is_fatal } in script::missing(&text, "", &files.listing()) {
        let finding = format!("{}:{line}: `{file}` is no file of the image", path.display());
        ensure!(!is_fatal, "{finding}: {}", files.remedy());
        warnings.push(finding);
    }
    // The directory of its files may have the script too.
    files.remove(Manifest::SCRIPT);
    files.add_bytes(Manifest::SCRIPT, path, format!("{}\n", text.trim()).into_bytes())
}

/// Estimates the length of the kernel command line, without the arguments of the configuration.
fn longest_line(arguments: &str, start: &Start) -> usize {
    let url = "u".repeat(LONGEST_URL);
    let name = "n".repeat(63);
    let values = Values { url: &url, name: &name, address: "255.255.255.255", kernel_args: "" };
    values.fill(arguments).len()
        + start.initrds.iter().map(|name| "initrd= ".len() + name.len()).sum::<usize>()
}
