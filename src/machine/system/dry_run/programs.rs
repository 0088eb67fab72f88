//! Checks that an image has the programs and units that packages, files, users, units and other fields need.

use config::configuration::file::field;
use config::configuration::layer::UnitState;
use config::configuration::system::{Content, Install};
use config::review::image::{ImageFindings, Script, check_sudoers};
use linux::root_dir::Node;
use model::health_checks;

use super::ConfiguredImage;
use crate::system::accounts::{self, GROUP, PASSWD};
use crate::system::name_service::Database;

/// Where units are (systemd.unit(5)), and the scripts that systemd turns into units.
const UNITS: [&str; 5] = [
    "/etc/systemd/system",
    "/usr/local/lib/systemd/system",
    "/usr/lib/systemd/system",
    "/lib/systemd/system",
    "/etc/init.d",
];
/// The first bytes of compressed archives, and the program that GNU tar runs for each.
const COMPRESSORS: [(&[u8], &str); 4] =
    [(b"\x1f\x8b", "gzip"), (b"\x28\xb5\x2f\xfd", "zstd"), (b"\xfd7zXZ\0", "xz"), (b"BZh9", "bzip2")];

/// The beginnings of paths whose readers refuse a file that all users can read.
const PRIVATE: [(&str, &str); 4] = [
    ("/etc/sssd/sssd.conf", "sssd"),
    ("/etc/sssd/conf.d/", "sssd"),
    ("/etc/NetworkManager/system-connections/", "NetworkManager"),
    ("/etc/munge/munge.key", "munge"),
];

fn lacks(program: &str) -> String {
    format!("there is no {program}: add it to the image")
}

/// Returns the keys and values of a unit, without lines that continue others.
fn settings(text: &str) -> Vec<(&str, &str)> {
    let mut is_continued = false;
    let lines = text.lines().map(str::trim).filter(|line| !line.starts_with(['#', ';']));
    let lines = lines.filter(|line| !std::mem::replace(&mut is_continued, line.ends_with('\\')));
    lines.filter_map(|line| line.split_once('=')).map(|(key, value)| (key.trim(), value.trim())).collect()
}

/// Returns the program that a command of a unit needs (systemd.service(5)), if its text alone tells.
fn program_of(command: &str) -> Option<&str> {
    let program = command.trim_start_matches(['@', ':', '+', '!']).split_whitespace().next()?;
    let is_plain = program.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/._+-".contains(&byte));
    // A command with the prefix `-` may fail. The first stage provides the node's own program.
    (is_plain && !program.starts_with('-') && program.rsplit('/').next() != Some("bootfabric"))
        .then_some(program)
}

