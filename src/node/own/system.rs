//! Applies the configuration to this machine's own system: before its init starts, by a command of PID 1, and then
//! whenever the configuration changes.
//!
//! An operator's computer is never changed: the task runs only on machines that the fabric booted.
//!
//! The configuration is *rendered* into a `System`: the files, units, mounts and so on of this machine. After the files are
//! written, the `Runner` runs the *steps* that make them take effect, such as the restart of a unit.
//!
//! `SystemSync` reads `phase`, `own_settings`, `settings`, `services`, `lease`, `nics`, `firmware_problems` and `disk_problem`.
//! It alone writes `configured`. Other tasks install the packages and forward the journal at its request. Each change goes
//! through `Trials`, which asks the task `network` to configure the interfaces.

pub(crate) mod background;
mod files;
pub(crate) mod footprint;
mod last_write;
mod modules;

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use config::configuration::layer::Interface;
use config::configuration::progress::retried_step;
use config::configuration::system::{Interfaces, System};
use config::configuration::words::InterfaceAddress;
use fabric::id::Hash;
use fabric::swarm::NodeKey;
use fleet::facts::{ConfigProblem, ConfigProgress, ProblemKind};
use machine::system::Applied;
use machine::system::inquiry::Inquiry;
use machine::system::live::{Runner, retry_pause};
use model::drift::Difference;
use model::event::{Event, Events};
use model::kernel_cmdline::{sealed, unknown};
use model::paths::replace_file;
use nix::sys::statvfs::{FsFlags, statvfs};
use operator::waves::settings_id;
use pxe::dhcp::host::{ClientLease, Terms};
use pxe::dhcp::{ClientKey, Mode};
use rollout::{Part, upgrade};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

use self::background::{Journal, Packages};
use self::files::{Running, Watch};
use self::footprint::Footprint;
pub(super) use self::modules::RECORD as LOADED_MODULES;
use super::init;
use super::lease::is_outdated;
use super::trial::{self, Trials};
use crate::content::choice::Catalog;
use crate::subjects::{
    ActiveSettings, Configured, Nics, Options, Phase, Reader, Requests, Services, Shared, Writer,
};
use crate::supervisor::{OnFailure, Stops, Task};

/// The units that can get an address by DHCP.
const NETWORKD: &str = "systemd-networkd.service";
const NETWORK_MANAGER: &str = "NetworkManager.service";
/// How long packages and the event `configured` wait for the other steps of a change.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(10);

/// Most differences that the machine reports, and most of them with a diff.
const MAX_DIFFERENCES: usize = 500;
const MAX_DIFFS: usize = 20;

/// File in the state directory with the image and the kernel arguments that the configuration had when the machine booted.
const BOOTED_WITH: &str = "booted-with";
/// File in the state directory with the fixed address that was configured when the machine booted; empty if none was.
const BOOTED_FOR: &str = "booted-for-address";
/// Subdirectory of the state directory in which scripts put files with metrics.
pub(crate) const METRICS: &str = "metrics";
/// Exists while a change needs a reboot, following Debian's convention.
pub(super) const REBOOT_REQUIRED: &str = "/run/reboot-required";
/// The content of `REBOOT_REQUIRED`. A file with different content belongs to another program.
const REBOOT_TEXT: &str =
    "*** System restart required: the configuration starts this machine differently ***\n";

/// Sums up the state of a machine: the first of the `problems`, else what it is `waiting` for.
///
/// `undone` is the kind of the first problem, if that is a change which the machine has undone.
fn summary(problems: &[String], waiting: &[String], undone: Option<ProblemKind>) -> ConfigProgress {
    let Some(first) = problems.first() else {
        return match waiting {
            [] => ConfigProgress::Done,
            [only] => ConfigProgress::Waits(only.clone()),
            [first, more @ ..] => ConfigProgress::Waits(format!("{first}, and {} more", more.len())),
        };
    };
    let kind = match (undone, retried_step(first)) {
        (Some(undone), _) => undone,
        (None, Some(step)) => {
            let [a, b, ..] = *Hash::of(step.as_bytes()).as_bytes();
            ProblemKind::Retrying(u16::from_be_bytes([a, b]))
        }
        (None, None) if ["/", "/run"].into_iter().any(is_full) => ProblemKind::NoSpace,
        (None, None) => ProblemKind::Other,
    };
    let text = match problems.len() {
        1 => first.clone(),
        count => format!("{count} problems, the first: {first}"),
    };
    ConfigProgress::Failed(ConfigProblem { kind, text })
}

