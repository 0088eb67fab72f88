//! Lays the layers of a container image over each other; a plain tar is a single layer.
//!
//! Decides which member (tar entry) of which layer ends up at which paths; holds no content. Layers are applied as container
//! runtimes do it (OCI image specification, "Image Layer Filesystem Changeset"): `.wh.NAME` removes NAME from the
//! layers below, `.wh..wh..opq` removes everything that these have in its directory, a directory keeps its contents,
//! and anything else replaces what was there. Symbolic links above a member are followed as if the root was `/`, so
//! none leads out of it.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use super::rules;
use crate::tar::{Kind, Member, TarError};

/// Symbolic links followed on the way to one member: as many as Linux follows.
const MAX_LINKS: usize = 40;

/// Prefix of the name of a member that removes another.
const WHITEOUT: &[u8] = b".wh.";
/// Prefix of the names of members that mean something else: a whole directory, or internals of a runtime.
const WHITEOUT_META: &[u8] = b".wh..wh.";
/// Name of the member that removes everything that lower layers have in its directory.
const OPAQUE: &[u8] = b".wh..wh..opq";

/// The tree so far.
#[derive(Debug, Default)]
pub(super) struct Tree {
    entries: BTreeMap<Vec<u8>, Entry>,
    nodes: Vec<Node>,
    /// Parent directories that had no tar entry of their own when a file was added below them. They stay even if emptied.
    implied: BTreeSet<Vec<u8>>,
}

#[derive(Debug, Clone, Copy)]
struct Entry {
    node: usize,
    /// The layer that it comes from.
    layer: usize,
    /// Whether it is in a directory of a runtime, such as `.wh..wh.plnk` of aufs. Hard links may still lead to it.
    is_internal: bool,
}

/// A file of any kind, with all its names.
#[derive(Debug, Clone)]
pub(super) struct Node {
    pub(super) member: Member,
    /// The layer with its content, and the number of the member there.
    layer: usize,
    number: usize,
    pub(super) names: Vec<Vec<u8>>,
}

/// The result of applying all layers.
#[derive(Debug, Default)]
pub(super) struct Plan {
    nodes: Vec<Node>,
    /// Nodes by layer and number of the member.
    by_member: HashMap<(usize, usize), usize>,
    /// Directories that no layer has a member for, parents first.
    pub(super) implied: Vec<Vec<u8>>,
}

impl Tree {
    /// Applies the member `number` of layer `layer`; `whiteouts` says whether members can remove others.
    /// Returns where the member is, or `None` if it adds nothing.
    pub(super) fn apply(
        &mut self,
        layer: usize,
        number: usize,
        mut member: Member,
        whiteouts: bool,
    ) -> Result<Option<Vec<u8>>, TarError> {
        if member.path.is_empty() {
            return Ok(None);
        }
        let removes = whiteouts && split(&member.path).1.starts_with(WHITEOUT);
        let path = match self.real(&member.path, &member.path) {
            // Some tools replace a directory by a file and remove its former contents one by one.
            Err(_) if removes => return Ok(None),
            path => path?,
        };
        let (parent, name) = split(&path);
        if removes {
            if name == OPAQUE {
                self.remove_below(parent, Some(layer));
            } else if !name.starts_with(WHITEOUT_META) {
                let removed = join(parent, name.get(WHITEOUT.len()..).unwrap_or_default());
                self.remove(&removed, Some(layer));
            }
            return Ok(None);
        }
        let node = if member.kind == Kind::HardLink {
            let target = self.real(&member.link, &member.path)?;
            let Some(entry) =
                self.entries.get(&target).filter(|_| self.kind(&target) != Some(Kind::Directory))
            else {
                let target = String::from_utf8_lossy(&member.link);
                let why = format!("is a hard link to `{target}`, which does not exist");
                return Err(TarError::refused(&member.path, &why));
            };
            if target == path {
                return Ok(None);
            }
            entry.node
        } else {
            self.nodes.len()
        };
        if member.kind != Kind::Directory || self.kind(&path).is_some_and(|kind| kind != Kind::Directory) {
            self.remove(&path, None);
        }
        let is_internal = whiteouts && parts(&path).any(|part| part.starts_with(WHITEOUT));
        if !is_internal && !rules::is_left_out(&path) {
            self.implied.extend(
                ancestors(&path).take_while(|dir| !self.entries.contains_key(*dir)).map(<[u8]>::to_vec),
            );
        }
        self.entries.insert(path.clone(), Entry { node, layer, is_internal });
        if node == self.nodes.len() {
            member.path.shrink_to_fit();
            self.nodes.push(Node { member, layer, number, names: Vec::new() });
        }
        Ok(Some(path))
    }

    /// Returns the files with content that are left out of images.
    pub(super) fn dropped(&self) -> Vec<Vec<u8>> {
        let has_content = |entry: &Entry| self.nodes.get(entry.node).is_some_and(|node| node.member.size > 0);
        let dropped =
            self.entries.iter().filter(|(path, entry)| rules::is_left_out(path) && has_content(entry));
        dropped.map(|(path, _)| path.clone()).collect()
    }

