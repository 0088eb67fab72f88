//! Signs a configuration so that nodes of earlier releases apply all of it that they know.
//!
//! A node refuses a whole configuration for one field that it does not know, because it cannot tell a typing error from
//! a new field. So if the operator's texts use a later [edition](EDITION) of the language than the oldest program of the
//! fabric reads, the signed files are:
//!
//! | file | read by | content |
//! |---|---|---|
//! | `cluster.toml` | the oldest edition | generated: all texts in one, without what that edition lacks |
//! | `bootfabric.edition-N` | edition N and later | the hash of `cluster.toml`, then the texts for edition N |
//! | `bootfabric.edition-0` | edition 3 and later | the secret for `admit = "listed"`, which `config set` adds |
//! | all but `*.toml` | all | as written |
//!
//! The highest N is the earliest edition that has all the operator's fields, and its texts are those that were written.
//! An edition below it gets one generated text, unless that of the edition before says the same.
//!
//! A program reads the highest edition that it knows. The hash reveals that a program of the first edition has exported,
//! edited and signed `cluster.toml` again; then that text counts. A configuration within the oldest edition is signed as
//! it is.

mod address_plans;
mod editions;
mod first_edition;
mod long_arguments;
mod uuids;
mod write;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use fabric::id::Hash;
use fabric::trust::{ConfigurationFiles, MAX_CONFIGURATION, decode_configuration, encode_configuration};
use model::version::{EDITION, FIRST_EDITION};
use serde::Deserialize;
use toml::{Spanned, Table};

use super::file::field;
use super::text::{Texts, is_text};
use super::words::is_host_name;
use super::{Configuration, names};

/// Name of the generated text.
const GENERATED: &str = "cluster.toml";
/// Name of the file with the texts of an edition, without the number.
const LATER: &str = "bootfabric.edition-";
/// The first edition that has its own file.
const SECOND: u32 = 2;
/// The first edition that accepts the [`address_plans`] as they are written.
const WITH_ADDRESS_PLANS: u32 = 12;
/// The first edition that accepts [`long_arguments`].
const WITH_LONG_ARGUMENTS: u32 = 16;
/// First lines of the generated text.
const NOTICE: &str = "\
# Generated for older versions of bootfabric, without the fields that they do not know.
# Upgrade before you edit: `config get` then exports the files as they were written.
";

/// A configuration as it is signed.
#[derive(Debug)]
pub struct Signable {
    /// The files to sign.
    pub files: ConfigurationFiles,
    /// What nodes of earlier editions do not get.
    pub left_out: Vec<LeftOut>,
}

/// A field or an entry that nodes of earlier editions do not get.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeftOut {
    path: Vec<String>,
    /// The first edition that has it.
    pub edition: u32,
}

impl LeftOut {
    /// Returns its path as it is written, like `all.users.ann.group`.
    pub fn field(&self) -> String {
        self.path.iter().fold(String::new(), |path, name| field(&path, name))
    }

    /// Returns the machines that its section applies to; `None` if that can be any node.
    pub fn machines(&self, configuration: &Configuration) -> Option<Vec<String>> {
        match self.path.as_slice() {
            // Any node may write a machine's kernel line.
            [_, _, field] if field == long_arguments::FIELD => None,
            [kind, group, ..] if kind == "group" => {
                Some(configuration.members(group).into_iter().map(str::to_owned).collect())
            }
            // Any node may answer a further card.
            [kind, _, field, _] if kind == "node" && address_plans::IDENTIFIERS.contains(&field.as_str()) => {
                None
            }
            [kind, pattern, ..] if kind == "node" => names::expand(pattern).ok(),
            _ => None,
        }
    }
}

/// Whether only signing makes a file of this name.
pub(super) fn is_generated(name: &str) -> bool {
    name.starts_with(LATER)
}

/// The texts for earlier editions do not fit into a configuration, and old nodes accept no larger one.
#[derive(Debug, thiserror::Error)]
#[error("with the copies for older nodes, the configuration exceeds the {} MiB that they accept", MAX_CONFIGURATION >> 20)]
pub struct NoRoomForCopies;

