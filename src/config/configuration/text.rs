//! The TOML files of a configuration as one table with the file and line of each value.
//!
//! Positions are byte offsets into the concatenation of all files in name order.

use std::ops::Range;

use fabric::trust::ConfigurationFiles;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::{Problem, saved};

/// Maximum number of TOML files.
const MAX_TEXTS: usize = 256;

/// The TOML files of a configuration.
pub(crate) struct Texts<'a>(Vec<Text<'a>>);

struct Text<'a> {
    name: &'a str,
    text: &'a str,
    /// Position of its first byte.
    start: usize,
    /// The offsets of its line ends.
    line_ends: Vec<usize>,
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
        let mut start = 0;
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
            let line_ends = text.match_indices('\n').map(|(at, _)| at).collect();
            texts.push(Text { name, text, start, line_ends });
            // One more, so that the end of a file is not the start of the next.
            start += text.len() + 1;
        }
        Ok(Self(texts))
    }

    /// Parses all texts. Leaves out malformed fields and later duplicates.
    pub(crate) fn parse(&self) -> (DeTable<'a>, Vec<Mistake>) {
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
            self.merge(&mut whole, moved(table.into_inner(), text.start), "", &mut mistakes);
        }
        (whole, mistakes)
    }

    /// Adds `more` to `table`. Nothing may be set in both.
    fn merge(&self, table: &mut DeTable<'a>, more: DeTable<'a>, path: &str, mistakes: &mut Vec<Mistake>) {
        for (name, value) in more {
            let field = format!("{path}{}", name.get_ref());
            match table.get_mut(name.get_ref().as_ref()) {
                None => {
                    table.insert(name, value);
                }
                Some(known) => match (known.get_mut(), value.into_inner()) {
                    (DeValue::Table(known), DeValue::Table(value)) => {
                        self.merge(known, value, &format!("{field}."), mistakes);
                    }
                    _ => {
                        let (file, line) = self.place(known.span().start);
                        let why = format!("{file}:{line} sets it, too: remove one");
                        mistakes.push(Mistake { at: name.span(), field, why });
                    }
                },
            }
        }
    }

    /// Splits the file that has a position there.
    pub(crate) fn around(&self, position: usize) -> (&'a str, &'a str) {
        let text = self.0.iter().rev().find(|text| text.start <= position);
        text.and_then(|text| text.text.split_at_checked(position - text.start)).unwrap_or_default()
    }

    /// Returns file and line of a position.
    pub(super) fn place(&self, position: usize) -> (&'a str, usize) {
        let text = self.0.iter().rev().find(|text| text.start <= position);
        text.map_or(("", 1), |text| {
            (text.name, 1 + text.line_ends.partition_point(|end| *end < position - text.start))
        })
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
