//! Computes the desired state of each path in a system. Reads the root, changes nothing.
//!
//! A `System` is the configuration of one machine's operating system. A `Node` is a filesystem node, such as a file or a link.
//! A `Question` is a check that `inquiry` runs later on the running system.

pub(super) mod certificates;
mod cloud_init;
pub(super) mod containers;
mod directories;
pub(super) mod firewall;
mod mounts;
mod other_accounts;
mod own_nics;
mod scratch;
mod sources;
mod ssh;
mod time;
mod time_group;
mod users;

use std::collections::{BTreeMap, BTreeSet};

use config::configuration::file::field;
use config::configuration::system::{Content, File, System};
use config::review::image::Fault;
use fabric::codec;
use fabric::id::Hash;
use linux::root_dir::{Node, Owner};
use serde::{Deserialize, Serialize};

use super::inquiry::{Lookup, Question};
use super::lines::{Changed, Format, decode, encode, leave, redo, undo};
use super::name_service::Database;
use super::present::{self, HOSTS};
use super::{Backup, Root, accounts, units};
use crate::RUN_UNITS;
pub(super) use mounts::{is_of_init, mount_line, mount_point};
pub(super) use sources::link_target;

/// Default owner and mode of a file outside of home directories.
const ROOT: Owner = Owner { mode: 0o644, uid: 0, gid: 0 };
/// Where the programs of a service may be.
const PROGRAMS: [&str; 4] = ["/usr/sbin", "/usr/bin", "/usr/lib/systemd", "/lib/systemd"];

/// The address that Debian gives to the name of a machine without a fixed one.
const DEBIAN_LOOPBACK: &str = "127.0.1.1";

/// The locale that systemd reads, and the one that Debian's PAM reads.
pub(super) const LOCALE: &str = "/etc/locale.conf";
const DEBIAN_LOCALE: &str = "/etc/default/locale";
/// Lists what is mounted at boot.
pub(super) const FSTAB: &str = "/etc/fstab";
/// Tells the ssh server where keys are.
pub(super) const SSHD: &str = "/etc/ssh/sshd_config.d/00-bootfabric.conf";
/// The kernel parameters. The file whose name sorts last wins, and distributions use names up to `99-`.
pub(super) const PARAMETERS: &str = "/etc/sysctl.d/zz-bootfabric.conf";
/// Lists the kernel modules to load.
pub(super) const MODULES: &str = "/etc/modules-load.d/bootfabric.conf";
/// The time servers of systemd-timesyncd, and the name servers of systemd-resolved.
pub(super) const TIMESYNCD: &str = "/etc/systemd/timesyncd.conf.d/bootfabric.conf";
pub(super) const RESOLVED: &str = "/etc/systemd/resolved.conf.d/bootfabric.conf";

/// Whether `path` is `top` or below it.
pub(super) fn is_below(path: &str, top: &str) -> bool {
    path.strip_prefix(top).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Returns the first word of a line that is not a comment.
fn first_word(line: &str) -> Option<&str> {
    line.split_whitespace().next().filter(|word| !word.starts_with('#'))
}

/// The desired state of a system.
#[derive(Debug, Default)]
pub(crate) struct Plan {
    /// Files that are edited line by line.
    pub(super) texts: Vec<Text>,
    /// The state of `/etc/hosts` after the plan. If the file has that already, it is not among the `texts`.
    pub(super) hosts: Option<SettledHosts>,
    /// Everything else by path.
    pub(super) nodes: BTreeMap<String, Wanted>,
    /// What cannot be done, with the remedy.
    pub(super) problems: Vec<String>,
    /// What may not take effect, for `config check`.
    pub(super) notes: Vec<Fault>,
    /// What the running system must confirm.
    pub(super) questions: Vec<Question>,
    /// Whether the user database is unreadable. In that case no files of users may be removed.
    pub(super) lacks_users: bool,
    /// The firewall that would block the node.
    pub(super) firewall: Option<&'static str>,
    /// The image's settings for NICs that have no effect, with the remedy.
    pub(super) ignored_nics: Option<String>,
    /// Where container runtimes store their layers.
    pub(super) stores: containers::Stores,
}

/// A file that is edited line by line.
#[derive(Debug)]
pub(super) struct Text {
    pub(super) path: &'static str,
    /// The text that the file has before the plan is applied.
    pub(super) found: String,
    /// The text that the file must get.
    pub(super) now: String,
    pub(super) changed: Changed,
    pub(super) format: Format,
    /// A hash of the configured lines; `None` if there are none.
    pub(super) fingerprint: Option<Hash>,
    pub(super) owner: Owner,
}

/// A state of `/etc/hosts` in which a plan finds nothing to do. Planning a line for each of thousands of machines is slow.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SettledHosts {
    /// The hash of the text, and of the names that it must have.
    state: Hash,
    /// The [`Text::fingerprint`] of the file.
    pub(super) fingerprint: Option<Hash>,
}

