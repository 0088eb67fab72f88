//! The files of a configuration on an operator's disk: one TOML file, or a folder with everything.
//!
//! Reading turns what people save into what is signed: clean text, the usual spelling of MAC addresses, and plain
//! file names. Lines keep their numbers. So nodes of any version get only the clean form.
//!
//! A *text* is a TOML file of the configuration. A file's *given* name is its name on the disk, and the *top* is the folder.

mod fields;
mod used;

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use fabric::trust::{ConfigurationFiles, Encrypted, MAX_CONFIGURATION, encode_configuration};
use linux::mac::Mac;

use super::text::is_text;
use super::{Problem, Problems, saved, stored};
use fields::{Field, Kind};

/// Maximum directory depth.
const MAX_DEPTH: usize = 8;
/// Maximum number of files in a signed configuration.
const MAX_FILES: usize = 1024;
/// Maximum number of directory entries to look at. Links can make a small directory endless.
const MAX_ENTRIES: usize = 16 * MAX_FILES;

/// A configuration that was read from a disk.
#[derive(Debug, Clone)]
pub struct Folder {
    /// The files as they are signed.
    pub files: ConfigurationFiles,
    /// Maps the signed name of each file to its name on the disk.
    given: BTreeMap<String, String>,
    /// The files on the disk that are named almost like TOML files, and that no field names.
    misnamed: Vec<String>,
}

/// A function that returns the content of a secret by its name, for secrets that are not on the disk.
pub type SecretSource<'a> = &'a dyn Fn(&str) -> anyhow::Result<Vec<u8>>;

