//! Handles text as editors save it: byte order marks, UTF-16, CRLF line ends and typographic quotes.
//!
//! Configurations, recipes, lab files and lab scripts are all read through this module.

use std::path::Path;

use anyhow::{Context, ensure};
use model::encoding;

use super::{Problem, Problems};

/// Largest file that [`read`] accepts, in MiB.
const MAX_FILE: u64 = 1;

/// Reads a text file of at most 1 MiB.
///
/// # Errors
/// If it cannot be read, is larger, or is no text.
pub fn read(path: &Path) -> anyhow::Result<String> {
    let name = path.display();
    let bytes =
        linux::file_head::read(path, (MAX_FILE << 20) + 1).with_context(|| format!("cannot read {name}"))?;
    ensure!(bytes.len() as u64 <= MAX_FILE << 20, "{name} is too large: the limit is {MAX_FILE} MiB");
    Ok(decode(&name.to_string(), &bytes).map_err(|problem| Problems(vec![problem]))?)
}

/// Returns the `bytes` of the file `name` as text with Linux line ends.
///
/// # Errors
/// If they are neither UTF-8 nor UTF-16 with a byte order mark, or if the line ends are neither LF nor CRLF.
pub fn decode(name: &str, bytes: &[u8]) -> Result<String, Problem> {
    let text =
        encoding::decode(bytes).map_err(|error| Problem::of_file(name, error.line, error.to_string()))?;
    let text = text.replace("\r\n", "\n");
    // These carriage returns would reach the machines' files, or turn a whole script into one comment.
    let line_end = if text.contains('\n') { "\r\n" } else { "\r" };
    if let Some((before, _)) = text.split_once(line_end) {
        let why = "this line ends in a stray carriage return: save the file with LF or CRLF line ends";
        return Err(Problem::of_file(name, 1 + before.matches('\n').count(), why.to_owned()));
    }
    Ok(text)
}

/// Returns the message of a TOML error in `text`.
/// Adds a hint if the error's line has a typographic quote, an invisible character or a backtick.
pub fn toml_error(text: &str, error: &toml::de::Error) -> String {
    /// How far the search goes in each direction. A file may be one long line with many errors.
    const NEAR: usize = 200;
    let at = error.span().map_or(0, |span| span.start);
    let (before, after) = text.split_at_checked(at).unwrap_or_default();
    let before = before.chars().rev().take(NEAR).take_while(|c| *c != '\n');
    let mut line = after.chars().take(NEAR).take_while(|c| *c != '\n').chain(before);
    let hint = line.find_map(|c| match c {
        '“' | '”' | '„' | '‘' | '’' => {
            Some(format!("; the line has the typographic quote {c}: type \" instead"))
        }
        '\u{a0}' | '\u{2000}'..='\u{200d}' | '\u{202f}' | '\u{3000}' | '\u{feff}' => {
            Some(format!("; the line has the invisible character U+{:04X}: type it again", u32::from(c)))
        }
        '`' => Some("; remove the ` marks of Markdown".to_owned()),
        _ => None,
    });
    without_type_names(&error.message().replace('\n', ", ")) + &hint.unwrap_or_default()
}

