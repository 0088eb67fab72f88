//! Turns bytes into text: UTF-8, or UTF-16 if a byte order mark says so. No encoding is guessed.

use std::borrow::Cow;

/// Why bytes are not text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{why}")]
pub struct NotText {
    /// The first line that is wrong, from 1.
    pub line: usize,
    why: &'static str,
}

impl NotText {
    fn at_first(character: char, text: &str, why: &'static str) -> Self {
        let before = text.split(character).next().unwrap_or_default();
        Self { line: 1 + before.matches('\n').count(), why }
    }
}

/// Decodes a text, and removes its byte order mark.
///
/// # Errors
/// If the bytes are in another encoding, or contain NUL.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, NotText> {
    let (text, has_errors) = follow_mark(bytes);
    refuse_nul(&text)?;
    if has_errors {
        let why = "this is not UTF-8: save the file in that encoding";
        return Err(NotText::at_first(char::REPLACEMENT_CHARACTER, &text, why));
    }
    Ok(text)
}

/// Decodes a text with U+FFFD in place of invalid bytes. Check what you keep of it with [`is_damaged`].
pub fn decode_lossy(bytes: &[u8]) -> Cow<'_, str> {
    follow_mark(bytes).0
}

/// Whether a part of the result of [`decode_lossy`] had invalid bytes.
pub fn is_damaged(text: &str) -> bool {
    text.contains(char::REPLACEMENT_CHARACTER)
}

/// Refuses a decoded text that contains NUL. UTF-16 without a byte order mark is often valid UTF-8 otherwise.
///
/// # Errors
/// The line of the first NUL.
pub fn refuse_nul(text: &str) -> Result<(), NotText> {
    let why = "this is a binary file, or UTF-16 without a byte order mark: save the file as UTF-8 text";
    if text.contains('\0') { Err(NotText::at_first('\0', text, why)) } else { Ok(()) }
}

/// Returns the text, and whether it had invalid bytes.
fn follow_mark(bytes: &[u8]) -> (Cow<'_, str>, bool) {
    let (text, _, has_errors) = encoding_rs::UTF_8.decode(bytes);
    (text, has_errors)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn utf16(text: &str, unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(unit).collect()
    }

    #[test]
    fn a_mark_chooses_the_encoding() {
        let text = "ä\r\n\u{fffd}😀";
        let marked = format!("\u{feff}{text}");
        let little = utf16(&marked, u16::to_le_bytes);
        let big = utf16(&marked, u16::to_be_bytes);
        for bytes in [text.as_bytes(), marked.as_bytes(), &little, &big] {
            assert_eq!(decode(bytes).as_deref(), Ok(text), "{bytes:?}");
        }
    }

    #[test]
    fn other_encodings_are_refused_with_their_line() {
        let latin = decode(b"\n\n# \xe4\n").unwrap_err();
        assert_eq!(latin.line, 3);
        assert!(latin.to_string().contains("not UTF-8"), "{latin}");
        for unit in [u16::to_le_bytes, u16::to_be_bytes] {
            let unmarked = decode(&utf16("a = 'ä'\n", unit)).unwrap_err();
            assert!(unmarked.to_string().contains("UTF-16 without"), "{unmarked}");
        }
        assert_eq!(decode(b"\xff\xfea\0\n\0b").unwrap_err().line, 2);
    }
}
