//! Computes the lines of `/etc/passwd`, `/etc/group`, `/etc/shadow` and `/etc/gshadow` for the configured users and groups,
//! and allocates their IDs (passwd(5), group(5)). A line is "ours" if bootfabric has written it.

use std::collections::{BTreeMap, BTreeSet};

use config::configuration::layer::User;
use config::configuration::system::System;

use super::lines::{Changed, Format, Line};

pub(super) const PASSWD: &str = "/etc/passwd";
pub(super) const GROUP: &str = "/etc/group";
pub(super) const SHADOW: &str = "/etc/shadow";
pub(super) const GSHADOW: &str = "/etc/gshadow";

/// Lowest automatically assigned UID or GID. IDs in the image and the configuration are usually lower.
const FIRST_ID: u32 = 10_000;
/// Highest automatically assigned ID (Debian Policy section 9.2.2).
const LAST_ID: u32 = 59_999;
/// The advice in the error for an account whose ID in the image differs from the configured one.
const OTHER_ID: &str = "`image build --ids-from` takes the IDs of an earlier version";
/// The shell of a new user, if the image has it.
pub(super) const SHELL: &str = "/bin/bash";
/// The fields of `/etc/shadow` after the hash, for a password that never expires.
const NO_AGING: &str = ":0:99999:7:::";

/// Format of the user files. An added line stays ours, even if its user changes the shell or the password.
pub(super) const USERS: Format =
    Format { key, without: |found, ours| ours.before.as_ref().map(|_| found.to_owned()) };
/// Format of the group files. Members that somebody else has added are kept.
pub(super) const GROUPS: Format = Format { key, without: without_members };

/// Removes the members that we added from the group line `found`. Returns `None` if we added the whole group.
fn without_members(found: &str, ours: &Line) -> Option<String> {
    let before = members(ours.before.as_deref()?);
    let added: Vec<&str> = members(&ours.now).into_iter().filter(|member| !before.contains(member)).collect();
    let (first, _) = found.rsplit_once(':')?;
    let left: Vec<&str> = members(found).into_iter().filter(|member| !added.contains(member)).collect();
    Some(format!("{first}:{}", left.join(",")))
}

/// Returns the members of a group: the last field.
pub(super) fn members(line: &str) -> Vec<&str> {
    let list = line.rsplit_once(':').map_or("", |(_, members)| members);
    list.split(',').filter(|member| !member.is_empty()).collect()
}

/// The four files as they are without the configuration. The accounts of other sources are appended to `passwd` and `group`.
/// A change of such an account adds its line to the file, with the same ID.
#[derive(Debug, Clone, Default)]
pub(super) struct Texts<'a> {
    pub(super) passwd: &'a str,
    pub(super) group: &'a str,
    /// `None` if the image has no such file.
    pub(super) shadow: Option<&'a str>,
    pub(super) gshadow: Option<&'a str>,
    /// The current contents of `/etc/passwd`, `/etc/group` and `/etc/shadow`.
    pub(super) now: [&'a str; 3],
    /// The users of a directory service, which may not have reported them yet.
    pub(super) directory_users: BTreeSet<String>,
}

/// The lines of the files that change, by user or group.
#[derive(Debug, Default)]
pub(super) struct Lines {
    pub(super) passwd: BTreeMap<String, String>,
    pub(super) group: BTreeMap<String, String>,
    pub(super) shadow: BTreeMap<String, String>,
    pub(super) gshadow: BTreeMap<String, String>,
    /// Members of our groups whom somebody else has added.
    pub(super) others: BTreeMap<String, Vec<String>>,
    /// Pairs of a user and one of the user's groups that is neither configured nor in `Texts::group`.
    pub(super) unknown_groups: Vec<(String, String)>,
}

/// Returns the user or group of a line.
pub(super) fn key(line: &str) -> Option<&str> {
    line.split_once(':').map(|(name, _)| name).filter(|name| !name.is_empty() && !name.starts_with('#'))
}

/// Returns the line of a user or group.
pub(super) fn find<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    text.lines().find(|line| key(line) == Some(name))
}

/// Splits a line into `N` fields; missing ones are empty.
pub(super) fn fields<const N: usize>(line: &str) -> [String; N] {
    let mut parts = line.splitn(N, ':');
    std::array::from_fn(|_| parts.next().unwrap_or_default().to_owned())
}

