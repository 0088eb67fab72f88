//! Writes the tables of inodes and directories (linux/fs/squashfs/squashfs_fs.h).
//!
//! A directory's entries refer to inodes, and its own inode refers to its entries. So the deepest directories are
//! written first.

use super::PackError;
use super::content::Extent;
use super::names::{Body, Children, Names, Node, TOP};
use super::table::{Record, Table};
use crate::squashfs::inode::NOTHING;
use crate::squashfs::metadata::Reference;
use crate::squashfs::tree::DOTS;

/// Added to the number of a kind to get that of its extended inode, which has room for attributes and large numbers.
const EXTENDED: u16 = 7;
/// Most entries behind one header of a directory (`SQUASHFS_DIR_COUNT`).
const MAX_RUN: usize = 256;

/// The two tables as they are stored.
pub(super) struct Encoded {
    pub(super) inodes: Vec<u8>,
    pub(super) directories: Vec<u8>,
    /// The inode of the top directory.
    pub(super) root: Reference,
    /// Number of inodes.
    pub(super) count: u32,
}

/// Encodes all `names`, whose regular files have the contents `files`.
pub(super) fn encode(names: &Names, files: &[Extent], level: i32) -> Result<Encoded, PackError> {
    let nodes = names.nodes.as_slice();
    let count = narrow(nodes.len() as u64)?;
    let mut writer = Writer {
        nodes,
        files,
        numbers: vec![0; nodes.len()],
        places: vec![None; nodes.len()],
        inodes: Table::new(level)?,
        directories: Table::new(level)?,
    };
    let mut root = writer.inodes.position();
    for directory in writer.number(count).iter().rev() {
        root = writer.directory(directory)?;
    }
    let inodes = writer.inodes.finish()?.bytes;
    let directories = writer.directories.finish()?.bytes;
    Ok(Encoded { inodes, directories, root, count })
}

/// A directory to write.
struct Directory<'a> {
    index: usize,
    children: &'a Children,
    /// The inode number of the directory above it.
    parent: u32,
}

/// A name in a directory.
struct Name<'a> {
    name: &'a [u8],
    kind: u16,
    number: u32,
    place: Reference,
}

/// The entries of a directory, once they are written.
struct Listing {
    start: Reference,
    length: u32,
    /// The directory index: the first header in each further block, so that the kernel need not read all blocks to find a name.
    index: Record,
    /// The number of entries in `index`.
    indexed: u16,
}

struct Writer<'a> {
    nodes: &'a [Node],
    files: &'a [Extent],
    /// The inode number of each node, from 1.
    numbers: Vec<u32>,
    /// The inode of each node that is written.
    places: Vec<Option<Reference>>,
    inodes: Table,
    directories: Table,
}

