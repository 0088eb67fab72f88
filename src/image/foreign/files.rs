//! Collects the files of a foreign image, and joins them into one blob.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use anyhow::{Context, ensure};
use fabric::content::{BlobRef, MAX_BLOB};
use linux::file_head;

use crate::build_store::BuildStore;
use crate::inputs::refuse_precious;
use crate::progress::{Progress, Step};

/// Most files of an image. Every node keeps their names in memory.
const MAX_FILES: usize = 10_000;
/// Longest name in bytes.
const MAX_NAME: usize = 255;
/// Most names that an error lists.
const MAX_LISTED: usize = 10;
/// Bytes that tell whether a file is a key.
const HEAD: u64 = 256;
/// Bytes that are copied between two reports of progress.
const PIECE: u64 = 8 << 20;

/// A file or a directory that an operator names as `PATH` or `NAME=PATH`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NamedPath {
    name: String,
    path: PathBuf,
}

impl FromStr for NamedPath {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        let own_name = Path::new(text).file_name().and_then(|name| name.to_str()).unwrap_or_default();
        let (name, path) =
            text.split_once('=').filter(|_| !Path::new(text).exists()).unwrap_or((own_name, text));
        ensure!(!path.is_empty(), "expected PATH or NAME=PATH");
        let parts: Vec<&str> = name.split('/').filter(|part| !matches!(*part, "" | ".")).collect();
        Ok(Self { name: parts.join("/"), path: path.into() })
    }
}

enum Content {
    File(PathBuf),
    /// A file, and the number of zeros that follow it.
    Padded(PathBuf, u64),
    Text(String),
}

/// The files by name, each with its size.
#[derive(Default)]
pub(super) struct Files(BTreeMap<String, (Content, u64)>);

/// Returns the first `bytes` of a regular file.
pub(super) fn head(path: &Path, bytes: u64) -> anyhow::Result<Vec<u8>> {
    let metadata = fs::metadata(path).with_context(|| cannot_read(path))?;
    ensure!(metadata.is_file(), "`{}` is not a regular file", path.display());
    file_head::read(path, bytes).with_context(|| cannot_read(path))
}

fn cannot_read(path: &Path) -> String {
    format!("cannot read `{}`", path.display())
}

impl Files {
    pub(super) fn names(&self) -> impl Iterator<Item = &String> + Clone {
        self.0.keys()
    }

    /// Says what to do about a missing file.
    pub(super) fn remedy(&self) -> String {
        let more = (self.0.len() > MAX_LISTED).then_some("…");
        let names: Vec<&str> = self.names().take(MAX_LISTED).map(String::as_str).chain(more).collect();
        let known =
            if names.is_empty() { String::new() } else { format!(" (there are: {})", names.join(", ")) };
        format!("add it with --file{known}")
    }

    pub(super) fn add(&mut self, name: &str, path: &Path) -> anyhow::Result<()> {
        refuse_precious(path, &head(path, HEAD)?)?;
        self.insert(name, Content::File(path.to_owned()), fs::metadata(path)?.len())
    }

    /// Adds an initrd that another one follows. A kernel that joins them by itself adds no padding, and then accepts an
    /// uncompressed archive only at a multiple of four bytes.
    pub(super) fn add_padded(&mut self, name: &str, path: &Path) -> anyhow::Result<()> {
        refuse_precious(path, &head(path, HEAD)?)?;
        let size = fs::metadata(path)?.len();
        let padded = size.next_multiple_of(4);
        self.insert(name, Content::Padded(path.to_owned(), padded - size), padded)
    }

    pub(super) fn add_text(&mut self, name: &str, text: String) -> anyhow::Result<()> {
        let size = text.len() as u64;
        // The directory of its files may have the script too.
        self.0.remove(name);
        self.insert(name, Content::Text(text), size)
    }

