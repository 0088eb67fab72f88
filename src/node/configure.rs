//! Applies the configuration to this machine's own system: before its init starts, by a command of PID 1, and then
//! whenever the configuration changes.
//!
//! An operator's computer is never changed: only machines that the fabric booted have [`NodeConfig::configures`].
//!
//! Tasks: [`Join::follow_configuration`], with one that installs packages and one that sends the journal. All end with the
//! node.
//!
//! [`NodeConfig::configures`]: super::config::NodeConfig::configures

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, ensure};
use pxe::dhcp::ClientKey;
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

use super::join::Join;
use super::{exporters, journal, mac_bytes};
use crate::configuration::Configuration;
use crate::configuration::layer::Interface;
use crate::configuration::system::{Os, Package, System, SystemQuery};
use crate::configuration::words::InterfaceAddress;
use crate::configure::live::Persistent;
use crate::configure::{self, Applied, Root, apply, live, packages};
use crate::event::Event;
use crate::home;
use crate::in_root::RootDir;

/// Begins a machine's problem if nothing has failed, and a step has not ended yet.
pub(crate) const WAITING: &str = "waiting for ";
/// Units that can get an address by DHCP.
const MANAGERS: [&str; 2] = ["systemd-networkd.service", "NetworkManager.service"];
/// Where a distribution describes itself (os-release(5)).
const OS_RELEASE: [&str; 2] = ["/etc/os-release", "/usr/lib/os-release"];
/// File in the state directory with the image and the kernel arguments that the configuration had when the machine booted.
const BOOTED_WITH: &str = "booted-with";
/// Subdirectory of the state directory for installed packages.
const PACKAGES: &str = "packages";
/// File in the state directory with the changes that stay in effect until the next boot.
const LASTING: &str = "lasting";
/// Exists while a change needs a reboot, following Debian's convention.
const REBOOT_REQUIRED: &str = "/run/reboot-required";
/// Its content. A file with different content belongs to another program.
const REBOOT_TEXT: &str =
    "*** System restart required: the configuration starts this machine differently ***\n";

/// How far the configuration is applied here.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Configured {
    /// Generation of the settings.
    pub(crate) generation: u64,
    /// The first of the problems; empty if there are none.
    pub(crate) problem: String,
    /// Whether something waits for a reboot.
    pub(crate) needs_reboot: bool,
}

/// The task that forwards the journal, and its server.
#[derive(Default)]
struct JournalForwarder {
    server: Option<String>,
    task: Option<AbortOnDropHandle<()>>,
}

impl JournalForwarder {
    fn send_to(&mut self, server: Option<String>, state: &Path) {
        if server == self.server {
            return;
        }
        let send = |server| AbortOnDropHandle::new(tokio::spawn(journal::send(server, state.to_owned())));
        self.task = server.clone().map(send);
        self.server = server;
    }
}

/// Whether this system has a unit.
fn has_unit(name: &str) -> bool {
    ["/etc/systemd/system", "/usr/lib/systemd/system", "/lib/systemd/system"]
        .iter()
        .any(|directory| Path::new(directory).join(name).exists())
}

/// Reads which distribution is in a root.
pub(crate) fn distribution(root: &Path) -> Os {
    let read = |path: &&str| RootDir::open(root).and_then(|root| root.read(path)).ok();
    OS_RELEASE.iter().find_map(read).map(|text| Os::read(&text)).unwrap_or_default()
}

impl Join {
    /// Applies the configuration to the system below `root`, whose init has not started yet.
    pub(super) async fn configure_root(self, root: PathBuf) {
        let done = async {
            let (generation, configuration) = self.view.wait_configuration().await;
            self.note_booted_with(&configuration)?;
            let (system, applied) = self.apply(configuration, root).await?;
            let mut lasting = Persistent::default();
            lasting.add(&system, &[]);
            self.keep_lasting(&lasting);
            anyhow::Ok((generation, applied))
        };
        let (generation, Applied { changed, mut problems, .. }) = done.await.unwrap_or_else(|error| {
            (0, Applied { problems: vec![format!("{error:#}")], ..Applied::default() })
        });
        problems.splice(0..0, self.view.facts().network_problems.clone());
        self.report(generation, changed.len(), problems, false);
    }

