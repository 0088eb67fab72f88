//! Checks a machine's configuration (a `System`) against an image without booting it, for `config check`.
//!
//! The planner that configures real machines runs on an excerpt, a few unpacked directories of the root, and reports problems.
//! The modules below add the problems that would appear only on the running machine.
//! A finding goes into `faults` (cannot work), `doubts` (works only if a package installs what is missing) or `notes` (warnings).
//!
//! | module | checks |
//! |---|---|
//! | `containers` | whether runtimes can store their layers |
//! | `modules` | which kernel modules the image has |
//! | `mounts` | the helpers and modules of filesystems, and the files that mounts and scratch would hide |
//! | `programs` | scripts, shells, units, and the programs that other fields need |

mod containers;
mod modules;
mod mounts;
mod programs;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::rc::Rc;

use config::configuration::system::{Os, System};
use config::review::image::{Image, ImageFindings, Module, SharedImage};
use fabric::trust::Arch;
use linux::root_dir::Node;
use linux::squashfs::excerpt::Excerpt;
use model::ports::Ports;
use tempfile::TempDir;

use super::plan::is_below;
use super::{Backup, Root, distribution, live, plan};
pub use modules::Kernel;
use modules::Modules;

/// What planning reads.
const READ: [&str; 9] = [
    "/etc",
    "/usr/lib/passwd",
    "/usr/lib/group",
    "/usr/etc",
    "/usr/lib/os-release",
    "/usr/lib/systemd",
    "/lib/systemd",
    "/usr/local/lib/systemd",
    "/usr/lib/sysctl.d",
];
/// Where planning looks for programs. Only the names count.
const PROGRAMS: [&str; 6] = ["/usr/local/sbin", "/usr/local/bin", "/usr/sbin", "/usr/bin", "/sbin", "/bin"];
/// Where systemd's own programs are.
const OF_SYSTEMD: [&str; 2] = ["/usr/lib/systemd", "/lib/systemd"];
/// Directories that a running machine fills.
const VOLATILE: [&str; 5] = ["/dev", "/proc", "/run", "/sys", "/tmp"];

/// The parts of an image that planning reads, unpacked into a directory.
struct Unpacked {
    excerpt: Excerpt,
    directory: TempDir,
    modules: Modules,
}

/// Opens the image whose squashfs is the file `root`.
///
/// # Errors
/// If it cannot be read, or its excerpt cannot be written.
pub fn open(root: &Path, kernel: Kernel) -> anyhow::Result<SharedImage> {
    let directory = tempfile::tempdir()?;
    let mut excerpt = Excerpt::open(root, directory.path())?;
    READ.iter().try_for_each(|path| excerpt.add(path, true))?;
    PROGRAMS.iter().try_for_each(|path| excerpt.add(path, false))?;
    let modules = Modules::read(&mut excerpt, directory.path(), kernel)?;
    Ok(Rc::new(RefCell::new(Unpacked { excerpt, directory, modules })))
}

/// What an image's own settings mean for the node's network.
#[derive(Debug, Default)]
pub struct NetworkWarnings {
    /// The image starts a firewall that would block the node's ports.
    pub firewall: Option<String>,
    /// The image has settings for NICs, and these settings have no effect.
    pub ignored_nics: Option<String>,
}

/// Examines the image whose squashfs is the file `root`, for a node with these `ports`.
///
/// # Errors
/// If it cannot be read, or its excerpt cannot be written.
pub fn network_warnings(root: &Path, ports: Ports) -> anyhow::Result<NetworkWarnings> {
    let directory = tempfile::tempdir()?;
    Excerpt::open(root, directory.path())?.add("/etc", true)?;
    let system = System { ports, ..System::default() };
    let root = Root::with_own_run(directory.path())?;
    let plan = plan::plan(&system, &root, &Backup::default());
    Ok(NetworkWarnings { firewall: plan.firewall.map(blocked_by), ignored_nics: plan.ignored_nics })
}

/// Whether the image whose squashfs is the file `root` has a program, by path or by name.
///
/// # Errors
/// If it cannot be read.
pub fn has_program(root: &Path, name: &str) -> anyhow::Result<bool> {
    // Nothing is unpacked, so no directory is needed.
    let excerpt = Excerpt::open(root, Path::new(""))?;
    Ok(places_of(name).iter().any(|path| excerpt.has(path)))
}

fn blocked_by(firewall: &str) -> String {
    format!(
        "the firewall {firewall} starts with the system and blocks the node's ports, so the machine cannot boot others: set \
         `agent.open-ports = true` in [all] of the configuration"
    )
}

impl Image for Unpacked {
    fn os(&self) -> Os {
        distribution(self.directory.path())
    }

