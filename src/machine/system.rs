//! Applies the configuration to a system: before its init starts, and again whenever the configuration changes.
//!
//! | module | owns |
//! |---|---|
//! | [`plan`] | the desired state of each path; reads the root and changes nothing |
//! | `accounts`, `name_service`, `units` | users and groups, and their sources; units of systemd |
//! | `lines` | single lines of files that others write, too |
//! | `present` | names of machines whose address is not in the configuration |
//! | [`live`] | the commands that a running system needs after a change |
//! | [`inquiry`] | whether the running system has obeyed |
//! | [`drift`] | the files and accounts that somebody has changed since |
//! | `notes` | the changes whose commands are still to come |
//! | [`packages`] | packages installed after each boot |
//!
//! [`apply_with`] compares the plan with the root and writes only the difference. It saves the original of each path, and
//! restores it when the path is no longer configured. Nothing depends on the distribution except
//! `distributions.toml`. `docs/internals/configure.md` explains why.
//!
//! A `System` is the configuration of one machine's operating system. A `Node` is a filesystem node: the file, link or
//! directory at a path, or nothing.

mod accounts;
mod distribution;
pub mod drift;
pub mod dry_run;
pub mod inquiry;
mod lines;
pub mod live;
mod name_service;
mod notes;
pub mod packages;
pub mod plan;
mod present;
mod units;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use config::configuration::progress::retrying;
use config::configuration::system::System;
use fabric::codec;
use linux::root_dir::{Node, Owner, RootDir};
use rustix::fs::{FlockOperation, fcntl_lock};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

pub use distribution::{distribution, read_distribution};
use drift::{Expected, Fingerprints};
use inquiry::Questions;
use lines::Changed;
use notes::Notes;
use plan::{Plan, Wanted, is_below};
use present::HOSTS;

/// The file in which [`apply_with`] saves the originals.
/// Not below `/var`, where a disk may be mounted later.
const BACKUP: &str = "/etc/bootfabric/configured";
/// Locked while files change: a node and its successor may work at the same time.
const LOCK: &str = "/etc/bootfabric/configured.lock";
/// Format version, the first byte of the backup.
const FORMAT: u8 = 1;
/// Held by programs that change users (lckpwdf(3)).
const USERS_LOCK: &str = "/etc/.pwd.lock";
/// The files that this lock protects.
const USER_FILES: [&str; 4] = [accounts::PASSWD, accounts::GROUP, accounts::SHADOW, accounts::GSHADOW];
/// Timeout and polling interval for that lock. Only an editor holds it for longer.
const USERS_TIMEOUT: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_millis(100);
/// Originals of up to this size are always saved (bytes). A user can put a file of any size at some configured paths.
const SMALL_ORIGINAL: usize = 64 << 10;
/// The total size of originals above which no larger one is saved, so that the backup can still be read (bytes).
const MAX_ORIGINALS: usize = 48 << 20;
/// Name of the backup in errors.
const WHAT: &str = "record of configured files";
/// Owner and mode of new system directories.
const DIRECTORY: Owner = Owner { mode: 0o755, uid: 0, gid: 0 };

/// A root filesystem, and the `/run` of its system.
#[derive(Debug)]
pub struct Root {
    root: RootDir,
    /// The directory that contains `run`.
    run: RootDir,
    /// The mount points, if the system is running.
    mounted: BTreeSet<String>,
}

/// Returns all mount points of this machine.
pub(crate) fn mounted() -> io::Result<BTreeSet<String>> {
    // Mount points are not necessarily UTF-8.
    let table = std::fs::read("/proc/self/mounts")?;
    let table = String::from_utf8_lossy(&table);
    let points = table.lines().filter_map(|line| line.split(' ').nth(1));
    Ok(points.map(|point| point.replace("\\040", " ")).collect())
}

