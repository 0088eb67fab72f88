//! Reads the operator's files from a signed configuration.
//!
//! This program signs the files as they are written. Releases up to 0.6.0 also signed copies of the *texts*, the TOML files,
//! for older programs. The log and backups still contain such configurations, with these files:
//!
//! | file | content |
//! |---|---|
//! | `cluster.toml` | generated: all texts in one, without the later fields |
//! | `bootfabric.edition-N` | the hash of `cluster.toml`, then the texts for edition N. The highest N has those that were written |
//!
//! If the hash differs, somebody has edited `cluster.toml` and signed it again; then that text counts.
//! `bootfabric.edition-0` is no copy, but the secret for `admit = "listed"`.

mod write;

use std::borrow::Cow;

use fabric::id::Hash;
use fabric::trust::{ConfigurationFiles, decode_configuration};
use serde::Deserialize;
use toml::{Spanned, Table};

use super::excerpt;
use super::text::{Texts, is_text};
pub(super) use write::document;

/// Name of the generated text.
const GENERATED: &str = "cluster.toml";
/// Name of the file with the texts of an edition, without the number.
const LATER: &str = "bootfabric.edition-";

/// Whether `name` is reserved for a file that signing generates.
pub(super) fn is_generated(name: &str) -> bool {
    name.starts_with(LATER)
}

/// Returns the first of the fields at `paths` that a valid configuration sets. `*` stands for any name.
pub fn first_set<'a>(files: &ConfigurationFiles, paths: &[&'a str]) -> Option<&'a str> {
    fn has(table: &Table, path: &str) -> bool {
        let (first, rest) = path.split_once('.').unwrap_or((path, ""));
        let mut matches = table.iter().filter(|(name, _)| first == "*" || *name == first);
        matches.any(|(_, value)| rest.is_empty() || value.as_table().is_some_and(|inner| has(inner, rest)))
    }
    let words: Vec<&str> =
        paths.iter().filter_map(|path| path.rsplit('.').find(|word| *word != "*")).collect();
    let table = merged(&excerpt::mentioning(files, &words)).ok()?;
    paths.iter().copied().find(|path| has(&table, path))
}

/// Returns the only text of a valid configuration, or all its texts merged into one.
///
/// # Errors
/// If they are not TOML.
pub fn single_text(files: &ConfigurationFiles) -> anyhow::Result<String> {
    match files.iter().filter(|(name, _)| is_text(name)).collect::<Vec<_>>().as_slice() {
        [(_, text)] => Ok(String::from_utf8_lossy(text).into_owned()),
        _ => Ok(document(&merged(files)?)),
    }
}

/// Returns all texts as one table.
pub(super) fn merged(files: &ConfigurationFiles) -> anyhow::Result<Table> {
    let texts = Texts::of(files).map_err(|problem| anyhow::anyhow!("{problem}"))?;
    Ok(Table::deserialize(toml::de::Deserializer::from(Spanned::new(0..0, texts.parse().0)))?)
}

/// Returns the files that the operator wrote.
pub fn as_written(signed: &ConfigurationFiles) -> Cow<'_, ConfigurationFiles> {
    if !signed.keys().any(|name| edition_of(name).is_some()) {
        return Cow::Borrowed(signed);
    }
    let mut files = signed.clone();
    files.retain(|name, _| edition_of(name).is_none());
    if let Some(texts) = later_texts(signed) {
        files.remove(GENERATED);
        files.extend(texts);
    }
    Cow::Owned(files)
}

fn edition_of(name: &str) -> Option<u32> {
    name.strip_prefix(LATER)?.parse().ok()
}

/// Returns the texts of the highest edition, unless the generated text was edited.
fn later_texts(signed: &ConfigurationFiles) -> Option<ConfigurationFiles> {
    let editions = signed.iter().filter_map(|(name, content)| Some((edition_of(name)?, content)));
    let (_, content) = editions.max()?;
    decode_configuration(content.strip_prefix(Hash::of(signed.get(GENERATED)?).as_bytes())?).ok()
}

#[cfg(test)]
mod tests;