/// Sorts differences by their entries. Only the first ones keep their diff, so that one answer has room for all.
fn differences<'a>(all: impl Iterator<Item = &'a Difference>) -> Vec<Difference> {
    let mut all: Vec<Difference> = all.take(MAX_DIFFERENCES).cloned().collect();
    all.sort_by(|a, b| a.entry.cmp(&b.entry));
    all.iter_mut().skip(MAX_DIFFS).for_each(|difference| difference.diff.clear());
    all
}

/// Whether a filesystem that can be written to has no free block or inode.
fn is_full(path: &str) -> bool {
    statvfs(path).is_ok_and(|found| {
        (found.blocks() > 0 && found.blocks_available() == 0
            || found.files() > 0 && found.files_available() == 0)
            && !found.flags().contains(FsFlags::ST_RDONLY)
    })
}

/// The work on the running system that outlasts one configuration.
struct Workers<'a> {
    runner: Runner,
    trials: Trials,
    requests: &'a mut Requests<Shared<ActiveSettings>, ()>,
    packages: &'a mut Packages,
    journal: &'a mut Journal,
}

/// The result of writing the files of one configuration.
#[derive(Default)]
struct Written {
    /// `None` if nothing could be written.
    system: Option<System>,
    /// How many paths have changed since the last event.
    changed: usize,
    problems: Vec<String>,
    /// Compares the files with what was written.
    watch: Watch,
    attempts: u32,
    /// When to write again, if the last attempt was incomplete.
    retry: Option<Instant>,
    inquiry: Inquiry,
}

pub(crate) struct SystemSync {
    pub(crate) system: OwnSystem,
    /// The roots that PID 1 wants configured.
    pub(crate) roots: mpsc::Receiver<PathBuf>,
    /// Requests to configure the interfaces. The download sends one before it fetches anything large.
    pub(crate) requests: Requests<Shared<ActiveSettings>, ()>,
    pub(crate) trial: trial::Inputs,
    pub(crate) phase: Reader<Phase>,
    pub(crate) packages: Packages,
    pub(crate) journal: Journal,
}

impl Task for SystemSync {
    const NAME: &'static str = "system";
    // The runner has saved the steps that are left, so a restart loses none.
    const ON_FAILURE: OnFailure = OnFailure::Restart;
    const STOPS: Stops = Stops::First;

    async fn run(&mut self) -> anyhow::Result<()> {
        let Self { system, roots, requests, trial, phase, packages, journal } = self;
        let mut trials = Trials::resume(trial.clone());
        let mut network = Vec::new();
        let stays = loop {
            tokio::select! {
                biased;
                Some((settings, answer)) = requests.recv() => {
                    network = trials.try_network(&settings).await;
                    // The client may be gone.
                    let _ = answer.send(());
                }
                Some(root) = roots.recv() => system.configure_root(root, &network, &mut trials).await,
                stays = init::stays_node(phase) => break stays,
                is_due = trials.advance_network() => if is_due {
                    network = trials.try_network(&system.settings.known().await).await;
                },
            }
        };
        if !stays {
            // A service takes over from this process and applies the network. Until then, requests only get an answer.
            while let Some((_, answer)) = requests.recv().await {
                let _ = answer.send(());
            }
            return Ok(());
        }
        init::started().await;
        let state = system.options.state.clone();
        // For scripts that export metrics.
        let _ = std::fs::create_dir_all(state.join(METRICS));
        let runner = Runner::resume(state, linux::kexec::has_systemd()).await;
        let mut workers = Workers { runner, trials, requests, packages, journal };
        loop {
            system.follow(&system.settings.known().await, &mut workers).await;
            workers.packages.retry();
        }
    }
}

