//! Finds what keeps a machine from booting an image: its kernel arguments, its init, and the targets of systemd.
//!
//! `config check` reports these defects, and the commands that sign refuse them as a harm.

#[cfg(test)]
mod tests;

use std::borrow::Borrow;
use std::path::Path;

use fabric::trust::Arch;
use model::kernel_cmdline::{self, Parsed, init_of};

use super::image::Script;
use crate::configuration::Configuration;
use crate::configuration::file::field;
use crate::configuration::layer::{Entries, Entry, File, SystemLayer, UnitState};
use crate::configuration::system::Os;
use crate::configuration::words::{MAX_KERNEL_ARGS, SHORT_KERNEL_ARGS};

/// The files that start a root if `init=` names none.
const INITS: [&str; 4] = ["/sbin/init", "/usr/sbin/init", "/usr/lib/systemd/systemd", "/lib/systemd/systemd"];
/// The targets that each boot needs, and the links that mask them. If one is masked, systemd fails to start its default
/// target, or starts `rescue.target` (`do_queue_default_job` in its `src/core/main.c`).
const TARGETS: [(&str, &str); 4] = [
    ("default.target", "/etc/systemd/system/default.target"),
    ("multi-user.target", "/etc/systemd/system/multi-user.target"),
    ("basic.target", "/etc/systemd/system/basic.target"),
    ("sysinit.target", "/etc/systemd/system/sysinit.target"),
];
/// Parts of the kernel arguments that can stop a boot.
const RISKY_WORDS: [&str; 3] = ["init=", "disk", "systemd.mask="];

