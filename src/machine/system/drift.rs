//! Notices the files and accounts that somebody has changed since the configuration was applied. Changes nothing.
//!
//! The expected state comes from the plan that [`apply_with`](super::apply_with) has carried out.
//! `live::drift` checks the settings that are not files. A `Node` is a filesystem node, such as a file or a link.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use config::configuration::system::{Content, System};
use fabric::codec;
use fabric::id::Hash;
use imara_diff::{Algorithm, BasicLineDiffPrinter, Diff, InternedInput, UnifiedDiffConfig};
use linux::root_dir::{Node, Owner};
use model::drift::Difference;
use model::text::Printable;
use serde::{Deserialize, Serialize};

use super::accounts::{self, GROUP, GSHADOW, PASSWD, SHADOW};
use super::plan::{self, SettledHosts, Text, Wanted, is_below};
use super::present::HOSTS;
use super::{Root, units};

/// Largest file for which a diff is made, in bytes.
const MAX_COMPARED: usize = 64 << 10;
/// Most lines of a diff, and most characters of one line.
const MAX_LINES: usize = 30;
const MAX_WIDTH: usize = 160;

/// A hash of the planned state of each path that was written. The next agent reads these after a handover.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fingerprints {
    paths: BTreeMap<String, Hash>,
    pub(super) hosts: Option<SettledHosts>,
}

/// The state that each path of an applied plan must keep.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Expected {
    paths: BTreeMap<String, Expectation>,
    hosts: Option<SettledHosts>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Expectation {
    Whole(Wanted),
    /// Only some lines are configured, with this hash. Users may edit parts of their lines, so checking needs a new plan.
    Lines(Hash),
}

impl Expected {
    pub(super) fn of(texts: &[Text], hosts: Option<SettledHosts>, nodes: &BTreeMap<String, Wanted>) -> Self {
        let mut all = BTreeMap::new();
        all.extend(
            hosts
                .and_then(|hosts| hosts.fingerprint)
                .map(|hash| (HOSTS.to_owned(), Expectation::Lines(hash))),
        );
        for text in texts {
            all.extend(text.fingerprint.map(|hash| (text.path.to_owned(), Expectation::Lines(hash))));
        }
        for (path, wanted) in nodes.iter().filter(|(_, wanted)| !wanted.stays) {
            all.insert(path.clone(), Expectation::Whole(wanted.clone()));
        }
        Self { paths: all, hosts }
    }

    pub(super) fn retain(&mut self, keeps: impl Fn(&str) -> bool) {
        self.paths.retain(|path, _| keeps(path));
    }

    /// Returns the hash of each path's plan.
    #[must_use]
    pub fn fingerprints(&self) -> Fingerprints {
        let fingerprint = |(path, expectation): (&String, &Expectation)| {
            let hash = match expectation {
                Expectation::Whole(wanted) => Hash::of(&codec::encode("file", &wanted.node).ok()?),
                Expectation::Lines(hash) => *hash,
            };
            Some((path.clone(), hash))
        };
        Fingerprints { paths: self.paths.iter().filter_map(fingerprint).collect(), hosts: self.hosts }
    }

    /// Returns the paths whose plan is the one that was `written`.
    pub(super) fn same_as(&self, written: &Fingerprints) -> BTreeSet<String> {
        let all = self.fingerprints().paths.into_iter();
        all.filter(|(path, hash)| written.paths.get(path) == Some(hash)).map(|(path, _)| path).collect()
    }
}

/// Whether the configuration lets another program change `path`, or all of a directory above it.
pub(super) fn may_differ(system: &System, path: &str) -> bool {
    system.may_differ.iter().any(|entry| is_below(path, entry))
        || unit_at(system, path).is_some_and(|unit| system.may_differ.contains(&unit))
}

/// Returns the entry of the configured unit whose file or link is at `path`.
fn unit_at(system: &System, path: &str) -> Option<String> {
    let (directory, name) = path.rsplit_once('/')?;
    let is_unit = is_below(directory, units::DIRECTORIES[0]) && system.units.contains_key(name);
    (is_unit && !system.files.contains_key(path)).then(|| format!("unit {name}"))
}

/// The inode, size and ctime (s, ns) of a path, which reveal each write, `chmod` and `chown`. `None` if the path is missing.
type Stamp = Option<(u64, u64, i64, i64)>;

/// A path, and the result of its last comparison.
struct Watched {
    path: String,
    /// Where this process finds it.
    place: PathBuf,
    expectation: Expectation,
    /// `None` until the path has been compared.
    stamp: Option<Stamp>,
    differences: Vec<Difference>,
}

