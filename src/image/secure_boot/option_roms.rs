//! Reads the files with which an operator allows the option ROMs of PCI cards: certificates, or lists of hashes.

use std::path::Path;

use anyhow::{Context, anyhow, ensure};
use linux::efi::signatures::Entry;
use linux::file_head;
use model::encoding;

use super::keys::convert;

/// Largest file. Firmware has room for about this much in all.
const MAX_FILE: u64 = 32 << 10;
const PEM: &str = "-----BEGIN CERTIFICATE-----";

/// Reads a certificate in PEM or DER, or a text with one SHA-256 hash on each line.
///
/// # Errors
/// If it is none of these.
pub fn read(path: &Path) -> anyhow::Result<Vec<Entry>> {
    let bytes =
        file_head::read(path, MAX_FILE + 1).with_context(|| format!("cannot read {}", path.display()))?;
    ensure!(
        bytes.len() as u64 <= MAX_FILE,
        "{} is larger than the {MAX_FILE} bytes that firmware can store",
        path.display()
    );
    // Hashes are ASCII, so the encoding of comments does not matter.
    let text = encoding::decode_lossy(&bytes);
    ensure!(
        text.matches(PEM).count() < 2,
        "{} has several certificates: give each in a file of its own",
        path.display()
    );
    if text.contains(PEM) || bytes.starts_with(&[0x30, 0x82]) {
        return Ok(vec![Entry::Certificate(convert(path, "DER")?)]);
    }
    encoding::refuse_nul(&text).map_err(|error| anyhow!("{}:{}: {error}", path.display(), error.line))?;
    hashes(&text).with_context(|| path.display().to_string())
}

fn hashes(text: &str) -> anyhow::Result<Vec<Entry>> {
    let mut entries = Vec::new();
    for (number, line) in (1..).zip(text.replace("\r\n", "\n").split(['\n', '\r'])) {
        // The hash is the last word of a line, so that whole lines can be copied from a machine's console.
        let content = line.split('#').next().unwrap_or_default();
        let mut words = content.split(|letter: char| !letter.is_ascii_graphic());
        let Some(word) = words.rfind(|word| !word.is_empty()) else { continue };
        let hash = hex::decode(word).ok().and_then(|hash| hash.try_into().ok());
        let entry = Entry::Hash(hash.with_context(|| {
            format!(
                "line {number} does not end in a SHA-256 hash of 64 hexadecimal digits; firmware needs the hash that \
                 a machine prints on its console, not that of sha256sum"
            )
        })?);
        if !entries.contains(&entry) {
            entries.push(entry);
        }
    }
    ensure!(!entries.is_empty(), "there is no hash in it: to allow no ROM, use --option-roms none");
    Ok(entries)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entries(bytes: &[u8]) -> Result<Vec<Entry>, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, bytes).unwrap();
        read(file.path()).map_err(|error| format!("{error:#}"))
    }

    #[test]
    fn a_list_is_read_however_it_was_saved() {
        let text = format!(
            "\u{feff}# cards\r\n{}  # mlx\r\n\r\nWarning: option ROM {}\r\n",
            "AB".repeat(32),
            "cd".repeat(32)
        );
        let wide: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [text.as_bytes(), &wide, text.repeat(2).as_bytes()] {
            assert_eq!(entries(bytes), Ok(vec![Entry::Hash([0xab; 32]), Entry::Hash([0xcd; 32])]));
        }
    }

    #[test]
    fn mistakes_are_named() {
        assert!(entries(b"# cards\r\nabcd\r\n").unwrap_err().contains("line 2"));
        assert!(entries(b"a\0b\0").unwrap_err().contains("UTF-16 without"));
        assert!(entries(b"").unwrap_err().contains("--option-roms none"));
        assert!(entries(PEM.as_bytes()).unwrap_err().contains("no X.509 certificate"));
        assert!(entries(PEM.repeat(2).as_bytes()).unwrap_err().contains("several"));
    }
}