/// A line-edited file as the root has it.
struct Source {
    found: String,
    /// The file's text without the lines of the configuration.
    before: String,
    owner: Owner,
}

/// The desired state of a path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Wanted {
    pub(super) node: Node,
    /// The home directory that contains the path.
    pub(super) home: Option<String>,
    /// Whether to create the path only if it is missing, so that its owner may change it later.
    pub(super) only_at_first: bool,
    /// Whether to leave both the path and its saved original untouched.
    pub(super) stays: bool,
    /// Whether the program that reads the file may give it to a group, and let that group read it.
    pub(super) may_be_shared: bool,
}

impl Wanted {
    pub(super) fn new(node: Node) -> Self {
        Self { node, home: None, only_at_first: false, stays: false, may_be_shared: false }
    }

    /// Returns a file with this text that belongs to root.
    pub(super) fn text(text: impl Into<Vec<u8>>) -> Self {
        Self::new(Node::File { content: text.into(), owner: ROOT })
    }

    /// Returns a state that leaves the path untouched.
    fn staying() -> Self {
        Self { stays: true, ..Self::new(Node::Nothing) }
    }

    /// Whether `found` already satisfies this state.
    pub(super) fn is_met_by(&self, found: &Node) -> bool {
        match (&self.node, found) {
            (Node::File { content, owner }, Node::File { content: found, owner: found_owner })
                if self.may_be_shared =>
            {
                content == found
                    && owner.uid == found_owner.uid
                    && [owner.mode, owner.mode | 0o040].contains(&found_owner.mode)
            }
            _ => *found == self.node || self.only_at_first && *found != Node::Nothing,
        }
    }
}

/// Returns each path that `system` would write, with its content, and the problems of the plan.
pub fn preview(system: &System, root: &Root) -> (Vec<(String, Node)>, Vec<String>) {
    contents(plan(system, root, &Backup::default()))
}

pub(super) fn contents(Plan { texts, nodes, problems, .. }: Plan) -> (Vec<(String, Node)>, Vec<String>) {
    let texts = texts.into_iter().filter(|text| text.now != text.found);
    let texts = texts
        .map(|text| (text.path.to_owned(), Node::File { content: encode(&text.now), owner: text.owner }));
    let mut all: Vec<_> = texts.chain(nodes.into_iter().map(|(path, wanted)| (path, wanted.node))).collect();
    all.sort_by(|a, b| a.0.cmp(&b.0));
    (all, problems)
}

pub(super) fn plan(system: &System, root: &Root, backup: &Backup) -> Plan {
    plan_after(None, system, root, backup)
}

/// Plans like [`plan`], but skips `/etc/hosts` if the file and its names still match the state `settled`.
pub(super) fn plan_after(
    settled: Option<SettledHosts>,
    system: &System,
    root: &Root,
    backup: &Backup,
) -> Plan {
    let mut planner = Planner {
        system,
        root,
        backup,
        plan: Plan::default(),
        unreadable: Vec::new(),
        passwd: String::new(),
        passwd_lines: BTreeMap::new(),
        group: String::new(),
        of_directory: BTreeSet::new(),
        lookups: BTreeMap::new(),
    };
    planner.accounts();
    planner.names(settled);
    planner.resolver();
    planner.time_zone();
    planner.locale();
    planner.time_servers();
    planner.kernel();
    planner.mounts();
    units::plan(&mut planner);
    planner.cloud_init();
    planner.files();
    planner.certificates();
    planner.ask_directory();
    planner.time_group();
    planner.firewall();
    planner.own_nics();
    planner.containers();
    // Last, because this step lists all that the plan puts into the directories on disks.
    planner.scratch();
    planner.plan
}

pub(super) struct Planner<'a> {
    pub(super) system: &'a System,
    pub(super) root: &'a Root,
    backup: &'a Backup,
    plan: Plan,
    /// Line-edited files that exist but cannot be read.
    unreadable: Vec<&'static str>,
    /// The users and groups that the system will have.
    passwd: String,
    /// The first line of each user in `passwd`.
    passwd_lines: BTreeMap<String, String>,
    group: String,
    /// The configured users who belong to a directory service.
    of_directory: BTreeSet<String>,
    /// The names to look up in the directory services.
    lookups: BTreeMap<Database, Lookup>,
}