/// Compares a root with what was applied to it.
pub struct FileWatch {
    root: Root,
    system: System,
    paths: Vec<Watched>,
    hosts: Option<SettledHosts>,
}

impl FileWatch {
    /// Watches the root at `top`, in which `system` has left what is `expected`.
    ///
    /// # Errors
    /// If the root cannot be opened.
    pub fn new(top: &Path, system: System, expected: Expected) -> io::Result<Self> {
        let root = if top == Path::new("/") { Root::open(top)? } else { Root::with_own_run(top)? };
        let mut paths = Vec::new();
        for (path, expectation) in expected.paths {
            let is_free = matches!(&expectation, Expectation::Whole(wanted) if wanted.only_at_first);
            if !is_free && !may_differ(&system, &path) {
                let place = top.join(path.trim_start_matches('/'));
                paths.push(Watched { path, place, expectation, stamp: None, differences: Vec::new() });
            }
        }
        Ok(Self { root, system, paths, hosts: expected.hosts })
    }

    /// Returns the present differences. Reads only the paths that have changed since the last call.
    pub fn look(&mut self) -> Vec<Difference> {
        let mut changed_texts = false;
        for watched in &mut self.paths {
            let found = std::fs::symlink_metadata(&watched.place).ok();
            let stamp =
                Some(found.map(|found| (found.ino(), found.len(), found.ctime(), found.ctime_nsec())));
            if watched.stamp == stamp {
                continue;
            }
            watched.stamp = stamp;
            match &watched.expectation {
                Expectation::Whole(wanted) => {
                    watched.differences =
                        Vec::from_iter(of_whole(&self.system, &self.root, &watched.path, wanted));
                }
                Expectation::Lines(_) => changed_texts = true,
            }
        }
        if changed_texts && let Ok(backup) = self.root.backup() {
            let texts = plan::plan_after(self.hosts, &self.system, &self.root, &backup).texts;
            for watched in
                self.paths.iter_mut().filter(|watched| matches!(watched.expectation, Expectation::Lines(_)))
            {
                watched.differences = match texts.iter().find(|text| text.path == watched.path) {
                    Some(text) => of_lines(text),
                    None if self.root.root.file(&watched.path).is_ok() => Vec::new(),
                    None => vec![Difference::new(&watched.path, "is missing")],
                };
            }
        }
        self.paths.iter().flat_map(|watched| watched.differences.iter().cloned()).collect()
    }
}

/// Compares a path with its plan.
fn of_whole(system: &System, root: &Root, path: &str, wanted: &Wanted) -> Option<Difference> {
    let mut found = root.node(path);
    // All files of a light machine belong to root.
    if system.lacks_init
        && let Node::File { owner, .. } | Node::Directory(owner) = &wanted.node
        && let Ok(Node::File { owner: found, .. } | Node::Directory(found)) = &mut found
    {
        *found = Owner { mode: found.mode, ..*owner };
    }
    let mut diff = Vec::new();
    let words = match (&wanted.node, &found) {
        (_, Ok(found)) if wanted.is_met_by(found) => return None,
        (_, Err(error)) => format!("cannot be read: {error}"),
        (_, Ok(Node::Nothing)) => "is missing".to_owned(),
        (Node::Nothing, _) => "exists".to_owned(),
        (Node::File { content, owner }, Ok(Node::File { content: found, owner: found_owner })) => {
            let mut parts = other_owner(*owner, *found_owner);
            if content != found {
                let is_secret = system
                    .files
                    .get(path)
                    .and_then(Option::as_ref)
                    .is_some_and(|file| matches!(file.content, Content::Secret(_)));
                // Somebody may have added a password to a file that only its owner reads.
                let is_public =
                    !is_secret && is_for_all(*owner) && is_for_all(*found_owner) && is_reachable(root, path);
                diff = if is_public { diff_of(content, found) } else { Vec::new() };
                parts.insert(
                    0,
                    if is_public { "other content" } else { "other content, which is private" }.to_owned(),
                );
            }
            format!("has {}", parts.join("; "))
        }
        (Node::Directory(owner), Ok(Node::Directory(found))) => {
            format!("has {}", other_owner(*owner, *found).join("; "))
        }
        (Node::Link(target), Ok(Node::Link(found))) => format!("leads to {found} instead of {target}"),
        (_, Ok(Node::File { .. })) => "is a regular file".to_owned(),
        (_, Ok(Node::Link(found))) => format!("is a link to {found}"),
        (_, Ok(Node::Directory(_))) => "is a directory".to_owned(),
        (_, Ok(Node::Special)) => "is a device, a socket or a pipe".to_owned(),
    };
    Some(match unit_at(system, path) {
        Some(entry) => Difference { entry, found: format!("{path} {words}"), diff },
        None => Difference { entry: path.to_owned(), found: words, diff },
    })
}

