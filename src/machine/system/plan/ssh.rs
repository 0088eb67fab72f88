//! The part of the plan that concerns authorized SSH keys (sshd_config(5)).
//!
//! If possible, the keys go to `/etc/ssh/authorized_keys.d`, where users cannot change them and no mount hides them.
//! A drop-in adds that directory to sshd's `AuthorizedKeysFile`, and keeps the existing values (the "places").

use std::collections::HashMap;

use config::configuration::file::field;
use linux::root_dir::{Node, Owner};
use linux::wildcard::matches;

use super::{Planner, SSHD, Wanted};
use crate::system::accounts;

/// The server's configuration file; the first that exists counts.
const CONFIGS: [&str; 2] = ["/etc/ssh/sshd_config", "/usr/etc/ssh/sshd_config"];
/// The directory of the configured keys, and the same as a value of `AuthorizedKeysFile`.
const DIRECTORY: &str = "/etc/ssh/authorized_keys.d";
const PLACE: &str = "/etc/ssh/authorized_keys.d/%u";
/// The server's default for `AuthorizedKeysFile`.
const DEFAULT: &str = ".ssh/authorized_keys .ssh/authorized_keys2";
/// Spellings of the usual file in a home directory.
const IN_HOME: [&str; 3] = [".ssh/authorized_keys", "%h/.ssh/authorized_keys", "~/.ssh/authorized_keys"];
/// Maximum number of files to read, which ends loops of `Include`.
const MAX_FILES: usize = 256;

/// What the server's configuration says about key files, without the file [`SSHD`].
#[derive(Debug, Default)]
struct Server {
    /// The first value of `AuthorizedKeysFile` outside of `Match` blocks. The server ignores later ones.
    places: Option<Places>,
    /// The values in `Match` blocks, with the criteria of each.
    exceptions: Vec<(String, Places)>,
    /// Whether the server reads [`SSHD`] before that first value.
    reads_ours_first: bool,
    /// Whether the server reads that file at all.
    reads_ours: bool,
    /// The number of files read so far.
    files: usize,
    /// The words of all other directives outside of `Match` blocks, by keyword.
    others: HashMap<String, Vec<String>>,
}

/// A value of `AuthorizedKeysFile`, and the file that sets it.
#[derive(Debug, Clone)]
struct Places {
    value: String,
    file: String,
}

impl Server {
    /// Reads a file. `criteria` are those of the `Match` block that includes it.
    fn read(&mut self, plan: &Planner<'_>, file: &str, mut criteria: Option<String>) {
        self.files += 1;
        if file == SSHD {
            self.reads_ours = true;
            self.reads_ours_first |= criteria.is_none() && self.places.is_none();
            return;
        }
        let text = plan.content(file).filter(|_| self.files <= MAX_FILES).unwrap_or_default();
        for (keyword, value) in text.lines().filter_map(directive) {
            match (keyword.as_str(), &criteria) {
                ("match", _) => criteria = Some(value.to_owned()),
                ("authorizedkeysfile", _) => {
                    let places = Places { value: value.to_owned(), file: file.to_owned() };
                    match &criteria {
                        Some(criteria) => self.exceptions.push((criteria.clone(), places)),
                        None => {
                            self.places.get_or_insert(places);
                        }
                    }
                }
                ("include", _) => {
                    for file in words(value).iter().flat_map(|pattern| included(plan, pattern)) {
                        self.read(plan, &file, criteria.clone());
                    }
                }
                (_, None) => self.others.entry(keyword).or_default().extend(words(value)),
                _ => {}
            }
        }
    }

    /// Returns the directive that refuses the keys of a user. `groups` is `None` if a directory service may have more.
    fn refusal(&self, user: &str, groups: Option<&[&str]>) -> Option<&'static str> {
        let is_off = |keyword: &str| {
            let first = self.others.get(keyword).and_then(|values| values.first());
            first.is_some_and(|value| value.eq_ignore_ascii_case("no"))
        };
        let lists =
            |keyword: &str, names: &[&str]| Some(is_listed(&self.others.get(keyword)?.join(","), names));
        // `USER@HOST` lets the user in from some hosts.
        let names_user = |pattern: &String| matches(pattern.split('@').next().unwrap_or_default(), user);
        if is_off("pubkeyauthentication") {
            Some("PubkeyAuthentication")
        } else if user == "root" && is_off("permitrootlogin") {
            Some("PermitRootLogin")
        } else if lists("denyusers", &[user]) == Some(true) {
            Some("DenyUsers")
        } else if self.others.get("allowusers").is_some_and(|patterns| !patterns.iter().any(names_user)) {
            Some("AllowUsers")
        } else if lists("denygroups", groups?) == Some(true) {
            Some("DenyGroups")
        } else if lists("allowgroups", groups?) == Some(false) {
            Some("AllowGroups")
        } else {
            None
        }
    }
}

