//! Finds the changes that would be undone by setting an outdated copy of the configuration. Does no I/O.
//!
//! The *copy* is the files that an operator wants to set. They do not say which configuration they were copied from. So their
//! *base* is taken to be the earlier configuration from which they differ least. The copy undoes each change since the base
//! that it does not contain.

use std::collections::{BTreeMap, BTreeSet};

use fabric::id::Hash;
use fabric::trust::ConfigurationFiles;

use super::compare::{differing_fields, printable};
use super::text::is_text;

/// The unit in which configurations are compared: a field, a line or a file.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Part {
    /// A field, by its full path.
    Field(String),
    /// A line of a template or another text.
    Line {
        /// The name of the file.
        file: String,
        /// The text of the line.
        text: String,
    },
    /// A whole file that is secret, or is no text.
    File(String),
}

/// A change that a copy lacks.
#[derive(Debug, Clone, PartialEq)]
pub struct Undone {
    /// The position in the history of the configuration that made the change.
    pub by: usize,
    /// The part that was changed.
    pub part: Part,
    /// The active value; `None` if the change was a removal. It means something only for a field.
    pub active: Option<toml::Value>,
    /// The value in the copy; `None` if the copy lacks it. It means something only for a field.
    pub copy: Option<toml::Value>,
}

type Parts = BTreeMap<Part, toml::Value>;

/// Returns the changes in `history` that `copy` undoes. The active configuration is the first, and the oldest the last.
///
/// `seen` is the index in `history` of a configuration to which the copy is known to have been equal once. The copy may have
/// received later changes since, for example through git.
pub fn undone(history: &[ConfigurationFiles], seen: Option<usize>, copy: &ConfigurationFiles) -> Vec<Undone> {
    let history = seen.and_then(|seen| history.get(..=seen)).unwrap_or(history);
    let mut history = parts_of(&history.iter().chain([copy]).collect::<Vec<_>>());
    let copy = history.pop().unwrap_or_default();
    let distances = history.iter().enumerate().map(|(age, parts)| (age, differing(parts, &copy).count()));
    // Two values for one field are a conflict only if the copy is known to be older than the active configuration.
    // So of equally near candidates, the base is the oldest with `seen`, and the newest without.
    let base = match seen {
        Some(_) => distances.rev().min_by_key(|(_, distance)| *distance),
        None => distances.min_by_key(|(_, distance)| *distance),
    };
    let (Some(active), Some(base)) = (history.first(), base.and_then(|(age, _)| history.get(age))) else {
        return Vec::new();
    };
    let seen = seen.and_then(|seen| history.get(seen));
    let is_undone = |part: &&Part| {
        base.get(part) != active.get(part) || seen.is_some_and(|seen| seen.get(part) == copy.get(part))
    };
    let change = |part: &Part| {
        let by = history.iter().skip(1).position(|earlier| earlier.get(part) != active.get(part))?;
        Some(Undone {
            by,
            part: part.clone(),
            active: active.get(part).cloned(),
            copy: copy.get(part).cloned(),
        })
    };
    let mut all: Vec<Undone> = differing(active, &copy).filter(is_undone).filter_map(change).collect();
    all.sort_by(|a, b| (a.by, &a.part).cmp(&(b.by, &b.part)));
    all
}

/// Whether `changed` differs from `base`, and `copy` contains all of those changes. `copy` may have other changes too.
pub fn repeats(base: &ConfigurationFiles, changed: &ConfigurationFiles, copy: &ConfigurationFiles) -> bool {
    let [base, changed, copy] = &parts_of(&[base, changed, copy])[..] else { return false };
    base != changed && differing(base, changed).all(|part| copy.get(part) == changed.get(part))
}

/// Whether `copy` differs less from the active configuration, the first in `history`, than from the oldest one.
pub fn is_nearest_to_active(history: &[ConfigurationFiles], copy: &ConfigurationFiles) -> bool {
    let mut history = parts_of(&history.iter().chain([copy]).collect::<Vec<_>>());
    let copy = history.pop().unwrap_or_default();
    let distance = |parts: Option<&Parts>| parts.map(|parts| differing(parts, &copy).count());
    distance(history.first()) < distance(history.last())
}

/// Returns the files whose lines must not or cannot be shown.
fn opaque(files: &ConfigurationFiles) -> Vec<&str> {
    let printable = printable(files);
    let is_shown = |name: &String, content: &[u8]| {
        printable.contains(name) && !content.contains(&0) && std::str::from_utf8(content).is_ok()
    };
    files.iter().filter(|(name, content)| !is_shown(name, content)).map(|(name, _)| name.as_str()).collect()
}