/// Applies configurations, and reports the results.
pub(crate) struct OwnSystem {
    pub(crate) options: Arc<Options>,
    /// Decrypts the files that are for this machine only.
    pub(crate) key: NodeKey,
    pub(crate) events: Events,
    pub(crate) footprint: Footprint,
    /// The settings to apply.
    pub(crate) settings: Reader<Option<Shared<ActiveSettings>>>,
    /// The fabric's active settings. They alone decide the image and the address of the next boot.
    pub(crate) active: Reader<Option<Shared<ActiveSettings>>>,
    /// Has the heads, which say whether an operator has accepted this machine.
    pub(crate) catalog: Catalog,
    pub(crate) firmware_problems: Reader<Vec<String>>,
    pub(crate) disk_problem: Reader<Option<String>>,
    pub(crate) nics: Reader<Nics>,
    pub(crate) services: Reader<Services>,
    pub(crate) lease: Reader<ClientLease>,
    pub(crate) configured: Writer<Configured>,
}

impl OwnSystem {
    /// Applies the configuration to the system below `root`, whose init has not started yet. `network` has the problems
    /// of the interfaces.
    async fn configure_root(&self, root: PathBuf, network: &[String], trials: &mut Trials) {
        let done = async {
            let settings = self.settings.known().await;
            self.note_booted_with(&settings, &*self.active.known().await)?;
            let rendered = self.render(&settings, &root).await?;
            // Init mounts filesystems over some of the files, so the running system gets all of them once more.
            last_write::forget(&self.options.state);
            let (system, applied, _) = self.write(rendered, root, None).await?;
            trials.before_init(&settings.signed, &system);
            Runner::before_init(&self.options.state, &system);
            anyhow::Ok((settings.signed.generation, applied))
        };
        let (generation, Applied { changed, mut problems, .. }) = done.await.unwrap_or_else(|error| {
            (0, Applied { problems: vec![format!("{error:#}")], ..Applied::default() })
        });
        problems.splice(0..0, network.iter().cloned());
        let progress = summary(&problems, &["init".to_owned()], None);
        let needs_reboot = false;
        self.configured.set(Configured { generation, progress, ..Configured::default() });
        self.events.emit(Event::Configured { generation, changed: changed.len(), problems, needs_reboot });
    }