/// Replaces the names of Rust's and serde's types in a parser's `message` with the words of TOML.
pub(super) fn without_type_names(message: &str) -> String {
    if message.starts_with("data did not match any variant") {
        return "this value has none of the forms that the field takes".to_owned();
    }
    let parts = message.rsplit_once(", expected ").filter(|_| message.starts_with("invalid "));
    let Some((found, expected)) = parts else { return message.to_owned() };
    if expected.starts_with("a nonzero ") && found.starts_with("invalid value: integer `0`") {
        return format!("{found}, expected at least 1");
    }
    let expected = expected.trim_prefix("a nonzero ");
    let is_date = expected == "a TOML datetime";
    let number = number_words(expected);
    let quoted = found.strip_prefix("invalid type: string \"").and_then(|rest| rest.strip_suffix('"'));
    match quoted.map(|text| (text, text.parse::<toml::Value>())) {
        Some((text, Ok(toml::Value::Datetime(_)))) if is_date => {
            return format!("a date has no quotes: write {text}");
        }
        Some((text, Ok(toml::Value::Integer(_) | toml::Value::Float(_)))) if number.is_some() => {
            return format!("a number has no quotes: write {text}");
        }
        _ => {}
    }
    let expected = match expected {
        _ if is_date => "a date without quotes, like 2026-01-31",
        "a boolean" => "true or false",
        "a sequence" => "a list",
        "a map" => "a table",
        "path string" => "a path in quotes",
        _ if expected.starts_with("struct ") => "a table",
        _ if expected.starts_with("enum ") => "a word in quotes",
        _ => number.unwrap_or(expected),
    };
    let found = match found {
        "invalid type: sequence" => "invalid type: list",
        "invalid type: map" => "invalid type: table",
        _ => found,
    };
    format!("{found}, expected {expected}")
}

/// Describes the numbers of the Rust type `name`; `None` if that is no type of numbers.
fn number_words(name: &str) -> Option<&'static str> {
    match name {
        "u8" => Some("a number up to 255"),
        "u16" => Some("a number up to 65535"),
        "u32" | "u64" | "usize" => Some("a positive whole number"),
        "i8" | "i16" | "i32" | "i64" | "isize" => Some("a whole number"),
        "f32" | "f64" => Some("a number"),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_way_to_save_a_text_gives_the_same() {
        let clean = "a = '''\nä\n'''\n";
        let windows = clean.replace('\n', "\r\n");
        let utf16 =
            |text: &str, unit: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(unit).collect::<Vec<_>>();
        for saved in [
            windows.clone().into_bytes(),
            format!("\u{feff}{windows}").into_bytes(),
            utf16(&format!("\u{feff}{windows}"), u16::to_le_bytes),
            utf16(&format!("\u{feff}{windows}"), u16::to_be_bytes),
        ] {
            assert_eq!(decode("a", &saved).as_deref(), Ok(clean), "{saved:?}");
        }
        assert_eq!(decode("a", b"\n\n# \xe4").unwrap_err().line, 3);
    }

    #[test]
    fn other_line_ends_are_refused() {
        for (text, line) in [("# a\rb\r", 1), ("a\r\nb\r\r\n", 2)] {
            assert_eq!(decode("a", text.as_bytes()).unwrap_err().line, line);
        }
        assert_eq!(decode("a", b"printf 'a\rb'\n").as_deref(), Ok("printf 'a\rb'\n"));
    }

    #[test]
    fn errors_name_no_type_of_rust() {
        #[derive(Debug, serde::Deserialize)]
        #[expect(dead_code, reason = "only the errors count")]
        struct File {
            count: Option<u16>,
            size: Option<std::num::NonZeroU64>,
            date: Option<toml::value::Datetime>,
            names: Option<Vec<String>>,
            inner: Option<Box<File>>,
        }
        for (text, end) in [
            ("count = '3'", "a number has no quotes: write 3"),
            ("count = 65536", "expected a number up to 65535"),
            ("count = []", "list, expected a number up to 65535"),
            ("size = 0", "expected at least 1"),
            ("size = 'big'", "expected a positive whole number"),
            ("date = '2026-01-31'", "a date has no quotes: write 2026-01-31"),
            ("date = 'today'", "like 2026-01-31"),
            ("names = 'a'", "expected a list"),
            ("inner = 1", "expected a table"),
        ] {
            let why = toml_error(text, &toml::from_str::<File>(text).unwrap_err());
            assert!(why.ends_with(end), "{text}: {why}");
        }
    }

    #[test]
    fn errors_name_characters_from_word_processors() {
        for (text, word) in [("a = “x”", "typographic"), ("a\u{a0}= 1", "U+00A0"), ("```toml\n", "Markdown")]
        {
            let why = toml_error(text, &text.parse::<toml::Table>().unwrap_err());
            assert!(why.contains(word), "{why}");
        }
    }
}
