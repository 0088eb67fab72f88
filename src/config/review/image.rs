//! Checks that an image has what its machines' settings need, such as programs and kernel modules.
//!
//! A `System` holds the merged settings of one machine. A `Kind` is a set of machines that are checked as one.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::io::{Seek, Write};
use std::process::Command;
use std::rc::Rc;
use std::sync::Arc;

use fabric::trust::Arch;
use model::kernel_cmdline::init_of;

use super::boot::{BootSettings, ImageLine, Place};
use super::machines::Trials;
use super::places::Places;
use super::{Findings, Kind, host_name, infiniband, modules, network};
use crate::configuration::file::field;
use crate::configuration::interfaces::{Interfaces, is_complete};
use crate::configuration::system::{Os, System, SystemQuery};
use crate::configuration::words::InterfaceAddress;
use crate::configuration::{Configuration, Problem};

/// Maximum number of kinds of machines to check against one image, unless the operator asks for all.
const MAX_KINDS: usize = 32;

/// A field, and what is wrong with it.
pub type Fault = (String, String);

/// What does not work with an image.
#[derive(Debug, Default)]
pub struct ImageFindings {
    /// What cannot work.
    pub faults: Vec<Fault>,
    /// What the image lacks, but an entry of `packages` may install. These count as faults if the machine has no packages.
    pub doubts: Vec<Fault>,
    /// What may not work.
    pub notes: Vec<Fault>,
}

/// Whether and how an image provides a kernel module.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Module {
    /// The kernel contains the module.
    BuiltIn,
    /// The root or the first stage has the module's file.
    Loadable,
    /// The kernel's modules are in the root, and this is none of them.
    Missing,
    /// The module is not found, for this reason. The kernel may have its feature in another way.
    NotFound(String),
}

impl ImageFindings {
    /// Records that the field `path` needs the feature of the module `name`, which the image has as `found`.
    pub fn needs_module(&mut self, path: String, name: &str, found: Module) {
        match found {
            Module::BuiltIn | Module::Loadable => {}
            Module::Missing => {
                self.doubts.push((path, format!("there is no module {name}: add it to the image")));
            }
            Module::NotFound(why) => self.notes.push((path, format!("there is no module {name}: {why}"))),
        }
    }
}

/// An image that systems can be tried on.
pub trait Image {
    /// Returns its distribution.
    fn os(&self) -> Os;

    /// Returns its architecture.
    fn arch(&self) -> Arch;

    /// Returns its own kernel arguments.
    fn kernel_args(&self) -> &str;

    /// Looks up a kernel module by its name or an alias.
    fn module(&self, name: &str) -> Module;

    /// Whether the image has a program, by path or by name.
    fn has_program(&self, name: &str) -> bool;

    /// Returns the units that its machines restart when `past` becomes `system`.
    ///
    /// # Errors
    /// If the image cannot be read.
    fn restarts(&self, past: &System, system: &System) -> anyhow::Result<BTreeSet<String>>;

    /// Checks the settings of one machine against the image.
    ///
    /// # Errors
    /// If the image cannot be read.
    fn try_system(&mut self, system: &System) -> anyhow::Result<ImageFindings>;
}

/// An image that several checks use. Opening one takes longer than a check.
pub type SharedImage = Rc<RefCell<dyn Image>>;

/// The name of an image, and the result of opening it.
pub type Opened = (String, anyhow::Result<SharedImage>);

