//! `bootfabric lab validate`, and the same checks before a lab starts.

use std::path::Path;

use anyhow::{Context, anyhow, ensure};
use lab::topology::{Admit, Topology};
use lab::{capacity, minimal_image};
use model::units::counted;
use operator::publish::Fabric;
use tempfile::TempDir;

use super::prepare;
use super::step::read_script;
use crate::cli::output::print_line;

/// Checks a topology file, and a script for it.
pub(super) fn run(file: &Path, script: Option<&Path>) -> anyhow::Result<()> {
    let steps = match script {
        Some(script) => format!(", {}", counted(read_script(script, &read(file)?.kinds())?.len(), "step")),
        None => String::new(),
    };
    let topology = checked(file)?;
    let machines = counted(topology.machines().len(), "machine");
    let hosts = counted(topology.host.len(), "host");
    print_line(&format!("no errors: {machines}, {hosts}{steps}"))
}

/// Reads a topology file.
pub(super) fn read(file: &Path) -> anyhow::Result<Topology> {
    Topology::read_with(file, &|topology| fabric_of(topology, &tempfile::tempdir()?)??.settings())
}

/// Reads a topology file, and checks the files that it names and this computer.
pub(super) fn checked(file: &Path) -> anyhow::Result<Topology> {
    let topology = read(file)?;
    prepare::check_sources(&topology, file.parent().unwrap_or(Path::new("")))?;
    check_options(&topology)?;
    // Any other lab has no fabric, and so no configuration to check.
    if topology.fabric.is_some() || topology.host.values().any(|host| host.node) {
        check_configuration(&topology)?;
    }
    lab::topology::needs::require(&topology.features(), image::uki::STUB)?;
    if topology.needs_minimal_image() {
        minimal_image::busybox()?;
    }
    capacity::check(&topology, 0)?;
    Ok(topology)
}

/// Opens the fabric that a topology names. If it names none, creates one in `scratch`, as `lab deploy` would.
///
/// The inner error says that the fabric cannot be read.
fn fabric_of(topology: &Topology, scratch: &TempDir) -> anyhow::Result<anyhow::Result<Fabric>> {
    if let Some(own) = &topology.fabric {
        return Ok(prepare::open(own.get_ref()));
    }
    let home = scratch.path().join("fabric");
    prepare::operate(&home, &["init", "--name", topology.name()], &topology.init).context("init")?;
    Ok(prepare::open(&home))
}

fn check_configuration(topology: &Topology) -> anyhow::Result<()> {
    let scratch = tempfile::tempdir()?;
    let opened = fabric_of(topology, &scratch)?.and_then(|fabric| Ok((fabric.settings()?, fabric.heads)));
    let (settings, heads) = match opened {
        Ok(opened) => opened,
        Err(error) => {
            eprintln!(
                "note: the configuration is not checked, because its fabric cannot be read now: {error:#}"
            );
            return Ok(());
        }
    };
    ensure!(
        settings.private || topology.admit == Admit::Lab,
        "admit: an open fabric admits every machine: remove this field, or close it with `bootfabric upgrade`"
    );
    let checked = topology.check_configuration(&settings, &heads);
    checked.map_err(|error| anyhow!("the lab's configuration has errors:\n{error:#}"))
}

/// Checks the `options` of images and hosts as their commands would.
fn check_options(topology: &Topology) -> anyhow::Result<()> {
    for (name, image) in &topology.image {
        for options in image.builds() {
            let build = ["image", "build", &image.source, "--name", name, "--fabric", "lab"];
            parse(&build, &options).with_context(|| format!("image.{name}.options"))?;
        }
    }
    for (name, host) in &topology.host {
        let up = [
            "up",
            "--interface",
            "eth0",
            "--name",
            "lab",
            "--fabric",
            "lab",
            "--state",
            "lab",
            "--events",
            "lab",
        ];
        parse(&up, &host.options).with_context(|| format!("host.{}.options", name.get_ref()))?;
    }
    Ok(())
}

/// Parses the arguments of a command, without running it.
fn parse(command: &[&str], options: &[String]) -> anyhow::Result<()> {
    let words = ["bootfabric"].iter().chain(command).copied().chain(options.iter().map(String::as_str));
    let Err(error) = crate::cli::command().try_get_matches_from(words) else { return Ok(()) };
    Err(anyhow!(super::step::without_usage(&error)))
}
