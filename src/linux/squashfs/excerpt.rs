//! Copies a few files of a squashfs into a directory, without privileges.
//!
//! The copies belong to the caller, have no setuid bits, and include no devices. Nothing is written through a link.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::unix::fs::{FileExt, OpenOptionsExt, symlink};
use std::path::{Component, Path, PathBuf};

use super::tree::{Entry, Node, Piece, Tree};
use super::{HAS_OPTIONS, Source, SquashfsError, Superblock};

/// Largest file whose content is copied, in bytes. Larger ones are programs or data, and are left empty.
const MAX_CONTENT: u64 = 256 << 10;
/// Maximum number of links in a path (path_resolution(7)).
const MAX_LINKS: usize = 40;
/// Offset of the flags in the superblock.
const FLAGS: u64 = 24;

/// A complete squashfs, and the directory that gets some of its files.
pub struct Excerpt {
    file: File,
    pub(super) tree: Tree,
    /// All names. A directory has no index in [`Tree::entries`].
    names: BTreeMap<PathBuf, Option<usize>>,
    directory: PathBuf,
    copied: HashSet<PathBuf>,
}

impl Source for File {
    fn holds(&self, _: Range<u64>) -> bool {
        true
    }

    fn read(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.read_exact_at(buffer, offset)
    }

    fn wait(&self) -> io::Result<()> {
        Err(io::ErrorKind::UnexpectedEof.into())
    }
}

impl Excerpt {
    /// Reads the names in `squashfs`. Files will be copied into the empty `directory`.
    ///
    /// # Errors
    /// [`SquashfsError`].
    pub fn open(squashfs: &Path, directory: &Path) -> Result<Self, SquashfsError> {
        let file = File::open(squashfs)?;
        let tree = Tree::of_file(&file)?;
        let directories = tree.directories.iter().map(|entry| (entry.path.clone(), None));
        let entries = tree.entries.iter().enumerate().map(|(index, entry)| (entry.path.clone(), Some(index)));
        let links = tree.links.iter().map(|(path, index)| (path.clone(), Some(*index)));
        let names = directories.chain(entries).chain(links).collect();
        Ok(Self { file, tree, names, directory: directory.to_owned(), copied: HashSet::new() })
    }

    /// Whether the squashfs has a file at `path`, following links.
    pub fn has(&self, path: &str) -> bool {
        self.resolve(Path::new(path), &mut Vec::new()).is_some()
    }

    /// Whether the squashfs has a directory at `path`, following links.
    pub fn is_directory(&self, path: &str) -> bool {
        self.resolve(Path::new(path), &mut Vec::new()).is_some_and(|found| self.entry(&found).is_none())
    }

    /// Whether two paths lead to one file, by hard or symbolic links.
    pub fn is_same_file(&self, one: &str, other: &str) -> bool {
        let index = |path: &str| *self.names.get(&self.resolve(Path::new(path), &mut Vec::new())?)?;
        index(one).is_some_and(|one| index(other) == Some(one))
    }

    /// Returns the names below the directory `path`, relative to it. Leaves out directories, and links that stay inside.
    pub fn files_below(&self, path: &str) -> Vec<&Path> {
        let Some(top) = self.resolve(Path::new(path), &mut Vec::new()) else { return Vec::new() };
        let below = self.names.range(top.clone()..).skip(1).take_while(|(name, _)| name.starts_with(&top));
        let is_content = |name: &&PathBuf| match self.entry(name) {
            Some(Entry { node: Node::Symlink(_), .. }) => {
                self.resolve(name, &mut Vec::new()).is_some_and(|target| !target.starts_with(&top))
            }
            entry => entry.is_some(),
        };
        below
            .map(|(name, _)| name)
            .filter(is_content)
            .filter_map(|name| name.strip_prefix(&top).ok())
            .collect()
    }

    /// Returns the uid and gid of the directory `path`, and of all that is in it.
    pub fn owners_in(&self, path: &str) -> BTreeSet<(u32, u32)> {
        let Some(top) = self.resolve(Path::new(path), &mut Vec::new()) else { return BTreeSet::new() };
        let all = self.tree.directories.iter().chain(&self.tree.entries);
        all.filter(|entry| entry.path.starts_with(&top)).map(|entry| (entry.owner, entry.group)).collect()
    }

    /// Whether any file has extended attributes.
    pub fn has_attributes(&self) -> bool {
        self.tree.entries.iter().chain(&self.tree.directories).any(|entry| !entry.attributes.is_empty())
    }

    /// Returns where the content of each file begins in the squashfs, by all its names. These have no leading `/`.
    pub fn offsets(&self) -> HashMap<&Path, u64> {
        let mut starts = HashMap::new();
        for piece in &self.tree.pieces {
            for part in &piece.parts {
                starts.entry(part.entry).or_insert(piece.start);
            }
        }
        self.names
            .iter()
            .filter_map(|(name, index)| Some((name.as_path(), *starts.get(&(*index)?)?)))
            .collect()
    }

    /// Returns the zstd level of the squashfs; `None` for the default of `mksquashfs`.
    ///
    /// # Errors
    /// If reading fails.
    pub fn level(&self) -> io::Result<Option<u32>> {
        let mut flags = [0; 2];
        let mut level = [0; 4];
        self.file.read_exact_at(&mut flags, FLAGS)?;
        // The options have two bytes of length, then the level.
        self.file.read_exact_at(&mut level, Superblock::RANGE.end + 2)?;
        Ok((u16::from_le_bytes(flags) & HAS_OPTIONS != 0).then_some(u32::from_le_bytes(level)))
    }