    /// Applies one configuration, retries what fails, and reports the progress. Returns when there is another one,
    /// when the lease names other servers, when the machine becomes known or unknown, or when a change must be undone or applied again.
    async fn follow(&self, settings: &Shared<ActiveSettings>, workers: &mut Workers<'_>) {
        let generation = settings.signed.generation;
        let active = &self.active.known().await;
        self.configured.update(|configured| configured.applied = None);
        let servers = self.lease.read(leased_servers);
        let is_known = self.is_known(settings);
        let mut nics = self.nics.get();
        let footprint = self.footprint.apply(settings).filter(|_| !self.options.is_light());
        let is_replaced = || self.settings.until(|now| now.as_ref() != Some(settings));
        let mut network = tokio::select! {
            problems = workers.trials.try_network(settings) => problems,
            () = is_replaced() => return,
        };
        let mut written = Written::default();
        self.write_files(settings, workers, &mut written).await;
        workers.runner.retry_all();
        let moves = self.moves_at_reboot(active).await;
        let settled = Instant::now() + SETTLE_TIMEOUT;
        let mut announced: Option<Vec<String>> = None;
        let mut was_waiting = false;
        loop {
            let Workers { runner, trials, requests, packages, journal } = workers;
            let earlier = std::mem::replace(&mut nics, self.nics.get());
            let has_problems = !network.is_empty() || !nics.problems.is_empty();
            if has_problems && nics.present.iter().any(|nic| !earlier.present.contains(nic)) {
                network = trials.try_network(settings).await;
                continue;
            }
            let mut waiting = runner.waiting();
            let is_settled = announced.is_some() || waiting.is_empty() || Instant::now() >= settled;
            if let Some(system) = &written.system
                && is_settled
                && !runner.is_mounting()
            {
                packages.install(&system.packages);
            }
            let mut problems = [
                trials.problems(),
                network.clone(),
                nics.problems.clone(),
                written.problems.clone(),
                runner.problems(),
            ]
            .concat();
            problems.extend(written.inquiry.problems());
            problems.extend(journal.problem());
            problems.extend(footprint.clone());
            let firmware = self.firmware_problems.get();
            problems.extend(firmware.clone());
            let disk = self.disk_problem.get();
            problems.extend(disk.clone());
            let sockets = self.services.read(Services::problems);
            problems.extend(sockets.clone());
            let modules = self.judge_modules(settings, written.system.as_ref());
            problems.extend(modules.problems);
            let has_old_lease = self.lease.read(|lease| is_outdated(lease, active));
            let mut reasons = [modules.needs_reboot, runner.stays_until_reboot(&packages.directory)].concat();
            reasons.extend(moves.then(|| "address".to_owned()));
            reasons.extend(has_old_lease.then(|| "lease".to_owned()));
            let boots_with = boots_with(active, &self.kernel_args(settings, active));
            let until_reboot = [self.boot_changes(&boots_with), reasons.clone()].concat();
            let pending_reboot = Self::pending_reboot(&boots_with, &reasons, !until_reboot.is_empty());
            let needs_reboot = pending_reboot.is_some();
            if is_settled && (announced.as_ref() != Some(&problems) || written.changed > 0) {
                for problem in &problems {
                    if announced.as_ref().is_none_or(|known| !known.contains(problem)) {
                        tracing::warn!("{problem}");
                    }
                }
                let changed = std::mem::take(&mut written.changed);
                self.events.emit(Event::Configured {
                    generation,
                    changed,
                    problems: problems.clone(),
                    needs_reboot,
                });
                announced = Some(problems.clone());
            }
            packages.add_progress(&mut problems, &mut waiting);
            // A package may have installed a service, or joined a domain.
            if was_waiting && waiting.is_empty() {
                written.inquiry.ask_again();
            }
            was_waiting = !waiting.is_empty();
            waiting.extend(trials.waiting());
            if waiting.is_empty() {
                waiting.extend(written.inquiry.waiting());
            }
            let broken = runner.broken().into_iter().chain(written.inquiry.broken());
            let broken = broken.map(|(name, has_failed)| Part { name, has_failed });
            self.configured.set(Configured {
                generation,
                progress: summary(&problems, &waiting, trials.undone()),
                until_reboot,
                differences: differences(written.watch.differences().iter().chain(runner.differences())),
                broken: Some(broken.collect()),
                applied: Some(upgrade::Applied {
                    candidate: settings.id.filter(|_| settings.id != active.id).map(settings_id),
                    waits_for: waiting.into_iter().next(),
                    problems,
                    trial: trials.standing(active.signed.generation),
                    pending_reboot,
                }),
            });
            tokio::select! {
                () = is_replaced() => return,
                () = self.lease.until(|now| leased_servers(now) != servers) => return,
                () = self.catalog.heads.until(|_| self.is_known(settings) != is_known) => return,
                () = self.lease.until(|now| is_outdated(now, active) != has_old_lease) => {}
                () = runner.advance() => {}
                is_due = trials.advance(was_waiting) => if is_due {
                    return;
                },
                Some((_, answer)) = requests.recv() => {
                    // The network is applied already.
                    let _ = answer.send(());
                }
                has_news = written.inquiry.advance(self.options.main_address()), if is_settled => if has_news {
                    self.write_files(settings, workers, &mut written).await;
                },
                () = written.watch.changed() => {}
                () = packages.changed() => {}
                () = journal.changed() => {}
                () = self.firmware_problems.until(|now| *now != firmware) => {}
                () = self.disk_problem.until(|now| *now != disk) => {}
                () = self.services.until(|now| now.problems() != sockets) => {}
                () = sleep_until(settled), if !is_settled => {}
                () = sleep_until(written.retry.unwrap_or(settled)), if written.retry.is_some() => {
                    self.write_files(settings, workers, &mut written).await;
                }
                () = self.nics.until(|now| *now != nics) => {}
            }
        }
    }