/// Returns all mount points of this machine, and those of `points` that are links to one. Never accesses a mounted
/// filesystem: its server may be offline.
pub(crate) fn mounted_at(points: &BTreeSet<String>) -> io::Result<BTreeSet<String>> {
    let mut mounted = mounted()?;
    let leads_there = |point: &&String| {
        let target = std::fs::read_link(point).ok();
        let target = target.and_then(|target| Some(Path::new(point.as_str()).parent()?.join(target)));
        target.is_some_and(|target| target.to_str().is_some_and(|target| mounted.contains(target)))
    };
    let links = points.iter().filter(|point| !is_covered(point, &mounted)).filter(leads_there);
    let links: Vec<String> = links.cloned().collect();
    mounted.extend(links);
    Ok(mounted)
}

/// Whether `path` is on a filesystem other than the root. Accessing it may block.
fn is_covered(path: &str, mounted: &BTreeSet<String>) -> bool {
    mounted.iter().any(|point| point != "/" && is_below(path, point))
}

/// The result of [`apply_with`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Applied {
    /// The paths that changed, and whether each exists now.
    pub changed: BTreeMap<String, bool>,
    /// Files, not links, that the configuration had created and has now removed.
    pub removed: BTreeSet<String>,
    /// What could not be done, with the remedy.
    pub problems: Vec<String>,
    /// The paths that could not be written. A later attempt may succeed.
    pub failed: BTreeSet<String>,
    /// What the running system must confirm.
    pub questions: Questions,
    /// The state that each configured path must keep. A later difference from it is drift.
    pub expected: Expected,
}

/// How [`apply_with`] changes a running system.
#[derive(Debug, Default)]
pub struct Options {
    /// The file for the `notes`. The changes that it already lists are part of the result.
    pub notes: Option<PathBuf>,
    /// What an earlier call has written. A path whose plan is still the same is left as it is, unless this call `repairs`.
    pub written: Fingerprints,
    /// Whether to overwrite what somebody has changed since, except for the entries of `may-differ`.
    pub repairs: bool,
}

/// The originals of everything that the configuration has replaced in a system.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Backup {
    nodes: BTreeMap<String, Original>,
    /// Parent directories that were created for configured files.
    directories: BTreeSet<String>,
    /// Changed lines by file.
    lines: BTreeMap<String, Changed>,
}

/// The original state of a path.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Original {
    node: Node,
    /// The home directory that contains it. Programs of earlier releases follow no link below it.
    home: Option<String>,
    /// Restore only if the path still has this content: the home directory's owner may have changed the file.
    only_if: Option<Node>,
}

impl Root {
    /// Opens the root at `path` of a system whose `/run` is that of this process. What is written gets the
    /// labels of the system's SELinux policy.
    pub fn open(path: &Path) -> io::Result<Self> {
        let mounted = if path == Path::new("/") { mounted()? } else { BTreeSet::new() };
        Ok(Self {
            root: RootDir::open_labelling(path)?,
            run: RootDir::open_labelling(Path::new("/"))?,
            mounted,
        })
    }

    /// Opens a root with a `/run` of its own.
    pub fn with_own_run(path: &Path) -> io::Result<Self> {
        Ok(Self { root: RootDir::open(path)?, run: RootDir::open(path)?, mounted: BTreeSet::new() })
    }

    /// Returns the root directory that `path` is resolved in.
    fn at(&self, path: &str) -> &RootDir {
        if path.starts_with("/run/") { &self.run } else { &self.root }
    }

    fn node(&self, path: &str) -> io::Result<Node> {
        self.at(path).node(path)
    }

    fn set(&self, path: &str, node: &Node) -> io::Result<()> {
        self.at(path).set_node(path, node)
    }