/// Returns the UID or GID in the third field of a line.
pub(super) fn id(line: &str) -> Option<u32> {
    line.split(':').nth(2)?.parse().ok()
}

/// Returns the ID that an account without a configured one gets, if that ID is free.
pub(super) fn id_of_name(name: &str) -> u32 {
    let hash = blake3::hash(name.as_bytes());
    let hash = hash.as_bytes().first_chunk().map_or(0, |bytes| u32::from_le_bytes(*bytes));
    FIRST_ID + hash % (LAST_ID - FIRST_ID + 1)
}

/// Allocates UIDs or GIDs. The set holds the IDs that are in use.
struct Ids(BTreeSet<u32>);

impl Ids {
    /// Allocates `wanted`, else the ID in `before`, else an ID derived from the name, so that a user has the same UID
    /// on all machines regardless of which other users exist.
    fn take(&mut self, name: &str, wanted: Option<u32>, before: Option<u32>) -> Option<u32> {
        let free = |id: &u32| !self.0.contains(id);
        let of_name = || {
            let first = id_of_name(name);
            (first..=LAST_ID).chain(FIRST_ID..first).find(free)
        };
        let id = match wanted {
            Some(id) => Some(id).filter(free),
            None => before.filter(free).or_else(of_name),
        }?;
        self.0.insert(id);
        Some(id)
    }
}

/// Returns the lines that the users and groups of `system` need.
/// `earlier` holds the lines written before to `/etc/passwd` and to `/etc/group`, so that IDs stay the same.
pub(super) fn lines(
    system: &System,
    texts: &Texts<'_>,
    earlier: (&Changed, &Changed),
    has_shell: bool,
    problems: &mut Vec<String>,
) -> Lines {
    let ids = |text: &str| text.lines().filter_map(id).collect();
    let mut allocator = Allocator {
        texts,
        earlier,
        uids: Ids(ids(texts.passwd)),
        gids: Ids(ids(texts.group)),
        has_shell,
        problems,
    };
    let mut lines = Lines::default();
    // Reserve explicit IDs before allocating any.
    for has_id in [true, false] {
        for (name, group) in system.groups.iter().filter(|(_, group)| group.gid.is_some() == has_id) {
            allocator.group(name, group.gid, &mut lines);
        }
        for (name, user) in system.users.iter().filter(|(_, user)| user.uid.is_some() == has_id) {
            match find(texts.passwd, name) {
                // PAM would not ask the directory whether a user with a local line may log in.
                _ if texts.directory_users.contains(name) => {}
                Some(line) => lines.change_user(name, user, line, texts, allocator.problems),
                None => allocator.user(name, user, &mut lines),
            }
        }
    }
    // A primary group may be that of a user who comes later.
    for (name, user) in &system.users {
        if let Some(group) = &user.group
            && !texts.directory_users.contains(name)
        {
            allocator.primary_group(name, group, &mut lines);
        }
    }
    for (name, user) in &system.users {
        let has_line = find(texts.passwd, name).is_some() || lines.passwd.contains_key(name);
        if !has_line && !texts.directory_users.contains(name) {
            continue;
        }
        let admins = system.admin_group.iter().filter(|_| user.admin == Some(true));
        if user.admin == Some(true) && system.admin_group.is_none() {
            problems.push(format!(
                "users.{name}.admin: the administrators' group of this distribution is not known: set `admin-group` in its [os.ID]"
            ));
        }
        let named = user.groups.iter().flat_map(|groups| &groups.0).map(|group| &group.0);
        for group in named.chain(admins) {
            if !lines.add_member(group, name, texts) {
                lines.unknown_groups.push((name.clone(), group.clone()));
            }
        }
    }
    lines
}

/// Allocates IDs for users and groups that the image does not have.
struct Allocator<'a> {
    texts: &'a Texts<'a>,
    earlier: (&'a Changed, &'a Changed),
    uids: Ids,
    gids: Ids,
    has_shell: bool,
    problems: &'a mut Vec<String>,
}

