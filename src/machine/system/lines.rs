//! Edits and reverts individual lines in files shared with other programs, such as `/etc/passwd`.
//!
//! Each line has a key: the name of the user, the address, the mount point. [`redo`] saves the original line, and
//! [`undo`] restores it. If somebody has changed the line since, the [`Format`] of the file decides.

use std::collections::{BTreeMap, HashMap};
use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

/// The characters that stand for the bytes 0x80 to 0xFF, in the private use area. No character stands for an ASCII
/// byte: a user could otherwise put a colon or a line break into `/etc/passwd`.
const ESCAPES: RangeInclusive<char> = '\u{f780}'..='\u{f7ff}';

/// Reads text of any encoding: each byte that is not UTF-8 becomes a character of its own, which [`encode`] turns back.
pub(super) fn decode(bytes: &[u8]) -> String {
    if bytes.is_ascii() {
        return String::from_utf8_lossy(bytes).into_owned();
    }
    let escape = |byte: &u8| char::from_u32(0xf700 + u32::from(*byte)).unwrap_or(char::REPLACEMENT_CHARACTER);
    let mut text = String::with_capacity(bytes.len());
    for part in bytes.utf8_chunks() {
        for character in part.valid().chars() {
            if ESCAPES.contains(&character) {
                text.extend(character.to_string().as_bytes().iter().map(escape));
            } else {
                text.push(character);
            }
        }
        text.extend(part.invalid().iter().map(escape));
    }
    text
}

/// Converts a text from [`decode`] back to bytes.
pub(super) fn encode(text: &str) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(text.len());
    for character in text.chars() {
        if ESCAPES.contains(&character) {
            bytes.push(u32::from(character) as u8);
        } else {
            bytes.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
        }
    }
    bytes
}

/// How to identify and revert the lines of a file.
#[derive(Debug, Clone, Copy)]
pub(super) struct Format {
    /// Returns the key of a line; `None` for comments and empty lines.
    pub(super) key: fn(&str) -> Option<&str>,
    /// Reverts our change in a line that somebody has changed since. `None` removes the line.
    pub(super) without: fn(found: &str, ours: &Line) -> Option<String>,
}

/// Keeps the line, for files in which a line that somebody has changed is no longer ours.
pub(super) fn leave(found: &str, _: &Line) -> Option<String> {
    Some(found.to_owned())
}

/// The lines of one file that were changed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Changed {
    lines: BTreeMap<String, Line>,
    /// Whether the original file lacked a final newline.
    is_open: bool,
    /// Whether there was no such file before.
    pub(super) is_new: bool,
}

/// A line that was changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Line {
    /// The original line; `None` if the line was added.
    pub(super) before: Option<String>,
    pub(super) now: String,
    /// Our previous line, which the file contains until the new one is written.
    last: Option<String>,
}

impl Line {
    fn is(&self, line: &str) -> bool {
        self.now == line || self.last.as_deref() == Some(line)
    }
}

impl Changed {
    /// Whether nothing was changed.
    pub(super) fn is_empty(&self) -> bool {
        self.lines.is_empty()
    }

    /// Returns the line that was written for `key`.
    pub(super) fn written(&self, key: &str) -> Option<&str> {
        self.lines.get(key).map(|line| line.now.as_str())
    }

    /// Removes `others`, the members that somebody else has added, from the saved line of a group.
    pub(super) fn disown(&mut self, group: &str, others: &[String]) {
        if let Some(line) = self.lines.get_mut(group)
            && let Some((first, members)) = line.now.rsplit_once(':')
        {
            let own: Vec<&str> =
                members.split(',').filter(|member| !others.iter().any(|other| other == member)).collect();
            line.now = format!("{first}:{}", own.join(","));
        }
    }

    /// Merges these changes with the `old` ones, so that `undo` works both before and after the file is rewritten.
    pub(super) fn during(&self, old: &Self) -> Self {
        let mut both = self.clone();
        for (key, old) in &old.lines {
            match both.lines.get_mut(key) {
                Some(line) if line.now == old.now => {}
                Some(line) => line.last = Some(old.now.clone()),
                None => {
                    both.lines.insert(key.clone(), old.clone());
                }
            }
        }
        both
    }
}

