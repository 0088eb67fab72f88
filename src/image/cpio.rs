//! Reads and writes initramfs archives (cpio, format "newc").
//!
//! Owns what makes them reproducible: entries sorted by name, owned by root, without times, with sequential inode
//! numbers.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};

use anyhow::{bail, ensure};
use cpio::NewcBuilder;

/// Longest name, without its NUL: the kernel refuses what is longer than its `PATH_MAX` of 4096.
const MAX_NAME: usize = 4095;

/// Name of the last entry.
const TRAILER: &str = "TRAILER!!!";

const TYPE: u32 = 0o170_000;
const DIRECTORY: u32 = 0o040_000;
const FILE: u32 = 0o100_000;
const SYMLINK: u32 = 0o120_000;
const CHARACTER: u32 = 0o020_000;

#[derive(Debug, Clone, PartialEq, Eq)]
struct Node {
    mode: u32,
    device: (u32, u32),
    content: Vec<u8>,
}

impl Node {
    fn is_directory(&self) -> bool {
        self.mode & TYPE == DIRECTORY
    }
}

/// An archive in memory.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Archive {
    // Sorted by bytes, so every directory comes before its contents.
    nodes: BTreeMap<String, Node>,
}

impl Archive {
    /// Adds a directory, mode 0755, and those above it, unless they exist.
    pub(crate) fn directory(&mut self, name: &str) -> anyhow::Result<()> {
        check(name)?;
        let ends = name.char_indices().filter(|&(_, c)| c == '/').map(|(at, _)| at).chain([name.len()]);
        for end in ends {
            let part = name.get(..end).unwrap_or(name);
            let new = Node { mode: DIRECTORY | 0o755, device: (0, 0), content: Vec::new() };
            if !self.nodes.entry(part.to_owned()).or_insert(new).is_directory() {
                bail!("`{part}` in the first stage is not a directory, but another file would be below it");
            }
        }
        Ok(())
    }

    /// Adds a regular file and the directories above it; `mode` are its permissions.
    pub(crate) fn file(&mut self, name: &str, mode: u32, content: Vec<u8>) -> anyhow::Result<()> {
        self.add(name, Node { mode: FILE | (mode & 0o7777), device: (0, 0), content })
    }

    /// Adds a symbolic link.
    pub(crate) fn symlink(&mut self, name: &str, target: &str) -> anyhow::Result<()> {
        self.add(name, Node { mode: SYMLINK | 0o777, device: (0, 0), content: target.as_bytes().to_vec() })
    }

    /// Adds a character device.
    pub(crate) fn character_device(
        &mut self,
        name: &str,
        mode: u32,
        device: (u32, u32),
    ) -> anyhow::Result<()> {
        self.add(name, Node { mode: CHARACTER | (mode & 0o7777), device, content: Vec::new() })
    }

    /// Removes the file or link `name`, if it exists.
    pub(crate) fn remove(&mut self, name: &str) {
        self.nodes.remove(name);
    }

    /// Whether the archive contains `name`.
    pub(crate) fn contains(&self, name: &str) -> bool {
        self.nodes.contains_key(name)
    }

    /// Returns the number of entries that are not directories, and the bytes of their contents.
    pub(crate) fn content(&self) -> (usize, u64) {
        self.content_below("")
    }

    /// Returns the number and total size of the non-directory entries whose names begin with `prefix`.
    pub(crate) fn content_below(&self, prefix: &str) -> (usize, u64) {
        let nodes = self.nodes.iter().filter(|(name, node)| name.starts_with(prefix) && !node.is_directory());
        nodes.fold((0, 0), |(files, bytes), (_, node)| (files + 1, bytes + node.content.len() as u64))
    }