    fn arch(&self) -> Arch {
        self.modules.kernel.arch
    }

    fn kernel_args(&self) -> &str {
        &self.modules.kernel.arguments
    }

    fn module(&self, name: &str) -> Module {
        self.modules.find(name)
    }

    fn has_program(&self, name: &str) -> bool {
        places_of(name).iter().any(|path| self.excerpt.has(path))
    }

    fn restarts(&self, past: &System, system: &System) -> anyhow::Result<BTreeSet<String>> {
        let root = Root::with_own_run(self.directory.path())?;
        Ok(live::restarts(past, system, &root, self.has_program("systemd")))
    }

    fn try_system(&mut self, system: &System) -> anyhow::Result<ImageFindings> {
        let zones = system.timezone.iter().flat_map(|zone| [zone, "Etc/UTC"]);
        let zone = zones.map(|zone| format!("/usr/share/zoneinfo/{zone}"));
        let directories: Vec<String> =
            system.files.keys().filter(|path| self.excerpt.is_directory(path)).cloned().collect();
        let on_disks = system.scratch.values().flat_map(|entry| entry.directories.keys());
        let on_disks: Vec<String> = on_disks.filter(|path| self.excerpt.has(path)).cloned().collect();
        zone.chain(directories).chain(on_disks).try_for_each(|path| self.excerpt.add_name(&path))?;
        let root = Root::with_own_run(self.directory.path())?;
        let mut plan = plan::plan(system, &root, &Backup::default());
        let notes = std::mem::take(&mut plan.notes);
        let firewall = plan.firewall.map(|name| ("agent.open-ports".to_owned(), blocked_by(name)));
        let ignored_nics = plan.ignored_nics.take().map(|why| ("network".to_owned(), why));
        let of_containers = containers::notes(&plan.stores, &self.excerpt);
        let (planned, problems) = plan::contents(plan);
        let split = |problem: String| match problem.split_once(": ") {
            Some((path, why)) if !path.contains(' ') || path.ends_with('"') => {
                (path.to_owned(), why.to_owned())
            }
            _ => (String::new(), problem),
        };
        let mut verdict = ImageFindings {
            faults: problems.into_iter().map(split).collect(),
            notes,
            ..ImageFindings::default()
        };
        let trial =
            ConfiguredImage { system, image: self, root: &root, planned: planned.into_iter().collect() };
        verdict.notes.extend(firewall);
        verdict.notes.extend(ignored_nics);
        verdict.notes.extend(of_containers);
        trial.modules(&mut verdict);
        trial.mounts(&mut verdict);
        trial.programs(&mut verdict);
        Ok(verdict)
    }
}

/// Returns where a program may be.
fn places_of(program: &str) -> Vec<String> {
    match program.contains('/') {
        true => vec![program.to_owned()],
        false => {
            PROGRAMS.iter().chain(&OF_SYSTEMD).map(|directory| format!("{directory}/{program}")).collect()
        }
    }
}

/// An image with the files that a system adds to it.
struct ConfiguredImage<'a> {
    system: &'a System,
    image: &'a Unpacked,
    root: &'a Root,
    planned: BTreeMap<String, Node>,
}

impl ConfiguredImage<'_> {
    fn exists(&self, path: &str) -> bool {
        self.image.excerpt.has(path) || self.planned.contains_key(path)
    }

    fn has_program(&self, name: &str) -> bool {
        places_of(name).iter().any(|path| self.exists(path))
    }

    /// Whether a program is BusyBox, which does the work of some helpers itself.
    fn is_busybox(&self, program: &str) -> bool {
        let busybox = places_of("busybox");
        let excerpt = &self.image.excerpt;
        places_of(program)
            .iter()
            .any(|path| busybox.iter().any(|busybox| excerpt.is_same_file(path, busybox)))
    }

    /// Returns the text that a file below `/etc` will have.
    fn text(&self, path: &str) -> String {
        match self.planned.get(path) {
            Some(Node::File { content, .. }) => String::from_utf8_lossy(content).into_owned(),
            _ => self.root.root.read(path).unwrap_or_default(),
        }
    }

    /// Whether a file may be on another filesystem than the root, so that the image cannot tell whether it exists.
    fn is_elsewhere(&self, path: &str) -> bool {
        let table = self.text(plan::FSTAB);
        let mounted = table
            .lines()
            .filter_map(plan::mount_point)
            .filter(|point| point.starts_with('/') && *point != "/");
        let scratch =
            self.system.scratch.values().flat_map(|entry| entry.mount.iter().chain(entry.directories.keys()));
        let scratch = scratch.map(String::as_str);
        mounted.chain(scratch).chain(VOLATILE).any(|point| is_below(path, point))
    }
}
