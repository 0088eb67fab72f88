//! Renders this machine's system from settings, writes its files, and watches them.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use config::configuration::system::{System, SystemQuery};
use fabric::trust::Settings;
use machine::system::drift::{Expected, FileWatch};
use machine::system::{self, Applied, Root, apply_with, read_distribution};
use model::drift::Difference;
use model::kernel_cmdline::{self, sealed};
use tokio::task::JoinSet;

use super::{LeasedServers, OwnSystem, last_write, leased_servers, modules};
use crate::own::trial::Trials;
use crate::subjects::{ActiveSettings, Shared};
use crate::supervisor::spawn_change;

/// How often the files are compared. An edit should reach `status` within 10 s.
const LOOK_EVERY: Duration = Duration::from_secs(7);

/// What a write to the running system needs.
pub(super) struct Running {
    /// The file that lists the changes whose steps are still to come.
    pub(super) notes: PathBuf,
    pub(super) settings: Settings,
}

/// Compares the files of the running system with what was written. Its one task ends with it.
#[derive(Default)]
pub(super) struct Watch {
    differences: Vec<Difference>,
    task: JoinSet<Option<(FileWatch, Vec<Difference>)>>,
}

impl Watch {
    pub(super) fn start(system: System, expected: Expected) -> Self {
        let mut watch = Self::default();
        match FileWatch::new(Path::new("/"), system, expected) {
            Ok(files) => drop(watch.task.spawn(next_change(files, Vec::new()))),
            Err(error) => tracing::warn!(%error, "cannot compare the files with the configuration"),
        }
        watch
    }

    pub(super) fn differences(&self) -> &[Difference] {
        &self.differences
    }

    /// Waits until the differences change. Cancel safe.
    pub(super) async fn changed(&mut self) {
        let Some(Ok(Some((files, found)))) = self.task.join_next().await else {
            return std::future::pending().await;
        };
        self.differences.clone_from(&found);
        self.task.spawn(next_change(files, found));
    }
}

/// Looks at the files until their differences are not the `known` ones.
async fn next_change(mut files: FileWatch, known: Vec<Difference>) -> Option<(FileWatch, Vec<Difference>)> {
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        let look = move || {
            let found = files.look();
            (files, found)
        };
        let found;
        (files, found) = tokio::task::spawn_blocking(look).await.ok()?;
        if found != known {
            return Some((files, found));
        }
    }
}

/// The files, units and so on that the settings prescribe for this machine, and the problems found in rendering them.
pub(super) struct Rendered {
    pub(super) system: System,
    problems: Vec<String>,
}

impl OwnSystem {
    /// Renders this machine's system from `settings`, for the Linux distribution below `root`.
    pub(super) async fn render(
        &self,
        settings: &Shared<ActiveSettings>,
        root: &Path,
    ) -> anyhow::Result<Rendered> {
        ensure!(
            settings.configuration.is_understood(),
            "this program is too old for the configuration: run `bootfabric upgrade` on the operator's computer"
        );
        let is_known = self.is_known(settings);
        let settings = settings.clone();
        let root = root.to_owned();
        let node = Arc::clone(&self.options);
        let key = self.key.clone();
        let rendered = tokio::task::spawn_blocking(move || {
            // The rest of the configuration applies, so that the machine boots.
            let os = read_distribution(&root);
            let unknown_os = os.as_ref().err().map(|error| {
                format!("os: {error:#}, so no [os.ID] section applies: correct that file in the image")
            });
            let os = os.unwrap_or_default();
            let machine = settings.own_name.as_deref();
            let query = SystemQuery {
                machine,
                name: machine.unwrap_or(&node.name),
                address: Some(node.address.addr()),
                os: &os,
            };
            let (mut system, problems) = settings.configuration.system(query);
            if node.is_light() {
                system.make_light();
            }
            if !is_known {
                system.leave_disks_alone();
            }
            let mut problems: Vec<String> = problems.iter().map(ToString::to_string).collect();
            problems.extend(system.decrypt(&key));
            problems.extend(unknown_os);
            match sealed::booted(&node.state) {
                Ok(line) => system.init = kernel_cmdline::init_of(&line),
                Err(error) => {
                    problems.push(format!("{error:#}, so `init=` is not known: check that /proc is mounted"));
                }
            }
            Rendered { system, problems }
        });
        Ok(rendered.await?)
    }

    /// Returns the running system of `settings`, with the earlier values of undone entries. Puts what is new on trial.
    pub(super) async fn render_on_trial(
        &self,
        settings: &Shared<ActiveSettings>,
        trials: &mut Trials,
    ) -> anyhow::Result<Rendered> {
        let root = Path::new("/");
        let mut rendered = self.render(settings, root).await?;
        for withheld in trials.try_system(&settings.signed, &rendered.system).await {
            let earlier = match &withheld.settings {
                Ok(Some(earlier)) => self.render(earlier, root).await.map(|rendered| rendered.system),
                Ok(None) => Ok(System::default()),
                Err(error) => Err(anyhow::anyhow!("{error:#}")),
            };
            let earlier = earlier.unwrap_or_else(|error| {
                rendered.problems.push(format!(
                    "undone entries are as in the image, because the configuration before them is unreadable: {error:#}"
                ));
                System::default()
            });
            withheld.restore(&mut rendered.system, &earlier);
        }
        Ok(rendered)
    }

    /// Writes the files of a system below `root`. `running` is `None` before init has started.
    ///
    /// Returns the system with the additions from the lease and the node's services, the result of the write, and whether
    /// the write was a repair: one that an operator has caused, and that overwrites manual edits.
    pub(super) async fn write(
        &self,
        Rendered { mut system, problems }: Rendered,
        root: PathBuf,
        running: Option<Running>,
    ) -> anyhow::Result<(System, Applied, bool)> {
        system.http_ports = self.services.read(|services| services.open_http_ports.clone());
        let LeasedServers { name_servers, search, time_servers } = self.lease.read(leased_servers);
        system.leased_ntp = time_servers.iter().map(ToString::to_string).collect();
        if system.name_servers.is_empty() {
            system.name_servers = name_servers.into_iter().map(IpAddr::V4).collect();
        }
        if system.search.is_empty() {
            system.search = search;
        }
        let state = self.options.state.clone();
        let done = spawn_change(move || {
            modules::Loaded::note(&state, &system.modules, root != Path::new("/"));
            let options = running.as_ref().map_or_default(|Running { notes, settings }| system::Options {
                notes: Some(notes.clone()),
                ..last_write::options(&state, settings)
            });
            let mut applied = Root::open(&root).and_then(|root| apply_with(&system, &root, &options))?;
            applied.problems.splice(0..0, problems);
            if let Some(Running { settings, .. }) = running {
                last_write::save(&state, settings, applied.expected.fingerprints());
            }
            std::io::Result::Ok((system, applied, options.repairs))
        });
        done.await?.context("cannot write the files of the configuration")
    }
}
