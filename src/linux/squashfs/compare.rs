//! Compares the files of two complete squashfs, however they were packed.

use std::collections::{BTreeSet, HashMap};
use std::io;
use std::path::{Path, PathBuf};

use super::excerpt::Excerpt;
use super::tree::{Node, Part, Piece};

/// Returns the first file below the directory `path` that only one squashfs has, or whose content differs.
///
/// Follows links to files. Ignores owners, modes and times.
///
/// # Errors
/// If reading fails.
pub fn first_difference(one: &Excerpt, other: &Excerpt, path: &str) -> io::Result<Option<PathBuf>> {
    let names: BTreeSet<&Path> = one.names_below(path).chain(other.names_below(path)).collect();
    let one = Files::of(one);
    let other = Files::of(other);
    for path in names.into_iter().map(|name| Path::new(path).join(name)) {
        if one.content(&path)? != other.content(&path)? {
            return Ok(Some(path));
        }
    }
    Ok(None)
}

/// A squashfs, and for each entry index the blocks (`Piece`) and the ranges in them (`Part`) that hold the file's content.
struct Files<'a>(&'a Excerpt, HashMap<usize, Vec<(&'a Piece, &'a Part)>>);

impl<'a> Files<'a> {
    fn of(squashfs: &'a Excerpt) -> Self {
        let mut parts: HashMap<_, Vec<_>> = HashMap::new();
        for piece in &squashfs.tree.pieces {
            piece.parts.iter().for_each(|part| parts.entry(part.entry).or_default().push((piece, part)));
        }
        parts.values_mut().for_each(|parts| parts.sort_by_key(|(_, part)| part.at));
        Self(squashfs, parts)
    }

    /// Returns the hash of the regular file that `path` leads to.
    fn content(&self, path: &Path) -> io::Result<Option<blake3::Hash>> {
        let Some((index, &Node::File { size, .. })) = self.0.node(path) else { return Ok(None) };
        let mut hasher = blake3::Hasher::new();
        let fill_hole = |hasher: &mut blake3::Hasher, end: u64| {
            io::copy(&mut io::Read::take(io::repeat(0), end.saturating_sub(hasher.count())), hasher)
        };
        for (piece, part) in self.1.get(&index).into_iter().flatten() {
            fill_hole(&mut hasher, part.at)?;
            hasher.update(part.bytes_in(&self.0.read(piece)?)?);
        }
        fill_hole(&mut hasher, size)?;
        Ok(Some(hasher.finalize()))
    }
}