    /// Writes the files of the running system that are not `written` yet, and queues the steps that follow.
    async fn write_files(
        &self,
        settings: &Shared<ActiveSettings>,
        workers: &mut Workers<'_>,
        written: &mut Written,
    ) {
        let running = Running { notes: workers.runner.notes(), settings: settings.signed.clone() };
        let done = match self.render_on_trial(settings, &mut workers.trials).await {
            Ok(rendered) => self.write(rendered, "/".into(), Some(running)).await,
            Err(error) => Err(error),
        };
        let is_complete = match done {
            Ok((system, applied, has_repaired)) => {
                let _ = nix::unistd::sethostname(&system.name);
                workers.runner.change(&system, &applied);
                if has_repaired {
                    let is_in_waves = self.active.get().is_some_and(|active| active.id != settings.id);
                    workers.runner.repair(!is_in_waves);
                }
                if workers.trials.has_undone_boot() {
                    workers.runner.follow_undone_boot(&system, &applied);
                }
                workers.journal.send_to(system.syslog.clone());
                let Applied { changed, problems, failed, questions, expected, .. } = applied;
                written.watch = Watch::start(system.clone(), expected);
                written.inquiry.ask(questions);
                written.changed += changed.len();
                written.problems =
                    problems.into_iter().chain(lacks_dhcp(&self.options.interfaces(settings))).collect();
                written.system = Some(system);
                failed.is_empty()
            }
            Err(error) => {
                written.problems = vec![format!("{error:#}")];
                false
            }
        };
        written.attempts += 1;
        written.retry = (!is_complete).then(|| Instant::now() + retry_pause(written.attempts));
    }

    /// Records the configured image and kernel arguments as those of this boot. The record is empty if the kernel command line
    /// of a network boot lacks these arguments.
    fn note_booted_with(&self, settings: &ActiveSettings, active: &ActiveSettings) -> anyhow::Result<()> {
        let line = sealed::booted(&self.options.state)?;
        let arguments = self.kernel_args(settings, active);
        // The configuration may have changed during the download. A disk's boot loader has its own kernel command line.
        // A machine that has booted for a candidate must have its arguments, even from a disk.
        let expects_them = self.options.role.stores_in_memory() || settings.id != active.id;
        let is_new = expects_them && !machine::disk::grub::has_arguments(&line, &arguments);
        let boots_with = if is_new { String::new() } else { boots_with(active, &arguments) };
        let fixed = self.fixed_address(active).map_or_default(|address| address.to_string());
        replace_file(&self.options.state.join(BOOTED_FOR), fixed.as_bytes())?;
        replace_file(&self.options.state.join(BOOTED_WITH), boots_with.as_bytes())
    }

    /// Whether this machine is known if it has these `settings`.
    fn is_known(&self, settings: &ActiveSettings) -> bool {
        self.catalog.swarm.heads(|heads| settings.knows_own(heads, self.options.mac))
    }

    /// Returns those `kernel-args` of the `settings` that a boot gives to this machine.
    /// Boot scripts ask the `active` settings whether it is known, also during waves.
    fn kernel_args(&self, settings: &ActiveSettings, active: &ActiveSettings) -> String {
        let arguments = settings.configuration.kernel_args(settings.own_name.as_deref());
        if unknown::installs(arguments) && !self.is_known(active) {
            return unknown::without_installation(arguments);
        }
        arguments.to_owned()
    }

    fn fixed_address(&self, settings: &ActiveSettings) -> Option<Ipv4Addr> {
        settings.configuration.reserved(ClientKey::ethernet(self.options.mac?.0))
    }

    /// Whether a reboot would give this machine a new fixed address. If not, `status` names the remedy.
    async fn moves_at_reboot(&self, settings: &ActiveSettings) -> bool {
        let own = self.options.address.addr();
        let Some(fixed) = self.fixed_address(settings).filter(|fixed| *fixed != own) else { return false };
        let booted_for = std::fs::read_to_string(self.options.state.join(BOOTED_FOR));
        let has_tried = booted_for.is_ok_and(|address| address.parse() == Ok(fixed));
        let is_on_link =
            settings.configuration.subnet_of(fixed).is_some_and(|subnet| subnet.network.contains(own));
        let has_other_server = match self.services.get().dhcp {
            Some(dhcp) => dhcp.handle.state().await.is_ok_and(|state| state.acting == Mode::Proxy),
            None => false,
        };
        is_on_link && !has_tried && !has_other_server
    }

