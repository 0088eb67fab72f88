//! Builds a recipe in two steps: it installs the packages, and then customizes that system.
//!
//! The second step always starts from the files of the first, so it cannot tell whether they come from the cache.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};
use linux::tool::{DPKG_DEB, MMDEBSTRAP, Running, TAR, ToolError};
use memchr::memmem;
use model::arch;

use super::cache::{Cache, Installed, Label};
use super::hints::{self, Access, Origin};
use super::hooks::{self, KERNEL, cannot_write};
use super::mmdebstrap::{self, Archive, CUSTOMIZE_STEPS, INSTALL_STEPS, SYSTEM};
use super::{Content, PlacedFile, Recipe, is_pin, key, mirror_lists, proxy, sources};
use crate::progress::{Progress, Step};
use crate::tar::{Kind, TarReader};

/// apt's own directory.
const APT: &str = "/etc/apt";

/// Variable with the time of the build for reproducible results (reproducible-builds.org).
const EPOCH: &str = "SOURCE_DATE_EPOCH";

/// The file in the scratch directory with the files of kernel, shim and GRUB: one tar after the other.
const DOWNLOADS: &str = "downloads.tar";

/// The beginning of all errors of `mmdebstrap`.
const CANNOT_MAKE: &str = "cannot make the system that the recipe describes";

/// The result of a recipe.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecipeOutput {
    /// The root, a tar.
    pub root: PathBuf,
    /// The unpacked kernel, laid out like `/`, if the recipe names one.
    pub kernel: Option<PathBuf>,
}

/// How a build uses a cache.
pub struct Caching<'a> {
    /// Keeps the installed system.
    pub cache: &'a Cache,
    /// Whether to start from a cached system. Otherwise the build installs again, and replaces the cached system.
    pub reuse: bool,
    /// Receives the faults of the cache, which never fail a build.
    pub warn: &'a dyn Fn(anyhow::Error),
}

/// Builds `recipe` in the directory `scratch`, without a cache.
/// Blocks for a minute or two. As root, packages are installed in a chroot, otherwise in a user namespace.
///
/// # Errors
/// If `mmdebstrap` or a file fails; the contents of `scratch` are then useless.
pub fn make(recipe: &Recipe, scratch: &Path, progress: &dyn Progress) -> anyhow::Result<RecipeOutput> {
    let build = Build::prepare(recipe, scratch, progress)?;
    let (installed, _) = build.install()?;
    build.customize(installed)
}

/// Builds `recipe` as [`make`] does, but with a cache. Also returns whether it has reused an installed system.
///
/// # Errors
/// As [`make`].
pub fn make_cached(
    recipe: &Recipe,
    scratch: &Path,
    caching: &Caching<'_>,
    progress: &dyn Progress,
) -> anyhow::Result<(RecipeOutput, bool)> {
    let build = Build::prepare(recipe, scratch, progress)?;
    let label = build.label(&build.archive)?;
    if caching.reuse {
        match caching.cache.get(&label) {
            Ok(Some(installed)) => return Ok((build.customize(installed)?, true)),
            Ok(None) => {}
            Err(error) => (caching.warn)(error),
        }
    }
    let (installed, archive) = build.install()?;
    // The archive or a local package may have changed since the label was made.
    if build.label(&archive).is_ok_and(|after| after == label)
        && let Err(error) = caching.cache.put(&label, &scratch.join(SYSTEM), &scratch.join(DOWNLOADS))
    {
        (caching.warn)(error);
    }
    Ok((build.customize(installed)?, false))
}

/// Returns the directory into which [`make`] unpacks kernel, shim and GRUB, laid out like `/`.
pub fn downloads(scratch: &Path) -> PathBuf {
    scratch.join("kernel")
}

/// A prepared build, which has already fetched the state of the apt repositories (the "archive").
struct Build<'a> {
    /// The recipe, with what apt in the root needs for its sources.
    recipe: Recipe,
    scratch: &'a Path,
    progress: &'a dyn Progress,
    mirrors: Vec<String>,
    /// The proxies of this computer, as lines of an `apt.conf`.
    proxy: String,
    access: Access,
    archive: Archive,
    /// The latest time of files, in seconds since 1970. Two builds from the same packages get the same one.
    epoch: Option<String>,
}

