//! The part of the plan that concerns users: their accounts, home directories, and who may use sudo.

use std::collections::BTreeMap;

use config::configuration::file::field;
use config::configuration::layer::User;
use linux::root_dir::{Node, Owner};

use super::mounts::mount_point;
use super::other_accounts::joined;
use super::{FSTAB, Planner, ROOT, Source, Wanted, is_below};
use crate::system::accounts::{self, GROUP, GROUPS, GSHADOW, PASSWD, SHADOW, SHELL, USERS};
use crate::system::inquiry::{Home, Question};
use crate::system::is_covered;
use crate::system::lines::{Changed, redo};
use crate::system::name_service::Database;

/// The skeleton for new home directories.
const SKELETON: &str = "/etc/skel";

/// The rules of sudo, and the directory with further rules.
const SUDOERS: &str = "/etc/sudoers";
const MORE_SUDOERS: &str = "/etc/sudoers.d";

/// Returns the password field of a user in the text of `/etc/passwd` or `/etc/shadow`.
fn password<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    text.lines().find(|line| accounts::key(line) == Some(name))?.split(':').nth(1)
}

/// Returns the text of `/etc/shadow` without the passwords that an `earlier` configuration has set.
/// Earlier releases also recorded passwords that users had set. Only those lines have a date of change, which `passwd` adds.
fn own_passwords(shadow: &str, earlier: &Changed) -> String {
    let is_configured = |line: &str| {
        accounts::key(line).and_then(|name| earlier.written(name)) == Some(line)
            && line.split(':').nth(2) == Some("")
    };
    shadow.split_inclusive('\n').filter(|line| !is_configured(line.trim_end())).collect()
}