/// Checks the machines of `kinds` against an image.
pub(super) fn check<'a>(
    configuration: &'a Arc<Configuration>,
    places: &'a Places<'a>,
    mut kinds: Vec<Kind<'a>>,
    (name, image): Opened,
    is_thorough: bool,
) -> Findings {
    let note = |why| Problem::new(places.texts, &(0..0), String::new(), why);
    let check = || {
        let image = image?;
        let mut image = image.borrow_mut();
        let os = image.os();
        let image_line = ImageLine::new(image.arch(), image.kernel_args());
        let problems = Trials::new(configuration, places, is_thorough).on(&kinds, &os).problems;
        let mut findings = Findings { problems, notes: Vec::new() };
        kinds.sort_by_key(|kind| std::cmp::Reverse(kind.machines.len()));
        let (checked, rest) =
            kinds.split_at(if is_thorough { kinds.len() } else { kinds.len().min(MAX_KINDS) });
        for kind in checked {
            let mut system = system_of(configuration, kind, &os);
            let mut lines = kind.by_kernel_args(configuration).into_iter();
            system.init =
                lines.find_map(|(arguments, _)| init_of(&format!("{} {arguments}", image.kernel_args())));
            let label = |why| format!("{why}; image {name}");
            let mut verdicts = vec![(kind.clone(), image.try_system(&system)?)];
            for (kind, interfaces) in network::distinct(configuration, kind) {
                verdicts.push((kind, of_network(&*image, &interfaces)));
            }
            for (arguments, kind) in kind.by_kernel_args(configuration) {
                let settings = BootSettings::of(configuration, kind.first(), Some(&os));
                for (place, why) in settings.defects(image_line, &|name| image.has_program(name)) {
                    findings.problems.push(match place {
                        Place::Argument(word) => {
                            kind.argument_problem(configuration, places, word, label(why))
                        }
                        Place::Field(path) => kind.problem(configuration, places, &path, label(why)),
                    });
                }
                verdicts.push((kind, of_built_in_modules(&*image, &system, arguments)));
            }
            for (kind, ImageFindings { faults, doubts, notes }) in verdicts {
                let problem = |(path, why): Fault| kind.problem(configuration, places, &path, label(why));
                findings.problems.extend(faults.into_iter().map(problem));
                findings.notes.extend(notes.into_iter().map(problem));
                // A package may install what the image lacks.
                let list =
                    if system.packages.is_empty() { &mut findings.problems } else { &mut findings.notes };
                list.extend(doubts.into_iter().map(problem));
            }
        }
        if let count @ 1.. = rest.iter().map(|kind| kind.machines.len()).sum::<usize>() {
            findings.notes.push(note(format!(
                "{count} machines with settings of their own were not checked against the image {name}: \
                 --all-machines checks them"
            )));
        }
        anyhow::Ok(findings)
    };
    check().unwrap_or_else(|error| {
        let why = format!("not checked against the image {name}: {error:#}");
        Findings { problems: Vec::new(), notes: vec![note(why)] }
    })
}

/// Checks that an image has the modules and the network manager that `interfaces` need.
fn of_network(image: &dyn Image, interfaces: &Interfaces) -> ImageFindings {
    let mut verdict = ImageFindings::default();
    if let Some(path) = (infiniband::Network { interfaces }).path() {
        verdict.needs_module(path, infiniband::MODULE, image.module(infiniband::MODULE));
    }
    for (name, interface) in interfaces.iter().filter(|(_, interface)| is_complete(interface)) {
        let kinds = [
            ("bonding", interface.bond.is_some()),
            ("8021q", interface.vlan.is_some()),
            ("bridge", interface.bridge == Some(true)),
        ];
        for (module, _) in kinds.iter().filter(|(_, is_needed)| *is_needed) {
            verdict.needs_module(field("network", name), module, image.module(module));
        }
        let is_nic = interface.on.is_none() && kinds.iter().all(|(_, is)| !is);
        let has_manager =
            image.has_program("systemd-networkd") || is_nic && image.has_program("NetworkManager");
        if interface.address.iter().any(|all| all.0.contains(&InterfaceAddress::Dhcp)) && !has_manager {
            let why = "\"dhcp\" needs systemd-networkd, or NetworkManager for a NIC: add it to the image";
            // The image's own settings may start another client.
            let has_client =
                ["dhclient", "dhcpcd", "udhcpc", "wicked"].iter().any(|program| image.has_program(program));
            let list = if has_client { &mut verdict.notes } else { &mut verdict.doubts };
            list.push((field("network", name), why.to_owned()));
        }
    }
    verdict
}

