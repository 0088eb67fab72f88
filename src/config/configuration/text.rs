//! The TOML files of a configuration as one table with the file and line of each value.
//!
//! A *text* is one such file. Positions are byte offsets into the concatenation of all texts. The longest text comes first,
//! so that the positions from its parser need no adjustment.

use std::cell::OnceCell;
use std::ops::Range;

use fabric::id::Hash;
use fabric::trust::ConfigurationFiles;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::machine_list::{Fingerprint, Source};
use super::{Problem, saved};

/// Maximum number of TOML files.
const MAX_TEXTS: usize = 256;

/// The TOML files of a configuration.
pub(crate) struct Texts<'a>(Vec<Text<'a>>);

#[derive(Clone)]
struct Text<'a> {
    name: &'a str,
    text: &'a str,
    /// Position of its first byte.
    start: usize,
    /// The offsets of its line ends.
    line_ends: OnceCell<Vec<usize>>,
}

/// A mistake at a position.
pub(crate) struct Mistake {
    pub(super) at: Range<usize>,
    /// The path of the field, like `node.n1.mac`; empty if the text is not TOML there.
    pub(super) field: String,
    pub(super) why: String,
}

/// Whether a file with this name is parsed as TOML. Other files are templates and contents.
pub(crate) fn is_text(name: &str) -> bool {
    std::path::Path::new(name).extension().is_some_and(|extension| extension == "toml")
}

impl<'a> Texts<'a> {
    /// Finds the TOML files among `files`.
    ///
    /// # Errors
    /// A problem if there are too many, or one is not UTF-8.
    pub(crate) fn of(files: &'a ConfigurationFiles) -> Result<Self, Problem> {
        let mut texts: Vec<Text<'a>> = Vec::new();
        for (name, content) in files.iter().filter(|(name, _)| is_text(name)) {
            let problem = |line, why: &str| Problem::of_file(name, line, why.to_owned());
            if texts.len() == MAX_TEXTS {
                return Err(problem(
                    1,
                    &format!("there are more than {MAX_TEXTS} TOML files: put several into one"),
                ));
            }
            let text = std::str::from_utf8(content).map_err(|error| {
                let before = content.get(..error.valid_up_to()).unwrap_or_default();
                problem(line(before), "this is not UTF-8: save the file in that encoding")
            })?;
            texts.push(Text { name, text, start: 0, line_ends: OnceCell::new() });
        }
        let longest =
            texts.iter().max_by_key(|text| text.text.len()).map(|text| (text.name, text.text.len()));
        let (first, length) = longest.unwrap_or_default();
        // One more, so that the end of a file is not the start of the next.
        let mut start = length + 1;
        for text in texts.iter_mut().filter(|text| text.name != first) {
            text.start = start;
            start += text.text.len() + 1;
        }
        Ok(Self(texts))
    }

    /// Returns these texts without the ones whose hashes `source` lists: the files with only machines and devices.
    /// Returns `None` if one of those files is missing or has changed.
    pub(super) fn without(&self, source: &Source) -> Option<Self> {
        let mut expected = source.texts.iter().peekable();
        let mut others = self.0.clone();
        others.retain(|text| expected.next_if_eq(&&Hash::of(text.text.as_bytes())).is_none());
        expected.peek().is_none().then_some(Self(others))
    }

    /// Parses all texts. Leaves out malformed fields and later duplicates.
    pub(crate) fn parse(&self) -> (DeTable<'a>, Vec<Mistake>) {
        self.parse_for(None)
    }

    /// Does what [`Self::parse`] does, and adds each text to the `fingerprint`.
    pub(super) fn parse_for(&self, mut fingerprint: Option<&mut Fingerprint>) -> (DeTable<'a>, Vec<Mistake>) {
        let mut whole = DeTable::new();
        let mut mistakes = Vec::new();
        for text in &self.0 {
            let (table, errors) = DeTable::parse_recoverable(text.text);
            mistakes.extend(errors.into_iter().map(|error| {
                let at = error.span().unwrap_or_default();
                Mistake {
                    at: at.start + text.start..at.end + text.start,
                    field: String::new(),
                    why: saved::toml_error(text.text, &error),
                }
            }));
            if let Some(fingerprint) = &mut fingerprint {
                fingerprint.add(text.text, table.get_ref());
            }
            self.merge(&mut whole, moved(table.into_inner(), text.start), "", &mut mistakes);
        }
        (whole, mistakes)
    }

    /// Adds `more` to `table`. Nothing may be set in both.
    fn merge(&self, table: &mut DeTable<'a>, more: DeTable<'a>, path: &str, mistakes: &mut Vec<Mistake>) {
        for (name, value) in more {
            let field = || format!("{path}{}", name.get_ref());
            match table.get_mut(name.get_ref().as_ref()) {
                None => {
                    table.insert(name, value);
                }
                Some(known) => match (known.get_mut(), value.into_inner()) {
                    (DeValue::Table(known), DeValue::Table(value)) => {
                        self.merge(known, value, &format!("{}.", field()), mistakes);
                    }
                    _ => {
                        let (file, line) = self.place(known.span().start);
                        let why = format!("{file}:{line} sets it, too: remove one");
                        mistakes.push(Mistake { at: name.span(), field: field(), why });
                    }
                },
            }
        }
    }

    /// Returns the text before and after `position`, in the file that contains that position.
    pub(crate) fn around(&self, position: usize) -> (&'a str, &'a str) {
        self.at(position)
            .and_then(|text| text.text.split_at_checked(position - text.start))
            .unwrap_or_default()
    }

    /// Returns file and line of a position.
    pub(super) fn place(&self, position: usize) -> (&'a str, usize) {
        self.at(position).map_or(("", 1), |text| {
            let ends =
                text.line_ends.get_or_init(|| text.text.match_indices('\n').map(|(at, _)| at).collect());
            (text.name, 1 + ends.partition_point(|end| *end < position - text.start))
        })
    }

    fn at(&self, position: usize) -> Option<&Text<'a>> {
        self.0.iter().filter(|text| text.start <= position).max_by_key(|text| text.start)
    }
}

/// Returns the line number at the end of `before`.
fn line(before: &[u8]) -> usize {
    1 + before.iter().filter(|byte| **byte == b'\n').count()
}

/// Adds `by` to the positions of everything in `table`.
fn moved(table: DeTable<'_>, by: usize) -> DeTable<'_> {
    if by == 0 {
        return table;
    }
    let moved = |(name, mut value): (Spanned<_>, _)| {
        let at = name.span();
        move_value(&mut value, by);
        (Spanned::new(at.start + by..at.end + by, name.into_inner()), value)
    };
    table.into_iter().map(moved).collect()
}

fn move_value(value: &mut Spanned<DeValue<'_>>, by: usize) {
    let at = value.span();
    let mut inner = std::mem::replace(value.get_mut(), DeValue::Boolean(false));
    match &mut inner {
        DeValue::Table(table) => *table = moved(std::mem::take(table), by),
        DeValue::Array(array) => array.iter_mut().for_each(|value| move_value(value, by)),
        _ => {}
    }
    *value = Spanned::new(at.start + by..at.end + by, inner);
}
