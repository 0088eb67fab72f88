//! Collects the files of a third-party ("foreign") image, and joins them into one blob.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use anyhow::{Context, ensure};
use fabric::content::{BlobRef, MAX_BLOB};
use linux::file_head;
use model::foreign::Manifest;
use model::secrets;

use crate::build_store::BuildStore;
use crate::inputs::check_secrets;
use crate::progress::{Progress, Step};

/// Most files of an image. Every node keeps their names in memory.
const MAX_FILES: usize = 10_000;
/// Longest name in bytes.
const MAX_NAME: usize = 255;
/// Most names that an error lists.
const MAX_LISTED: usize = 10;
/// Bytes of a file that are searched for secrets. Programs and archives come from a vendor, and fill whole DVDs.
const SEARCHED: u64 = 1 << 20;
const SEARCHED_OF_TEXT: u64 = 64 << 20;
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
    Bytes(Vec<u8>),
}

/// An iPXE script or a GRUB configuration, which may refer to other files of the image.
pub(super) struct Text {
    /// The name of the file in the image.
    pub(super) name: String,
    pub(super) path: PathBuf,
    pub(super) text: String,
}

/// The files of an image.
#[derive(Default)]
pub(super) struct Files {
    /// By name, each with its size.
    all: BTreeMap<String, (Content, u64)>,
    /// As in [`Manifest::links`].
    links: BTreeMap<String, String>,
    allows_keys: bool,
    /// The iPXE scripts and GRUB configurations among them.
    pub(super) scripts: Vec<Text>,
    /// Warnings about secrets, and all others.
    pub(super) secrets: Vec<String>,
    pub(super) warnings: Vec<String>,
}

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
    /// `allows_keys`: a private key gets only a warning.
    pub(super) fn new(allows_keys: bool) -> Self {
        Self { allows_keys, ..Self::default() }
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &String> {
        self.all.keys()
    }

    /// Returns a manifest with the names of the files, and empty byte ranges.
    pub(super) fn listing(&self) -> Manifest {
        let files = self.names().map(|name| (name.clone(), 0..0)).collect();
        Manifest { files, links: self.links.clone(), ..Manifest::default() }
    }

    /// Says what to do about a missing file.
    pub(super) fn remedy(&self) -> String {
        let more = (self.all.len() > MAX_LISTED).then_some("…");
        let names: Vec<&str> = self.names().take(MAX_LISTED).map(String::as_str).chain(more).collect();
        let known =
            if names.is_empty() { String::new() } else { format!(" (there are: {})", names.join(", ")) };
        format!("add it with --file{known}")
    }

    pub(super) fn add(&mut self, name: &str, path: &Path) -> anyhow::Result<()> {
        self.examine(name, path)?;
        self.insert(name, Content::File(path.to_owned()), fs::metadata(path)?.len())
    }

    /// Adds an initrd that another one follows. A kernel that joins them by itself adds no padding, and then accepts an
    /// uncompressed archive only at a multiple of four bytes.
    pub(super) fn add_padded(&mut self, name: &str, path: &Path) -> anyhow::Result<()> {
        self.examine(name, path)?;
        let size = fs::metadata(path)?.len();
        let padded = size.next_multiple_of(4);
        self.insert(name, Content::Padded(path.to_owned(), padded - size), padded)
    }

    /// Adds `bytes` that were derived from the file at `path`, such as an unpacked kernel.
    pub(super) fn add_bytes(&mut self, name: &str, path: &Path, bytes: Vec<u8>) -> anyhow::Result<()> {
        self.secrets.extend(check_secrets(path, &bytes, self.allows_keys)?);
        let size = bytes.len() as u64;
        self.insert(name, Content::Bytes(bytes), size)
    }

    /// Removes the file `name`, if there is one.
    pub(super) fn remove(&mut self, name: &str) {
        self.all.remove(name);
        self.scripts.retain(|script| script.name != name);
    }

    /// Looks for secrets in a file, and for the names of other files.
    fn examine(&mut self, name: &str, path: &Path) -> anyhow::Result<()> {
        let mut content = head(path, SEARCHED)?;
        let is_text = secrets::is_text(&content);
        if is_text && content.len() as u64 == SEARCHED {
            content = head(path, SEARCHED_OF_TEXT)?;
        }
        self.secrets.extend(check_secrets(path, &content, self.allows_keys)?);
        if !is_text {
            return Ok(());
        }
        let text = String::from_utf8_lossy(&content);
        if text.replace("${url}", "").contains("{url}/") {
            let path = path.display();
            self.warnings.push(format!(
                "`{path}` has {{url}}, which only --cmdline fills in: files are served as they are"
            ));
        }
        if text.starts_with("\u{feff}#!ipxe") {
            let path = path.display();
            self.warnings
                .push(format!("iPXE cannot run `{path}`: save it as UTF-8 without a byte order mark"));
        }
        if text.starts_with("#!ipxe") || name.rsplit('/').next() == Some("grub.cfg") {
            self.scripts.push(Text { name: name.to_owned(), path: path.to_owned(), text: text.into_owned() });
        }
        Ok(())
    }

    /// Adds a file, or all files below a directory.
    pub(super) fn add_tree(&mut self, NamedPath { name, path }: &NamedPath) -> anyhow::Result<()> {
        let before = self.all.len();
        self.walk(name, path, &mut Vec::new())?;
        ensure!(self.all.len() > before, "`{}` has no files", path.display());
        Ok(())
    }

    /// Adds `path` recursively as `name`. Refuses symlinks that lead out of the top directory.
    ///
    /// `above` is the stack of parent directories, top first: the real path of each, and its name in the image.
    fn walk(&mut self, name: &str, path: &Path, above: &mut Vec<(PathBuf, String)>) -> anyhow::Result<()> {
        if !above.is_empty() && path.is_symlink() && !path.exists() {
            self.warnings.push(format!("the link `{}` leads to nothing, and is left out", path.display()));
            return Ok(());
        }
        let real = path.canonicalize().with_context(|| cannot_read(path))?;
        ensure!(
            above.first().is_none_or(|(top, _)| real.starts_with(top)),
            "the link `{}` leads out of its directory, and everybody could read its target: remove it, or copy the file",
            path.display()
        );
        // Checks the resolved path, because a symlink may lead into a version control directory too.
        let inside = above.first().and_then(|(top, _)| real.strip_prefix(top).ok()).unwrap_or(Path::new(""));
        if inside.iter().any(|part| secrets::is_history(&part.to_string_lossy())) {
            self.warnings.push(format!("`{}` belongs to version control, and is left out", path.display()));
            return Ok(());
        }
        if !real.is_dir() {
            return self.add(name, path);
        }
        // ISO images have links to `.`.
        if let Some((_, target)) = above.iter().find(|(directory, _)| *directory == real) {
            ensure!(self.links.len() < MAX_FILES, "an image has at most {MAX_FILES} links");
            self.links.insert(name.to_owned(), target.clone());
            return Ok(());
        }
        above.push((real, name.to_owned()));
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
        let is_plain = !name.contains(|c: char| c == '\\' || c.is_control())
            && name.split('/').all(|component| component != "..");
        ensure!(
            is_plain && (1..=MAX_NAME).contains(&name.len()),
            "`{}` cannot be the name of a file: use 1 to {MAX_NAME} bytes, without `..`, backslashes and control characters",
            name.escape_debug()
        );
        ensure!(
            self.all.len() < MAX_FILES,
            "an image has at most {MAX_FILES} files: name only those that it needs"
        );
        let is_new = self.all.insert(name.to_owned(), (content, size)).is_none();
        ensure!(is_new, "two files have the name `{name}`: give one another name with --file NAME=PATH");
        Ok(())
    }

    /// Copies all files into one blob. Returns the blob, and the byte range of each file.
    pub(super) fn pack(
        self,
        place: &BuildStore,
        progress: &dyn Progress,
    ) -> anyhow::Result<(BlobRef, BTreeMap<String, Range<u64>>)> {
        let total = self.all.values().fold(0, |sum, (_, size)| size.saturating_add(sum));
        ensure!(total <= MAX_BLOB, "the files have {total} bytes, and an image has at most {MAX_BLOB}");
        let path = place.directory()?.join("files");
        let mut out = File::create(&path)?;
        let mut ranges = BTreeMap::new();
        let mut end = 0;
        // Each byte is copied, and then hashed.
        progress.begin(Step::Store, Some(2 * total));
        for (name, (content, size)) in self.all {
            let copied = match content {
                Content::File(path) => {
                    File::open(path).and_then(|file| copy(file.take(size + 1), &mut out, progress))
                }
                Content::Padded(path, zeros) => File::open(path).and_then(|file| {
                    copy(file.take(size + 1).chain(io::repeat(0).take(zeros)), &mut out, progress)
                }),
                Content::Bytes(bytes) => copy(bytes.as_slice(), &mut out, progress),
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