    /// Applies each new configuration to the running system. Never returns.
    pub(super) async fn follow_configuration(self) {
        let has_systemd = crate::kexec::has_systemd();
        // For scripts that export metrics.
        let _ = std::fs::create_dir_all(self.view.config().state.join(exporters::FILES));
        let (mut applied, mut log) = (None, JournalForwarder::default());
        let (mut past, mut again, mut stays) = (None::<System>, BTreeMap::new(), false);
        let packages = self.install_packages(has_systemd);
        loop {
            let (generation, configuration) = self.view.wait_new_configuration(applied).await;
            applied = Some(Arc::clone(&configuration));
            let network = self.set_network(generation, &configuration).await;
            let (changed, mut problems) = match self.apply(Arc::clone(&configuration), "/".into()).await {
                Ok((system, mut applied)) => {
                    let _ = nix::unistd::sethostname(&system.name);
                    let changed = applied.changed.len();
                    applied.changed.append(&mut again);
                    let mut lasting = self.lasting();
                    let mounted = configure::mounted_at(&lasting.mount_points(&system)).unwrap_or_default();
                    let before = (past.as_ref().unwrap_or(&system), &lasting);
                    let steps = live::steps(before, &system, &applied, &mounted, has_systemd, has_unit);
                    let left = live::run(steps).await;
                    lasting.add(&system, &left.mounted);
                    self.keep_lasting(&lasting);
                    stays = self.stays(&lasting, &system);
                    again = left.again;
                    let mut problems = [applied.problems, left.problems].concat();
                    problems.extend(self.lacks_dhcp(&configuration));
                    if has_systemd {
                        log.send_to(system.syslog.clone(), &self.view.config().state);
                    } else if system.syslog.is_some() {
                        problems.push("syslog: without systemd there is no journal to send".to_owned());
                    }
                    packages.send_replace(system.packages.clone());
                    past = Some(system);
                    (changed, problems)
                }
                Err(error) => (0, vec![format!("{error:#}")]),
            };
            problems.splice(0..0, network);
            problems.iter().for_each(|problem| tracing::warn!("{problem}"));
            let needs_reboot = self.needs_reboot(&configuration, stays);
            self.report(generation, changed, problems, needs_reboot);
        }
    }

    /// Returns a problem if an interface needs DHCP but no network manager provides it.
    fn lacks_dhcp(&self, configuration: &Configuration) -> Option<String> {
        let network = configuration.network(self.view.own_name().as_deref());
        let asks = |interface: &Interface| {
            let mut addresses = interface.address.iter().flat_map(|addresses| &addresses.0);
            addresses.any(|address| *address == InterfaceAddress::Dhcp)
        };
        let (name, _) = network.iter().find(|(_, interface)| asks(interface))?;
        let is_enabled = ["/etc", "/run"].iter().any(|top| {
            let wants = Path::new(top).join("systemd/system/multi-user.target.wants");
            MANAGERS.iter().any(|unit| wants.join(unit).exists())
        });
        let why = "no DHCP client manages it: set `units.systemd-networkd = \"enabled\"`";
        (!is_enabled).then(|| format!("network.{name}: {why}"))
    }

    /// Starts a task that installs packages one after the other, so that slow ones do not delay other changes.
    fn install_packages(&self, has_systemd: bool) -> watch::Sender<BTreeMap<String, Package>> {
        let (sender, mut wanted) = watch::channel(BTreeMap::new());
        let node = self.clone();
        tokio::spawn(async move {
            let state = node.view.config().state.join(PACKAGES);
            while wanted.changed().await.is_ok() {
                let packages = wanted.borrow_and_update().clone();
                let is_wanted = |name: &str| wanted.borrow().contains_key(name);
                let report = |problem| node.view.update(|facts| facts.package_problem = problem);
                let problems = packages::install(packages, &state, has_systemd, is_wanted, report).await;
                problems.iter().for_each(|problem| tracing::warn!("{problem}"));
                report(problems.into_iter().next().unwrap_or_default());
            }
        });
        sender
    }

    async fn apply(
        &self,
        configuration: Arc<Configuration>,
        root: PathBuf,
    ) -> anyhow::Result<(System, Applied)> {
        ensure!(
            configuration.is_understood(),
            "this program is too old for the configuration: build the image again with a newer one"
        );
        let machine = self.view.own_name();
        let config = self.view.config();
        let done = tokio::task::spawn_blocking(move || {
            let os = distribution(&root);
            let query = SystemQuery {
                machine: machine.as_deref(),
                name: machine.as_deref().unwrap_or(&config.name),
                address: config.address.map(|own| own.addr()),
                os: &os,
            };
            let (system, problems) = configuration.system(query);
            let mut applied = Root::open(&root).and_then(|root| apply(&system, &root))?;
            applied.problems.splice(0..0, problems.iter().map(ToString::to_string));
            std::io::Result::Ok((system, applied))
        });
        done.await?.context("cannot write the files of the configuration")
    }