    /// Like [`Root::set`], but the error names a link above `path` whose target is not in the root.
    fn set_configured(&self, path: &str, node: &Node) -> io::Result<()> {
        self.set(path, node).map_err(|error| {
            let mut above = Path::new(path).ancestors().skip(1).filter_map(Path::to_str);
            let link = above.find(|above| matches!(self.node(above), Ok(Node::Link(_))));
            match link.filter(|_| error.kind() == io::ErrorKind::NotFound) {
                Some(link) => io::Error::other(format!(
                    "the link {link} leads to nothing in the root: choose another path, or make its target in the image"
                )),
                None if matches!(self.node(path), Ok(Node::Directory(_))) && !matches!(node, Node::Directory(_)) => {
                    io::Error::other("a directory is in its place: remove that on the machine")
                }
                None => error,
            }
        })
    }

    /// Locks out other changes until the returned file is closed.
    fn lock(&self) -> io::Result<std::fs::File> {
        let lock = self.root.create(LOCK, 0o600)?;
        lock.lock()?;
        Ok(lock)
    }

    fn backup(&self) -> io::Result<Backup> {
        let Node::File { content, .. } = self.root.node(BACKUP)? else { return Ok(Backup::default()) };
        let read = content.strip_prefix(&[FORMAT]).and_then(|content| codec::decode(WHAT, content).ok());
        read.ok_or_else(|| {
            io::Error::other(format!(
                "{BACKUP} was written by another version of this program: use that version, or delete the file and keep what was configured"
            ))
        })
    }

    fn save_backup(&self, backup: &Backup) -> io::Result<()> {
        let content = [vec![FORMAT], codec::encode(WHAT, backup).map_err(io::Error::other)?].concat();
        if let Some(directory) = Path::new(BACKUP).parent() {
            self.root.create_dir_all(directory)?;
        }
        self.root.set_node(BACKUP, &Node::File { content, owner: Owner { mode: 0o600, uid: 0, gid: 0 } })
    }
}