impl Planner<'_> {
    /// Returns what is at `path` without the configuration.
    pub(super) fn before(&self, path: &str) -> Node {
        match self.backup.nodes.get(path) {
            Some(before) => before.node.clone(),
            None => self.root.node(path).unwrap_or(Node::Special),
        }
    }

    /// Whether a file exists, following symlinks.
    pub(super) fn exists(&self, path: &str) -> bool {
        self.root.at(path).file(path).is_ok()
    }

    fn has_program(&self, name: &str) -> bool {
        PROGRAMS.iter().any(|directory| self.exists(&format!("{directory}/{name}")))
    }

    pub(super) fn want(&mut self, path: impl Into<String>, wanted: Wanted) {
        self.plan.nodes.insert(path.into(), wanted);
    }

    /// Plans another text for a file of the image or of `files`, which keeps its owner and mode.
    fn replace_text(&mut self, path: &str, text: String) {
        let planned = self.plan.nodes.get(path).map(|wanted| wanted.node.clone());
        let wanted = match planned.unwrap_or_else(|| self.before(path)) {
            Node::File { owner, .. } => Wanted::new(Node::File { content: text.into(), owner }),
            _ => Wanted::text(text),
        };
        self.want(path, wanted);
    }

    pub(super) fn problem(&mut self, why: String) {
        self.plan.problems.push(why);
    }

    fn note(&mut self, field: &str, why: String) {
        self.plan.notes.push((field.to_owned(), why));
    }

    fn ask(&mut self, question: Question) {
        self.plan.questions.push(question);
    }

    /// Reads a line-edited file. `None` if it is missing or unreadable.
    fn text(&mut self, path: &'static str, format: Format) -> Option<Source> {
        match self.before(path) {
            Node::Nothing => return None,
            Node::File { content, owner } => {
                let found = decode(&content);
                let changed = self.backup.lines.get(path).cloned().unwrap_or_default();
                let before = undo(&present::without(&found), &changed, format);
                return Some(Source { found, before, owner });
            }
            _ => {}
        }
        self.unreadable.push(path);
        self.problem(format!(
            "{path} stays as it is, because it is not a regular file: replace it in the image"
        ));
        None
    }

    /// Changes lines of a file; returns its new text.
    fn lines(
        &mut self,
        path: &'static str,
        text: Option<Source>,
        lines: BTreeMap<String, String>,
        format: Format,
    ) -> String {
        if self.unreadable.contains(&path) {
            return String::new();
        }
        let was_made = self.backup.lines.get(path).is_some_and(|changed| changed.is_new);
        let is_new = was_made || text.is_none();
        let Source { found, before, owner } =
            text.unwrap_or(Source { found: String::new(), before: String::new(), owner: ROOT });
        let fingerprint = (!lines.is_empty()).then(|| self.fingerprint(path, &lines));
        let (now, mut changed) = redo(&before, lines, format);
        changed.is_new = is_new;
        let now = present::keep(now, &found);
        self.plan.texts.push(Text { path, found, now: now.clone(), changed, format, fingerprint, owner });
        now
    }

    /// Hashes what the configuration says about the `lines` of a file. Lines of accounts also hold what users have set, such as
    /// passwords, so only their names and IDs are hashed, together with the configured accounts.
    fn fingerprint(&self, path: &str, lines: &BTreeMap<String, String>) -> Hash {
        let System { users, groups, admin_group, .. } = self.system;
        // The name and the IDs.
        let settled_fields = match path {
            accounts::PASSWD => 4,
            accounts::GROUP => 3,
            accounts::SHADOW | accounts::GSHADOW => 1,
            _ => {
                return Hash::of(lines.values().flat_map(|line| [line, "\n"]).collect::<String>().as_bytes());
            }
        };
        let settled: Vec<&str> =
            lines.values().flat_map(|line| line.split(':').take(settled_fields)).collect();
        Hash::of(format!("{settled:?}{users:?}{groups:?}{admin_group:?}{:?}", self.of_directory).as_bytes())
    }

    /// Plans the host name and `/etc/hosts`.
    fn names(&mut self, settled: Option<SettledHosts>) {
        let System { name, hosts, files, .. } = self.system;
        self.want("/etc/hostname", Wanted::text(format!("{name}\n")));
        // An operator may write the whole file.
        if files.contains_key(HOSTS) {
            return;
        }
        let names = codec::encode("hosts", &(name, &**hosts)).unwrap_or_default();
        let state = |text: &str| Hash::of(&[&names, present::without(text).as_bytes()].concat());
        if let Node::File { content, .. } = self.before(HOSTS)
            && settled.is_some_and(|settled| settled.state == state(&decode(&content)))
        {
            self.plan.hosts = settled;
            return;
        }
        let key = first_word;
        let format = Format { key, without: leave };
        let text = self.text(HOSTS, format);
        let before = text.as_ref().map_or("", |text| &text.before);
        let mut lines: BTreeMap<String, String> = BTreeMap::new();
        for (address, names) in [("127.0.0.1", "localhost"), ("::1", "localhost ip6-localhost ip6-loopback")]
        {
            if !before.lines().any(|line| key(line) == Some(address)) {
                lines.insert(address.to_owned(), format!("{address}\t{names}"));
            }
        }
        // cloud-init's `manage_etc_hosts` maps the machine's name to 127.0.1.1. MPI would give that address to other machines.
        let is_own = |line: &str| {
            key(line) == Some(DEBIAN_LOOPBACK) && line.split_whitespace().any(|word| word == name)
        };
        if before.lines().any(is_own) {
            lines.insert(DEBIAN_LOOPBACK.to_owned(), format!("{DEBIAN_LOOPBACK}\tlocalhost"));
        }
        lines.extend(
            hosts
                .iter()
                .map(|(address, names)| (address.to_string(), format!("{address}\t{}", names.join(" ")))),
        );
        self.lines(HOSTS, text, lines, format);
        let planned = self.plan.texts.iter().find(|text| text.path == HOSTS);
        self.plan.hosts =
            planned.map(|text| SettledHosts { state: state(&text.now), fingerprint: text.fingerprint });
    }

    /// Plans the name servers and the search domains.
    fn resolver(&mut self) {
        let System { search, name_servers, .. } = self.system;
        if name_servers.is_empty() {
            return;
        }
        let servers = name_servers.iter().map(ToString::to_string).collect::<Vec<_>>();
        let domain = Some(search.join(" ")).filter(|domains| !domains.is_empty());
        // The link points to a file of systemd-resolved, which then queries these servers.
        let resolver = "/etc/resolv.conf";
        if matches!(self.before(resolver), Node::Link(target) if target.contains("systemd/resolve")) {
            let domain = domain.as_ref().map_or_default(|domain| format!("Domains={domain}\n"));
            let text = format!("[Resolve]\nDNS={}\n{domain}", servers.join(" "));
            self.want(RESOLVED, Wanted::text(text));
            if !self.system.files.contains_key(resolver) {
                self.ask(Question::Resolver);
            }
        } else {
            let domain = domain.as_ref().map_or_default(|domain| format!("search {domain}\n"));
            let servers = servers.iter().map(|server| format!("nameserver {server}\n")).collect::<String>();
            self.want(resolver, Wanted::text(domain + &servers));
            if self.has_program("NetworkManager") {
                // NetworkManager would replace /etc/resolv.conf whenever one of its own interfaces changes.
                let text = "[main]\nrc-manager=unmanaged\n";
                self.want("/etc/NetworkManager/conf.d/bootfabric.conf", Wanted::text(text));
            }
        }
    }

    /// Plans the locale.
    fn locale(&mut self) {
        let Some(locale) = &self.system.locale else { return };
        let text = Wanted::text(format!("LANG={locale}\n"));
        // Since Debian 13, `/etc/default/locale` is a link to `/etc/locale.conf`.
        if self.exists("/etc/debian_version") && !matches!(self.before(DEBIAN_LOCALE), Node::Link(_)) {
            self.want(DEBIAN_LOCALE, text.clone());
        }
        self.want(LOCALE, text);
    }

    /// Plans the kernel parameters and modules.
    fn kernel(&mut self) {
        let System { sysctl, modules, .. } = self.system;
        if !sysctl.is_empty() {
            let lines = sysctl.iter().map(|(name, value)| format!("{name} = {value}\n"));
            self.want(PARAMETERS, Wanted::text(lines.collect::<String>()));
        }
        if !modules.is_empty() {
            let names = modules.keys().map(|name| format!("{name}\n")).collect::<String>();
            self.want(MODULES, Wanted::text(names));
        }
        let options = modules.iter().filter(|(_, options)| !options.is_empty());
        let options =
            options.map(|(name, options)| format!("options {name} {options}\n")).collect::<String>();
        if !options.is_empty() {
            self.want("/etc/modprobe.d/bootfabric.conf", Wanted::text(options));
        }
    }

    /// Plans the entries of `files`.
    fn files(&mut self) {
        for (path, file) in &self.system.files {
            let Some(file) = file else {
                // The file's content cannot be rendered now.
                self.want(path.clone(), Wanted::staying());
                continue;
            };
            if let Some(point) =
                self.system.mounts.keys().find(|point| is_below(path, point) && !is_of_init(point))
            {
                self.problem(format!(
                    "files.\"{path}\": {point} is mounted there: put the file on it yourself"
                ));
                self.want(path.clone(), Wanted::staying());
                continue;
            }
            if self.awaits_home(path) {
                self.want(path.clone(), Wanted::staying());
                continue;
            }
            let home = self.home_above(path);
            let inside = home.as_ref().map(|(home, _)| home.clone());
            let usual = home.as_ref().map_or(ROOT, |(_, owner)| *owner);
            let before = match self.before(path) {
                // Otherwise the user who created it first would own the configured file.
                Node::File { owner, .. } if !self.root.at(path).is_planted(path, owner) => owner,
                Node::Directory(_) => {
                    self.problem(format!(
                        "files.\"{path}\": this is a directory in the image: choose another name"
                    ));
                    continue;
                }
                _ => usual,
            };
            let node = match &file.content {
                Content::Link(target) => Node::Link(target.clone()),
                Content::Bytes(content) => {
                    Node::File { content: content.clone(), owner: self.owner(path, file, before) }
                }
                Content::Secret(content) => {
                    let owner = self.owner(path, file, Owner { mode: 0o600, ..before });
                    Node::File { content: content.clone(), owner }
                }
            };
            if let Some((home, owner)) = home {
                // The directories between the home directory and the file belong to the user as well.
                let between =
                    std::path::Path::new(path).ancestors().skip(1).filter_map(std::path::Path::to_str);
                for directory in between.take_while(|directory| *directory != home) {
                    let node = Node::Directory(Owner { mode: 0o755, ..owner });
                    let wanted =
                        Wanted { home: Some(home.clone()), only_at_first: true, ..Wanted::new(node) };
                    self.plan.nodes.entry(directory.to_owned()).or_insert(wanted);
                }
            }
            // Since version 2.10, sssd's unit gives these files to a group at each start, and lets that group read them.
            let may_be_shared = is_below(path, "/etc/sssd");
            self.want(path.clone(), Wanted { home: inside, may_be_shared, ..Wanted::new(node) });
        }
    }

    /// Returns permissions and owner of a file: the configured ones, else the `usual` ones.
    fn owner(&mut self, path: &str, file: &File, usual: Owner) -> Owner {
        /// The bits that make a program run as its owner or its group.
        const SET_ID: u32 = 0o6000;
        let uid = file.owner.as_ref().map_or(Some(usual.uid), |name| self.id(Database::Users, name, path));
        let gid = file.group.as_ref().map_or(Some(usual.gid), |name| self.id(Database::Groups, name, path));
        let mut mode = file.mode.unwrap_or(usual.mode);
        // Drops setuid and setgid if root stands in for an unknown account, or if a user's file keeps its mode for a new owner.
        let is_from_user =
            file.mode.is_none() && usual.uid != 0 && (uid, gid) != (Some(usual.uid), Some(usual.gid));
        if uid.is_none() || gid.is_none() || is_from_user {
            mode &= !SET_ID;
        }
        Owner { mode, uid: uid.unwrap_or(0), gid: gid.unwrap_or(0) }
    }

    /// Returns the ID of the account that owns the file at `path`.
    fn id(&mut self, database: Database, name: &str, path: &str) -> Option<u32> {
        let known = match database {
            Database::Users => &self.passwd,
            Database::Groups => &self.group,
        };
        let id = accounts::find(known, name).and_then(accounts::id);
        let kind = database.kind();
        let to_be_local = format!("add it to `{kind}s` with an ID");
        if id.is_none() && !self.require_of_directory(database, name, &field("files", path), &to_be_local) {
            self.problem(format!(
                "files.\"{path}\": there is no {kind} {name}: correct the name, or add it to `{kind}s`"
            ));
        }
        id
    }
}
