//! The part of the plan that concerns users: their accounts, home directories, keys, and who may use sudo.

use super::super::accounts::{self, GROUPS, SHELL, USERS};
use super::super::lines::Changed;
use super::{FSTAB, Planner, ROOT, SSHD, Wanted, is_below, mount_point};
use crate::configuration::layer::User;
use crate::configuration::system::{Content, File};
use crate::in_root::{Node, Owner};

/// The skeleton for new home directories.
const SKELETON: &str = "/etc/skel";

/// Whether a user gets a password that can be typed.
fn has_password(user: &User) -> bool {
    user.password_hash.as_ref().is_some_and(|hash| hash.starts_with('$'))
}

impl Planner<'_> {
    /// Plans users and groups, with their home directories and keys.
    pub(super) fn accounts(&mut self) {
        const PASSWD: &str = "/etc/passwd";
        const GROUP: &str = "/etc/group";
        const SHADOW: &str = "/etc/shadow";
        const GSHADOW: &str = "/etc/gshadow";
        let (Some(passwd), Some(group)) = (self.text(PASSWD, USERS), self.text(GROUP, GROUPS)) else {
            self.plan.lacks_users = !self.unreadable.is_empty();
            return;
        };
        let (shadow, gshadow) = (self.text(SHADOW, USERS), self.text(GSHADOW, GROUPS));
        let passwords = shadow.as_ref().map_or("", |text| text.0.as_str());
        let texts = accounts::Texts {
            passwd: &passwd.1,
            group: &group.1,
            shadow: shadow.as_ref().map(|text| text.1.as_str()),
            gshadow: gshadow.as_ref().map(|text| text.1.as_str()),
            now: [&passwd.0, &group.0, passwords],
        };
        let nothing = Changed::default();
        let earlier = |path: &str| self.backup.lines.get(path).unwrap_or(&nothing);
        let mut problems = Vec::new();
        let has_shell = self.exists(SHELL);
        let earlier = (earlier(PASSWD), earlier(GROUP));
        let lines = accounts::lines(self.system, &texts, earlier, has_shell, &mut problems);
        let is_new = |name: &&String| !passwd.1.lines().any(|line| accounts::key(line) == Some(name));
        let new: Vec<String> = lines.passwd.keys().filter(is_new).cloned().collect();
        self.plan.problems.extend(problems);
        self.passwd = self.lines(PASSWD, Some(passwd), lines.passwd, USERS);
        self.group = self.lines(GROUP, Some(group), lines.group, GROUPS);
        if let Some(text) = self.plan.texts.last_mut() {
            lines.others.iter().for_each(|(group, others)| text.changed.disown(group, others));
        }
        for (path, text, lines, format) in
            [(SHADOW, shadow, lines.shadow, USERS), (GSHADOW, gshadow, lines.gshadow, GROUPS)]
        {
            if text.is_some() {
                self.lines(path, text, lines, format);
            }
        }
        for name in &new {
            self.home(name);
        }
        for name in self.system.users.keys() {
            self.check_home(name);
        }
        self.keys();
        self.sudoers();
    }

    /// Makes the home directory of a new user.
    fn home(&mut self, name: &str) {
        let Some((home, owner)) = self.home_of_user(name).filter(|(home, _)| !self.is_mounted_later(home))
        else {
            return;
        };
        let directory = Node::Directory(Owner { mode: 0o700, ..owner });
        self.want(home.clone(), Wanted { only_at_first: true, ..Wanted::new(directory) });
        for name in self.root.root.names(SKELETON).unwrap_or_default() {
            let Some(name) = name.to_str() else { continue };
            if let Ok(Node::File { content, owner: skeleton }) =
                self.root.node(&format!("{SKELETON}/{name}"), None)
            {
                let node = Node::File { content, owner: Owner { mode: skeleton.mode, ..owner } };
                let wanted = Wanted { home: Some(home.clone()), only_at_first: true, ..Wanted::new(node) };
                self.want(format!("{home}/{name}"), wanted);
            }
        }
    }

    /// Reports a home directory whose owner does not exist: the user's UID has changed.
    fn check_home(&mut self, name: &str) {
        let Some((home, owner)) = self.home_of_user(name).filter(|(home, _)| !self.is_mounted_later(home))
        else {
            return;
        };
        if let Ok(Node::Directory(found)) = self.root.node(&home, None)
            && ![0, owner.uid].contains(&found.uid)
            && !self.passwd.lines().filter_map(accounts::id).any(|id| id == found.uid)
        {
            let (old, new) = (found.uid, owner.uid);
            self.problem(format!(
                "users.{name}: {home} belongs to user {old}: run `chown -R --from={old} {new}:{} {home}` there",
                owner.gid
            ));
        }
    }

    /// Returns a user's home directory, and the default owner and mode of the user's files.
    fn home_of_user(&self, name: &str) -> Option<(String, Owner)> {
        let line = self.passwd.lines().find(|line| accounts::key(line) == Some(name))?;
        let fields: Vec<&str> = line.split(':').collect();
        let &[_, _, uid, gid, _, home, ..] = fields.as_slice() else { return None };
        let home = home.trim_end_matches('/').to_owned();
        let owner = Owner { mode: 0o644, uid: uid.parse().ok()?, gid: gid.parse().ok()? };
        Some((home, owner)).filter(|(home, _)| !home.is_empty())
    }

    /// Whether the configuration or the image's fstab mounts something at or above `path`, which hides files there.
    fn is_mounted_later(&self, path: &str) -> bool {
        let table = self.root.root.read(FSTAB).unwrap_or_default();
        let of_image = table.lines().filter_map(mount_point).filter(|point| *point != "/");
        let points = self.system.mounts.keys().map(String::as_str).chain(of_image);
        points.into_iter().any(|point| is_below(path, point))
    }

    /// Plans the authorized ssh keys: if possible outside of home directories, where users cannot change them and no
    /// mount hides them.
    fn keys(&mut self) {
        const DIRECTORY: &str = "/etc/ssh/authorized_keys.d";
        let config = match self.system.files.get("/etc/ssh/sshd_config") {
            Some(Some(File { content: Content::Bytes(text) | Content::Secret(text), .. })) => {
                String::from_utf8_lossy(text).into_owned()
            }
            _ => self.root.root.read("/etc/ssh/sshd_config").unwrap_or_default(),
        };
        let includes =
            |line: &str| line.trim_start().starts_with("Include") && line.contains("sshd_config.d");
        let has_place = config.lines().any(includes);
        for (name, user) in &self.system.users {
            let Some(keys) = &user.ssh_keys else { continue };
            let content = keys.0.iter().map(|key| format!("{}\n", key.0)).collect::<String>().into_bytes();
            if has_place {
                self.want(format!("{DIRECTORY}/{name}"), Wanted::text(content));
                // sshd uses the first value it reads, so list both locations in it.
                let text = format!("AuthorizedKeysFile .ssh/authorized_keys {DIRECTORY}/%u\n");
                self.want(SSHD, Wanted::text(text));
                continue;
            }
            let Some((home, owner)) = self.home_of_user(name) else { continue };
            if self.is_mounted_later(&home) {
                let why = "is mounted, and the ssh server reads no keys elsewhere: put them there yourself";
                self.problem(format!("users.{name}.ssh-keys: {home} {why}"));
                continue;
            }
            let inside = |node| Wanted { home: Some(home.clone()), ..Wanted::new(node) };
            let directory = inside(Node::Directory(Owner { mode: 0o700, ..owner }));
            let file = inside(Node::File { content, owner: Owner { mode: 0o600, ..owner } });
            self.want(format!("{home}/.ssh"), directory);
            self.want(format!("{home}/.ssh/authorized_keys"), file);
        }
    }

    /// Lets administrators without a password use sudo: it could not ask them for one.
    fn sudoers(&mut self) {
        let admins =
            self.system.users.iter().filter(|(_, user)| user.admin == Some(true) && !has_password(user));
        let lines =
            admins.map(|(name, _)| format!("{name} ALL=(ALL:ALL) NOPASSWD: ALL\n")).collect::<String>();
        if !lines.is_empty() && self.exists("/etc/sudoers") {
            let node = Node::File { content: lines.into_bytes(), owner: Owner { mode: 0o440, ..ROOT } };
            self.want("/etc/sudoers.d/bootfabric", Wanted::new(node));
        }
    }

    /// Returns the home directory that contains `path`, unless root owns it. Other owners could redirect `path` with a
    /// symlink.
    pub(super) fn home_above(&self, path: &str) -> Option<(String, Owner)> {
        let names = self.passwd.lines().filter_map(accounts::key);
        let homes = names.filter_map(|name| self.home_of_user(name));
        let homes = homes.filter(|(home, owner)| owner.uid != 0 && path != home && is_below(path, home));
        let is_foreign = |(home, _): &(String, Owner)| match self.root.node(home, None) {
            Ok(Node::Directory(owner)) => owner.uid != 0,
            _ => true,
        };
        homes.filter(is_foreign).max_by_key(|(home, _)| home.len())
    }
}
