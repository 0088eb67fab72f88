//! The parts of the configuration that take long, or never end: installing packages, and forwarding the journal.
//!
//! Each is a task with one channel for requests and one for results. The task that applies the configuration sends requests
//! through the handles [`Packages`] and [`Journal`]. [`PackageInstaller`] and [`JournalForwarder`] alone write the results.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use config::configuration::system::Package;
use linux::kexec::has_systemd;
use machine::system::packages;

use crate::own::journal;
use crate::subjects::{Reader, Writer};
use crate::supervisor::{OnFailure, Stops, Task};

/// Subdirectory of the state directory for installed packages.
const PACKAGES: &str = "packages";
/// Ends the report on a package that is still being installed.
const INSTALLING: &str = ": it is being installed";

/// A set of packages to install.
#[derive(Clone, Default, PartialEq)]
struct Wanted {
    /// Counts the sets.
    round: u64,
    packages: BTreeMap<String, Package>,
}

/// How far the installation of one set of packages is.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Progress {
    round: u64,
    /// The first failure, else the package that is being installed; empty if all are done.
    report: String,
}

/// The handle that requests the installation of packages, and reads its progress.
pub(crate) struct Packages {
    /// The directory with what is installed.
    pub(super) directory: PathBuf,
    wanted: Writer<Wanted>,
    progress: Reader<Progress>,
    /// Whether failed packages are to run again.
    retries: bool,
}

impl Packages {
    /// Returns the handle and its task. `state` is the node's state directory.
    pub(crate) fn new(state: &Path) -> (Self, PackageInstaller) {
        let directory = state.join(PACKAGES);
        let wanted = Writer::default();
        let progress = Writer::default();
        let task =
            PackageInstaller { directory: directory.clone(), wanted: wanted.reader(), progress, done: 0 };
        (Self { directory, wanted, progress: task.progress.reader(), retries: false }, task)
    }

    /// Lets the next [`Packages::install`] run the failed packages again.
    pub(super) fn retry(&mut self) {
        self.retries |= packages::forget_failures(&self.directory);
    }

    /// Installs these packages, unless they are those of the previous call.
    pub(super) fn install(&mut self, packages: &BTreeMap<String, Package>) {
        let before = self.wanted.get();
        if self.retries || before.packages != *packages {
            self.retries = false;
            self.wanted.set(Wanted { round: before.round + 1, packages: packages.clone() });
        }
    }

    /// Adds a failure to `problems`, or unfinished work to `waiting`.
    pub(super) fn add_progress(&self, problems: &mut Vec<String>, waiting: &mut Vec<String>) {
        let Progress { round, report } = self.progress.get();
        if let Some(package) = report.strip_suffix(INSTALLING) {
            waiting.push(package.to_owned());
        } else if self.retries || round != self.wanted.get().round {
            waiting.push("packages".to_owned());
        } else if !report.is_empty() {
            problems.push(report);
        }
    }

    /// Waits until the progress changes.
    pub(super) async fn changed(&mut self) {
        self.progress.changed().await;
    }
}

/// Installs packages one after the other, so that slow ones do not delay other changes.
pub(crate) struct PackageInstaller {
    directory: PathBuf,
    wanted: Reader<Wanted>,
    progress: Writer<Progress>,
    /// The last round that has ended.
    done: u64,
}

impl Task for PackageInstaller {
    const NAME: &'static str = "packages";
    const ON_FAILURE: OnFailure = OnFailure::Restart;
    // A successor repeats the package that was being installed.
    const STOPS: Stops = Stops::First;

    async fn run(&mut self) -> anyhow::Result<()> {
        loop {
            self.wanted.until(|wanted| wanted.round != self.done).await;
            let Wanted { round, packages } = self.wanted.get();
            let is_wanted = |name: &str| self.wanted.read(|wanted| wanted.packages.contains_key(name));
            let report = |report| _ = self.progress.set(Progress { round, report });
            let problems =
                packages::install(packages, &self.directory, has_systemd(), is_wanted, report).await;
            problems.iter().for_each(|problem| tracing::warn!("{problem}"));
            report(problems.into_iter().next().unwrap_or_default());
            self.done = round;
        }
    }
}

/// A log server, and why the journal does not reach it.
type Problem = Option<(String, String)>;

/// Names the log server, and reads whether the journal reaches it.
pub(crate) struct Journal {
    server: Writer<Option<String>>,
    problem: Reader<Problem>,
}

impl Journal {
    /// Returns the handle and its task, without a server. `state` is the node's state directory.
    pub(crate) fn new(state: &Path) -> (Self, JournalForwarder) {
        let server = Writer::default();
        let task =
            JournalForwarder { state: state.to_owned(), server: server.reader(), problem: Writer::default() };
        (Self { server, problem: task.problem.reader() }, task)
    }

    pub(super) fn send_to(&self, server: Option<String>) {
        self.server.set(server);
    }

    /// Returns why the journal does not reach the server.
    pub(super) fn problem(&self) -> Option<String> {
        let server = self.server.get()?;
        if !has_systemd() {
            return Some("syslog: without systemd there is no journal to send".to_owned());
        }
        self.problem.get().filter(|(with, _)| *with == server).map(|(_, why)| why)
    }

    /// Waits until the problem changes.
    pub(super) async fn changed(&mut self) {
        self.problem.changed().await;
    }
}

/// Forwards the journal to the configured server.
pub(crate) struct JournalForwarder {
    state: PathBuf,
    server: Reader<Option<String>>,
    problem: Writer<Problem>,
}

impl Task for JournalForwarder {
    const NAME: &'static str = "journal";
    const ON_FAILURE: OnFailure = OnFailure::Restart;
    const STOPS: Stops = Stops::First;

    async fn run(&mut self) -> anyhow::Result<()> {
        loop {
            self.problem.set(None);
            let server = self.server.known().await;
            let report = |why: Option<String>| _ = self.problem.set(why.map(|why| (server.clone(), why)));
            tokio::select! {
                () = journal::send(&server, &self.state, report), if has_systemd() => {}
                () = self.server.until(|now| now.as_ref() != Some(&server)) => {}
            }
        }
    }
}