fn is_for_all(owner: Owner) -> bool {
    owner.mode & 0o004 != 0
}

/// Whether every user may enter the directories above `path`. A link may lead anywhere.
fn is_reachable(root: &Root, path: &str) -> bool {
    let mut above =
        Path::new(path).ancestors().skip(1).filter_map(Path::to_str).filter(|above| *above != "/");
    above.all(|above| matches!(root.node(above), Ok(Node::Directory(owner)) if owner.mode & 0o001 != 0))
}

/// Says how mode and owner differ.
fn other_owner(wanted: Owner, found: Owner) -> Vec<String> {
    let mut parts = Vec::new();
    if found.mode != wanted.mode {
        parts.push(format!("the mode {:04o} instead of {:04o}", found.mode, wanted.mode));
    }
    if (found.uid, found.gid) != (wanted.uid, wanted.gid) {
        parts.push(format!("the owner {}:{} instead of {}:{}", found.uid, found.gid, wanted.uid, wanted.gid));
    }
    parts
}

/// Returns the unified diff of two small texts, and nothing for other contents.
fn diff_of(wanted: &[u8], found: &[u8]) -> Vec<String> {
    let text = |content| {
        str::from_utf8(content).ok().filter(|text| text.len() <= MAX_COMPARED && !text.contains('\0'))
    };
    let (Some(wanted), Some(found)) = (text(wanted), text(found)) else { return Vec::new() };
    let input = InternedInput::new(wanted, found);
    let mut config = UnifiedDiffConfig::default();
    config.context_len(1);
    let diff = Diff::compute(Algorithm::Histogram, &input);
    shortened(diff.unified_diff(&BasicLineDiffPrinter(&input.interner), config, &input).to_string().lines())
}

fn shortened<'a>(lines: impl Iterator<Item = &'a str>) -> Vec<String> {
    let shown =
        |line: &str| Printable::line(&line.replace('\t', " ")).to_string().chars().take(MAX_WIDTH).collect();
    let mut lines: Vec<String> = lines.take(MAX_LINES + 1).map(shown).collect();
    if let Some(last) = lines.get_mut(MAX_LINES) {
        "…".clone_into(last);
    }
    lines
}

/// Finds the lines that a new plan would write into a file. The order of lines and of a group's members is free.
fn of_lines(text: &Text) -> Vec<Difference> {
    let key = text.format.key;
    let mut found: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (name, line) in text.found.lines().filter_map(|line| Some((key(line)?, line))) {
        found.entry(name).or_default().push(line);
    }
    let is_of_groups = [GROUP, GSHADOW].contains(&text.path);
    let mut differences = Vec::new();
    let mut of_file = Vec::new();
    for (name, wanted) in text.now.lines().filter_map(|line| Some((key(line)?, line))) {
        let lines = found.get(name).map_or_default(Vec::as_slice);
        if lines.iter().any(|line| *line == wanted || is_of_groups && has_members(line, wanted)) {
            continue;
        }
        let mut diff = vec![format!("-{wanted}")];
        diff.extend(lines.first().map(|line| format!("+{line}")));
        let kind = match text.path {
            PASSWD | SHADOW => "user",
            GROUP | GSHADOW => "group",
            _ => {
                of_file.append(&mut diff);
                continue;
            }
        };
        let has_password = |line: &String| line.split(':').nth(1) != Some("x");
        if [SHADOW, GSHADOW].contains(&text.path) || diff.iter().any(has_password) {
            diff.clear();
        }
        let what = if lines.is_empty() { "has no line" } else { "has another line" };
        let diff = shortened(diff.iter().map(String::as_str));
        differences.push(Difference {
            entry: format!("{kind} {name}"),
            found: format!("{what} in {}", text.path),
            diff,
        });
    }
    if !of_file.is_empty() {
        // A line of fstab may have a password.
        let diff =
            if is_for_all(text.owner) { shortened(of_file.iter().map(String::as_str)) } else { Vec::new() };
        differences
            .push(Difference { diff, ..Difference::new(text.path, "lacks lines of the configuration") });
    }
    differences
}

/// Whether the line of a group is the `wanted` one, except for further members.
fn has_members(line: &str, wanted: &str) -> bool {
    let [start, wanted_start] = [line, wanted].map(|line| line.rsplit_once(':').map(|(start, _)| start));
    let members = accounts::members(line);
    start == wanted_start && accounts::members(wanted).iter().all(|member| members.contains(member))
}

#[cfg(test)]
mod tests;