/// Applies `system` to `root`.
///
/// # Errors
/// If the originals cannot be saved. Nothing is changed in that case.
pub fn apply_with(system: &System, root: &Root, options: &Options) -> io::Result<Applied> {
    let _lock = root.lock()?;
    // Lock the user database only if its lock file exists, which shows that the system has programs that use it.
    let users = root.root.change(USERS_LOCK).ok();
    let may_change_users = users.as_ref().is_none_or(lock_users);
    let mut backup = root.backup()?;
    let Plan { texts, hosts, nodes, mut problems, lacks_users, questions, .. } =
        plan::plan_after(options.written.hosts, system, root, &backup);
    // The record of `/etc/hosts` can have thousands of lines. If the file needs no change, the record stays out of the copies
    // and comparisons below, and `save` puts it back.
    let is_settled = hosts.is_some() && texts.iter().all(|text| text.path != HOSTS);
    let of_hosts = if is_settled { backup.lines.remove_entry(HOSTS) } else { None };
    let save = |mut backup: Backup| {
        backup.lines.extend(of_hosts.clone());
        root.save_backup(&backup)
    };
    if lacks_users {
        return Err(io::Error::other(problems.join("; ")));
    }
    // Build `next`, the backup after this change: the original of each path that is still configured.
    let mut next = Backup::default();
    let mut saved: usize = backup.nodes.values().map(|original| size(&original.node)).sum();
    for (path, wanted) in &nodes {
        if wanted.stays {
            next.nodes.extend(
                backup.nodes.get_key_value(path).map(|(path, before)| (path.clone(), before.clone())),
            );
            continue;
        }
        let before = match backup.nodes.get(path) {
            Some(known) => known.clone(),
            None => match root.node(path) {
                Ok(found) if wanted.only_at_first && found != Node::Nothing => continue,
                Ok(node) if size(&node) > SMALL_ORIGINAL && saved + size(&node) > MAX_ORIGINALS => {
                    problems.push(format!("{path}: the file there is too large to be saved: remove it"));
                    continue;
                }
                Ok(node) => {
                    saved += size(&node);
                    let only_if = wanted.only_at_first.then(|| wanted.node.clone());
                    Original { node, home: wanted.home.clone(), only_if }
                }
                Err(error) => {
                    problems.push(format!("{path}: {error}"));
                    continue;
                }
            },
        };
        next.nodes.insert(path.clone(), before);
        next.directories.extend(missing_above(root, path, wanted, &backup));
    }
    // A path with a mount on it is not restored, and keeps its original: accessing it can block if the server is offline.
    let mounted = backup.nodes.iter().filter(|(path, _)| root.mounted.contains(*path));
    let mounted = mounted.map(|(path, before)| (path.clone(), before.clone())).collect::<Vec<_>>();
    for (path, before) in mounted {
        next.nodes.entry(path).or_insert(before);
    }
    // Keep the saved originals of files that are currently unreadable.
    next.lines.clone_from(&backup.lines);
    for text in &texts {
        next.lines.insert(text.path.to_owned(), text.changed.clone());
    }
    next.lines.retain(|_, changed| !changed.is_empty());
    // Save both the old and the new entries, in case the machine crashes in between.
    let mut both = backup.clone();
    both.nodes.extend(next.nodes.clone());
    both.directories.extend(next.directories.clone());
    for (path, changed) in &next.lines {
        let old = backup.lines.get(path).cloned().unwrap_or_default();
        both.lines.insert(path.clone(), changed.during(&old));
    }
    if both != backup {
        save(both.clone())?;
    }

    let mut applied = Applied { problems, questions: Questions(questions), ..Applied::default() };
    let notes = options.notes.as_ref().and_then(|path| Notes::open(path, &mut applied).ok());
    let mut expected = Expected::of(&texts, hosts, &nodes);
    let mut untouched = expected.same_as(&options.written);
    untouched.retain(|path| !options.repairs || drift::may_differ(system, path));
    let mut writer = Writer { applied, notes, untouched };
    // Restore the originals of the paths that have left the configuration, children before their parents.
    let dropped = backup.nodes.iter().filter(|(path, _)| !next.nodes.contains_key(*path));
    for (path, before) in dropped.collect::<Vec<_>>().into_iter().rev() {
        if before.only_if.as_ref().is_some_and(|node| root.node(path).ok().as_ref() != Some(node)) {
            continue;
        }
        let is_removed = before.node == Node::Nothing && matches!(root.node(path), Ok(Node::File { .. }));
        let restore = || match root.set(path, &before.node) {
            // A home directory that is not empty is kept.
            Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty => Ok(()),
            done => done,
        };
        if !writer.write(path, &before.node, is_removed, restore) {
            // The next call tries again.
            next.nodes.insert(path.clone(), before.clone());
        }
    }
    // Write these after restoring the originals, because `/etc/hosts` may be one of them.
    for text in texts.iter().filter(|text| text.now != text.found) {
        let node = if text.now.is_empty() && text.changed.is_new {
            Node::Nothing
        } else {
            Node::File { content: lines::encode(&text.now), owner: text.owner }
        };
        let write = || match USER_FILES.contains(&text.path) && !may_change_users {
            true => Err(io::Error::other(retrying("another program has locked the user database"))),
            false => root.set(text.path, &node),
        };
        if !writer.write(text.path, &node, false, write) {
            // The old lines are still there.
            next.lines.remove(text.path);
            next.lines.extend(backup.lines.get(text.path).map(|old| (text.path.to_owned(), old.clone())));
        }
    }
    for path in backup.directories.iter().rev().filter(|path| !next.directories.contains(*path)) {
        // Removing fails if somebody has put files into the directory, which then stays.
        let _ = root.set(path, &Node::Nothing);
    }
    for path in &next.directories {
        if let Ok(Node::Nothing) = root.node(path) {
            writer.applied.problems.extend(
                root.set_configured(path, &Node::Directory(DIRECTORY))
                    .err()
                    .map(|error| format!("{path}: {error}")),
            );
        }
    }
    for (path, wanted) in
        nodes.iter().filter(|(path, wanted)| !wanted.stays && next.nodes.contains_key(*path))
    {
        let is_right = root.node(path).is_ok_and(|found| wanted.is_met_by(&found));
        if !is_right {
            writer.write(path, &wanted.node, false, || root.set_configured(path, &wanted.node));
        }
    }
    if next != both {
        save(next.clone())?;
    }
    let is_planned = |path: &str| next.nodes.contains_key(path) || !nodes.contains_key(path);
    expected.retain(|path| is_planned(path) && !writer.applied.failed.contains(path));
    Ok(Applied { expected, ..writer.applied })
}

