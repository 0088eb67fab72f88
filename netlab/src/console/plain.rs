//! Removes the escape sequences (ECMA-48) from the output of a terminal.

/// Position within a sequence.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    #[default]
    Text,
    /// After ESC.
    Escape,
    /// In a control sequence, `ESC [ … final`.
    Control,
    /// In a string such as a window title, `ESC ] … BEL` or `ESC ] … ESC \`.
    String,
    /// After an ESC that may end a string.
    StringEscape,
}

/// Removes escape sequences; keeps its state from one piece of output to the next.
#[derive(Debug, Default)]
pub(super) struct EscapeFilter {
    state: State,
    /// The last byte of the text.
    last: u8,
    /// Whether the cursor is back at the start of the line, which the next text overwrites.
    returned: bool,
}

impl EscapeFilter {
    /// Appends printable characters, tabs and line ends to `out`.
    /// A sequence that positions the cursor becomes a line end, because firmware draws its screen that way. So does a
    /// return to the start of the line before more text: progress is shown that way.
    pub(super) fn feed(&mut self, bytes: &[u8], out: &mut Vec<u8>) {
        for &byte in bytes {
            self.state = match (self.state, byte) {
                (State::Text | State::Escape | State::Control, 0x1b) => State::Escape,
                (State::Text, _) => {
                    self.text(byte, out);
                    State::Text
                }
                (State::Escape, b'[') => State::Control,
                (State::Escape, b']' | b'P' | b'X' | b'^' | b'_') => State::String,
                // Intermediate bytes, as in `ESC ( B`, come before a final byte.
                (State::Escape, 0x20..=0x2f) => State::Escape,
                (State::Escape, _) => State::Text,
                (State::Control, 0x40..=0x7e) => {
                    if matches!(byte, b'H' | b'f') && !matches!(self.last, 0 | b'\n') {
                        self.text(b'\n', out);
                    }
                    State::Text
                }
                (State::Control, _) => State::Control,
                (State::String, 0x07) | (State::StringEscape, b'\\') => State::Text,
                (State::String, 0x1b) => State::StringEscape,
                (State::String | State::StringEscape, _) => State::String,
            };
        }
    }

    fn text(&mut self, byte: u8, out: &mut Vec<u8>) {
        if byte == b'\r' {
            self.returned = true;
            return;
        }
        if std::mem::take(&mut self.returned) && byte != b'\n' && !matches!(self.last, 0 | b'\n') {
            out.push(b'\n');
            self.last = b'\n';
        }
        if matches!(byte, b'\n' | b'\t') || (byte >= 0x20 && byte != 0x7f) {
            out.push(byte);
            self.last = byte;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plain(bytes: &[u8]) -> String {
        let mut out = Vec::new();
        EscapeFilter::default().feed(bytes, &mut out);
        String::from_utf8_lossy(&out).into_owned()
    }

    #[test]
    fn sequences_are_removed() {
        assert_eq!(
            plain(b"\x1bc\x1b[?7l\x1b[2J\x1b[0mSeaBIOS (version 1.16)\r\n"),
            "SeaBIOS (version 1.16)\n"
        );
        assert_eq!(plain(b"root 50 %\rroot 60 %\r\ndone\n\r"), "root 50 %\nroot 60 %\ndone\n");
        assert_eq!(plain(b"\x1b[05;01HPress \x1b[1m\x1b[37mESC\x1b[0m now"), "Press ESC now");
        assert_eq!(plain(b"one\x1b[02;01Htwo\r\n\x1b[3;1Hthree"), "one\ntwo\nthree");
        assert_eq!(plain(b"\x1b]0;title\x07a\x1b]0;b\x1b\\c\x1b(Bd\0\x08e"), "acde");
    }

    #[test]
    fn sequences_in_pieces_are_removed_too() {
        let bytes = b"a\x1b[31mred\x1b[0m\x1b]2;t\x1b\\\r\nb\x1b[4;1Hc\xff\x1b[";
        let mut out = Vec::new();
        let mut filter = EscapeFilter::default();
        for byte in bytes {
            filter.feed(&[*byte], &mut out);
        }
        assert_eq!(String::from_utf8_lossy(&out), plain(bytes));
    }
}