impl Planner<'_> {
    /// Plans users and groups, with their home directories and keys.
    pub(super) fn accounts(&mut self) {
        let (Some(passwd), Some(group)) = (self.text(PASSWD, USERS), self.text(GROUP, GROUPS)) else {
            self.plan.lacks_users = !self.unreadable.is_empty();
            return;
        };
        let shadow = self.text(SHADOW, USERS);
        let gshadow = self.text(GSHADOW, GROUPS);
        let users_of_packages = self.accounts_of_packages(Database::Users);
        let groups_of_packages = self.accounts_of_packages(Database::Groups);
        self.of_directory = self.directory_users(&joined(&passwd.before, &users_of_packages));
        self.directory_groups(&joined(&group.before, &groups_of_packages));
        let other_users = joined(&users_of_packages, &self.accounts_of_directory(Database::Users));
        let other_groups = joined(&groups_of_packages, &self.accounts_of_directory(Database::Groups));
        let users = joined(&passwd.before, &other_users);
        let groups = joined(&group.before, &other_groups);
        let nothing = Changed::default();
        let earlier = |path: &str| self.backup.lines.get(path).unwrap_or(&nothing);
        let passwords = own_passwords(shadow.as_ref().map_or("", |text| &text.found), earlier(SHADOW));
        let texts = accounts::Texts {
            passwd: &users,
            group: &groups,
            directory_users: self.of_directory.clone(),
            shadow: shadow.as_ref().map(|text| text.before.as_str()),
            gshadow: gshadow.as_ref().map(|text| text.before.as_str()),
            now: [&passwd.found, &group.found, &passwords],
        };
        let mut problems = Vec::new();
        let has_shell = self.exists(SHELL);
        let earlier = (earlier(PASSWD), earlier(GROUP));
        let lines = accounts::lines(self.system, &texts, earlier, has_shell, &mut problems);
        let is_new = |name: &&String| accounts::find(&users, name).is_none();
        let new: Vec<String> = lines.passwd.keys().filter(is_new).cloned().collect();
        self.plan.problems.extend(problems);
        for (user, group) in &lines.unknown_groups {
            self.unknown_group(user, group);
        }
        for (database, written) in [(Database::Users, &lines.passwd), (Database::Groups, &lines.group)] {
            // Check only local accounts. A login merges a group's members from both sources, but getent shows only the first's.
            let reported = self.accounts_of_directory(database);
            let local = written.keys().filter(|name| accounts::find(&reported, name).is_none());
            let local: Vec<String> = local.cloned().collect();
            if !local.is_empty() {
                self.ask(Question::Accounts(database, local));
            }
        }
        self.passwd = joined(&self.lines(PASSWD, Some(passwd), lines.passwd, USERS), &other_users);
        for line in self.passwd.lines().rev() {
            self.passwd_lines.extend(accounts::key(line).map(|name| (name.to_owned(), line.to_owned())));
        }
        self.group = joined(&self.lines(GROUP, Some(group), lines.group, GROUPS), &other_groups);
        if let Some(text) = self.plan.texts.last_mut() {
            lines.others.iter().for_each(|(group, others)| text.changed.disown(group, others));
        }
        let shadow = shadow.map(|text| self.shadow(text, lines.shadow));
        if gshadow.is_some() {
            self.lines(GSHADOW, gshadow, lines.gshadow, GROUPS);
        }
        for name in &new {
            self.home(name);
        }
        for name in self.system.users.keys() {
            if self.of_directory.contains(name) {
                self.home_of_directory_user(name);
            } else {
                self.check_home(name);
            }
        }
        self.keys();
        self.sudoers(&shadow.unwrap_or_default());
    }

    /// Handles a group of a user that neither the image nor the configuration has.
    fn unknown_group(&mut self, user: &str, group: &str) {
        let remedy = if self.system.admin_group.as_deref() == Some(group) {
            "add the package sudo to the image, or set `admin-group`".to_owned()
        } else {
            format!("add `groups.{group} = {{}}` to create it")
        };
        if !self.require_of_directory(
            Database::Groups,
            group,
            &field("users", user),
            "add it to `groups` with an ID",
        ) {
            self.problem(format!("users.{user}: the image has no group {group}: {remedy}"));
        }
    }

    /// Changes the `lines` of `/etc/shadow`, and returns its new text. Only configured passwords are recorded, so that
    /// [`own_passwords`] can tell them from those that users have set.
    fn shadow(&mut self, text: Source, lines: BTreeMap<String, String>) -> String {
        let mut recorded = lines.clone();
        for (name, line) in &mut recorded {
            if self.system.users.get(name).is_some_and(|user| user.password_hash.is_none()) {
                *line = format!("{name}:*:");
            }
        }
        let (_, changed) = redo(&text.before, recorded, USERS);
        let now = self.lines(SHADOW, Some(text), lines, USERS);
        if let Some(text) = self.plan.texts.last_mut().filter(|text| text.path == SHADOW) {
            text.changed = changed;
        }
        now
    }

    /// Makes the home directory of a new user.
    fn home(&mut self, name: &str) {
        let Some((home, owner)) = self.home_of_user(name) else { return };
        if self.is_mounted_later(&home) {
            // The account of a service needs no home.
            let logs_in = |user: &User| user.ssh_keys.is_some() || user.password_hash.is_some();
            if self.system.users.get(name).is_some_and(logs_in) {
                self.ask(Question::Home(Home {
                    user: name.to_owned(),
                    path: home,
                    uid: owner.uid,
                    gid: owner.gid,
                }));
            }
            return;
        }
        let directory = Node::Directory(Owner { mode: 0o700, ..owner });
        self.want(home.clone(), Wanted { only_at_first: true, ..Wanted::new(directory) });
        for name in self.root.root.names(SKELETON).unwrap_or_default() {
            let Some(name) = name.to_str() else { continue };
            if let Ok(Node::File { content, owner: skeleton }) = self.root.node(&format!("{SKELETON}/{name}"))
            {
                let node = Node::File { content, owner: Owner { mode: skeleton.mode, ..owner } };
                let wanted = Wanted { home: Some(home.clone()), only_at_first: true, ..Wanted::new(node) };
                self.want(format!("{home}/{name}"), wanted);
            }
        }
    }

    /// Plans the home directory of a user from a directory service, if an entry of `files` is inside it.
    fn home_of_directory_user(&mut self, name: &str) {
        let Some((home, _)) = self.home_of_user(name) else { return };
        if self.system.files.keys().any(|path| is_below(path, &home)) {
            self.home(name);
        }
        // An automounter's server may be offline.
        if !is_covered(&home, &self.root.mounted) && !self.removes(&home) {
            self.check_home(name);
        }
    }

    /// Whether this change removes a `directory`, because only an earlier configuration has files in it.
    fn removes(&self, directory: &str) -> bool {
        let goes = |path: &str| self.backup.nodes.contains_key(path) && !self.plan.nodes.contains_key(path);
        goes(directory) && self.names_in(directory).iter().all(|name| goes(&format!("{directory}/{name}")))
    }

    /// Reports a home directory whose owner does not exist: the user's UID has changed.
    fn check_home(&mut self, name: &str) {
        let Some((home, owner)) = self.home_of_user(name).filter(|(home, _)| !self.is_mounted_later(home))
        else {
            return;
        };
        if let Ok(Node::Directory(found)) = self.root.node(&home)
            && ![0, owner.uid].contains(&found.uid)
            && !self.passwd.lines().filter_map(accounts::id).any(|id| id == found.uid)
        {
            let old = found.uid;
            let new = owner.uid;
            self.problem(format!(
                "users.{name}: {home} belongs to user {old}: run `chown -R --from={old} {new}:{} {home}` there",
                owner.gid
            ));
        }
    }

    /// Returns a user's home directory, and the default owner and mode of the user's files.
    pub(super) fn home_of_user(&self, name: &str) -> Option<(String, Owner)> {
        let line = self.passwd_lines.get(name)?;
        let fields: Vec<&str> = line.split(':').collect();
        let &[_, _, uid, gid, _, home, ..] = fields.as_slice() else { return None };
        let home = home.trim_end_matches('/').to_owned();
        let owner = Owner { mode: 0o644, uid: uid.parse().ok()?, gid: gid.parse().ok()? };
        Some((home, owner)).filter(|(home, _)| !home.is_empty())
    }

    /// Whether the configuration or the image's fstab mounts something at or above `path`, which hides files there.
    pub(super) fn is_mounted_later(&self, path: &str) -> bool {
        let table = self.root.root.read(FSTAB).unwrap_or_default();
        let of_image = table.lines().filter_map(mount_point).filter(|point| *point != "/");
        let points = self.system.mounts.keys().map(String::as_str).chain(of_image);
        points.into_iter().any(|point| is_below(path, point))
    }

    /// Lets administrators without a password use sudo: it could not ask them for one. `shadow` is the planned text of
    /// `/etc/shadow`, so a password counts whether the configuration, the image or the user has set it. Users of a
    /// directory service have their password there.
    fn sudoers(&mut self, shadow: &str) {
        let lacks_password = |name: &str| {
            let hash = password(&self.passwd, name)
                .and_then(|field| if field == "x" { password(shadow, name) } else { Some(field) });
            !self.of_directory.contains(name)
                && hash.is_some_and(|hash| hash.is_empty() || hash.starts_with(['*', '!']))
        };
        let admins = self.system.users.iter().filter(|(_, user)| user.admin == Some(true));
        let (without_password, with_password): (Vec<_>, Vec<_>) =
            admins.map(|(name, _)| name).partition(|name| lacks_password(name));
        for name in with_password {
            self.check_sudo_rule(name);
        }
        let lines: String =
            without_password.iter().map(|name| format!("{name} ALL=(ALL:ALL) NOPASSWD: ALL\n")).collect();
        let Some(rules) = self.content(SUDOERS).filter(|_| !lines.is_empty()) else { return };
        let path = format!("{MORE_SUDOERS}/bootfabric");
        let includes = |line: &str| {
            let line = line.trim().strip_prefix(['@', '#']);
            line.is_some_and(|line| line.starts_with("include") && line.contains("sudoers.d"))
        };
        if !rules.is_empty() && !rules.lines().any(includes) {
            self.problem(format!(
                "users: sudo would not read {path}: add `@includedir {MORE_SUDOERS}` to {SUDOERS}"
            ));
        }
        let node = Node::File { content: lines.into_bytes(), owner: Owner { mode: 0o440, ..ROOT } };
        self.want(path, Wanted::new(node));
    }

    /// Notes that sudo's rules name neither an administrator nor the administrators' group, as on Arch Linux.
    fn check_sudo_rule(&mut self, name: &str) {
        let Some(group) = &self.system.admin_group else { return };
        let Some(mut rules) = self.content(SUDOERS) else { return };
        for file in self.matching(&format!("{MORE_SUDOERS}/*")) {
            rules = joined(&rules, &self.content(&file).unwrap_or_default());
        }
        let lines = rules.lines().filter_map(|line| line.split('#').next());
        let mut words = lines.flat_map(|line| line.split([' ', '\t', ',', '=']));
        if !words.any(|word| word == name || word.strip_prefix('%') == Some(group)) {
            let why = format!(
                "no rule of sudo names the group {group}: add `%{group} ALL=(ALL:ALL) ALL` to a file in {MORE_SUDOERS}"
            );
            self.note(&field(&field("users", name), "admin"), why);
        }
    }

    /// Whether `path` seems to be in the home directory of a user whom the directory service has not reported yet.
    pub(super) fn awaits_home(&self, path: &str) -> bool {
        let mut unknown = self.of_directory.iter().filter(|name| self.home_of_user(name).is_none());
        let is_of_system = ["/etc", "/run", "/usr"].iter().any(|top| is_below(path, top));
        !is_of_system
            && unknown.any(|name| path.contains(&format!("/{name}/")) || path.contains(&format!("/{name}@")))
    }

    /// Returns the home directory that contains `path`, unless root owns it. New files there belong to its user.
    pub(super) fn home_above(&self, path: &str) -> Option<(String, Owner)> {
        let names = self.passwd.lines().filter_map(accounts::key);
        let homes = names.filter_map(|name| self.home_of_user(name));
        let homes = homes.filter(|(home, owner)| owner.uid != 0 && path != home && is_below(path, home));
        let is_foreign = |(home, _): &(String, Owner)| match self.root.node(home) {
            Ok(Node::Directory(owner)) => owner.uid != 0,
            _ => true,
        };
        homes.filter(is_foreign).max_by_key(|(home, _)| home.len())
    }
}
