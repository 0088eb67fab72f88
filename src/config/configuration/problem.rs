//! Errors in files that people write, and how a long list of them is shown.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;

use model::text::Printable;
use serde::{Deserialize, Serialize};

use super::text::Texts;

/// Maximum length of a field or an explanation in characters. Both may quote a value of any size.
const MAX_TEXT: usize = 500;
/// How many errors of one kind are shown before the others are only counted.
const MAX_ALIKE: usize = 3;
/// Maximum number of errors to show.
const MAX_SHOWN: usize = 100;

/// An error in the configuration.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Problem {
    /// Name of the file.
    pub file: String,
    /// Line in the file, from 1.
    pub line: usize,
    /// The field with the error, like `node.n1.address`; may be empty.
    pub field: String,
    /// What is wrong, and what to write instead.
    pub why: String,
}

impl Problem {
    /// Describes an error in `field` at the byte range `at`.
    pub(crate) fn new(texts: &Texts<'_>, at: &Range<usize>, field: String, why: String) -> Self {
        let (file, line) = texts.place(at.start);
        Self { field: shortened(field), ..Self::of_file(file, line, why) }
    }

    /// Describes an error that is not tied to a field.
    pub(crate) fn of_file(file: &str, line: usize, why: String) -> Self {
        Self { file: file.to_owned(), line, field: String::new(), why: shortened(why) }
    }

    /// Returns what errors of one kind share: the file, and the explanation without its values.
    fn kind(&self) -> (&str, String) {
        // An unknown field is named only by its path.
        let name = self.field.rsplit('.').next().filter(|_| self.why.starts_with("unknown field"));
        let words = self.why.split('`').step_by(2).flat_map(str::split_whitespace).chain(name);
        (&self.file, words.filter(|word| !word.contains(|c: char| c.is_ascii_digit())).collect())
    }
}

/// Cuts out the middle of a long text. The remedy is at its end.
fn shortened(text: String) -> String {
    let starts = || text.char_indices().map(|(at, _)| at);
    match (starts().nth(MAX_TEXT / 2), starts().nth_back(MAX_TEXT / 2)) {
        (Some(head), Some(tail)) if head < tail => {
            format!("{}…{}", text.split_at(head).0, text.split_at(tail).1)
        }
        _ => text,
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { file, line, field, why } = self;
        let field = if field.is_empty() { String::new() } else { format!("{field}: ") };
        // The files may come from an untrusted source.
        Printable::line(&format!("{file}:{line}: {field}{why}")).fmt(f)
    }
}

/// All errors of a configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problems(pub Vec<Problem>);

impl Problems {
    /// Returns a line for each error. Of many similar errors, only the first few get a line, and one more line counts the rest.
    pub fn lines(&self) -> Vec<String> {
        let mut kinds: BTreeMap<_, Vec<(usize, &Problem)>> = BTreeMap::new();
        for (index, problem) in self.0.iter().enumerate() {
            kinds.entry(problem.kind()).or_default().push((index, problem));
        }
        let mut lines = BTreeMap::new();
        for alike in kinds.values() {
            let (shown, folded) =
                alike.split_at(if alike.len() > 2 * MAX_ALIKE { MAX_ALIKE } else { alike.len() });
            lines.extend(shown.iter().map(|(index, problem)| (*index, (problem.to_string(), 1))));
            if let (Some((index, first)), Some((_, last))) = (folded.first(), folded.last()) {
                let Problem { file, line, .. } = first;
                let text =
                    format!("{file}:{line}: and {} more like this, up to line {}", folded.len(), last.line);
                lines.insert(*index, (text, folded.len()));
            }
        }
        let hidden: usize = lines.values().skip(MAX_SHOWN).map(|(_, count)| count).sum();
        let more = (hidden > 0).then(|| format!("and {hidden} more errors"));
        lines.into_values().take(MAX_SHOWN).map(|(line, _)| line).chain(more).collect()
    }
}

impl fmt::Display for Problems {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.lines().join("\n"))
    }
}

impl std::error::Error for Problems {}
