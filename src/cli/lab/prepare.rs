//! Creates a lab's fabric (images and configuration) with the user's privileges.

use std::collections::HashSet;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, bail, ensure};
use config::configuration::{folder, names};
use fabric::store::{Store, StoreOptions};
use fabric::trust::Arch;
use image::oci::ImageSource;
use image::recipe::Recipe;
use image::recipe::cache::Cache;
use image::secure_boot::Keys;
use lab::minimal_image;
use lab::topology::Topology;
use lab::topology::secure_boot::EXPORTED;
use model::builds;
use operator::home::Home;
use operator::publish::Fabric;

/// Creates the fabric that `topology` describes in the new directory `home`. Paths in its commands are relative to `folder`.
pub(super) fn fabric(topology: &Topology, folder: &Path, home: &Path) -> anyhow::Result<()> {
    if let Some(own) = &topology.fabric {
        Home::at(Some(own.get_ref()))?.copy_to(home)?;
    } else if topology.host.values().any(|host| host.node) {
        operate(home, &["init", "--name", topology.name()], &topology.init)?;
        if topology.needs_secure_boot() && !Keys::of(&Home::at(Some(home))?).exist() {
            operate(home, &["secure-boot", "init"], &[])?;
        }
        for (number, (name, image)) in topology.image.iter().enumerate() {
            image
                .builds()
                .iter()
                .try_for_each(|options| build(&image.source, name, options, folder, home))?;
            if number > 0 {
                operate(home, &["image", "release", name], &[])?;
            }
        }
        if topology.needs_minimal_image() {
            build_minimal(topology, home)?;
        }
        clear_cache(home)?;
    } else {
        // No host runs a node that the lab starts, so the lab needs no fabric.
        return Ok(());
    }
    configure(topology, home)?;
    if topology.left_out.is_empty() {
        return Ok(());
    }
    // Mark the machines that a twin leaves out as off. Otherwise `status` and rollouts would count them as missing.
    operate(home, &["mark", "off", &names::fold(topology.left_out.iter().map(String::as_str))], &[])
}

/// Builds the minimal image under each name and version that the configuration has.
/// That image has only BusyBox, with stand-ins for kernel and loaders, so only light machines can boot it.
fn build_minimal(topology: &Topology, home: &Path) -> anyhow::Result<()> {
    let parts = tempfile::tempdir()?;
    minimal_image::write(parts.path())?;
    let mut built = HashSet::new();
    for image in topology.minimal_images(&open(home)?.settings()?)? {
        let (name, version) = model::names::split(&image);
        let version = version.unwrap_or("1");
        if !built.insert(format!("{name}@{version}")) {
            continue;
        }
        let mut build = operator_command(home)?;
        build
            .args(["image", "build", minimal_image::SOURCE, "--name", name, "--version", version, "--fabric"])
            .arg(home);
        // Hide the build's warnings about the stand-ins.
        run_quietly(build.args(minimal_image::OPTIONS.split_whitespace()).current_dir(parts.path()))?;
        if image == name && built.len() > 1 {
            operate(home, &["image", "release", &format!("{name}@{version}")], &[])?;
        }
    }
    Ok(())
}

/// Opens the fabric in `home` for reading.
pub(super) fn open(home: &Path) -> anyhow::Result<Fabric> {
    let home = Home::at(Some(home))?;
    Fabric::of(Store::open_reader(&home.store_path(), StoreOptions::default())?, home.trust_root()?)
}

/// Returns what a machine stores of the largest image in `home`, in MiB.
pub(super) fn largest_image_mib(home: &Path) -> anyhow::Result<u64> {
    let fabric = open(home)?;
    let releases = builds::releases(&fabric.heads).filter_map(|id| fabric.release(id).ok().flatten());
    let sizes = releases.map(|release| release.kernel.size + release.first_stage.size + release.root.size);
    Ok(sizes.max().unwrap_or(0) >> 20)
}