    /// Adds a file, or all files below a directory.
    pub(super) fn add_tree(&mut self, NamedPath { name, path }: &NamedPath) -> anyhow::Result<()> {
        let before = self.0.len();
        self.walk(name, path, &mut Vec::new())?;
        ensure!(self.0.len() > before, "`{}` has no files", path.display());
        Ok(())
    }

    /// Follows links within the first of the directories `above`. ISO images have links to `.`, which are left out.
    fn walk(&mut self, name: &str, path: &Path, above: &mut Vec<PathBuf>) -> anyhow::Result<()> {
        let real = path.canonicalize().with_context(|| cannot_read(path))?;
        ensure!(
            above.first().is_none_or(|top| real.starts_with(top)),
            "the link `{}` leads out of its directory, and everybody could read its target: remove it, or copy the file",
            path.display()
        );
        if !real.is_dir() {
            return self.add(name, path);
        } else if above.contains(&real) {
            return Ok(());
        }
        above.push(real);
        for entry in fs::read_dir(path).with_context(|| cannot_read(path))? {
            let entry = entry.with_context(|| cannot_read(path))?;
            let own = entry.file_name().into_string().ok();
            let own = own.with_context(|| {
                format!("the name of `{}` is not UTF-8: rename it", entry.path().display())
            })?;
            self.walk(format!("{name}/{own}").trim_start_matches('/'), &entry.path(), above)?;
        }
        above.pop();
        Ok(())
    }

    fn insert(&mut self, name: &str, content: Content, size: u64) -> anyhow::Result<()> {
        let is_plain =
            !name.contains(|c: char| c == '\\' || c.is_control()) && name.split('/').all(|it| it != "..");
        ensure!(
            is_plain && (1..=MAX_NAME).contains(&name.len()),
            "`{}` cannot be the name of a file: use 1 to {MAX_NAME} bytes, without `..`, backslashes and control characters",
            name.escape_debug()
        );
        ensure!(
            self.0.len() < MAX_FILES,
            "an image has at most {MAX_FILES} files: name only those that it needs"
        );
        let is_new = self.0.insert(name.to_owned(), (content, size)).is_none();
        ensure!(is_new, "two files have the name `{name}`: give one another name with --file NAME=PATH");
        Ok(())
    }

    /// Copies all files into one blob. Returns it with the place of each file.
    pub(super) fn pack(
        self,
        place: &BuildStore,
        progress: &dyn Progress,
    ) -> anyhow::Result<(BlobRef, BTreeMap<String, Range<u64>>)> {
        let total = self.0.values().fold(0, |sum, (_, size)| size.saturating_add(sum));
        ensure!(total <= MAX_BLOB, "the files have {total} bytes, and an image has at most {MAX_BLOB}");
        let path = place.directory()?.join("files");
        let (mut out, mut ranges, mut end) = (File::create(&path)?, BTreeMap::new(), 0);
        // Each byte is copied, and then hashed.
        progress.begin(Step::Store, Some(2 * total));
        for (name, (content, size)) in self.0 {
            let copied = match content {
                Content::File(path) => {
                    File::open(path).and_then(|file| copy(file.take(size + 1), &mut out, progress))
                }
                Content::Padded(path, zeros) => File::open(path).and_then(|file| {
                    copy(file.take(size + 1).chain(io::repeat(0).take(zeros)), &mut out, progress)
                }),
                Content::Text(text) => copy(text.as_bytes(), &mut out, progress),
            };
            let copied =
                copied.with_context(|| format!("cannot copy `{name}` to {}", place.target.display()))?;
            ensure!(copied == size, "`{name}` changed while it was read: try again");
            ranges.insert(name, end..end + size);
            end += size;
        }
        let blob = place.adopt(&path, progress)?;
        progress.end();
        Ok((blob, ranges))
    }
}

fn copy(mut from: impl Read, to: &mut File, progress: &dyn Progress) -> io::Result<u64> {
    let mut total = 0;
    while let copied @ 1.. = io::copy(&mut from.by_ref().take(PIECE), to)? {
        progress.advance(copied);
        total += copied;
    }
    Ok(total)
}