impl Allocator<'_> {
    fn group(&mut self, name: &str, gid: Option<u32>, lines: &mut Lines) {
        if let Some(line) = find(self.texts.group, name) {
            if gid.is_some() && id(line) != gid {
                let found = id(line).map_or("?".to_owned(), |id| id.to_string());
                self.problems.push(format!(
                    "groups.{name}: the image already has this group with GID {found}, which is kept: {OTHER_ID}"
                ));
            }
            return;
        }
        let before = self.earlier.1.written(name).and_then(id);
        let gid = self.gids.take(name, gid, before).or_else(|| {
            self.problems.push(taken("groups", name, gid, self.texts.group));
            self.gids.take(name, Some(before?), None)
        });
        if let Some(gid) = gid {
            self.add_group(name, gid, lines);
        }
    }

    fn user(&mut self, name: &str, user: &User, lines: &mut Lines) {
        let before = self.earlier.0.written(name).and_then(id);
        let uid = self.uids.take(name, user.uid, before).or_else(|| {
            self.problems.push(taken("users", name, user.uid, self.texts.passwd));
            // A wrong UID must not delete a working account.
            self.uids.take(name, Some(before?), None)
        });
        let Some(uid) = uid else { return };
        let has_own_group = user.group.as_deref().is_none_or(|group| group == name);
        let gid = if has_own_group { self.own_group(name, uid, lines) } else { uid };
        lines.add_user(name, user, (uid, gid), self);
    }

    /// Returns the GID of the group with a user's own name, and adds that group if there is none.
    fn own_group(&mut self, name: &str, uid: u32, lines: &mut Lines) -> u32 {
        let gid = lines.gid(name, self.texts).or_else(|| {
            let before = self.earlier.1.written(name).and_then(id);
            let gid = self.gids.take(name, Some(uid), None).or_else(|| self.gids.take(name, None, before))?;
            self.add_group(name, gid, lines);
            Some(gid)
        });
        gid.unwrap_or(uid)
    }

    /// Sets a user's primary group. If there is no such group, the user gets the one that is the default.
    fn primary_group(&mut self, name: &str, group: &str, lines: &mut Lines) {
        let of_image = find(self.texts.passwd, name);
        let Some(line) = lines.passwd.get(name).map(String::as_str).or(of_image) else { return };
        let [_, password, uid, _, rest] = fields::<5>(line);
        let gid = lines.gid(group, self.texts).or_else(|| {
            lines.unknown_groups.push((name.to_owned(), group.to_owned()));
            let uid = uid.parse().ok().filter(|_| of_image.is_none())?;
            Some(self.own_group(name, uid, lines))
        });
        lines
            .passwd
            .extend(gid.map(|gid| (name.to_owned(), format!("{name}:{password}:{uid}:{gid}:{rest}"))));
    }

    fn add_group(&self, name: &str, gid: u32, lines: &mut Lines) {
        // Keep the members that somebody else has added since.
        let written = self.earlier.1.written(name);
        let [_, groups, _] = self.texts.now;
        let ours = written.map_or_default(members);
        let now = written.and(find(groups, name)).map_or_default(members);
        let others: Vec<String> =
            now.into_iter().filter(|member| !ours.contains(member)).map(str::to_owned).collect();
        lines.group.insert(name.to_owned(), format!("{name}:x:{gid}:{}", others.join(",")));
        lines.others.insert(name.to_owned(), others);
        if self.texts.gshadow.is_some() {
            lines.gshadow.insert(name.to_owned(), format!("{name}:!::"));
        }
    }
}

/// Explains that another user or group already has this `id`.
fn taken(kind: &str, name: &str, id: Option<u32>, text: &str) -> String {
    let Some(wanted) = id else { return format!("{kind}.{name}: all IDs are in use") };
    let other = text.lines().find(|line| self::id(line) == Some(wanted)).and_then(key);
    let other = other.map_or_else(|| "another entry".to_owned(), |other| format!("`{other}`"));
    format!("{kind}.{name}: {other} already has the ID {wanted}: choose another")
}

impl Lines {
    /// Returns the GID of a configured group, or of one in the image.
    fn gid(&self, group: &str, texts: &Texts<'_>) -> Option<u32> {
        self.group.get(group).map(String::as_str).or(find(texts.group, group)).and_then(id)
    }