/// The parts of a machine's configuration that can stop its boot.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct BootSettings<'a> {
    /// The machine's kernel arguments, without those of the image.
    pub arguments: &'a str,
    /// The inits that `files` replaces by something that cannot run, and the remedy.
    broken_inits: Vec<(String, &'static str)>,
    /// The fields that mask one of [`TARGETS`], and that target.
    masks: Vec<(String, &'static str)>,
}

/// What matters of an image's own kernel arguments, and its architecture.
#[derive(Debug, Clone, Copy)]
pub struct ImageLine {
    arch: Arch,
    length: usize,
    names_init: bool,
    names_target: bool,
}

impl ImageLine {
    /// Describes an image for `arch` with these kernel `arguments`.
    #[must_use]
    pub fn new(arch: Arch, arguments: &str) -> Self {
        Self {
            arch,
            length: arguments.len(),
            names_init: init_of(arguments).is_some_and(|init| !INITS.contains(&init.as_str())),
            names_target: kernel_cmdline::sets(arguments, "systemd.unit"),
        }
    }
}

/// Where a defect is written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Place {
    /// In the kernel argument that contains this word.
    Argument(&'static str),
    /// In this field.
    Field(String),
}

impl<'a> BootSettings<'a> {
    /// Collects the boot settings of a `machine` that runs the distribution `os`.
    /// Without `os`, it leaves out the entries that the layer of some distribution may change.
    #[must_use]
    pub fn of(configuration: &'a Configuration, machine: Option<&str>, os: Option<&Os>) -> Self {
        let arguments = configuration.kernel_args(machine);
        let named = if arguments.contains("init=") { init_of(arguments) } else { None };
        let inits = match named.as_deref() {
            Some(named) if !INITS.contains(&named) => vec![named],
            _ => INITS.to_vec(),
        };
        let mut settings = Self { arguments, broken_inits: Vec::new(), masks: Vec::new() };
        // This runs for each machine, and merging layers takes much longer than this search.
        let is_concerned = |layer: &SystemLayer| {
            inits.iter().any(|path| layer.files.contains_key(*path))
                || TARGETS
                    .iter()
                    .any(|(unit, link)| layer.units.contains_key(*unit) || layer.files.contains_key(*link))
        };
        if !configuration.own_layers(machine).chain(configuration.systems.values()).any(is_concerned) {
            return settings;
        }
        let mut layer = configuration.system_layer(machine, os.unwrap_or(&Os::default()));
        for system in configuration.systems.values().filter(|_| os.is_none()) {
            layer.files.retain(|path, _| !system.files.contains_key(path));
            layer.units.retain(|name, _| !system.units.contains_key(name));
        }
        for path in inits {
            let remedy = entry(&layer.files, path).and_then(|file| remedy_for_init(configuration, file));
            settings.broken_inits.extend(remedy.map(|remedy| (path.to_owned(), remedy)));
        }
        for (target, path) in TARGETS {
            let link = entry(&layer.files, path).and_then(|file| file.link.as_ref());
            if entry(&layer.units, target).is_some_and(|unit| unit.state == Some(UnitState::Masked)) {
                settings.masks.push((field("units", target), target));
            } else if link.is_some_and(|link| link.get_ref().0 == "/dev/null") {
                settings.masks.push((field("files", path), target));
            }
        }
        settings
    }

    /// Whether these settings may cause a [defect](Self::defects) with some image. Quick, and false for most machines.
    #[must_use]
    pub fn is_risky(&self) -> bool {
        RISKY_WORDS.iter().any(|word| self.arguments.contains(word))
            || self.arguments.len() > SHORT_KERNEL_ARGS
            || !self.broken_inits.is_empty()
            || !self.masks.is_empty()
    }

    /// Returns the place and the reason of each setting with which an `image` cannot boot.
    pub fn defects(&self, image: ImageLine, has_program: &dyn Fn(&str) -> bool) -> Vec<(Place, String)> {
        let mut found = self.of_arguments(image, has_program);
        if !image.names_init || init_of(self.arguments).is_some() {
            for (path, remedy) in &self.broken_inits {
                let why = format!("the init {path} cannot run, so the machine cannot boot: {remedy}");
                found.push((Place::Field(field("files", path)), why));
            }
        }
        let mut masks: Vec<(Place, &str)> =
            self.masks.iter().map(|(path, target)| (Place::Field(path.clone()), *target)).collect();
        for name in kernel_cmdline::values(self.arguments, "systemd.mask") {
            let masked = TARGETS.iter().find(|(target, _)| *target == name);
            masks.extend(masked.map(|(target, _)| (Place::Argument("systemd.mask="), *target)));
        }
        // A target that `systemd.unit=` selects may need none of the masked ones.
        let names_target = image.names_target || kernel_cmdline::sets(self.arguments, "systemd.unit");
        if !masks.is_empty() && !names_target && has_program("systemd") {
            for (place, target) in masks {
                let why = format!(
                    "{target} is masked, so systemd cannot complete a boot: mask single services instead"
                );
                found.push((place, why));
            }
        }
        found
    }

    fn of_arguments(&self, image: ImageLine, has_program: &dyn Fn(&str) -> bool) -> Vec<(Place, String)> {
        let line = Parsed::read(self.arguments).line;
        let mut found = Vec::new();
        if let Some(init) = line.init.as_ref().map(|init| init.to_string_lossy())
            && !has_program(&init)
        {
            let why = format!("there is no {init}, so the machine cannot boot: correct `init=`");
            found.push((Place::Argument("init="), why));
        }
        // The kernel runs that file of the initramfs. Without it, the kernel finds no root, and panics (`init/main.c`).
        if let Some(program) = kernel_cmdline::values(self.arguments, "rdinit").last()
            && Path::new("/").join(&program) != Path::new("/init")
        {
            let why = format!(
                "`rdinit={program}` replaces the first stage, so the machine cannot boot: remove it, or select the root's init with `init=`"
            );
            found.push((Place::Argument("rdinit="), why));
        }
        if let Err(why) = line.disk.check_arch(image.arch) {
            found.push((Place::Argument("disk"), why));
        }
        let total = self.arguments.len() + image.length;
        if self.arguments.len() > SHORT_KERNEL_ARGS && total > MAX_KERNEL_ARGS {
            let why = format!(
                "the kernel arguments total {total} bytes with those of the image; the limit is {MAX_KERNEL_ARGS}: shorten \
                 `kernel-args` or `--cmdline`"
            );
            found.push((Place::Argument(""), why));
        }
        found
    }
}

fn entry<'a, K: Ord + Borrow<str>, T>(entries: &'a Entries<K, T>, name: &str) -> Option<&'a T> {
    match entries.get(name)? {
        Entry::Is(entry) => Some(entry),
        Entry::Removed => None,
    }
}

/// Returns the remedy if execve(2) would refuse `file`. The content of templates and secrets is not known here.
fn remedy_for_init(configuration: &Configuration, file: &File) -> Option<&'static str> {
    let source = file.source.as_ref().and_then(|name| configuration.source(name.get_ref()));
    let content = source.or(file.text.as_ref().map(|text| text.get_ref().as_bytes()));
    match content.map(Script::of) {
        Some(Script::Unmarked | Script::Broken(_)) => {
            Some("make it an ELF program, or a script whose first line is like #!/bin/sh")
        }
        // Without `mode`, the file keeps that of the image.
        _ if file.link.is_none() && file.mode.is_some_and(|mode| mode.0 & 0o111 == 0) => {
            Some("set `mode = \"0755\"`")
        }
        _ => None,
    }
}