/// Returns `text` without the changes.
pub(super) fn undo(text: &str, changed: &Changed, format: Format) -> String {
    if changed.is_empty() {
        return text.to_owned();
    }
    let ours = |line: &str| changed.lines.get_key_value((format.key)(line)?);
    // Whether each key still has the line that was written. A key may occur again in lines that are not ours.
    let mut left: HashMap<&str, bool> = HashMap::new();
    for line in text.split_terminator('\n') {
        if let Some((key, ours)) = ours(line) {
            *left.entry(key).or_default() |= ours.is(line);
        }
    }
    let mut before = String::new();
    for line in text.split_terminator('\n') {
        let found = ours(line)
            .filter(|(key, ours)| left.get(key.as_str()).is_some_and(|there| !there || ours.is(line)));
        let line = match found {
            None => Some(line.to_owned()),
            Some((key, ours)) => {
                left.remove(key.as_str());
                if ours.is(line) { ours.before.clone() } else { (format.without)(line, ours) }
            }
        };
        if let Some(line) = line {
            before.push_str(&line);
            before.push('\n');
        }
    }
    if changed.is_open {
        before.pop();
    }
    before
}

/// Replaces or adds the `wanted` lines by key. Returns the new text and the changes.
pub(super) fn redo(text: &str, mut wanted: BTreeMap<String, String>, format: Format) -> (String, Changed) {
    let mut changed = Changed { is_open: !text.is_empty() && !text.ends_with('\n'), ..Changed::default() };
    let mut after = String::new();
    let mut push = |line: &str| {
        after.push_str(line);
        after.push('\n');
    };
    for line in text.split_terminator('\n') {
        let Some((name, now)) = (format.key)(line).and_then(|key| wanted.remove_entry(key)) else {
            push(line);
            continue;
        };
        push(&now);
        if now != line {
            changed.lines.insert(name, Line { before: Some(line.to_owned()), now, last: None });
        }
    }
    for (name, now) in wanted {
        push(&now);
        changed.lines.insert(name, Line { before: None, now, last: None });
    }
    if changed.is_empty() { (text.to_owned(), Changed::default()) } else { (after, changed) }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const FORMAT: Format = Format { key: |line| line.split_once(':').map(|(key, _)| key), without: leave };

    fn wanted(lines: &[(&str, &str)]) -> BTreeMap<String, String> {
        lines.iter().map(|(key, value)| ((*key).to_owned(), format!("{key}:{value}"))).collect()
    }

    #[test]
    fn lines_are_replaced_added_and_restored() {
        let before = "# users\na:1\nb:2\na:3";
        let (after, changed) = redo(before, wanted(&[("a", "9"), ("c", "4")]), FORMAT);
        assert_eq!(after, "# users\na:9\nb:2\na:3\nc:4\n");
        assert_eq!(undo(&after, &changed, FORMAT), before);
        assert_eq!(changed.written("c"), Some("c:4"));
    }

    #[test]
    fn undo_keeps_later_edits() {
        let (after, changed) = redo("a:1\n", wanted(&[("a", "2"), ("b", "2")]), FORMAT);
        let edited = after.replace("b:2", "b:mine") + "c:new\n";
        assert_eq!(undo(&edited, &changed, FORMAT), "a:1\nb:mine\nc:new\n");
    }

    #[test]
    fn a_machine_that_stops_while_it_writes_loses_no_line() {
        let (first, old) = redo("a:1\nb:1\n", wanted(&[("a", "2"), ("c", "2")]), FORMAT);
        let (second, new) = redo("a:1\nb:1\n", wanted(&[("a", "3"), ("b", "3")]), FORMAT);
        for text in [first, second] {
            assert_eq!(undo(&text, &new.during(&old), FORMAT), "a:1\nb:1\n");
        }
    }

    #[test]
    fn characters_of_the_private_use_area_do_not_become_separators() {
        // Users choose their own comment field with `chfn`.
        let line = "ann:x:1000:1000:\u{f70a}x\u{f73a}\u{f73a}0\u{f7ff}:/home/ann:/bin/sh\n";
        assert_eq!(encode(&decode(line.as_bytes())), line.as_bytes());
    }

    proptest! {
        #[test]
        fn any_bytes_survive_decoding(start in "[a\u{f700}-\u{f7ff}]{0,4}", rest: Vec<u8>) {
            let bytes = [start.as_bytes(), &rest].concat();
            prop_assert_eq!(encode(&decode(&bytes)), bytes);
        }

        #[test]
        fn undo_is_the_inverse(
            text in "([ab]?:?[0-9]?\n?){0,8}",
            wanted in proptest::collection::btree_map("[abc]", "[0-9]", 0..3),
        ) {
            let wanted: BTreeMap<_, _> =
                wanted.into_iter().map(|(key, value)| (key.clone(), format!("{key}:{value}"))).collect();
            let (after, changed) = redo(&text, wanted.clone(), FORMAT);
            prop_assert_eq!(undo(&after, &changed, FORMAT), text);
            prop_assert!(wanted.values().all(|line| after.lines().any(|found| found == line)));
        }
    }
}
