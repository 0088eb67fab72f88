//! The part of the plan for accounts outside of `/etc`: those of a bootc image, and those of a directory service.
//!
//! "Directory" here means a directory service, such as LDAP. It answers only while the system runs. So the plan lists the names
//! to look up, `inquiry` records the answers in a file, and the next plan reads that file.

use std::collections::BTreeSet;

use config::configuration::file::field;
use config::configuration::layer::User;

use super::Planner;
use crate::system::accounts::{self, find};
use crate::system::inquiry::{Lookup, Question};
use crate::system::name_service::{Database, LOCAL, NSSWITCH, OF_PACKAGES};

/// The configuration files of sssd.
const SSSD: [&str; 2] = ["/etc/sssd/sssd.conf", "/etc/sssd/conf.d/*.conf"];

/// Whether a line of sssd.conf(5) names a directory. Other providers may serve the local files.
fn names_remote_provider(line: &str) -> bool {
    line.split_once('=').is_some_and(|(key, value)| {
        key.trim() == "id_provider" && ["ldap", "ad", "ipa", "idp"].contains(&value.trim())
    })
}

/// Whether an entry has a field that only a local account can have.
fn describes_account(user: &User) -> bool {
    let User { uid, group, home, shell, comment, password_hash, admin: _, groups: _, ssh_keys: _ } = user;
    uid.is_some()
        || group.is_some()
        || home.is_some()
        || shell.is_some()
        || comment.is_some()
        || password_hash.is_some()
}

/// Returns the lines of `first`, then those of `second`.
pub(super) fn joined(first: &str, second: &str) -> String {
    first.lines().chain(second.lines()).flat_map(|line| [line, "\n"]).collect()
}

impl Planner<'_> {
    fn sources(&self, database: Database) -> Vec<String> {
        database.sources(&self.content(NSSWITCH).unwrap_or_default())
    }

    /// Returns the sources that may be a directory service.
    fn directory_services(&self, database: Database) -> Vec<String> {
        let mut sources = self.sources(database);
        sources.retain(|source| match source.as_str() {
            // Enterprise Linux names this source on every system.
            "sss" => self.has_program("sssd"),
            "compat" => {
                let file = self.content(&format!("/etc/{}", database.name())).unwrap_or_default();
                file.lines().any(|line| line.starts_with('+'))
            }
            other => !LOCAL.contains(&other) && !OF_PACKAGES.contains(&other),
        });
        sources
    }

    /// Whether the system is known to take users from a directory.
    fn uses_directory(&self) -> bool {
        self.directory_services(Database::Users).iter().any(|source| match source.as_str() {
            "sss" => {
                let mut files = SSSD.iter().flat_map(|files| self.matching(files));
                files.any(|file| self.content(&file).unwrap_or_default().lines().any(names_remote_provider))
            }
            "ldap" => self.has_program("nslcd"),
            "nis" | "compat" => self.has_program("ypbind"),
            "winbind" => self.has_program("winbindd"),
            _ => false,
        })
    }

    /// Returns the lines that the image has in `/usr/lib`, if the system reads them.
    pub(super) fn accounts_of_packages(&self, database: Database) -> String {
        let is_read = self.sources(database).iter().any(|source| OF_PACKAGES.contains(&source.as_str()));
        self.content(&database.of_packages()).filter(|_| is_read).unwrap_or_default()
    }

    /// Returns the lines that a directory has reported. An entry with an ID of its own is a local account.
    pub(super) fn accounts_of_directory(&self, database: Database) -> String {
        if self.directory_services(database).is_empty() {
            return String::new();
        }
        let has_id = |name: &str| match database {
            Database::Users => self.system.users.get(name).is_some_and(|user| user.uid.is_some()),
            Database::Groups => self.system.groups.get(name).is_some_and(|group| group.gid.is_some()),
        };
        let reported = self.content(&database.of_directory()).unwrap_or_default();
        reported.split_inclusive('\n').filter(|line| !accounts::key(line).is_some_and(has_id)).collect()
    }

    /// Returns the configured users who belong to a directory. `of_image` has the lines of the image's users.
    pub(super) fn directory_users(&mut self, of_image: &str) -> BTreeSet<String> {
        let uses_directory = self.uses_directory();
        let reported = self.accounts_of_directory(Database::Users);
        let mut users = BTreeSet::new();
        for (name, user) in &self.system.users {
            if user.uid.is_some() || find(of_image, name).is_some() {
                continue;
            }
            let place = field("users", name);
            let to_be_local = format!("set `uid = {}`", accounts::id_of_name(name));
            let is_reported = find(&reported, name).is_some();
            if uses_directory && !describes_account(user) {
                self.require_of_directory(Database::Users, name, &place, &to_be_local);
                users.insert(name.clone());
                continue;
            }
            self.prefer_directory(Database::Users, name, &place, &to_be_local);
            if is_reported {
                users.insert(name.clone());
            }
            if (uses_directory || is_reported) && describes_account(user) {
                self.problem(format!(
                    "{place}: for a local user, {to_be_local}; one of the directory takes only ssh-keys, groups and admin"
                ));
            }
        }
        users
    }

    /// Plans to look up the configured groups that neither have a GID nor are in the lines `of_image`.
    pub(super) fn directory_groups(&mut self, of_image: &str) {
        for (name, group) in &self.system.groups {
            if group.gid.is_none() && find(of_image, name).is_none() {
                let remedy = format!("set `gid = {}`", accounts::id_of_name(name));
                self.prefer_directory(Database::Groups, name, &field("groups", name), &remedy);
            }
        }
    }

    /// Plans to look up an account that the field `place` needs. `to_be_local` says how to make it a local one.
    /// Returns false if the system has no directory service.
    pub(super) fn require_of_directory(
        &mut self,
        database: Database,
        name: &str,
        place: &str,
        to_be_local: &str,
    ) -> bool {
        let kind = database.kind();
        let missing =
            format!("the directory is down, or has no {kind} {name}: for a local one, {to_be_local}");
        let Some(lookup) = self.lookup(database) else { return false };
        lookup.required.entry(name.to_owned()).or_insert((place.to_owned(), missing));
        self.note(
            place,
            format!("the {kind} {name} must come from the directory service: for a local one, {to_be_local}"),
        );
        true
    }

    /// Plans to look up a local account whose ID is derived from its name, because it must not hide one of the directory.
    fn prefer_directory(&mut self, database: Database, name: &str, place: &str, to_be_local: &str) {
        let Some(lookup) = self.lookup(database) else { return };
        lookup.optional.insert(name.to_owned());
        let why = format!(
            "{name} is a local {} until a directory service reports that name: to keep it local, {to_be_local}",
            database.kind()
        );
        self.note(place, why);
    }

    fn lookup(&mut self, database: Database) -> Option<&mut Lookup> {
        let services = self.directory_services(database);
        if services.is_empty() {
            return None;
        }
        Some(self.lookups.entry(database).or_insert_with(|| Lookup { services, ..Lookup::default() }))
    }

    /// Plans the questions about all names that the other parts of the plan look up.
    pub(super) fn ask_directory(&mut self) {
        for (database, lookup) in std::mem::take(&mut self.lookups) {
            let known = self.content(&database.of_directory()).unwrap_or_default();
            self.ask(Question::Directory(database, Lookup { known, ..lookup }));
        }
    }
}
