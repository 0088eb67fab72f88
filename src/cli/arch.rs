//! Checks that an image exists for the architectures of the machines that are to boot it.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::ensure;
use config::configuration::Configuration;
use config::configuration::names::fold;
use config::release::{OtherArch, find_release};
use fabric::trust::Arch;
use model::arch;
use model::kernel_line::value::default_name;
use node::fleet::Machine;
use operator::choice::{BootingMachine, Chooser};
use operator::publish::Fabric;
use operator::rollouts::borrowed;

use super::target::TargetArgs;

/// Refuses `image`, a `NAME@VERSION`, if one of the `meant` machines of `fleet` has no release of it.
/// `meant` has their names or hardware addresses.
pub(super) fn check(
    fabric: &Fabric,
    image: &str,
    fleet: &[Machine],
    meant: &BTreeSet<&str>,
) -> anyhow::Result<()> {
    let (_, Some(version)) = model::names::split(image) else { return Ok(()) };
    let machines = fleet.iter().filter(|it| {
        let unlisted = it.id.parse().map(default_name).unwrap_or_default();
        [&it.name, &it.id, &unlisted].iter().any(|word| meant.contains(word.as_str()))
    });
    for arch in arch::ALL.into_iter().filter(|arch| find_release(&fabric.heads, image, Some(*arch)).is_err())
    {
        let names = fold(machines.clone().filter(|it| it.arch == Some(arch)).map(Machine::label));
        ensure!(
            names.is_empty(),
            "{image} does not exist for {arch}, the architecture of {names}: make it with `--arch {} --version {version}`, \
             or select only the other machines",
            arch::debian(arch)
        );
    }
    Ok(())
}

/// Warns of the known machines to which `configuration` gives an image that lacks their architecture.
pub(super) fn warn(
    target: &TargetArgs,
    fabric: &Fabric,
    configuration: &Configuration,
) -> anyhow::Result<()> {
    if !arch::has_image(&fabric.heads, Arch::Aarch64) || target.status(fabric)?.is_none() {
        return Ok(());
    }
    let (settings, fleet) = (fabric.settings()?, target.node.machines().unwrap_or_default());
    let rollouts = fabric.rollouts();
    let chooser = Chooser::new(&fabric.heads, &settings, configuration, borrowed(&rollouts));
    let mut stranded = BTreeMap::<String, Vec<&str>>::new();
    for (machine, arch) in fleet.iter().filter_map(|it| Some((it, it.arch?))) {
        let name = configuration.name_of(machine.id.parse().ok(), None).unwrap_or(&machine.name);
        let booting = BootingMachine { name: Some(name), ..BootingMachine::default() };
        if let Err(why) = chooser.next_boot(booting, arch)
            && why.is::<OtherArch>()
        {
            stranded.entry(why.to_string()).or_default().push(machine.label());
        }
    }
    for (why, names) in stranded {
        eprintln!("Warning: {why}, so {} cannot boot it", fold(names));
    }
    Ok(())
}