/// Where the files of the fields `secret` and `encrypted` come from.
#[derive(Clone, Copy)]
enum Secrets<'a> {
    OnDisk,
    From(SecretSource<'a>),
    /// From the disk, and from this source if they are not there.
    OrFrom(SecretSource<'a>),
    /// Each secret is replaced by a placeholder text.
    StandIns,
}

/// Returns a text in place of the secret `name`. It is long enough for a key of munge.
fn stand_in(name: &str) -> Vec<u8> {
    format!("This text stands in for the secret {name}.\n").into_bytes()
}

/// Returns the files of [`Folder::read`].
pub fn read(path: &Path) -> anyhow::Result<ConfigurationFiles> {
    Ok(Folder::read(path)?.files)
}

impl Folder {
    /// Reads a TOML file, or those of a folder except hidden ones and backups. Adds the files that they use.
    ///
    /// # Errors
    /// If the files cannot be read or cannot be signed.
    pub fn read(path: &Path) -> anyhow::Result<Self> {
        Self::read_with(path, None)
    }

    /// As [`Self::read`]. With `secrets`, all files of the fields `secret` and `encrypted` come from there.
    ///
    /// # Errors
    /// As for [`Self::read`], and if such a file is also on the disk.
    pub fn read_with(path: &Path, secrets: Option<SecretSource<'_>>) -> anyhow::Result<Self> {
        Self::read_from(path, secrets.map_or(Secrets::OnDisk, Secrets::From))
    }

    /// As [`Self::read`]. A file of the fields `secret` and `encrypted` that is not on the disk comes from `secrets`.
    ///
    /// # Errors
    /// As for [`Self::read`].
    pub fn read_or_fetch(path: &Path, secrets: SecretSource<'_>) -> anyhow::Result<Self> {
        Self::read_from(path, Secrets::OrFrom(secrets))
    }

    /// As [`Self::read`], with a stand-in for each file of the fields `secret` and `encrypted`, on the disk or not.
    ///
    /// # Errors
    /// As for [`Self::read`].
    pub fn read_with_stand_ins(path: &Path) -> anyhow::Result<Self> {
        Self::read_from(path, Secrets::StandIns)
    }

    fn read_from(path: &Path, secrets: Secrets<'_>) -> anyhow::Result<Self> {
        let found = fs::metadata(path).with_context(|| format!("cannot read {}", path.display()))?;
        let top = if found.is_dir() { path } else { path.parent().unwrap_or(path) };
        let mut reader = Reader {
            top: top.to_owned(),
            files: BTreeMap::new(),
            listed: BTreeSet::new(),
            named: BTreeSet::new(),
            entries: 0,
            size: 0,
        };
        let texts: Vec<String> = if found.is_dir() {
            reader.add_directory("", 0)?;
            // A directory that an older bootfabric exported may have generated TOML. Restore the files that the operator wrote.
            reader.files = stored::as_written(&reader.files).into_owned();
            reader.files.keys().filter(|name| is_text(name)).cloned().collect()
        } else {
            // A single file is read as TOML regardless of its name.
            let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
            reader.add(name.clone(), path)?;
            vec![name]
        };
        ensure!(
            !texts.is_empty(),
            "{} has no file that ends in .toml: write one, like cluster.toml",
            path.display()
        );
        let folder = reader.finish(&texts, secrets)?;
        encode_configuration(&folder.files)
            .with_context(|| format!("{} cannot be signed", path.display()))?;
        Ok(folder)
    }

    /// Reads the files at `path` for a proposal, without the files that the fields `secret` and `encrypted` name.
    ///
    /// # Errors
    /// As for [`Self::read`], and if such a file is on the disk.
    pub fn read_without_secrets(path: &Path) -> anyhow::Result<ConfigurationFiles> {
        let mut files = Self::read_with(path, Some(&|_| Ok(Vec::new())))?.files;
        for name in secret_names(&files) {
            files.remove(&name);
        }
        Ok(files)
    }

    /// Completes the `files` of a proposal with their secrets.
    ///
    /// # Errors
    /// If a secret is not available, or the files are not as [`Self::read_without_secrets`] returns them.
    pub fn of_proposal(mut files: ConfigurationFiles, secrets: SecretSource<'_>) -> anyhow::Result<Self> {
        // Nodes would read such a file in place of the TOML files that the approver reviews.
        if let Some(name) = files.keys().find(|name| stored::is_generated(name)) {
            bail!("the proposal has the file {name}, which only signing may add");
        }
        // Every member stores all encrypted files, so a proposer could bring one that is meant for other machines.
        if let Some((name, _)) = files.iter().find(|(_, content)| Encrypted::is_marked(content)) {
            bail!("the proposal has {name}, which is a copy of an encrypted file: remove it");
        }
        for name in secret_names(&files) {
            let shown = name.escape_debug();
            ensure!(
                !files.contains_key(&name),
                "the proposal has a file with the name of the secret {shown}"
            );
            ensure!(
                normalized(&name).as_ref() == Some(&name) && !is_text(&name) && !stored::is_generated(&name),
                "`{shown}` cannot be the name of a secret: use a plain path, like keys/token"
            );
            ensure!(files.len() < MAX_FILES, "a configuration is limited to {MAX_FILES} files");
            let content = secrets(&name)?;
            files.insert(name, content);
        }
        Ok(Self::of_signed(files))
    }

    /// Returns a folder with `files` that were signed before, and are on no disk.
    pub fn of_signed(files: ConfigurationFiles) -> Self {
        let given = files.keys().map(|name| (name.clone(), name.clone())).collect();
        Self { files, given, misnamed: Vec::new() }
    }

    /// Returns the names that its TOML files have on the disk.
    pub fn texts(&self) -> impl Iterator<Item = &str> {
        self.given.iter().filter(|(signed, _)| is_text(signed)).map(|(_, given)| given.as_str())
    }

    /// Returns a note for each file that seems to be meant as a part of the configuration, and is not read as one.
    pub fn notes(&self) -> impl Iterator<Item = Problem> {
        self.misnamed.iter().map(|name| {
            let why = "this file is not read, because its name does not end in `.toml`: rename or remove it";
            Problem::of_file(name, 1, why.to_owned())
        })
    }

    /// Replaces the signed file names in `problems` with the names on the disk.
    pub fn name_as_given(&self, problems: &mut [Problem]) {
        for problem in problems {
            if let Some(given) = self.given.get(&problem.file) {
                problem.file.clone_from(given);
            }
        }
    }
}

/// Returns the values of the fields `secret` and `encrypted` in the texts among `files`.
pub fn secret_names(files: &ConfigurationFiles) -> BTreeSet<String> {
    values_of(files, |kind| matches!(kind, Kind::Secret { .. }))
}

/// Returns the values of the field `encrypted` in the texts among `files`.
pub fn encrypted_names(files: &ConfigurationFiles) -> BTreeSet<String> {
    values_of(files, |kind| *kind == Kind::Secret { is_encrypted: true })
}

fn values_of(files: &ConfigurationFiles, is_meant: fn(&Kind) -> bool) -> BTreeSet<String> {
    let texts = crate::configuration::excerpt::mentioning(files, &["secret", "encrypted"]);
    let all = texts.values().flat_map(|text| fields::of(&String::from_utf8_lossy(text)));
    all.filter(|field| is_meant(&field.kind)).map(|field| field.value).collect()
}

/// Collects files under their names relative to `top`.
struct Reader {
    top: PathBuf,
    files: BTreeMap<String, Vec<u8>>,
    /// The files of the directory that are read only if something uses them.
    listed: BTreeSet<String>,
    /// The files that a field or a template names.
    named: BTreeSet<String>,
    /// Directory entries seen so far.
    entries: usize,
    /// Bytes read so far.
    size: usize,
}

impl Reader {
    fn add_directory(&mut self, prefix: &str, depth: usize) -> anyhow::Result<()> {
        let folder = self.top.join(prefix);
        ensure!(depth < MAX_DEPTH, "{} is too deep: the limit is {MAX_DEPTH} levels", folder.display());
        for entry in fs::read_dir(&folder).with_context(|| format!("cannot read {}", folder.display()))? {
            self.entries += 1;
            ensure!(
                self.entries <= MAX_ENTRIES,
                "{} has more than {MAX_ENTRIES} entries",
                self.top.display()
            );
            let path = entry?.path();
            let Some(name) = path.file_name().and_then(|name| name.to_str()) else {
                bail!("the name {} is not UTF-8: rename it", path.display());
            };
            if name.starts_with('.') || name.ends_with('~') || name.starts_with('#') && name.ends_with('#') {
                continue;
            }
            let kind = fs::metadata(&path).with_context(|| format!("cannot read {}", path.display()))?;
            if kind.is_dir() {
                self.add_directory(&format!("{prefix}{name}/"), depth + 1)?;
            } else {
                ensure!(kind.is_file(), "{} is neither a file nor a directory: remove it", path.display());
                let name = format!("{prefix}{name}");
                if is_text(&name) || stored::is_generated(&name) {
                    self.add(name, &path)?;
                } else {
                    self.listed.insert(name);
                }
            }
        }
        Ok(())
    }

    /// Returns the files of the directory that nothing has named so far, other than its TOML files.
    fn unused(&self) -> impl Iterator<Item = &String> {
        self.listed.difference(&self.named)
    }

    fn add(&mut self, name: String, path: &Path) -> anyhow::Result<()> {
        let content = linux::file_head::read(path, MAX_CONFIGURATION as u64 + 1);
        self.insert(name, content.with_context(|| format!("cannot read {}", path.display()))?)
    }

    fn insert(&mut self, name: String, content: Vec<u8>) -> anyhow::Result<()> {
        self.size += content.len();
        self.files.insert(name, content);
        ensure!(
            self.files.len() <= MAX_FILES,
            "a configuration is limited to {MAX_FILES} files: put some into an archive for `unpack`, or into the image"
        );
        if self.size > MAX_CONFIGURATION {
            let largest =
                self.files.iter().max_by_key(|(_, content)| content.len()).map_or("", |(name, _)| name);
            bail!(
                "a configuration is limited to {MAX_CONFIGURATION} bytes: put large files like {largest} into the image"
            );
        }
        Ok(())
    }

    /// Resolves the path `written` in the file `from`: relative to the top, or else to the directory of `from`.
    /// Loads the file that it finds, marks it as used, and returns its name.
    fn find(&mut self, from: &str, written: &str) -> anyhow::Result<Option<String>> {
        let beside = from.rsplit_once('/').map(|(directory, _)| format!("{directory}/{written}"));
        let candidates = [Some(written), beside.as_deref()].into_iter().flatten();
        for name in candidates.filter(|_| !written.starts_with('/')).filter_map(normalized) {
            let path = self.top.join(&name);
            if !self.files.contains_key(&name) && path.is_file() {
                self.add(name.clone(), &path)?;
            }
            if self.files.contains_key(&name) {
                self.named.insert(name.clone());
                return Ok(Some(name));
            }
        }
        Ok(None)
    }

    /// Adds the secrets that the `parsed` texts name, from `source`. With `is_fallback`, those on the disk stay.
    fn add_secrets(
        &mut self,
        parsed: &[(&String, Vec<Field>, String)],
        source: SecretSource<'_>,
        is_fallback: bool,
    ) -> anyhow::Result<()> {
        let mut names = BTreeSet::new();
        for (from, fields, _) in parsed {
            for Field { value, .. } in fields.iter().filter(|field| matches!(field.kind, Kind::Secret { .. }))
            {
                if let Some(found) = self.find(from, value)? {
                    if is_fallback {
                        continue;
                    }
                    bail!(
                        "{from}: the secret {value} is to come from a command or from the approver, but {} exists and may be a placeholder: remove it",
                        self.top.join(found).display()
                    );
                }
                names.extend(normalized(value).filter(|_| !value.starts_with('/')));
            }
        }
        for name in names {
            let content = source(&name)?;
            self.named.insert(name.clone());
            self.insert(name, content)?;
        }
        Ok(())
    }

    /// Replaces the secrets that the `parsed` texts name, and adds those that are missing.
    fn add_stand_ins(&mut self, parsed: &[(&String, Vec<Field>, String)]) -> anyhow::Result<()> {
        for (from, fields, _) in parsed {
            for field in fields.iter().filter(|field| matches!(field.kind, Kind::Secret { .. })) {
                let missing = normalized(&field.value).filter(|_| !field.value.starts_with('/'));
                if let Some(name) = self.find(from, &field.value)?.or(missing) {
                    self.named.insert(name.clone());
                    self.files.insert(name.clone(), stand_in(&name));
                }
            }
        }
        Ok(())
    }

    /// Converts the file `name` to UTF-8 with LF line ends, and returns its text. A file that is not text stays unchanged.
    fn clean(&mut self, name: &str) -> Result<String, Problem> {
        let text = saved::decode(name, self.files.get(name).map_or(&[], Vec::as_slice))?;
        self.files.insert(name.to_owned(), text.clone().into_bytes());
        Ok(text)
    }

    /// Cleans templates, and adds those that they include. Returns the names of all.
    fn add_templates(&mut self, mut waiting: Vec<String>) -> anyhow::Result<BTreeSet<String>> {
        let mut done = BTreeSet::new();
        while let Some(name) = waiting.pop() {
            if done.insert(name.clone()) {
                let text = self.clean(&name).map_err(|problem| Problems(vec![problem]))?;
                for included in fields::included(&text) {
                    waiting.extend(self.find("", included)?);
                }
            }
        }
        Ok(done)
    }

    /// Adds the files that `texts` name, and rewrites their fields.
    fn finish(mut self, texts: &[String], secrets: Secrets<'_>) -> anyhow::Result<Folder> {
        let mut parsed = Vec::new();
        for name in texts {
            let text = self.clean(name).map_err(|problem| Problems(vec![problem]))?;
            parsed.push((name, fields::of(&text), text));
        }
        match secrets {
            Secrets::OnDisk => {}
            Secrets::From(source) => self.add_secrets(&parsed, source, false)?,
            Secrets::OrFrom(source) => self.add_secrets(&parsed, source, true)?,
            Secrets::StandIns => self.add_stand_ins(&parsed)?,
        }
        let mut templates = Vec::new();
        let mut interfaces = HashSet::new();
        for (name, fields, _) in &mut parsed {
            for Field { kind, value, .. } in fields {
                if *kind == Kind::Interface {
                    interfaces.insert(value.clone());
                } else if matches!(kind, Kind::Template | Kind::Content | Kind::Check | Kind::Secret { .. })
                    && let Some(found) = self.find(name, value)?
                {
                    if *kind == Kind::Template {
                        templates.push(found.clone());
                    } else if self.files.get(&found).is_some_and(|content| match kind {
                        Kind::Content => is_windows_script(content),
                        Kind::Check => !content.starts_with(b"\x7fELF"),
                        _ => false,
                    }) {
                        // A script with a binary part stays as it is, and the checks report it.
                        let _ = self.clean(&found);
                    }
                    *kind = Kind::Found(found);
                }
            }
        }
        let templates = self.add_templates(templates)?;
        self.add_included(templates)?;
        self.files.retain(|name, _| texts.contains(name) || self.named.contains(name));
        let misnamed = self.unused().filter(|name| resembles_text(name)).cloned().collect();
        let signed = signed_names(self.files.keys(), texts);
        for (name, fields, text) in parsed {
            let usual = |text: &str| text.parse::<Mac>().ok().map(|mac| mac.to_string());
            let text = fields::rewrite(&text, &fields, |Field { kind, value, .. }| match kind {
                Kind::Found(name) => signed.get(name).cloned(),
                // The name of a configured interface stays, even if it looks like a MAC address.
                Kind::Nic if !interfaces.contains(value) => usual(value),
                // The form with colons is kept in upper or lower case, so that the text changes only where it must.
                Kind::Mac
                    if value.len() == 17 && value.bytes().skip(2).step_by(3).all(|byte| byte == b':') =>
                {
                    None
                }
                Kind::Mac => usual(value),
                _ => None,
            });
            self.files.insert(name.clone(), text.into_bytes());
        }
        let files =
            self.files.into_iter().filter_map(|(name, content)| Some((signed.get(&name)?.clone(), content)));
        Ok(Folder {
            files: files.collect(),
            given: signed.into_iter().map(|(given, signed)| (signed, given)).collect(),
            misnamed,
        })
    }
}

/// Whether a name is that of a TOML file in another case, or with the `.txt` that editors add.
fn resembles_text(name: &str) -> bool {
    let name = name.trim_end().to_ascii_lowercase();
    is_text(name.trim_suffix(".txt"))
}

/// Returns a relative path without `.` and `..`, or `None` if it leaves the top.
fn normalized(path: &str) -> Option<String> {
    let mut parts = Vec::new();
    for part in path.split(['/', '\\']) {
        match part {
            "" | "." => {}
            ".." => {
                parts.pop()?;
            }
            name => parts.push(name),
        }
    }
    Some(parts.join("/"))
}

/// Whether a file is a script whose first line the kernel or cloud-init would misread.
fn is_windows_script(content: &[u8]) -> bool {
    let plain = content.trim_prefix("\u{feff}".as_bytes());
    let first = plain.split(|byte| *byte == b'\n').next().unwrap_or_default();
    (first.starts_with(b"#!") || first.starts_with(b"#cloud-config"))
        && (first.ends_with(b"\r") || plain.len() < content.len())
}

/// Maps each name on the disk to a unique name that a signed configuration allows.
/// Only the new names of the `texts` end in `.toml`, and all of those do.
fn signed_names<'a>(
    names: impl Iterator<Item = &'a String> + Clone,
    texts: &[String],
) -> BTreeMap<String, String> {
    let plain_part = |part: &str| {
        let part = part.replace(|c: char| !c.is_ascii_alphanumeric() && !"._@+-".contains(c), "_");
        if part.starts_with('.') { format!("_{part}") } else { part }
    };
    let mut taken: HashSet<String> = names.clone().cloned().collect();
    let signed = |name: &String| {
        let mut plain = name.split('/').map(plain_part).collect::<Vec<_>>().join("/");
        match (texts.contains(name), is_text(&plain)) {
            (true, false) => "cluster.toml".clone_into(&mut plain),
            (false, true) => plain.push_str(".in"),
            _ => {}
        }
        let mut candidates =
            std::iter::once(plain.clone()).chain((2..).map(|number| format!("{number}-{plain}")));
        (name.clone(), candidates.find(|new| new == name || taken.insert(new.clone())).unwrap_or_default())
    };
    names.map(signed).collect()
}