/// Finds the parameters of built-in modules that are not among a machine's kernel `arguments`.
fn of_built_in_modules(image: &dyn Image, system: &System, arguments: &str) -> ImageFindings {
    let line = format!("{} {arguments}", image.kernel_args());
    let faults = system.modules.iter().filter_map(|(name, options)| {
        let why = modules::check_built_in(name, options, &line).err()?;
        (image.module(name) == Module::BuiltIn).then(|| (field("modules", name), why))
    });
    ImageFindings { faults: faults.collect(), ..ImageFindings::default() }
}

pub(super) fn system_of(configuration: &Arc<Configuration>, kind: &Kind<'_>, os: &Os) -> System {
    let machine = kind.first();
    let address = Some(configuration.likely_address(kind.first()));
    let (mut system, _) =
        configuration.system(SystemQuery { machine, name: host_name(machine), address, os });
    system.hosts = std::sync::Arc::default();
    system
}

/// Checks a file that `sudo` reads. Its syntax is checked if this computer has `visudo`.
pub fn check_sudoers(path: &str, content: &[u8]) -> Result<(), String> {
    match path.strip_prefix("/etc/sudoers.d/") {
        Some(name) if name.contains('.') || name.ends_with('~') => {
            return Err("sudo skips files with a dot in their name: rename it".into());
        }
        None if path != "/etc/sudoers" => return Ok(()),
        _ => {}
    }
    // Blank out the includes: `visudo` would read them from this computer, not from the image.
    let is_include = |line: &[u8]| line.starts_with(b"@include") || line.starts_with(b"#include");
    let lines = content.split(|byte| *byte == b'\n').map(|line| if is_include(line) { &[] } else { line });
    let content = lines.collect::<Vec<_>>().join(&b'\n');
    let run = |program: &&str| {
        let mut file = tempfile::tempfile()?;
        file.write_all(&content).and_then(|()| file.rewind())?;
        Command::new(program).args(["-c", "-f", "-"]).env("LC_ALL", "C").stdin(file).output()
    };
    let Some(output) = ["visudo", "/usr/sbin/visudo"].iter().find_map(|program| run(program).ok()) else {
        return Ok(());
    };
    let printed = String::from_utf8_lossy(&output.stderr);
    match printed.lines().find_map(|line| line.split_once("stdin:")) {
        Some((_, error)) if !output.status.success() => Err(format!("visudo refuses it: line {error}")),
        _ => Ok(()),
    }
}

/// How the kernel would start a file (execve(2)).
#[derive(Debug, PartialEq, Eq)]
pub enum Script<'a> {
    /// An ELF program.
    Binary,
    /// The file needs these programs: the interpreter, and the one that `env` looks up.
    Interpreted(Vec<&'a str>),
    /// The file has no line `#!`.
    Unmarked,
    /// The file's line `#!` does not work, for this reason.
    Broken(&'static str),
}

impl<'a> Script<'a> {
    /// Classifies the `content` of a file.
    pub fn of(content: &'a [u8]) -> Self {
        if content.starts_with(b"\x7fELF") {
            return Self::Binary;
        }
        let Some(rest) = content.strip_prefix(b"#!") else {
            if content.starts_with(b"\xff\xfe#\0!\0") || content.starts_with(b"\xfe\xff\0#\0!") {
                return Self::Broken("the script cannot start in UTF-16: save it as UTF-8");
            }
            let visible = content.trim_prefix("\u{feff}".as_bytes()).trim_ascii_start();
            let why = "the script cannot start: remove everything in front of its #!";
            return if visible.starts_with(b"#!") { Self::Broken(why) } else { Self::Unmarked };
        };
        let line = rest.split(|byte| *byte == b'\n').next().unwrap_or_default();
        if line.ends_with(b"\r") {
            return Self::Broken(
                "the script cannot start with Windows line ends: convert it with `dos2unix`",
            );
        }
        let words: Vec<&str> =
            std::str::from_utf8(line).unwrap_or_default().split_ascii_whitespace().collect();
        match words.as_slice() {
            [env, program] if env.ends_with("/env") && !program.starts_with('-') => Self::Interpreted(words),
            [interpreter, ..] if interpreter.starts_with('/') => Self::Interpreted(vec![interpreter]),
            _ => Self::Broken(
                "the script cannot start: name its interpreter by an absolute path, like #!/bin/sh",
            ),
        }
    }
}
