//! Collects facts about a root while going through it once.

use std::collections::BTreeSet;

use linux::elf;
use object::elf::Machine;

use super::secrets::{self, Secret};
use super::{Content, rules};
use crate::tar::{Kind, Member};

/// Directories with modules, and those above them.
const MODULE_PARENTS: [&str; 5] = ["lib", "usr", "usr/lib", "lib/modules", "usr/lib/modules"];

/// Facts about a root.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Survey {
    /// The newest time in the root, in seconds since 1970, which becomes the date of the image.
    pub(super) newest: u32,
    /// Bytes of all files.
    pub(super) bytes: u64,
    /// The root's size when unpacked.
    pub(super) content: Content,
    pub(super) has_init: bool,
    pub(super) has_systemd: bool,
    /// Kernel versions that the root has modules for.
    pub(super) module_versions: BTreeSet<String>,
    /// The paths in its directories of modules.
    pub(super) module_paths: BTreeSet<String>,
    /// Which directories the root has, of those that matter here.
    pub(super) directories: BTreeSet<String>,
    /// A file that is in the place of a needed mount point (`rules::NEEDED`).
    pub(super) in_the_way: Option<String>,
    /// The programs that reveal the root's architecture: the path and the ELF machine type of each.
    pub(super) programs: Vec<(String, Machine)>,
    /// Files that look secret.
    pub(super) secrets: Vec<Secret>,
    /// Whether `lib` is a link (to `usr/lib`).
    pub(super) lib_is_link: bool,
}

impl Survey {
    /// Records a member.
    pub(super) fn observe(&mut self, member: &Member) {
        self.newest = self.newest.max(member.time());
        self.bytes += member.size;
        self.content.add(member.size);
        let Ok(path) = std::str::from_utf8(&member.path) else { return };
        let is_directory = member.kind == Kind::Directory;
        self.has_init |= !is_directory && rules::INITS.contains(&path);
        self.has_systemd |= rules::SYSTEMD.contains(&path);
        self.lib_is_link |= path == "lib" && member.kind == Kind::Symlink;
        let is_needed = rules::NEEDED.iter().any(|(name, _)| *name == path);
        let matters = is_needed || MODULE_PARENTS.contains(&path);
        // A link to a directory serves as well.
        if matters && (is_directory || member.kind == Kind::Symlink) {
            self.directories.insert(path.to_owned());
        } else if is_needed {
            self.in_the_way = Some(path.to_owned());
        }
        if let Some(rest) = path.trim_prefix("usr/").strip_prefix("lib/modules/") {
            self.module_paths.insert(path.to_owned());
            let version = rest.split_once('/').filter(|(_, file)| file.starts_with("kernel/"));
            self.module_versions.extend(version.map(|(version, _)| version.to_owned()));
        }
    }

    /// Returns how many bytes of the file `path` to pass to [`examine`]; 0 if the file does not matter.
    pub(super) fn head_size(path: &[u8], size: u64) -> u64 {
        match () {
            () if rules::reveals_architecture(path) => elf::MACHINE_HEAD as u64,
            () if secrets::is_candidate(path, size) => secrets::HEAD,
            () => 0,
        }
    }

    /// Records what [`examine`] found.
    pub(super) fn record(&mut self, finding: &Finding) {
        match finding {
            Finding::Program(path, machine) => self.programs.push((path.clone(), *machine)),
            Finding::Secret(secret) => self.secrets.push(secret.clone()),
        }
    }

    /// Returns the directory for kernel modules.
    pub(super) fn module_parent(&self) -> &'static str {
        if self.lib_is_link || !self.directories.contains("lib") { "usr/lib/modules" } else { "lib/modules" }
    }
}

/// What the first bytes of a file show.
#[derive(Debug, Clone)]
pub(super) enum Finding {
    /// The path of a program, and its ELF machine type.
    Program(String, Machine),
    Secret(Secret),
}

/// Examines the first bytes of the file `path`.
pub(super) fn examine(path: &[u8], head: &[u8]) -> Option<Finding> {
    if !rules::reveals_architecture(path) {
        return secrets::find(path, head).map(Finding::Secret);
    }
    Some(Finding::Program(String::from_utf8_lossy(path).into(), elf::machine(head)?))
}
