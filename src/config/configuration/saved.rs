//! Text as editors save it: with a byte order mark, in UTF-16, with Windows' line ends, with typographic quotes.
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

/// Returns the message of a TOML error in `text`. Names a character in its line that only looks right.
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
    error.message().replace('\n', ", ") + &hint.unwrap_or_default()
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
    fn errors_name_characters_from_word_processors() {
        for (text, word) in [("a = “x”", "typographic"), ("a\u{a0}= 1", "U+00A0"), ("```toml\n", "Markdown")]
        {
            let why = toml_error(text, &text.parse::<toml::Table>().unwrap_err());
            assert!(why.contains(word), "{why}");
        }
    }
}