    /// Returns the resulting files, without those that are left out of images.
    pub(super) fn finish(mut self) -> Plan {
        let mut plan = Plan::default();
        let mut implied = std::mem::take(&mut self.implied);
        implied.retain(|dir| !self.entries.contains_key(dir));
        for (path, entry) in &self.entries {
            if entry.is_internal || rules::is_left_out(path) {
                continue;
            }
            if let Some(node) = self.nodes.get_mut(entry.node) {
                node.names.push(path.clone());
            }
            implied
                .extend(ancestors(path).filter(|dir| !self.entries.contains_key(*dir)).map(<[u8]>::to_vec));
        }
        plan.implied = implied.into_iter().collect();
        self.nodes.retain(|node| !node.names.is_empty());
        plan.by_member =
            self.nodes.iter().enumerate().map(|(at, node)| ((node.layer, node.number), at)).collect();
        plan.nodes = self.nodes;
        plan
    }

    /// Resolves the symbolic links in the parent directories of `path`. `member` is the name for errors.
    fn real(&self, path: &[u8], member: &[u8]) -> Result<Vec<u8>, TarError> {
        let mut open: Vec<&[u8]> = parts(path).collect();
        open.reverse();
        let mut at = Vec::new();
        let mut links = 0;
        let refused = |through: &[u8], why: &str| {
            TarError::refused(member, &format!("is below `{}`, {why}", String::from_utf8_lossy(through)))
        };
        while let Some(part) = open.pop() {
            if part == b".." {
                // The directory above `/` is `/`.
                at.truncate(split(&at).0.len());
                continue;
            }
            let next = join(&at, part);
            let node = self.entries.get_key_value(&next).filter(|_| !open.is_empty());
            let node = node.and_then(|(name, entry)| Some((name, self.nodes.get(entry.node)?)));
            match node {
                Some((name, node)) if node.member.kind == Kind::Symlink => {
                    links += 1;
                    if links > MAX_LINKS {
                        return Err(refused(name, "which is a link to itself"));
                    }
                    if node.member.link.starts_with(b"/") {
                        at.clear();
                    }
                    let rest = open.len();
                    open.extend(parts(&node.member.link));
                    open.get_mut(rest..).unwrap_or_default().reverse();
                }
                Some((name, node)) if node.member.kind != Kind::Directory => {
                    return Err(refused(name, "which is not a directory"));
                }
                _ => at = next,
            }
        }
        Ok(at)
    }

    fn kind(&self, path: &[u8]) -> Option<Kind> {
        self.entries.get(path).and_then(|entry| self.nodes.get(entry.node)).map(|node| node.member.kind)
    }

    /// Removes `path` and everything below it, except what comes from layer `but`.
    fn remove(&mut self, path: &[u8], but: Option<usize>) {
        if self.entries.get(path).is_some_and(|entry| Some(entry.layer) != but) {
            self.entries.remove(path);
        }
        self.implied.remove(path);
        self.remove_below(path, but);
    }

    fn remove_below(&mut self, path: &[u8], but: Option<usize>) {
        let start = join(path, b"");
        let below = self.entries.range(start.clone()..).take_while(|(name, _)| name.starts_with(&start));
        let gone: Vec<_> =
            below.filter(|(_, entry)| Some(entry.layer) != but).map(|(name, _)| name.clone()).collect();
        for name in gone {
            self.entries.remove(&name);
        }
        let below = self.implied.range(start.clone()..).take_while(|name| name.starts_with(&start));
        for name in below.cloned().collect::<Vec<_>>() {
            self.implied.remove(&name);
        }
    }
}

impl Node {
    /// Returns the layer with its content, and the number of the member there.
    pub(super) fn place(&self) -> (usize, usize) {
        (self.layer, self.number)
    }
}

impl Plan {
    /// Removes the names for which `stays` is false.
    pub(super) fn retain(&mut self, stays: impl Fn(&[u8]) -> bool) {
        self.nodes.iter_mut().for_each(|node| node.names.retain(|name| stays(name)));
    }

    /// Returns all files.
    pub(super) fn nodes(&self) -> &[Node] {
        &self.nodes
    }

    /// Returns the files by each of their names.
    pub(super) fn by_name(&self) -> HashMap<&[u8], &Node> {
        self.nodes
            .iter()
            .flat_map(|node| node.names.iter().map(move |name| (name.as_slice(), node)))
            .collect()
    }

    /// Returns the file of the member `number` of layer `layer`, if it is still there.
    pub(super) fn of_member(&self, layer: usize, number: usize) -> Option<&Node> {
        self.by_member.get(&(layer, number)).and_then(|&at| self.nodes.get(at))
    }
}

fn parts(path: &[u8]) -> impl Iterator<Item = &[u8]> {
    path.split(|&byte| byte == b'/').filter(|part| !matches!(*part, b"" | b"."))
}

/// Splits a path into directory and name.
fn split(path: &[u8]) -> (&[u8], &[u8]) {
    match path.iter().rposition(|&byte| byte == b'/') {
        Some(at) => (path.get(..at).unwrap_or_default(), path.get(at + 1..).unwrap_or_default()),
        None => (&[], path),
    }
}

fn join(directory: &[u8], name: &[u8]) -> Vec<u8> {
    if directory.is_empty() { name.to_vec() } else { [directory, b"/", name].concat() }
}

/// Returns the directories above `path`, the nearest first, without the root.
fn ancestors(path: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::successors(Some(split(path).0), |dir| Some(split(dir).0)).take_while(|dir| !dir.is_empty())
}

#[cfg(test)]
#[path = "tree_tests.rs"]
mod tests;