    /// Returns a hash of the changes that need a reboot, if any, and creates or removes `REBOOT_REQUIRED`.
    /// `differs` says whether there are such changes. The `reasons` name them, except for the image and the kernel arguments.
    fn pending_reboot(boots_with: &str, reasons: &[String], differs: bool) -> Option<u32> {
        let noted = std::fs::read_to_string(REBOOT_REQUIRED).unwrap_or_default();
        let done = match (differs, noted.as_str()) {
            (true, "") => std::fs::write(REBOOT_REQUIRED, REBOOT_TEXT),
            (false, REBOOT_TEXT) => std::fs::remove_file(REBOOT_REQUIRED),
            _ => Ok(()),
        };
        if let Err(error) = done {
            tracing::warn!(%error, "cannot change {REBOOT_REQUIRED}");
        }
        let [a, b, c, d, ..] = *Hash::of(format!("{boots_with}{reasons:?}").as_bytes()).as_bytes();
        differs.then_some(u32::from_le_bytes([a, b, c, d]))
    }

    /// Names the fields in which [`boots_with`] differs from what the machine has booted with.
    fn boot_changes(&self, boots_with: &str) -> Vec<String> {
        let Ok(booted) = std::fs::read_to_string(self.options.state.join(BOOTED_WITH)) else {
            return Vec::new();
        };
        let (old_image, old_arguments) = booted.split_once('\n').unwrap_or_default();
        let (image, arguments) = boots_with.split_once('\n').unwrap_or_default();
        let mut fields = Vec::new();
        fields.extend((old_image != image).then(|| "image".to_owned()));
        fields.extend((old_arguments != arguments).then(|| "kernel-args".to_owned()));
        fields
    }
}

/// What a site's lease adds to the system. The values of the fabric's own lease are in the configuration.
#[derive(Default, PartialEq)]
struct LeasedServers {
    name_servers: Vec<Ipv4Addr>,
    search: Vec<String>,
    time_servers: Vec<Ipv4Addr>,
}

fn leased_servers(client_lease: &ClientLease) -> LeasedServers {
    let Some(lease) = client_lease.site_lease() else { return LeasedServers::default() };
    let Terms { name_servers, search, time_servers, .. } = lease.terms.clone();
    LeasedServers { name_servers, search, time_servers }
}

/// Returns the image that the `active` settings give to this machine, and its kernel `arguments`.
fn boots_with(active: &ActiveSettings, arguments: &str) -> String {
    let ActiveSettings { signed, configuration, own_name, .. } = active;
    let image = configuration.image_of(own_name.as_deref()).or(signed.image.as_deref()).unwrap_or_default();
    format!("{image}\n{arguments}\n")
}

/// Returns a problem if an interface needs DHCP but no network manager provides it.
fn lacks_dhcp(network: &Interfaces) -> Option<String> {
    let is_enabled = |unit: &str| {
        let wants =
            |top: &&str| Path::new(top).join("systemd/system/multi-user.target.wants").join(unit).exists();
        ["/etc", "/run"].iter().any(wants)
    };
    let lacks = |interface: &Interface| {
        let mut addresses = interface.address.iter().flat_map(|addresses| &addresses.0);
        // NetworkManager gets profiles for NICs only.
        let is_nic = interface.on.is_none() && interface.bond.is_none() && interface.bridge != Some(true);
        addresses.any(|address| *address == InterfaceAddress::Dhcp)
            && !is_enabled(NETWORKD)
            && !(is_nic && is_enabled(NETWORK_MANAGER))
    };
    let (name, _) = network.iter().find(|(_, interface)| lacks(interface))?;
    Some(format!("network.{name}: no DHCP client manages it: set `units.systemd-networkd = \"enabled\"`"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_problem_comes_before_what_the_machine_waits_for() {
        let [a, b] = ["a", "b"].map(str::to_owned);
        let one = [a.clone()];
        let two = [a, b];
        let summary = |problems, waiting| summary(problems, waiting, None).text();
        assert_eq!(summary(&[], &[]), "");
        assert_eq!([summary(&[], &one), summary(&[], &two)], ["waiting for a", "waiting for a, and 1 more"]);
        assert_eq!([summary(&one, &two), summary(&two, &[])], ["a", "2 problems, the first: a"]);
    }
}