impl<'a> Build<'a> {
    fn prepare(recipe: &Recipe, scratch: &'a Path, progress: &'a dyn Progress) -> anyhow::Result<Self> {
        MMDEBSTRAP.check().context(CANNOT_MAKE)?;
        crate::space::check_programs_run()?;
        recipe.local_packages.iter().try_for_each(|path| check_package(path, recipe))?;
        crate::cross::check_emulator(recipe.arch)?;
        let own_sources = sources_of_machine(recipe);
        let (mirrors, origin) = mirrors(recipe, own_sources.as_deref(), scratch)?;
        let recipe = with_needs_of_sources(recipe, own_sources.as_deref())?;
        let proxy = proxy::of_machine().context("cannot ask apt for its proxy")?;
        let access = Access { origin, has_proxy: !proxy.is_empty() };
        let tool = |error| failure(error, &recipe, &access);
        hooks::write_uploads(&recipe, &proxy, scratch)?;
        let ask = mmdebstrap::ask(&recipe, scratch, &mirrors).map_err(tool)?;
        progress.begin(Step::PackageLists, None);
        let archive = mmdebstrap::run(&ask, Stdio::null(), &[], progress).map_err(tool)?;
        let chosen = std::env::var(EPOCH).ok().or(recipe.date.map(|date| date.to_string()));
        let epoch = chosen.or(archive.published.map(|date| date.to_string()));
        Ok(Self { recipe, scratch, progress, mirrors, proxy, access, archive, epoch })
    }

    fn label(&self, archive: &Archive) -> anyhow::Result<Label> {
        key::label(&self.recipe, archive, self.epoch.as_deref())
    }

    fn dated(&self, mut command: Command) -> Command {
        command.envs(self.epoch.iter().map(|epoch| (EPOCH, epoch)));
        command
    }

    /// Installs the packages. Also returns the state of the archive that it has installed from.
    fn install(&self) -> anyhow::Result<(Installed, Archive)> {
        let mut archive = self.install_once(&self.recipe)?;
        let package_pins = package_pins(&self.recipe, &self.scratch.join(SYSTEM))
            .context("cannot read the installed system")?;
        // Installs again if packages ship apt preferences ("pins"): apt chose all packages before those files existed.
        if !package_pins.is_empty() {
            let pinned = Recipe { package_pins, ..self.recipe.clone() };
            hooks::write_uploads(&pinned, &self.proxy, self.scratch)?;
            let _ = fs::remove_dir_all(self.scratch.join(KERNEL));
            archive = self.install_once(&pinned)?;
            hooks::write_uploads(&self.recipe, &self.proxy, self.scratch)?;
        }
        let downloads = self.scratch.join(DOWNLOADS);
        let output = File::create(&downloads).with_context(|| cannot_write(&downloads))?;
        if self.recipe.has_downloads() {
            decompress(&self.scratch.join(KERNEL), &output)
                .context("cannot unpack the packages of the kernel")?;
        }
        let installed = Installed::open(&self.scratch.join(SYSTEM), &downloads);
        Ok((installed.context("cannot read the installed system")?, archive))
    }

    fn install_once(&self, recipe: &Recipe) -> anyhow::Result<Archive> {
        let tool = |error| failure(error, recipe, &self.access);
        let command = mmdebstrap::install(recipe, self.scratch, &self.mirrors).map_err(tool)?;
        mmdebstrap::run(&self.dated(command), Stdio::null(), INSTALL_STEPS, self.progress).map_err(tool)
    }

    /// Places the files and runs the commands, and unpacks the kernel meanwhile.
    fn customize(&self, installed: Installed) -> anyhow::Result<RecipeOutput> {
        let tool = |error| failure(error, &self.recipe, &self.access);
        // Files that the cache has not taken free their space as soon as they are closed.
        for name in [SYSTEM, DOWNLOADS] {
            let _ = fs::remove_file(self.scratch.join(name));
        }
        let root = self.scratch.join("root.tar");
        let kernel = downloads(self.scratch);
        let mut unpacking = None;
        if self.recipe.has_downloads() {
            fs::create_dir_all(&kernel).with_context(|| cannot_write(&kernel))?;
            unpacking = Some(start_unpacking(installed.downloads, &kernel).map_err(tool)?);
        }
        let command =
            mmdebstrap::customize(&self.recipe, self.scratch, &self.mirrors, &root).map_err(tool)?;
        mmdebstrap::run(&self.dated(command), installed.system.into(), CUSTOMIZE_STEPS, self.progress)
            .map_err(tool)?;
        if let Some(unpacking) = unpacking {
            unpacking.finish().map_err(tool)?;
        }
        Ok(RecipeOutput { root, kernel: self.recipe.kernel.is_some().then_some(kernel) })
    }
}

/// Returns apt's preferences in the tar `system` that `recipe` has not placed there.
fn package_pins(recipe: &Recipe, system: &Path) -> anyhow::Result<Vec<PlacedFile>> {
    let mut pins = Vec::new();
    let mut tar = TarReader::new(io::BufReader::new(File::open(system)?)).ignoring(|_| true);
    while let Some(member) = tar.next()? {
        let path = format!("/{}", String::from_utf8_lossy(&member.path));
        if member.kind == Kind::File && is_pin(&path) && recipe.pins().all(|own| own.path != path) {
            pins.push(PlacedFile {
                path,
                content: Content::Bytes(tar.head(member.size)?),
                mode: member.mode,
                owner: None,
            });
        }
    }
    Ok(pins)
}