    /// Returns the image and the kernel arguments with which this machine would boot.
    fn boots_with(&self, configuration: &Configuration) -> String {
        let (name, settings) = (self.view.own_name(), self.view.settings());
        let usual = settings.as_ref().and_then(|settings| settings.image.as_deref());
        let image = configuration.image_of(name.as_deref()).or(usual).unwrap_or_default();
        format!("{image}\n{}\n", configuration.kernel_args(name.as_deref()))
    }

    /// Records the configured image and kernel arguments as those of this boot. The record is empty if the kernel line
    /// of a network boot lacks these arguments.
    fn note_booted_with(&self, configuration: &Configuration) -> anyhow::Result<()> {
        let line = std::fs::read_to_string("/proc/cmdline").context("cannot read the kernel line")?;
        let config = self.view.config();
        // The configuration may have changed during the download. A disk's boot loader has its own kernel command line.
        let is_new =
            config.volatile && !line.contains(configuration.kernel_args(self.view.own_name().as_deref()));
        let boots_with = if is_new { String::new() } else { self.boots_with(configuration) };
        home::replace_file(&config.state.join(BOOTED_WITH), boots_with.as_bytes())
    }

    /// Returns the changes that stay in effect until the next boot.
    fn lasting(&self) -> Persistent {
        let known = std::fs::read(self.view.config().state.join(LASTING));
        known.ok().and_then(|text| serde_json::from_slice(&text).ok()).unwrap_or_default()
    }

    /// Saves those changes, so that a successor finds them too.
    fn keep_lasting(&self, lasting: &Persistent) {
        let written = serde_json::to_vec(lasting).map_err(Into::into);
        let done =
            written.and_then(|text| home::replace_file(&self.view.config().state.join(LASTING), &text));
        if let Err(error) = done {
            tracing::warn!(
                "cannot save which changes need a reboot; a node upgrade will lose this: {error:#}"
            );
        }
    }

    /// Whether something removed from the configuration since boot is still in effect.
    fn stays(&self, lasting: &Persistent, system: &System) -> bool {
        let packages = self.view.config().state.join(PACKAGES);
        let mounted = configure::mounted_at(&lasting.mount_points(system)).unwrap_or_default();
        lasting.differs(system, |name| live::is_there(name, &packages, &mounted))
    }

    /// Whether a change takes effect only after a reboot, or `stays` until then. Also signals this to other programs.
    fn needs_reboot(&self, configuration: &Configuration, stays: bool) -> bool {
        let config = self.view.config();
        let booted = std::fs::read_to_string(config.state.join(BOOTED_WITH));
        let reserved =
            mac_bytes(&config.mac).and_then(|mac| configuration.reserved(ClientKey::ethernet(mac)));
        let moves = reserved.is_some_and(|address| config.address.is_some_and(|own| own.addr() != address));
        let differs = stays || moves || booted.is_ok_and(|booted| booted != self.boots_with(configuration));
        let noted = std::fs::read_to_string(REBOOT_REQUIRED).unwrap_or_default();
        let done = match (differs, noted.as_str()) {
            (true, "") => std::fs::write(REBOOT_REQUIRED, REBOOT_TEXT),
            (false, REBOOT_TEXT) => std::fs::remove_file(REBOOT_REQUIRED),
            _ => Ok(()),
        };
        if let Err(error) = done {
            tracing::warn!(%error, "cannot change {REBOOT_REQUIRED}");
        }
        differs
    }

    fn report(&self, generation: u64, changed: usize, problems: Vec<String>, needs_reboot: bool) {
        let problem = match problems.as_slice() {
            [] => String::new(),
            [only] => only.clone(),
            [first, ..] => format!("{} problems, the first: {first}", problems.len()),
        };
        self.view.update(|facts| facts.configured = Some(Configured { generation, problem, needs_reboot }));
        self.events.emit(Event::Configured { generation, changed, problems, needs_reboot });
    }
}
