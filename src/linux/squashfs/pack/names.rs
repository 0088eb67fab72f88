//! Collects the tree of files. Holds no content.

use std::collections::BTreeMap;

use super::{Refusal, ids};
use crate::squashfs::inode::NOTHING;
use crate::squashfs::tree::MAX_PATH;

/// The index of the top directory.
pub(super) const TOP: usize = 0;
/// Longest name (linux/limits.h, `NAME_MAX`).
const MAX_NAME: usize = 255;

/// The indexes of the files in a directory, sorted by name.
pub(super) type Children = BTreeMap<Box<[u8]>, usize>;

/// A file of any kind.
#[derive(Debug)]
pub(super) struct Node {
    pub(super) mode: u16,
    /// Indexes in the table of ids.
    pub(super) owner: u16,
    pub(super) group: u16,
    pub(super) modified: u32,
    /// Index of its extended attributes, or [`NOTHING`].
    pub(super) attributes: u32,
    /// Number of its names.
    pub(super) links: u32,
    pub(super) body: Body,
}

/// The data that is specific to the file type.
#[derive(Debug)]
pub(super) enum Body {
    Directory(Children),
    /// The index of its content.
    File(usize),
    Symlink(Box<[u8]>),
    Block(u32),
    Character(u32),
    Fifo,
}

impl Node {
    /// Returns a directory that belongs to root.
    fn directory(modified: u32) -> Self {
        Self {
            mode: 0o755,
            owner: ids::ROOT,
            group: ids::ROOT,
            modified,
            attributes: NOTHING,
            links: 1,
            body: Body::Directory(Children::new()),
        }
    }

    pub(super) fn children(&self) -> Option<&Children> {
        match &self.body {
            Body::Directory(children) => Some(children),
            _ => None,
        }
    }
}

/// All files so far.
#[derive(Debug)]
pub(super) struct Names {
    /// Begins with [`TOP`]. The indexes in [`Children`] are valid.
    pub(super) nodes: Vec<Node>,
    /// The time of directories that were not added.
    date: u32,
}

impl Names {
    pub(super) fn new(date: u32) -> Self {
        Self { nodes: vec![Node::directory(date)], date }
    }

    /// Adds `node` at `path`. A directory replaces a directory, and keeps its contents.
    pub(super) fn add(&mut self, path: &[u8], mut node: Node) -> Result<(), Refusal> {
        let (parent, name) = self.make_parents(path)?;
        match self.child(parent, name) {
            Some(known) if node.children().is_some() && self.nodes[known].children().is_some() => {
                std::mem::swap(&mut node.body, &mut self.nodes[known].body);
                self.nodes[known] = node;
                Ok(())
            }
            _ => self.create(parent, name, node).map(drop),
        }
    }

    /// Adds `path` as a further name of `target`.
    pub(super) fn link(&mut self, path: &[u8], target: &[u8]) -> Result<(), Refusal> {
        let mut file = TOP;
        for name in target.split(|byte| *byte == b'/') {
            file = self.child(file, name).ok_or("is a hard link to a file that does not exist")?;
        }
        if self.nodes[file].children().is_some() {
            return Err("is a hard link to a directory");
        }
        let (parent, name) = self.make_parents(path)?;
        self.enter(parent, name, file)?;
        self.nodes[file].links += 1;
        Ok(())
    }

    /// Adds the missing directories above `path`. Returns the last of them, and the name in it.
    fn make_parents<'a>(&mut self, path: &'a [u8]) -> Result<(usize, &'a [u8]), Refusal> {
        if path.len() > MAX_PATH {
            return Err("has a path of more than 4096 bytes");
        }
        let mut names = path.split(|byte| *byte == b'/');
        let last = names.next_back().unwrap_or_default();
        let mut parent = TOP;
        for name in names {
            parent = match self.child(parent, name) {
                Some(known) => known,
                None => self.create(parent, name, Node::directory(self.date))?,
            };
        }
        Ok((parent, last))
    }

    fn child(&self, parent: usize, name: &[u8]) -> Option<usize> {
        self.nodes[parent].children()?.get(name).copied()
    }

    /// Adds `node` to the directory `parent`, and returns its index.
    fn create(&mut self, parent: usize, name: &[u8], node: Node) -> Result<usize, Refusal> {
        let index = self.nodes.len();
        self.enter(parent, name, index)?;
        self.nodes.push(node);
        Ok(index)
    }

    /// Gives the file `index` a name in the directory `parent`.
    fn enter(&mut self, parent: usize, name: &[u8], index: usize) -> Result<(), Refusal> {
        if name.len() > MAX_NAME {
            return Err("has a name of more than 255 bytes");
        }
        if matches!(name, b"" | b"." | b"..") || name.contains(&0) {
            return Err("has an invalid name");
        }
        let Body::Directory(children) = &mut self.nodes[parent].body else {
            return Err("is below a file that is not a directory");
        };
        if children.contains_key(name) {
            return Err("would be in the image twice");
        }
        children.insert(name.into(), index);
        Ok(())
    }
}