/// Returns the files that an `Include` names, in the order in which the server reads them.
fn included(plan: &Planner<'_>, pattern: &str) -> Vec<String> {
    let pattern = if pattern.starts_with('/') { pattern.to_owned() } else { format!("/etc/ssh/{pattern}") };
    let mut files = plan.matching(&pattern);
    if let (Some((directory, pattern)), Some((own, name))) = (pattern.rsplit_once('/'), SSHD.rsplit_once('/'))
        && directory == own
        && matches(pattern, name)
    {
        files.push(SSHD.to_owned());
    }
    files.sort();
    files.dedup();
    files
}

/// Splits a line into its keyword, in lower case, and its value without a comment.
fn directive(line: &str) -> Option<(String, &str)> {
    let (keyword, value) = line.trim().split_once([' ', '\t', '='])?;
    let value = [" #", "\t#"].iter().fold(value, |value, mark| value.split(mark).next().unwrap_or(value));
    Some((keyword.to_lowercase(), value.trim_start_matches([' ', '\t', '=']).trim_end()))
}

fn words(value: &str) -> Vec<String> {
    shlex::split(value).unwrap_or_default()
}

/// Whether a list of patterns matches one of `names` (ssh_config(5), "Patterns").
fn is_listed(list: &str, names: &[&str]) -> bool {
    let has = |pattern: &str| names.iter().any(|name| matches(pattern, name));
    !list.split(',').filter_map(|pattern| pattern.strip_prefix('!')).any(has) && list.split(',').any(has)
}

/// Whether a `Match` block applies to every connection of a user.
fn always_matches(criteria: &str, user: &str, groups: &[&str]) -> bool {
    words(criteria).chunks(2).all(|criterion| match criterion {
        [all] => all.eq_ignore_ascii_case("all"),
        [kind, list] if kind.eq_ignore_ascii_case("user") => is_listed(list, &[user]),
        [kind, list] if kind.eq_ignore_ascii_case("group") => is_listed(list, groups),
        _ => false,
    })
}

impl Planner<'_> {
    /// Plans the authorized keys of all users.
    pub(super) fn keys(&mut self) {
        let users = self.system.users.iter();
        let users: Vec<_> = users.filter_map(|(name, user)| Some((name, user.ssh_keys.as_ref()?))).collect();
        if users.is_empty() {
            return;
        }
        let mut server = Server::default();
        if let Some(config) = CONFIGS.iter().find(|path| self.content(path).is_some()) {
            server.read(self, config, None);
        }
        let mut usual =
            server.places.take().unwrap_or(Places { value: DEFAULT.into(), file: CONFIGS[0].into() });
        if server.reads_ours_first {
            if usual.value.eq_ignore_ascii_case("none") {
                usual.value = PLACE.to_owned();
            } else if !words(&usual.value).iter().any(|place| place == PLACE) {
                usual.value = format!("{} {PLACE}", usual.value);
            }
            self.want(SSHD, Wanted::text(format!("AuthorizedKeysFile {}\n", usual.value)));
        }
        for (name, keys) in users {
            let content = keys.0.iter().map(|key| format!("{}\n", key.0)).collect::<String>().into_bytes();
            let groups = self.groups_of(name);
            let exception =
                server.exceptions.iter().find(|(criteria, _)| always_matches(criteria, name, &groups));
            let Places { value, file } = exception.map_or(&usual, |(_, places)| places);
            let is_local = !self.of_directory.contains(name);
            if let Some(directive) = server.refusal(name, is_local.then_some(&groups)) {
                let why =
                    format!("{directive} in sshd_config refuses them, unless a Match block allows them");
                self.note(&field(&field("users", name), "ssh-keys"), why);
            }
            let places = words(value);
            if places.iter().any(|place| place == PLACE) {
                self.want(format!("{DIRECTORY}/{name}"), Wanted::text(content));
            } else if is_local
                && !server.reads_ours
                && places.iter().any(|place| IN_HOME.contains(&place.as_str()))
            {
                // This replaces the user's own keys, so it is only for servers that take no drop-in files.
                self.keys_in_home(name, content);
            } else {
                self.problem(format!(
                    "users.{name}.ssh-keys: the ssh server would not read them: add {PLACE} to AuthorizedKeysFile in {file}"
                ));
            }
        }
    }

    /// Returns the names of all groups of a user.
    fn groups_of(&self, name: &str) -> Vec<&str> {
        let primary = self.home_of_user(name).map(|(_, owner)| owner.gid);
        let has_user = |line: &&str| accounts::members(line).contains(&name) || accounts::id(line) == primary;
        self.group.lines().filter(has_user).filter_map(accounts::key).collect()
    }

    fn keys_in_home(&mut self, name: &str, content: Vec<u8>) {
        let Some((home, owner)) = self.home_of_user(name) else { return };
        if self.is_mounted_later(&home) {
            let why = "is mounted, and the ssh server reads no keys elsewhere: put them there yourself";
            return self.problem(format!("users.{name}.ssh-keys: {home} {why}"));
        }
        let inside = |node| Wanted { home: Some(home.clone()), ..Wanted::new(node) };
        let directory = inside(Node::Directory(Owner { mode: 0o700, ..owner }));
        let file = inside(Node::File { content, owner: Owner { mode: 0o600, ..owner } });
        self.want(format!("{home}/.ssh"), directory);
        self.want(format!("{home}/.ssh/authorized_keys"), file);
    }
}
