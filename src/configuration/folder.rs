//! The files of a configuration on an operator's disk: one TOML file, or a folder with everything.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use anyhow::{Context, bail, ensure};
use fabric::trust::{ConfigurationFiles, MAX_CONFIGURATION};

/// Maximum directory depth.
const MAX_DEPTH: usize = 8;

/// Reads a TOML file, or all files of a folder except hidden ones and backups.
pub(crate) fn read(path: &Path) -> anyhow::Result<ConfigurationFiles> {
    let mut files = ConfigurationFiles::new();
    let found = fs::metadata(path).with_context(|| format!("cannot read {}", path.display()))?;
    if found.is_dir() {
        read_folder(path, "", 0, &mut files)?;
        let size: usize = files.values().map(Vec::len).sum();
        let largest = files.iter().max_by_key(|(_, content)| content.len()).map_or("", |(name, _)| name);
        ensure!(
            size <= MAX_CONFIGURATION,
            "{} has {size} bytes, but a configuration is limited to {MAX_CONFIGURATION}: put large files like {largest} into the image",
            path.display()
        );
        ensure!(
            files.keys().any(|name| super::text::is_text(name)),
            "{} has no file that ends in .toml: write one, like cluster.toml",
            path.display()
        );
    } else {
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        // A single file is read as TOML regardless of its name.
        let name = if super::text::is_text(name) { name } else { "cluster.toml" };
        files.insert(name.to_owned(), read_file(path)?);
    }
    Ok(files)
}

fn read_file(path: &Path) -> anyhow::Result<Vec<u8>> {
    let content = fs::read(path).with_context(|| format!("cannot read {}", path.display()))?;
    ensure!(
        content.len() <= MAX_CONFIGURATION,
        "{} has {} bytes, but a configuration is limited to {MAX_CONFIGURATION}: put large files into the image",
        path.display(),
        content.len()
    );
    Ok(content)
}

fn read_folder(
    folder: &Path,
    prefix: &str,
    depth: usize,
    files: &mut ConfigurationFiles,
) -> anyhow::Result<()> {
    ensure!(depth < MAX_DEPTH, "{} is too deep: the limit is {MAX_DEPTH} levels", folder.display());
    let entries = fs::read_dir(folder).with_context(|| format!("cannot read {}", folder.display()))?;
    for entry in entries {
        let path = entry?.path();
        let Some(name) = path.file_name().and_then(|name| name.to_str()) else {
            bail!("{} is not UTF-8: rename it", path.display());
        };
        if name.starts_with('.') || name.ends_with('~') {
            continue;
        }
        let name = format!("{prefix}{name}");
        let kind = fs::metadata(&path).with_context(|| format!("cannot read {}", path.display()))?;
        ensure!(
            kind.is_dir() || kind.is_file(),
            "{} is neither a file nor a directory: remove it",
            path.display()
        );
        if kind.is_dir() {
            read_folder(&path, &format!("{name}/"), depth + 1, files)?;
        } else {
            files.insert(name, read_file(&path)?);
        }
    }
    Ok(())
}

/// Writes all files into a new or empty folder. Only their owner may read those that could be secret.
pub(crate) fn write(folder: &Path, files: &ConfigurationFiles) -> anyhow::Result<()> {
    fs::create_dir_all(folder).with_context(|| format!("cannot create {}", folder.display()))?;
    let is_empty = fs::read_dir(folder).is_ok_and(|mut entries| entries.next().is_none());
    ensure!(is_empty, "{} is not empty: specify a new directory", folder.display());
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