impl ConfiguredImage<'_> {
    pub(super) fn programs(&self, verdict: &mut ImageFindings) {
        self.packages(verdict);
        self.files(verdict);
        self.users(verdict);
        self.units(verdict);
        if self.system.syslog.is_some() && !self.has_program("journalctl") {
            verdict
                .doubts
                .push(("syslog".into(), "there is no journalctl, which reads the log: use systemd".into()));
        }
    }

    fn lacks_program(&self, program: &str) -> bool {
        !self.has_program(program) && !self.is_elsewhere(program)
    }

    /// Explains why a script cannot start, if its interpreter is missing.
    fn interpreter(&self, content: &[u8]) -> Option<String> {
        let Script::Interpreted(programs) = Script::of(content) else { return None };
        let missing = programs.into_iter().find(|program| self.lacks_program(program))?;
        Some(format!("the script cannot start, because {}", lacks(missing)))
    }

    fn packages(&self, verdict: &mut ImageFindings) {
        for (number, (name, package)) in self.system.packages.iter().enumerate() {
            let missing = |program: &str| (!self.has_program(program)).then(|| lacks(program));
            let why = match &package.what {
                Install::Run(program) => self.interpreter(program),
                Install::Container(_) => missing("podman"),
                Install::Unpack(archive) => missing("tar").or_else(|| {
                    let (_, program) = COMPRESSORS.iter().find(|(magic, _)| archive.starts_with(magic))?;
                    missing(program).filter(|_| !self.is_busybox("tar") && !self.has_program("bsdtar"))
                }),
            };
            // An earlier package may install the missing program, so only the first package is sure to fail.
            let list = if number == 0 { &mut verdict.faults } else { &mut verdict.doubts };
            list.extend(why.map(|why| (field("packages", name), why)));
        }
    }

    fn files(&self, verdict: &mut ImageFindings) {
        for (path, file) in self.system.files.iter().filter_map(|(path, file)| Some((path, file.as_ref()?))) {
            let place = || field("files", path);
            if let Some(unit) = file.restart.as_ref().filter(|unit| !self.has_unit(unit)) {
                let why = format!("there is no unit {unit}: correct the name");
                verdict.doubts.push((field(&place(), "restart"), why));
            }
            let (Content::Bytes(content) | Content::Secret(content)) = &file.content else { continue };
            if file.mode.is_some_and(|mode| mode & 0o111 != 0) {
                verdict.doubts.extend(self.interpreter(content).map(|why| (place(), why)));
            }
            verdict.faults.extend(check_sudoers(path, content).err().map(|why| (place(), why)));
            let Some(Node::File { owner, .. }) = self.planned.get(path) else { continue };
            if owner.mode & 0o111 == 0 && health_checks::must_be_executable(path) {
                let why = "this health check cannot run: add `mode = \"0755\"`. If it is no check, move it to a subdirectory";
                verdict.faults.push((place(), why.to_owned()));
            }
            if content.is_empty() && health_checks::must_be_executable(path) {
                verdict.notes.push((place(), "this health check is empty, so it always passes".to_owned()));
            }
            if owner.mode & 0o004 != 0
                && let Some((_, reader)) = PRIVATE.iter().find(|(start, _)| path.starts_with(start))
            {
                let why = format!("{reader} refuses a file that all users can read: add `mode = \"0600\"`");
                verdict.notes.push((place(), why));
            }
        }
    }

    fn users(&self, verdict: &mut ImageFindings) {
        let users = self.system.users.keys().map(|name| field("users", name));
        let first = users.chain(self.system.groups.keys().map(|name| field("groups", name))).next();
        if let Some((path, file)) = first.zip([PASSWD, GROUP].into_iter().find(|file| !self.exists(file))) {
            // Such an image is not meant for logins, and may share `[all]` with images that are.
            return verdict
                .notes
                .push((path, format!("no user or group is created, because {}", lacks(file))));
        }
        for (name, user) in &self.system.users {
            let path = |own: &str| field(&field("users", name), own);
            if user.admin == Some(true) && !self.has_program("sudo") {
                verdict.doubts.push((path("admin"), lacks("sudo")));
            }
            // These two refuse a login whether or not they exist.
            let shell = user
                .shell
                .as_deref()
                .filter(|shell| !shell.ends_with("/nologin") && !shell.ends_with("/false"));
            if let Some(shell) = shell.filter(|shell| self.lacks_program(shell)) {
                verdict
                    .doubts
                    .push((path("shell"), format!("{name} cannot log in, because {}", lacks(shell))));
            }
            if user.ssh_keys.is_some()
                && !["sshd", "dropbear", "tinysshd"].iter().any(|program| self.has_program(program))
            {
                verdict.notes.push((path("ssh-keys"), lacks("ssh server")));
            }
        }
    }

    /// Checks the programs and accounts in the texts of units.
    fn units(&self, verdict: &mut ImageFindings) {
        for (name, unit) in self.system.units.iter().filter(|(_, unit)| unit.state != Some(UnitState::Masked))
        {
            let settings = settings(unit.text.as_deref().unwrap_or_default());
            let has = |prefix: &str| settings.iter().any(|(key, _)| key.starts_with(prefix));
            // Such a unit is meant for some machines only, or has a filesystem of its own.
            if ["Condition", "ExecCondition", "RootDirectory", "RootImage", "Bind", "ExecSearchPath"]
                .into_iter()
                .any(has)
            {
                continue;
            }
            // An earlier command or another unit may install the program.
            let mut is_first = !has("After") && !has("Requires");
            for (key, value) in &settings {
                let (accounts, database) = match *key {
                    "User" => (PASSWD, Database::Users),
                    "Group" => (GROUP, Database::Groups),
                    _ if key.starts_with("ExecSt") || *key == "ExecReload" => {
                        let missing = program_of(value).filter(|program| self.lacks_program(program));
                        let is_sure = is_first && (*key == "ExecStartPre" || !has("ExecStartPre"));
                        let list = if is_sure { &mut verdict.doubts } else { &mut verdict.notes };
                        list.extend(
                            missing
                                .map(|program| (field("units", name), format!("{key}: {}", lacks(program)))),
                        );
                        is_first = false;
                        continue;
                    }
                    _ => continue,
                };
                let is_name =
                    value.starts_with(char::is_alphabetic) && !value.contains('%') && !has("DynamicUser");
                let is_in = |file: &str| accounts::find(&self.text(file), value).is_some();
                if is_name && !is_in(accounts) && !is_in(&database.of_packages()) {
                    let why = format!(
                        "{key}: {value} is not in {accounts}: configure it, unless a directory service has it"
                    );
                    verdict.notes.push((field("units", name), why));
                }
            }
        }
    }

    /// Whether a unit has a file, or may be generated at boot.
    fn has_unit(&self, unit: &str) -> bool {
        let (stem, kind) = unit.rsplit_once('.').unwrap_or((unit, ""));
        let template = stem.split_once('@').map(|(name, _)| format!("{name}@.{kind}"));
        let container = format!("/etc/containers/systemd/{stem}.container");
        let names = [Some(unit), template.as_deref(), Some(stem)];
        let is_in =
            |directory: &&str| names.iter().flatten().any(|name| self.exists(&format!("{directory}/{name}")));
        ["mount", "automount", "swap", "slice"].contains(&kind)
            || UNITS.iter().any(is_in)
            || self.exists(&container)
    }
}