/// Writes all files into a new or empty folder. Only their owner may read those that could be secret.
pub fn write(folder: &Path, files: &ConfigurationFiles) -> anyhow::Result<()> {
    let is_new = !folder.exists();
    fs::create_dir_all(folder).with_context(|| format!("cannot create {}", folder.display()))?;
    let is_empty = fs::read_dir(folder).is_ok_and(|mut entries| entries.next().is_none());
    ensure!(is_empty, "{} is not empty: specify a new directory", folder.display());
    // Remove everything after a failure: `config set` would take a partial export for the whole configuration.
    write_files(folder, files).inspect_err(|_| {
        for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
            let _ = fs::remove_file(entry.path()).or_else(|_| fs::remove_dir_all(entry.path()));
        }
        if is_new {
            let _ = fs::remove_dir(folder);
        }
    })
}

fn write_files(folder: &Path, files: &ConfigurationFiles) -> anyhow::Result<()> {
    let public = super::compare::printable(files);
    for (name, content) in files {
        let mode = if public.contains(name) { 0o666 } else { 0o600 };
        let path = folder.join(name);
        if let Some(parent) = path.parent() {
            fs::create_dir_all(parent).with_context(|| format!("cannot create {}", parent.display()))?;
        }
        let file = File::options().write(true).create_new(true).mode(mode).open(&path);
        file.and_then(|mut file| file.write_all(content))
            .with_context(|| format!("cannot write {}", path.display()))?;
    }
    Ok(())
}