/// Splits each of the `versions` into its parts. Fields that are the same in all may be left out.
fn parts_of(versions: &[&ConfigurationFiles]) -> Vec<Parts> {
    let whole: BTreeSet<&str> = versions.iter().copied().flat_map(opaque).collect();
    let with_fields = versions.iter().zip(differing_fields(versions));
    with_fields.map(|(files, fields)| parts(files, fields, &whole)).collect()
}

/// Returns these `fields` and the other `files` as parts. Files named in `whole` are one part each.
fn parts(files: &ConfigurationFiles, fields: BTreeMap<String, toml::Value>, whole: &BTreeSet<&str>) -> Parts {
    // An empty `[all]` or `[node]` sets nothing.
    let fields = fields.into_iter().filter(|(path, value)| !value.is_table() || path.contains('.'));
    let mut parts: Parts = fields.map(|(path, value)| (Part::Field(path), value)).collect();
    for (name, content) in files.iter().filter(|(name, _)| !is_text(name)) {
        if whole.contains(name.as_str()) {
            parts.insert(Part::File(name.clone()), Hash::of(content).to_string().into());
            continue;
        }
        for line in String::from_utf8_lossy(content).lines().filter(|line| !line.trim().is_empty()) {
            parts.insert(Part::Line { file: name.clone(), text: line.to_owned() }, true.into());
        }
    }
    parts
}

fn differing<'a>(one: &'a Parts, other: &'a Parts) -> impl Iterator<Item = &'a Part> {
    let changed = one.iter().filter(|(part, value)| other.get(part) != Some(value)).map(|(part, _)| part);
    changed.chain(other.keys().filter(|part| !one.contains_key(part)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::configuration::one_text;

    /// Returns the position and the field of each undone change. Commas separate the lines of a text.
    fn found(history: &[&str], seen: Option<usize>, copy: &str) -> Vec<String> {
        let files = |text: &str| one_text(&text.replace(',', "\n"));
        let history: Vec<_> = history.iter().copied().map(files).collect();
        let name = |Undone { by, part, .. }| match part {
            Part::Field(field) => format!("{by} {field}"),
            other => panic!("{other:?}"),
        };
        undone(&history, seen, &files(copy)).into_iter().map(name).collect()
    }

    #[test]
    fn an_older_copy_undoes_additions_changes_and_removals() {
        let history = ["a=2,c=1", "a=1,b=1,c=1", "a=1,b=1", ""];
        for seen in [None, Some(2)] {
            assert_eq!(found(&history, seen, "a=1,b=1,own=1"), ["0 a", "0 b", "1 c"]);
            assert_eq!(found(&history, seen, "a=1,b=1,c=1,own=1"), ["0 a", "0 b"]);
            assert!(found(&history, seen, "a=2,c=1,own=1").is_empty());
            assert!(found(&history, seen, "a=2,c=5").is_empty(), "it has the later changes");
        }
        assert_eq!(found(&history, Some(2), "a=2"), ["1 c"]);
    }

    #[test]
    fn an_edit_of_the_active_configuration_undoes_nothing() {
        let history = ["a=2,b=1,c=1", "a=1,b=1", "a=1", ""];
        for copy in ["a=3,b=1,c=1", "a=2,c=1", "a=2,b=1,c=1,d=1"] {
            assert!(found(&history, None, copy).is_empty(), "{copy}");
        }
        assert!(found(&history, Some(0), "a=1,b=1").is_empty());
        assert!(found(&[], None, "a=1").is_empty());
    }

    #[test]
    fn two_new_values_for_a_field_conflict_if_the_copy_is_known_to_be_older() {
        assert_eq!(found(&["a=2", "a=1"], Some(1), "a=3"), ["0 a"]);
        assert!(found(&["a=2", "a=1"], None, "a=3").is_empty());
    }

    #[test]
    fn templates_are_compared_by_line_and_secrets_as_a_whole() {
        let files = |template: &str, secret: &str| {
            let mut files = one_text("all.files.a.template = 't'\nall.files.b.secret = 's'");
            files.extend([("t".to_owned(), template.into()), ("s".to_owned(), secret.into())]);
            files
        };
        let history = [files("one\ntheirs\n", "new"), files("one\n", "old")];
        let found = undone(&history, None, &files("mine\none\n", "old"));
        let expected = [Part::Line { file: "t".into(), text: "theirs".into() }, Part::File("s".into())];
        assert_eq!(found.into_iter().map(|undone| undone.part).collect::<Vec<_>>(), expected);
    }
}