/// Returns the files to sign for the valid configuration `written`, for programs from the edition `oldest` on.
///
/// # Errors
/// [`NoRoomForCopies`].
pub fn signable(written: &ConfigurationFiles, oldest: u32) -> anyhow::Result<Signable> {
    let written = as_written(written).into_owned();
    if oldest >= EDITION {
        return Ok(Signable { files: written, left_out: Vec::new() });
    }
    let reducer = Reducer::new(&written)?;
    let mut size: usize = written.values().map(Vec::len).sum();
    let mut copies: Vec<(u32, Vec<u8>)> = Vec::new();
    // The first edition that has each path.
    let mut first_with = BTreeMap::new();
    let mut own_edition = oldest.max(FIRST_EDITION);
    while own_edition < EDITION
        && let Some((table, lacks)) = reducer.reduce(own_edition)
    {
        let text = format!("{NOTICE}{}", write::document(&table)).into_bytes();
        if copies.last().is_none_or(|(_, previous)| *previous != text) {
            size += text.len();
            anyhow::ensure!(size <= MAX_CONFIGURATION, NoRoomForCopies);
            copies.push((own_edition, text));
        }
        own_edition += 1;
        first_with.extend(lacks.into_iter().map(|path| (path, own_edition)));
    }
    let mut copies = copies.into_iter();
    let Some((_, generated)) = copies.next() else {
        return Ok(Signable { files: written, left_out: Vec::new() });
    };
    let (texts, mut files): (ConfigurationFiles, ConfigurationFiles) =
        written.into_iter().partition(|(name, _)| is_text(name));
    let later = copies.map(|(edition, text)| (edition, [(GENERATED.to_owned(), text)].into()));
    for (edition, texts) in later.chain([(own_edition, texts)]) {
        let content = [&Hash::of(&generated).as_bytes()[..], &encode_configuration(&texts)?].concat();
        files.insert(format!("{LATER}{edition}"), content);
    }
    files.insert(GENERATED.to_owned(), generated);
    encode_configuration(&files).map_err(|_| NoRoomForCopies)?;
    // No node uses these fields.
    first_with.retain(|path, _| !is_for_commands(path) && !address_plans::is_option(path));
    let left_out = first_with.into_iter().map(|(path, edition)| LeftOut { path, edition }).collect();
    Ok(Signable { files, left_out })
}

/// Whether the `signed` files lack a copy for older nodes that the `wanted` files of the same configuration have.
pub fn lacks_copies(signed: &ConfigurationFiles, wanted: &ConfigurationFiles) -> bool {
    let count = |files: &ConfigurationFiles| {
        files.keys().filter_map(|name| edition_of(name)).filter(|edition| *edition >= SECOND).count()
    };
    count(signed) < count(wanted)
}

/// A configuration as one table, and the paths of the operator's texts that the table lacks.
type Reduced = (Table, Vec<Vec<String>>);

/// Removes from a configuration what earlier editions refuse.
struct Reducer {
    whole: Table,
    /// Without [`long_arguments`].
    short: Reduced,
    /// Also without [`address_plans`].
    without_plans: Reduced,
}

impl Reducer {
    fn new(written: &ConfigurationFiles) -> anyhow::Result<Self> {
        let whole = merged(written)?;
        let mut short = whole.clone();
        let too_long = long_arguments::remove(&mut short);
        let mut without_plans = short.clone();
        let mut plans = address_plans::rewrite(&mut without_plans, written);
        plans.extend_from_slice(&too_long);
        Ok(Self { whole, short: (short, too_long), without_plans: (without_plans, plans) })
    }

