//! Matches a device's modalias against the patterns of `modules.alias`, as kmod does with `fnmatch(3)`.

use crate::wildcard;

/// Whether `pattern` matches all of `text`. `-` and `_` are the same, as for module names.
pub(super) fn matches(pattern: &str, text: &str) -> bool {
    // Each device is compared with some 30,000 patterns. Most differ before their first wildcard, and are never compiled.
    let usual = |byte| if byte == b'-' { b'_' } else { byte };
    let start = pattern.bytes().take_while(|byte| !matches!(byte, b'*' | b'?' | b'[' | b'\\'));
    start.zip(text.bytes()).all(|(wanted, byte)| usual(wanted) == usual(byte))
        && wildcard::matches(&normalized(pattern), &text.replace('-', "_"))
}

/// Returns a pattern without escapes, and with `_` for each `-` outside of brackets.
fn normalized(pattern: &str) -> String {
    let mut result = String::new();
    let mut is_in_set = false;
    let mut letters = pattern.chars();
    while let Some(letter) = letters.next() {
        match letter {
            '-' if !is_in_set => result.push('_'),
            '\\' if !is_in_set => {
                let escaped = letters.next().unwrap_or(letter).to_string();
                result.push_str(&glob::Pattern::escape(&escaped.replace('-', "_")));
            }
            _ => {
                is_in_set = letter == '[' || is_in_set && letter != ']';
                result.push(letter);
            }
        }
    }
    result
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn aliases_of_real_drivers() {
        let cases = [
            ("virtio:d00000001v*", "virtio:d00000001v00001AF4", true),
            ("virtio:d00000001v*", "virtio:d00000002v00001AF4", false),
            (
                "pci:v00008086d0000100Esv*sd*bc*sc*i*",
                "pci:v00008086d0000100Esv00001AF4sd00001100bc02sc00i00",
                true,
            ),
            ("pci:v*d*sv*sd*bc0Csc03i30*", "pci:v00001B36d0000000Dsv00001AF4sd00001100bc0Csc03i30", true),
            ("usb:v0BDAp8153d[0-9a-f]*dc*", "usb:v0BDAp8153d3000dc00", true),
            ("usb:v0BDAp8153d[!0-9]*", "usb:v0BDAp8153d3000dc00", false),
            ("fs-squashfs", "fs_squashfs", true),
            ("crypto-zstd", "crypto-zstd", true),
            ("acpi*:PNP0501:*", "acpi:PNP0501:", true),
        ];
        for (pattern, text, expected) in cases {
            assert_eq!(matches(pattern, text), expected, "{pattern} {text}");
        }
    }

    #[test]
    fn odd_sets() {
        assert!(matches("[]]", "]"));
        assert!(matches("[!]]", "x"));
        assert!(!matches("[!]]", "]"));
        assert!(matches("[a-c]-", "b_"));
        assert!(matches("[", "["));
        assert!(matches("[abc", "[abc"));
        assert!(!matches("[z-a]", "m"));
        assert!(matches("\\*", "*"));
        assert!(!matches("\\*", "x"));
    }

    proptest! {
        #[test]
        fn never_panics(pattern in "\\PC*", text in "\\PC*") {
            matches(&pattern, &text);
        }
    }
}