    fn add(&mut self, name: &str, node: Node) -> anyhow::Result<()> {
        check(name)?;
        if u32::try_from(node.content.len()).is_err() {
            bail!("`{name}` is too large for an initramfs: 4 GiB is the limit");
        }
        if let Some((parent, _)) = name.rsplit_once('/') {
            self.directory(parent)?;
        }
        ensure!(!self.contains(name), "the first stage would contain `{name}` twice");
        self.nodes.insert(name.to_owned(), node);
        Ok(())
    }

    /// Returns the content of the entry `name`.
    pub(crate) fn get(&self, name: &str) -> Option<&[u8]> {
        self.nodes.get(name).map(|node| node.content.as_slice())
    }

    /// Returns the files and links whose names begin with `prefix`: the rest of the name, and the content.
    pub(crate) fn files_below<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = (&'a str, &'a [u8])> {
        let files = self.nodes.iter().filter(|(_, node)| !node.is_directory());
        files.filter_map(move |(name, node)| Some((name.strip_prefix(prefix)?, node.content.as_slice())))
    }

    /// Returns a copy with the entries whose name `stays`.
    pub(crate) fn filtered(&self, stays: impl Fn(&str) -> bool) -> Self {
        let nodes = self.nodes.iter().filter(|(name, _)| stays(name));
        Self { nodes: nodes.map(|(name, node)| (name.clone(), node.clone())).collect() }
    }

    /// Reads an archive up to its trailer.
    pub(crate) fn read<R: Read>(mut input: R) -> anyhow::Result<Self> {
        let mut archive = Self::default();
        loop {
            let mut reader = cpio::NewcReader::new(input)?;
            let entry = reader.entry().clone();
            if entry.is_trailer() {
                return Ok(archive);
            }
            check(entry.name())?;
            let mut content = Vec::new();
            reader.read_to_end(&mut content)?;
            let node = Node { mode: entry.mode(), device: (entry.rdev_major(), entry.rdev_minor()), content };
            archive.nodes.insert(entry.name().to_owned(), node);
            input = reader.finish()?;
        }
    }

    /// Writes the archive.
    pub(crate) fn write(&self, out: &mut Vec<u8>) -> io::Result<()> {
        out.extend(self.segments(|_| (), usize::MAX)?.concat());
        Ok(())
    }

    /// Writes the archive in segments of whole entries. A segment ends where the `group` of the names changes, or when it has
    /// `enough` bytes. The bytes of a segment depend only on its own entries.
    pub(crate) fn segments<G: PartialEq>(
        &self,
        group: fn(&str) -> G,
        enough: usize,
    ) -> io::Result<Vec<Vec<u8>>> {
        let mut segments = Vec::new();
        let mut out = Vec::new();
        let mut inode = 0;
        let mut last: Option<&str> = None;
        for (name, node) in &self.nodes {
            if last.replace(name).is_some_and(|last| group(last) != group(name)) || out.len() >= enough {
                segments.push(std::mem::take(&mut out));
                // Inode numbers may repeat across segments: they matter only for hard links.
                inode = 0;
            }
            inode += 1;
            let size = u32::try_from(node.content.len()).map_err(io::Error::other)?;
            let entry =
                NewcBuilder::new(name).ino(inode).mode(node.mode).nlink(1 + u32::from(node.is_directory()));
            let entry = entry.rdev_major(node.device.0).rdev_minor(node.device.1);
            let mut entry = entry.write(&mut out, size);
            entry.write_all(&node.content)?;
            entry.finish()?;
        }
        cpio::newc::trailer(&mut out)?;
        segments.push(out);
        Ok(segments)
    }
}

fn check(name: &str) -> anyhow::Result<()> {
    let good = name.len() <= MAX_NAME
        && !name.contains('\0')
        && name != TRAILER
        && name.split('/').all(|part| !matches!(part, "" | "." | ".."));
    ensure!(good, "`{name:.80}` is not a valid name for a file in the first stage");
    Ok(())
}

#[cfg(test)]
#[path = "cpio_tests.rs"]
pub(crate) mod tests;