/// Adds machines that do not run on a fixed address to `/etc/hosts`. `now` maps their addresses to their names.
/// The lines of the fixed addresses in `wrong` become comments until they are right again.
///
/// # Errors
/// If the file cannot be changed.
pub fn name_others(
    root: &Root,
    now: &BTreeMap<IpAddr, Vec<String>>,
    wrong: &BTreeSet<IpAddr>,
) -> io::Result<()> {
    let _lock = root.lock()?;
    let Node::File { content, owner } = root.node(HOSTS)? else { return Ok(()) };
    let text = lines::decode(&content);
    let renewed = present::renew(&text, now, wrong);
    // An operator may write the whole file.
    if renewed == text || root.backup()?.nodes.contains_key(HOSTS) {
        return Ok(());
    }
    root.set(HOSTS, &Node::File { content: lines::encode(&renewed), owner })
}

/// Locks users and groups, as lckpwdf(3) does. Returns false if another program keeps the lock.
fn lock_users(file: &std::fs::File) -> bool {
    let deadline = Instant::now() + USERS_TIMEOUT;
    loop {
        match fcntl_lock(file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) | Err(Errno::NOLCK) => return true,
            Err(_) if Instant::now() < deadline => std::thread::sleep(POLL),
            Err(_) => return false,
        }
    }
}

impl Applied {
    fn note(&mut self, path: &str, exists: bool, is_removed: bool) {
        self.changed.insert(path.to_owned(), exists);
        self.removed.extend(is_removed.then(|| path.to_owned()));
    }
}

/// Changes paths, and collects the results.
struct Writer {
    applied: Applied,
    notes: Option<Notes>,
    /// The paths that are not written, because their plan is unchanged. Edits by others stay in them.
    untouched: BTreeSet<String>,
}

impl Writer {
    /// Calls `write`, which puts `node` at `path`. Returns whether the path has changed.
    fn write(
        &mut self,
        path: &str,
        node: &Node,
        is_removed: bool,
        write: impl FnOnce() -> io::Result<()>,
    ) -> bool {
        if self.untouched.contains(path) {
            return false;
        }
        let exists = *node != Node::Nothing;
        let done = match &mut self.notes {
            Some(notes) => notes.around((path, exists, is_removed), write),
            None => write(),
        };
        match &done {
            Ok(()) => self.applied.note(path, exists, is_removed),
            Err(error) => {
                self.applied.problems.push(format!("{path}: {error}"));
                self.applied.failed.insert(path.to_owned());
            }
        }
        done.is_ok()
    }
}

fn size(node: &Node) -> usize {
    if let Node::File { content, .. } = node { content.len() } else { 0 }
}

/// Returns the directories above `path` that exist only for the configuration.
fn missing_above(root: &Root, path: &str, wanted: &Wanted, backup: &Backup) -> Vec<String> {
    if wanted.home.is_some() || wanted.node == Node::Nothing {
        return Vec::new();
    }
    let above = Path::new(path).ancestors().skip(1).filter_map(Path::to_str).filter(|path| *path != "/");
    let is_made =
        |path: &&str| backup.directories.contains(*path) || matches!(root.node(path), Ok(Node::Nothing));
    above.take_while(is_made).map(str::to_owned).collect()
}

#[cfg(test)]
mod tests;