    /// Copies what is at `path` as an empty file or directory, if it exists.
    ///
    /// # Errors
    /// If writing fails.
    pub fn add_name(&mut self, path: &str) -> io::Result<()> {
        let mut way = Vec::new();
        if self.resolve(Path::new(path), &mut way).is_some() {
            way.iter().try_for_each(|name| self.create(name))?;
        }
        Ok(())
    }

    /// Copies what is at `path` with all below it, and the files that links in it lead to.
    ///
    /// # Errors
    /// If reading or writing fails.
    pub fn add(&mut self, path: &str, with_content: bool) -> io::Result<()> {
        self.add_up_to(path, with_content.then_some(MAX_CONTENT))
    }

    /// Like [`Self::add`], with the content of the files that have at most `most` bytes.
    ///
    /// # Errors
    /// If reading or writing fails.
    pub fn add_up_to(&mut self, path: &str, most: Option<u64>) -> io::Result<()> {
        let mut all = Vec::new();
        let Some(top) = self.resolve(Path::new(path), &mut all) else { return Ok(()) };
        let below = self.names.range(top.clone()..).map(|(name, _)| name);
        for name in below.take_while(|name| name.starts_with(&top)) {
            all.push(name.clone());
            if matches!(self.entry(name), Some(Entry { node: Node::Symlink(_), .. })) {
                self.resolve(name, &mut all);
            }
        }
        let mut wanted: BTreeMap<usize, BTreeSet<PathBuf>> = BTreeMap::new();
        for name in all {
            self.create(&name)?;
            if let (Some(Some(index)), Some(Entry { node: Node::File { size, .. }, .. })) =
                (self.names.get(&name), self.entry(&name))
                && Some(*size) <= most
            {
                wanted.entry(*index).or_default().insert(self.directory.join(name));
            }
        }
        self.fill(&wanted)
    }

    /// Returns all names below the directory `path`, relative to it.
    pub(super) fn names_below(&self, path: &str) -> impl Iterator<Item = &Path> {
        self.resolve(Path::new(path), &mut Vec::new()).into_iter().flat_map(|top| {
            self.names.range(top.clone()..).skip(1).map_while(move |(name, _)| name.strip_prefix(&top).ok())
        })
    }

    /// Returns the file that `path` leads to, and its index. Returns `None` for a directory.
    pub(super) fn node(&self, path: &Path) -> Option<(usize, &Node)> {
        let index = (*self.names.get(&self.resolve(path, &mut Vec::new())?)?)?;
        Some((index, &self.tree.entries.get(index)?.node))
    }

    /// Reads and decompresses one block of content.
    pub(super) fn read(&self, piece: &Piece) -> io::Result<Vec<u8>> {
        let mut content = vec![0; piece.length as usize];
        self.file.read_exact_at(&mut content, piece.start)?;
        if piece.packed {
            zstd::bulk::decompress(&content, self.tree.block_size as usize)
        } else {
            Ok(content)
        }
    }

    fn entry(&self, name: &Path) -> Option<&Entry> {
        self.tree.entries.get((*self.names.get(name)?)?)
    }

    /// Resolves the symbolic links in `path`. Appends each name that it visits to `way`, parents first.
    fn resolve(&self, path: &Path, way: &mut Vec<PathBuf>) -> Option<PathBuf> {
        let mut waiting: Vec<Component<'_>> = path.components().rev().collect();
        let mut found = PathBuf::new();
        let mut links = 0;
        while let Some(part) = waiting.pop() {
            match part {
                Component::RootDir => found.clear(),
                Component::ParentDir => {
                    found.pop();
                }
                Component::CurDir | Component::Prefix(_) => {}
                Component::Normal(name) => {
                    found.push(name);
                    self.names.get(&found).filter(|_| links <= MAX_LINKS)?;
                    way.push(found.clone());
                    if let Some(Entry { node: Node::Symlink(target), .. }) = self.entry(&found) {
                        waiting.extend(target.components().rev());
                        found.pop();
                        links += 1;
                    }
                }
            }
        }
        Some(found)
    }

    /// Creates an empty copy of `name`, unless there is one.
    fn create(&mut self, name: &Path) -> io::Result<()> {
        if !self.copied.insert(name.to_owned()) {
            return Ok(());
        }
        // A damaged squashfs may have a name both as a link and as a directory.
        if name.ancestors().skip(1).any(|above| self.entry(above).is_some()) {
            return Err(io::Error::other(SquashfsError::Damaged("a name occurs twice")));
        }
        let path = self.directory.join(name);
        match self.entry(name) {
            None => fs::create_dir(path),
            Some(Entry { node: Node::Symlink(target), .. }) => symlink(target, path),
            Some(entry) => {
                let mode = u32::from(entry.mode) & 0o755 | 0o600;
                File::options().write(true).create_new(true).mode(mode).open(path).map(drop)
            }
        }
    }

    /// Writes the content of entries to their copies.
    fn fill(&self, wanted: &BTreeMap<usize, BTreeSet<PathBuf>>) -> io::Result<()> {
        let pieces = self.tree.pieces.iter();
        for piece in pieces.filter(|piece| piece.parts.iter().any(|part| wanted.contains_key(&part.entry))) {
            let content = self.read(piece)?;
            for part in &piece.parts {
                for path in wanted.get(&part.entry).into_iter().flatten() {
                    File::options()
                        .write(true)
                        .open(path)?
                        .write_all_at(part.bytes_in(&content)?, part.at)?;
                }
            }
        }
        Ok(())
    }
}