    fn add_user(&mut self, name: &str, user: &User, (uid, gid): (u32, u32), allocator: &Allocator<'_>) {
        let texts = allocator.texts;
        // Preserve the user's own changes.
        let [users, _, passwords] = texts.now;
        let is_known = allocator.earlier.0.written(name).is_some();
        let own = |text| if is_known { find(text, name) } else { None };
        let [_, _, _, _, own_comment, _, own_shell] = fields::<7>(own(users).unwrap_or_default());
        let home = user.home.as_ref().map_or_else(|| format!("/home/{name}"), |home| home.0.clone());
        let usual = if allocator.has_shell { SHELL } else { "/bin/sh" };
        let own_shell = Some(own_shell).filter(|shell| !shell.is_empty());
        let shell =
            user.shell.as_ref().map(|shell| shell.0.clone()).or(own_shell).unwrap_or(usual.to_owned());
        let comment = user.comment.as_ref().map_or(own_comment, |comment| comment.0.replace(':', " "));
        // `*` disables the password but allows keys: `!` would lock the account for some servers.
        let hash = user.password_hash.as_ref().map_or("*", |hash| &hash.0);
        let password = if texts.shadow.is_some() { "x" } else { hash };
        self.passwd
            .insert(name.to_owned(), format!("{name}:{password}:{uid}:{gid}:{comment}:{home}:{shell}"));
        if texts.shadow.is_some() {
            let own = own(passwords).filter(|_| user.password_hash.is_none()).map(str::to_owned);
            let line = own.unwrap_or_else(|| format!("{name}:{hash}:{NO_AGING}"));
            self.shadow.insert(name.to_owned(), line);
        }
    }

    fn change_user(
        &mut self,
        name: &str,
        user: &User,
        line: &str,
        texts: &Texts<'_>,
        problems: &mut Vec<String>,
    ) {
        let [_, mut password, uid, gid, mut comment, mut home, mut shell] = fields::<7>(line);
        if let Some(wanted) = user.uid
            && uid != wanted.to_string()
        {
            problems.push(format!(
                "users.{name}: the image already has this user with UID {uid}, which is kept: {OTHER_ID}"
            ));
        }
        if let Some(configured) = &user.comment {
            comment = configured.0.replace(':', " ");
        }
        if let Some(configured) = &user.home {
            home.clone_from(&configured.0);
        }
        if let Some(configured) = &user.shell {
            shell.clone_from(&configured.0);
        }
        match (&user.password_hash, texts.shadow) {
            (Some(hash), Some(shadow)) => {
                let rest =
                    find(shadow, name).map_or(NO_AGING.to_owned(), |line| fields::<3>(line)[2].clone());
                self.shadow.insert(name.to_owned(), format!("{name}:{}:{rest}", hash.0));
                password = "x".to_owned();
            }
            (Some(hash), None) => password.clone_from(&hash.0),
            (None, _) => {}
        }
        let changed = format!("{name}:{password}:{uid}:{gid}:{comment}:{home}:{shell}");
        if changed != line {
            self.passwd.insert(name.to_owned(), changed);
        }
    }