fn failure(error: ToolError, recipe: &Recipe, access: &Access) -> anyhow::Error {
    let hint = match &error {
        ToolError::Failed { stderr, .. } => hints::of(stderr, recipe, access),
        _ => None,
    };
    let context = hint.map_or_else(|| CANNOT_MAKE.to_owned(), |hint| format!("{CANNOT_MAKE} ({hint})"));
    anyhow::Error::new(error).context(context)
}

/// Refuses a local package for another architecture. apt reports one that cannot be read.
pub(super) fn check_package(path: &Path, recipe: &Recipe) -> anyhow::Result<()> {
    let field = DPKG_DEB.filter(&["--field", "/dev/stdin", "Architecture"], path).unwrap_or_default();
    let field = String::from_utf8_lossy(&field);
    let wanted = arch::debian(recipe.arch);
    ensure!(
        ["", "all", wanted].contains(&field.trim()),
        "`{}` is a package for {}: get it for {wanted}",
        path.display(),
        field.trim().escape_debug()
    );
    Ok(())
}

/// Returns this computer's apt sources in deb822 format, if the build uses them.
fn sources_of_machine(recipe: &Recipe) -> Option<String> {
    if !recipe.mirrors.is_empty() {
        return None;
    }
    // Ubuntu has one archive for amd64, and another for all other architectures.
    let has_arch = |sources: &String| recipe.arch == arch::OWN || !sources.contains("ubuntu");
    sources::of_machine(Path::new(APT), &recipe.suite, &recipe.components).filter(has_arch)
}

/// Returns the mirrors for `mmdebstrap`, and who has chosen them. An empty list selects its default for the suite.
fn mirrors(
    recipe: &Recipe,
    own_sources: Option<&str>,
    scratch: &Path,
) -> anyhow::Result<(Vec<String>, Origin)> {
    if !recipe.mirrors.is_empty() {
        return Ok((recipe.mirrors.clone(), Origin::Recipe));
    }
    let Some(sources) = own_sources else {
        return Ok((Vec::new(), Origin::Distribution { others: sources::archives(Path::new(APT)) }));
    };
    let path = scratch.join("machine.sources");
    fs::write(&path, sources).with_context(|| cannot_write(&path))?;
    Ok((vec![path.display().to_string()], Origin::Machine))
}

/// Adds what apt in the root needs to use the sources of the build: their mirror lists, and certificates for HTTPS.
fn with_needs_of_sources(recipe: &Recipe, own_sources: Option<&str>) -> anyhow::Result<Recipe> {
    let mut recipe = recipe.clone();
    let own_sources = own_sources.unwrap_or_default();
    let mut lists = mirror_lists::named_in(own_sources)?;
    // Adds `ca-certificates` only for this computer's sources. For the recipe's own sources, its author chooses the
    // packages, and their archive may lack this one.
    let has_https = |list: &PlacedFile| matches!(&list.content, Content::Bytes(text) if memmem::find(text, b"https://").is_some());
    let needs_certificates = own_sources.contains("https://") || lists.iter().any(has_https);
    if needs_certificates && recipe.variant != "essential" {
        recipe.packages.push("ca-certificates".to_owned());
    }
    for line in recipe.mirrors.iter().chain(&recipe.repositories) {
        lists.extend(mirror_lists::named_in(line)?);
    }
    for list in lists {
        if recipe.files.iter().all(|file| file.path != list.path) {
            recipe.files.push(list);
        }
    }
    Ok(recipe)
}

/// Appends the tar of each package in the directory `packages` to `output`, and removes that directory.
fn decompress(packages: &Path, output: &File) -> anyhow::Result<()> {
    let mut paths = fs::read_dir(packages)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    paths.sort();
    for path in paths {
        let mut command = DPKG_DEB.command()?;
        command.arg("--fsys-tarfile").arg(path).stdout(output.try_clone()?);
        DPKG_DEB.start(command)?.finish()?;
    }
    Ok(fs::remove_dir_all(packages)?)
}

/// Starts to unpack all tars in the file `tars` into `directory`, as `dpkg-deb --extract` would.
fn start_unpacking(tars: File, directory: &Path) -> Result<Running, ToolError> {
    let mut command = TAR.command()?;
    command.args(["--extract", "--preserve-permissions", "--ignore-zeros", "--file=-"]);
    command.current_dir(directory).stdin(tars);
    TAR.start(command)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_root_gets_certificates_if_the_sources_of_this_computer_use_https() {
        let recipe = Recipe::parse("suite = 'trixie'", Path::new("/")).unwrap();
        let list = tempfile::NamedTempFile::new().unwrap();
        for (address, expected) in [("https://a/debian", &["ca-certificates"][..]), ("http://a/debian", &[])]
        {
            fs::write(&list, address).unwrap();
            for sources in
                [format!("URIs: {address}"), format!("URIs: mirror+file:{}", list.path().display())]
            {
                assert_eq!(
                    with_needs_of_sources(&recipe, Some(&sources)).unwrap().packages,
                    expected,
                    "{sources}"
                );
            }
        }
    }
}