    /// Returns the configuration in an `edition`; `None` if that reads the texts as they are written.
    fn reduce(&self, edition: u32) -> Option<Reduced> {
        let (mut table, mut lacks) = match edition {
            WITH_LONG_ARGUMENTS.. => (self.whole.clone(), Vec::new()),
            WITH_ADDRESS_PLANS.. => self.short.clone(),
            _ => self.without_plans.clone(),
        };
        if edition <= SECOND {
            lacks.extend(remove_unidentified(&mut table));
        }
        if edition == FIRST_EDITION {
            return match first_edition::reduce(table.clone()) {
                Some((table, unknown)) => Some((table, [lacks, unknown].concat())),
                None => (!lacks.is_empty()).then_some((table, lacks)),
            };
        }
        let (mut table, unknown) = editions::reduce(table, edition);
        lacks.extend(unknown);
        if edition == SECOND {
            uuids::remove(&mut table, &mut lacks);
        }
        (!lacks.is_empty()).then_some((table, lacks))
    }
}

/// Whether only the operator's commands read the field at `path`.
fn is_for_commands(path: &[String]) -> bool {
    let field = match path {
        [all, field] if all == "all" => field,
        [kind, _, field] if kind == "group" || kind == "node" => field,
        _ => return false,
    };
    field == "bmc" || field == "restart"
}

/// Removes the machines that only a BMC identifies, which earlier editions refuse. Returns their paths.
fn remove_unidentified(whole: &mut Table) -> Vec<Vec<String>> {
    let has_bmc = |section: &toml::Value| section.get("bmc").is_some();
    let sections = |kind| whole.get(kind).and_then(toml::Value::as_table).into_iter().flat_map(Table::values);
    let has_bmcs = whole.get("all").into_iter().chain(sections("group")).chain(sections("node")).any(has_bmc);
    let Some(nodes) = whole.get_mut("node").and_then(toml::Value::as_table_mut).filter(|_| has_bmcs) else {
        return Vec::new();
    };
    let ranges = nodes.keys().filter(|pattern| !is_host_name(pattern));
    let in_ranges: BTreeSet<String> =
        ranges.flat_map(|list| names::expand(list).unwrap_or_default()).collect();
    let mut removed = Vec::new();
    nodes.retain(|name, section| {
        let is_identified = ["mac", "client-id", "uuid"].iter().any(|field| section.get(field).is_some());
        let stays = is_identified || !is_host_name(name) || in_ranges.contains(name);
        removed.extend((!stays).then(|| vec!["node".to_owned(), name.to_owned()]));
        stays
    });
    removed
}

/// Returns the only text of a valid configuration, or all its texts merged into one.
///
/// # Errors
/// If they are not TOML.
pub fn single_text(files: &ConfigurationFiles) -> anyhow::Result<String> {
    match files.iter().filter(|(name, _)| is_text(name)).collect::<Vec<_>>().as_slice() {
        [(_, text)] => Ok(String::from_utf8_lossy(text).into_owned()),
        _ => Ok(write::document(&merged(files)?)),
    }
}

/// Returns all texts as one table.
pub(super) fn merged(files: &ConfigurationFiles) -> anyhow::Result<Table> {
    let texts = Texts::of(files).map_err(|problem| anyhow::anyhow!("{problem}"))?;
    Ok(Table::deserialize(toml::de::Deserializer::from(Spanned::new(0..0, texts.parse().0)))?)
}

/// Returns the files that the operator wrote, as far as this program can read them.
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

/// Whether the operator wrote `signed` in a later edition than this program reads.
pub fn is_too_new(signed: &ConfigurationFiles) -> bool {
    signed.keys().filter_map(|name| edition_of(name)).any(|edition| edition > EDITION)
}

fn edition_of(name: &str) -> Option<u32> {
    name.strip_prefix(LATER)?.parse().ok()
}

/// Returns the texts of the highest edition that this program reads, unless the generated text was edited.
fn later_texts(signed: &ConfigurationFiles) -> Option<ConfigurationFiles> {
    let editions = signed.iter().filter_map(|(name, content)| Some((edition_of(name)?, content)));
    let (_, content) = editions.filter(|(edition, _)| *edition <= EDITION).max()?;
    decode_configuration(content.strip_prefix(Hash::of(signed.get(GENERATED)?).as_bytes())?).ok()
}

#[cfg(test)]
mod tests;