    /// Adds a user to a group; false if there is no such group.
    fn add_member(&mut self, group: &str, user: &str, texts: &Texts<'_>) -> bool {
        if self.gid(group, texts).is_none() {
            return false;
        }
        let blank = format!("{group}:!::");
        for (lines, text) in [(&mut self.group, Some(texts.group)), (&mut self.gshadow, texts.gshadow)] {
            let Some(text) = text else { continue };
            let known = lines.get(group).map(String::as_str).or(find(text, group)).unwrap_or(&blank);
            let [_, password, middle, members] = fields::<4>(known);
            if members.split(',').any(|member| member == user) {
                continue;
            }
            let comma = if members.is_empty() { "" } else { "," };
            let line = format!("{group}:{password}:{middle}:{members}{comma}{user}");
            lines.insert(group.to_owned(), line);
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use config::configuration::layer::{Entry, Group, SystemLayer};

    use super::*;

    const PASSWD: &str = "root:x:0:0:root:/root:/bin/bash\ndebian:x:1000:1000::/home/debian:/bin/bash\n";
    const GROUP: &str = "root:x:0:\nsudo:x:27:debian\ndebian:x:1000:\n";
    const SHADOW: &str = "root:*:19000:0:99999:7:::\ndebian:!:19000:0:99999:7:::\n";

    fn system(text: &str) -> System {
        let layer: SystemLayer = toml::from_str(text).unwrap();
        let users = layer.users.into_iter().map(|(name, user)| match user {
            Entry::Is(user) => (name.0, user),
            Entry::Removed => unreachable!(),
        });
        let groups = layer.groups.into_iter().map(|(name, group)| match group {
            Entry::Is(group) => (name.0, group),
            Entry::Removed => (name.0, Group::default()),
        });
        System {
            users: users.collect(),
            groups: groups.collect(),
            admin_group: Some("sudo".into()),
            ..System::default()
        }
    }

    fn change(text: &str) -> (Lines, Vec<String>) {
        let now = [PASSWD, GROUP, SHADOW];
        let texts = Texts { passwd: PASSWD, group: GROUP, shadow: Some(SHADOW), now, ..Texts::default() };
        let mut problems = Vec::new();
        let nothing = Changed::default();
        let lines = lines(&system(text), &texts, (&nothing, &nothing), true, &mut problems);
        (lines, problems)
    }

    #[test]
    fn users_get_their_own_group_a_number_and_no_password() {
        let (lines, problems) = change(
            "users.ann = {uid = 1001, admin = true, comment = 'Ann: A'}\nusers.bob.groups = 'hpc'\ngroups.hpc.gid = 2000\n",
        );
        assert_eq!(problems, [""; 0]);
        assert_eq!(lines.passwd["ann"], "ann:x:1001:1001:Ann  A:/home/ann:/bin/bash");
        let bob = id(&lines.passwd["bob"]).unwrap();
        assert_eq!(lines.passwd["bob"], format!("bob:x:{bob}:{bob}::/home/bob:/bin/bash"));
        assert_eq!(id(&change("users.bob = {}\nusers.aaron = {}").0.passwd["bob"]), Some(bob));
        assert_eq!(lines.shadow["ann"], "ann:*::0:99999:7:::");
        assert_eq!(
            (lines.group["sudo"].as_str(), lines.group["hpc"].as_str()),
            ("sudo:x:27:debian,ann", "hpc:x:2000:bob")
        );
        assert!(lines.gshadow.is_empty());
    }

    #[test]
    fn a_user_of_the_image_keeps_what_the_configuration_does_not_name() {
        let (lines, problems) =
            change("users.debian = {uid = 7, shell = '/bin/sh', password-hash = '$6$x'}\n");
        assert_eq!(lines.passwd["debian"], "debian:x:1000:1000::/home/debian:/bin/sh");
        assert_eq!(lines.shadow["debian"], "debian:$6$x:19000:0:99999:7:::");
        assert!(problems[0].contains("is kept"), "{problems:?}");
    }

    #[test]
    fn a_user_of_the_image_gets_its_password_even_without_a_line_in_shadow() {
        let passwd = "debian:old:1000:1000::/home/debian:/bin/sh\n";
        let change = |shadow| {
            let texts = Texts { passwd, group: GROUP, shadow, now: [passwd, GROUP, ""], ..Texts::default() };
            let system = system("users.debian.password-hash = '$6$x'");
            let nothing = Changed::default();
            lines(&system, &texts, (&nothing, &nothing), true, &mut Vec::new())
        };
        assert_eq!(change(None).passwd["debian"], "debian:$6$x:1000:1000::/home/debian:/bin/sh");
        let lines = change(Some(""));
        assert_eq!(lines.passwd["debian"], "debian:x:1000:1000::/home/debian:/bin/sh");
        assert_eq!(lines.shadow["debian"], "debian:$6$x::0:99999:7:::");
    }

    #[test]
    fn a_primary_group_replaces_the_user_s_own() {
        let (lines, problems) = change(
            "groups.hpc.gid = 5000\n[users]\nann = {uid = 2000, group = 'hpc'}\ndebian.group = 'hpc'\n\
             bob = {uid = 2001, group = 'zoe'}\nzoe.uid = 2002\neve = {uid = 2003, group = 'none'}\n",
        );
        let gids = ["ann", "debian", "bob", "eve"].map(|name| lines.passwd[name].split(':').nth(3).unwrap());
        assert_eq!(gids, ["5000", "5000", "2002", "2003"]);
        assert!(lines.group.keys().eq(["eve", "hpc", "zoe"]), "{lines:?}");
        assert_eq!(problems, [""; 0]);
        assert_eq!(lines.unknown_groups, [("eve".into(), "none".into())]);
    }

    #[test]
    fn clashes_are_reported() {
        let (lines, problems) = change("users.ann = {uid = 1000, groups = ['none']}\n");
        assert!(lines.passwd.is_empty());
        assert!(problems[0].contains("`debian` already has the ID 1000"), "{problems:?}");
        assert_eq!(change("users.ann.groups = 'none'").0.unknown_groups, [("ann".into(), "none".into())]);
    }
}