/// Signs the configuration of the lab, and exports the certificates for its firmware.
pub(super) fn configure(topology: &Topology, home: &Path) -> anyhow::Result<()> {
    if topology.needs_secure_boot() {
        operate(home, &["secure-boot", "export", &home.join(EXPORTED).to_string_lossy()], &[])?;
    }
    let own = Home::at(Some(home))?;
    let settings = Fabric::of(own.store()?, own.trust_root()?)?.settings()?;
    let text = tempfile::tempdir()?;
    folder::write(text.path(), &topology.configuration_for(&settings)?)?;
    // Allow private keys: the lab's network ends at this computer, and a twin must accept all that the real fabric has accepted.
    operate(home, &["config", "set", "--yes", "--allow-private-keys", &text.path().to_string_lossy()], &[])
}

/// Builds an image. Paths in `source` and `options` are relative to `folder`.
pub(super) fn build(
    source: &str,
    name: &str,
    options: &[String],
    folder: &Path,
    home: &Path,
) -> anyhow::Result<()> {
    let mut build = Command::new(std::env::current_exe()?);
    build.args(["image", "build", source, "--name", name, "--fabric"]).arg(home).args(options);
    if !folder.as_os_str().is_empty() {
        build.current_dir(folder);
    }
    // Keep the build's output out of this command's standard output.
    let built = build.stdout(std::io::stderr()).status().context("cannot start the build")?;
    ensure!(built.success(), "the image {name} cannot be built");
    Ok(())
}

/// Removes the installed systems of recipes after the last build, because a lab's directory may be in memory.
pub(super) fn clear_cache(home: &Path) -> anyhow::Result<()> {
    Cache::at(Home::at(Some(home))?.recipe_cache()?).clear().map(drop)
}

/// Returns the architecture that `image build` will choose; `None` after a mistake, which the build reports.
pub(super) fn arch_of(source: &Path, options: &[String]) -> Option<Arch> {
    let words = options.iter().flat_map(|word| word.splitn(2, '='));
    match words.skip_while(|word| *word != "--arch").nth(1) {
        Some(name) => name.parse().ok().map(|platform: image::oci::Platform| platform.arch),
        None if source.extension().is_some_and(|ending| ending == "toml") => {
            Some(Recipe::open(source).ok()?.arch)
        }
        None => Some(model::arch::OWN),
    }
}

/// Runs a command of the fabric's operator.
pub(super) fn operate(home: &Path, arguments: &[&str], more: &[String]) -> anyhow::Result<()> {
    run_quietly(operator_command(home)?.args(arguments).args(more).arg("--fabric").arg(home))
}

fn operator_command(home: &Path) -> anyhow::Result<Command> {
    let mut command = Command::new(std::env::current_exe()?);
    // A node of the original fabric may be running here, and must not receive the lab's changes.
    command.env("BOOTFABRIC_STATE", home.join("no-node"));
    Ok(command)
}

/// Runs a command, and shows its messages only if it fails.
fn run_quietly(command: &mut Command) -> anyhow::Result<()> {
    let output = command.output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(())
}

/// Checks that the sources of the images exist, and that recipes are valid. Paths are relative to `folder`.
///
/// # Errors
/// The first source with a mistake.
pub(super) fn check_sources(topology: &Topology, folder: &Path) -> anyhow::Result<()> {
    for (name, image) in &topology.image {
        let check = || {
            let ImageSource::Root(path) = image.source.parse()? else { return Ok(()) };
            let path = folder.join(path);
            ensure!(path.exists(), "there is no {}", path.display());
            if path.extension().is_some_and(|ending| ending == "toml") {
                Recipe::open(&path)?;
            }
            Ok(())
        };
        check().with_context(|| format!("image.{name}.source"))?;
        let built: Option<Vec<_>> =
            image.builds().iter().map(|build| arch_of(&folder.join(&image.source), build)).collect();
        if let Some(machine) = built.and_then(|built| topology.machine_without(name, &built)) {
            bail!(
                "image.{name} is not built for the architecture of machine.{machine}: set `arch` in one of them"
            );
        }
    }
    Ok(())
}
