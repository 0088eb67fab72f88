//! A machine that boots from `bootfabric up`.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use image::{Effort, versions};
use lab::spawn_up;
use machine::lazy_root::LazyFiles;
use model::paths::STATE;
use operator::home::Home;
use operator::publish::Fabric;

use crate::Scenario;
use crate::assets::{Assets, RootKind};
use crate::room::{DEADLINE, Testbed, kernel_cmdline};

/// The times of one boot, in seconds since power-on.
pub(crate) struct Boot {
    /// When the first stage and the root's init began, and when the login succeeded.
    pub(crate) first_stage: f64,
    pub(crate) init: f64,
    pub(crate) login: f64,
    /// The phases of the first stage in their order, each with its seconds.
    pub(crate) phases: Vec<(String, f64)>,
}

impl Boot {
    pub(crate) fn seconds_of(&self, phase: &str) -> f64 {
        self.phases.iter().filter(|(name, _)| name == phase).map(|(_, seconds)| seconds).sum()
    }
}

/// A node with the image.
pub(crate) struct FabricSide {
    room: Testbed,
    pub(crate) root_bytes: u64,
}

impl FabricSide {
    /// Builds an image from `tree`, and serves it.
    pub(crate) fn start(assets: &Assets, tree: &Path, scenario: &Scenario) -> anyhow::Result<Self> {
        let room = Testbed::new(scenario.name, scenario.mbit)?;
        let home = room.lab.directory().join("home");
        let init = Command::new(assets.program()).args(["init", "--fabric"]).arg(&home).output()?;
        ensure!(init.status.success(), "{init:?}");
        let line = kernel_cmdline();
        let mut options = vec!["--version", "1", "--no-root-modules", "--cmdline", &line];
        if scenario.effort == Effort::Fast {
            options.push("--fast");
        }
        assets.build(RootKind::Debian, tree, &home, &options)?;
        let root_bytes = root_bytes(&home)?;
        let state = room.lab.directory().join("state");
        let origin = spawn_up(&room.server, assets.program(), &home, &state, &[])?;
        room.server.events().wait_for_name("node-started", DEADLINE).with_context(|| origin.describe())?;
        Ok(Self { room, root_bytes })
    }

    /// Boots the machine, and cuts its power when it has published what it has read.
    pub(crate) fn boot(&self, number: usize) -> anyhow::Result<Boot> {
        let (machine, began) = self.room.power_on(number)?;
        let since_power_on = |at: Duration| (at - began).as_secs_f64();
        let started = machine.events().wait_for_name("node-started", DEADLINE)?;
        let address = started.text("address").context("no address")?.parse()?;
        let login = since_power_on(self.room.log_in(&machine, address)?);

        let reads = LazyFiles::of(Path::new(STATE)).reads_file();
        let published = format!("while [ -e {} ]; do sleep 1; done; sleep 1", reads.display());
        ensure!(self.room.ssh(address, &published).status()?.success(), "the boot set is not published");

        let events = machine.events().all();
        let mut phases = Vec::new();
        for event in events.iter().filter(|event| event.is("phase-done")) {
            let phase = event.text("phase").context("no phase")?;
            let millis = event.number("millis").context("no duration")?;
            phases.push((phase.to_owned(), millis as f64 / 1000.0));
        }
        let time_of = |name: &str| {
            let event = events.iter().find(|event| event.is(name));
            event.map(|event| since_power_on(event.at)).with_context(|| format!("no event {name}"))
        };
        let boot = Boot { first_stage: time_of("phase-done")?, init: time_of("handed-over")?, login, phases };
        machine.delete()?;
        eprintln!("  bootfabric: login after {login:.1} s");
        Ok(boot)
    }
}

/// Returns the size of the root of the only image in `home`.
fn root_bytes(home: &Path) -> anyhow::Result<u64> {
    let home = Home::at(Some(home))?;
    let versions = versions::list(&Fabric::of(home.store()?, home.trust_root()?)?)?;
    let release = versions.into_iter().find_map(|version| version.release).context("no image")?;
    Ok(release.root.size)
}