impl<'a> Writer<'a> {
    /// Numbers all `count` nodes, those of one directory in a row. Returns the directories, parents first.
    fn number(&mut self, count: u32) -> Vec<Directory<'a>> {
        let mut directories = Vec::new();
        let mut last = 1;
        self.numbers[TOP] = last;
        // The top has no parent; `mksquashfs` also writes the first unused number.
        let mut waiting = vec![(TOP, count.saturating_add(1))];
        while let Some((index, parent)) = waiting.pop() {
            let Some(children) = self.nodes[index].children() else { continue };
            for &child in children.values() {
                if self.numbers[child] == 0 {
                    last += 1;
                    self.numbers[child] = last;
                    waiting.push((child, self.numbers[index]));
                }
            }
            directories.push(Directory { index, children, parent });
        }
        directories
    }

    /// Writes a directory whose subdirectories are written, and returns the place of its inode.
    fn directory(&mut self, directory: &Directory<'a>) -> Result<Reference, PackError> {
        let mut names = Vec::new();
        let mut links = 2;
        for (name, &child) in directory.children {
            let node = &self.nodes[child];
            links += u32::from(node.children().is_some());
            let place = match self.places[child] {
                Some(place) => place,
                None => self.file(child)?,
            };
            names.push(Name { name, kind: kind(node), number: self.numbers[child], place });
        }
        let listing = self.listing(&names)?;
        let block = narrow(listing.start.block)?;
        let offset = listing.start.offset;
        let length = listing.length + DOTS;
        let attributes = self.nodes[directory.index].attributes;
        let rest = Record::default();
        match u16::try_from(length) {
            Ok(length) if attributes == NOTHING && listing.indexed == 0 => {
                let rest = rest.u32(block).u32(links).u16(length).u16(offset).u32(directory.parent);
                self.inode(directory.index, false, rest)
            }
            _ => {
                let rest = rest.u32(links).u32(length).u32(block).u32(directory.parent);
                let rest = rest.u16(listing.indexed).u16(offset).u32(attributes);
                self.inode(directory.index, true, rest.bytes(&listing.index.into_bytes()))
            }
        }
    }

    /// Writes the entries of a directory, in runs that each have a header.
    fn listing(&mut self, mut names: &[Name<'_>]) -> Result<Listing, PackError> {
        let start = self.directories.position();
        let mut listing = Listing { start, length: 0, index: Record::default(), indexed: 0 };
        let mut last_block = start.block;
        while let Some(first) = names.first() {
            let block = self.directories.position().block;
            if block != last_block && listing.indexed < u16::MAX {
                let entry = listing.index.u32(listing.length).u32(narrow(block)?);
                listing.index = entry.u32(first.name.len() as u32 - 1).bytes(first.name);
                listing.indexed += 1;
                last_block = block;
            }
            let (run, count) = run(first, names)?;
            self.directories.append(&run)?;
            listing.length = narrow(u64::from(listing.length) + run.len() as u64)?;
            names = &names[count..];
        }
        Ok(listing)
    }

    /// Writes the inode of a file that is not a directory.
    fn file(&mut self, index: usize) -> Result<Reference, PackError> {
        let node = &self.nodes[index];
        let mut rest = Record::default().u32(node.links);
        match &node.body {
            Body::File(content) => return self.regular_file(index, &self.files[*content]),
            Body::Symlink(target) => rest = rest.u32(target.len() as u32).bytes(target),
            Body::Block(device) | Body::Character(device) => rest = rest.u32(*device),
            Body::Fifo | Body::Directory(_) => {}
        }
        if node.attributes == NOTHING {
            return self.inode(index, false, rest);
        }
        self.inode(index, true, rest.u32(node.attributes))
    }

    fn regular_file(&mut self, index: usize, content: &Extent) -> Result<Reference, PackError> {
        let node = &self.nodes[index];
        let is_large = content.start.max(content.size) > u32::MAX.into();
        let is_extended = is_large || node.links > 1 || content.holes > 0 || node.attributes != NOTHING;
        let mut rest = Record::default();
        if is_extended {
            // Never report the whole file as a hole: some archivers assume that a file without disk blocks has inline data.
            let holes = content.holes.min(content.size.saturating_sub(1));
            rest = rest.u64(content.start).u64(content.size).u64(holes).u32(node.links);
            rest = rest.u32(NOTHING).u32(0).u32(node.attributes);
        } else {
            rest = rest.u32(content.start as u32).u32(NOTHING).u32(0).u32(content.size as u32);
        }
        for &block in &content.blocks {
            rest = rest.u32(block);
        }
        self.inode(index, is_extended, rest)
    }

    /// Writes what all inodes begin with, and the `rest`.
    fn inode(&mut self, index: usize, is_extended: bool, rest: Record) -> Result<Reference, PackError> {
        let node = &self.nodes[index];
        let kind = if is_extended { kind(node) + EXTENDED } else { kind(node) };
        let head = Record::default().u16(kind).u16(node.mode).u16(node.owner).u16(node.group);
        let head = head.u32(node.modified).u32(self.numbers[index]);
        let place = self.inodes.position();
        self.inodes.append(&head.into_bytes())?;
        self.inodes.append(&rest.into_bytes())?;
        self.places[index] = Some(place);
        Ok(place)
    }
}

/// Encodes as many of `names` as fit behind one header, and returns their number too. `first` is the first of them.
///
/// Their inodes must begin in one block, and have numbers near that of the first.
fn run(first: &Name<'_>, names: &[Name<'_>]) -> Result<(Vec<u8>, usize), PackError> {
    let mut entries = Record::default();
    let mut count = 0;
    for name in names.iter().take(MAX_RUN) {
        let Ok(distance) = i16::try_from(i64::from(name.number) - i64::from(first.number)) else { break };
        if name.place.block != first.place.block {
            break;
        }
        entries = entries.u16(name.place.offset).u16(distance.cast_unsigned()).u16(name.kind);
        entries = entries.u16(name.name.len() as u16 - 1).bytes(name.name);
        count += 1;
    }
    let header = Record::default().u32(count - 1).u32(narrow(first.place.block)?).u32(first.number);
    Ok((header.bytes(&entries.into_bytes()).into_bytes(), count as usize))
}

/// Returns the number of a node's kind.
fn kind(node: &Node) -> u16 {
    match node.body {
        Body::Directory(_) => 1,
        Body::File(_) => 2,
        Body::Symlink(_) => 3,
        Body::Block(_) => 4,
        Body::Character(_) => 5,
        Body::Fifo => 6,
    }
}

/// Converts a count or an offset in a table.
fn narrow(number: u64) -> Result<u32, PackError> {
    u32::try_from(number).map_err(|_| PackError::TooManyFiles)
}
