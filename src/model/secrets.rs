//! Finds secrets in a file that is about to be published. Each command decides what follows from a finding.

mod arguments;
mod compressed;
mod passwords;
mod redact;

use std::sync::LazyLock;

use memchr::memmem;

use crate::encoding::decode_lossy;
pub use arguments::{SecretArgument, in_arguments};
pub use compressed::unpack;
pub use redact::{REMOVED, Redactor, is_harmless};

/// How a file from `bootfabric backup` begins.
pub const BACKUP: &str = "bootfabric-backup-";

/// Shortest run of Base64 or hexadecimal digits that is taken for a key.
const KEY_LENGTH: usize = 40;
/// A file counts as text if this many bytes at its start contain no zero byte.
const TEXT_HEAD: usize = 4096;

/// What comes in front of a private key, and within how many bytes the key itself must begin.
const PRIVATE_KEYS: [(&str, usize); 15] = [
    // PEM and OpenSSH, PGP, and RFC 4716. Headers may come first.
    ("PRIVATE KEY-----", 120),
    ("PRIVATE KEY BLOCK-----", 200),
    ("PRIVATE KEY ----", 200),
    // OpenSSH's format without its first line.
    ("b3BlbnNzaC1rZXktdjE", 0),
    // PEM in Base64, as cloud-init, Kubernetes and Talos have it: PKCS #8, RSA, EC, Ed25519, OpenSSH.
    ("LS0tLS1CRUdJTiBQUklWQVRFIEtFW", 0),
    ("LS0tLS1CRUdJTiBSU0EgUFJJVkFURSBLRV", 0),
    ("LS0tLS1CRUdJTiBFQyBQUklWQVRFIEtFW", 0),
    ("LS0tLS1CRUdJTiBFRDI1NTE5IFBSSVZBVEUgS0VZ", 0),
    ("LS0tLS1CRUdJTiBPUEVOU1NIIFBSSVZBVEUgS0VZ", 0),
    // PuTTY, age, WireGuard, kubectl.
    ("Private-Lines: ", 8),
    ("AGE-SECRET-KEY-1", 0),
    ("AGE-SECRET-KEY-PQ-1", 0),
    ("PrivateKey=", 0),
    ("PrivateKey = ", 0),
    ("client-key-data: ", 0),
];
/// What comes in front of the keys that sign for a fabric. Their digits are hexadecimal.
const FABRIC_KEYS: [(&str, usize); 2] = [("bootfabric root key ", 4), ("bootfabric operator key ", 4)];
/// The directories in which version control keeps its history, and the addresses of its servers with their tokens.
const HISTORIES: [&str; 5] = [".git", ".hg", ".svn", ".bzr", ".jj"];

/// The kinds of secrets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A root key or an operator key.
    FabricKey,
    /// A file from `bootfabric backup`.
    Backup,
    /// Any other private key.
    PrivateKey,
    /// What looks like a password or a token, by its file's name or by the words in front of it.
    Likely(&'static str),
}

impl Kind {
    /// Returns its description.
    pub const fn words(self) -> &'static str {
        match self {
            Self::FabricKey => "key of a fabric",
            Self::Backup => "backup of a fabric",
            Self::PrivateKey => "private key",
            Self::Likely(words) => words,
        }
    }

    /// Whether a secret of this kind lets its readers sign for a fabric.
    pub const fn signs(self) -> bool {
        matches!(self, Self::FabricKey | Self::Backup)
    }
}

/// A secret in a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Found {
    /// The kind of secret.
    pub kind: Kind,
    /// The line with the secret, counted from 1.
    pub line: usize,
}

/// Returns the most serious secret in `content`, which is the file `path` or its beginning.
pub fn find(path: &str, content: &[u8]) -> Option<Found> {
    find_key(content).or_else(|| passwords::find(path, content))
}

/// Works like [`find`], but also decodes UTF-16 and decompresses the file. This may run `gzip`, `xz` or `bzip2`.
pub fn find_unpacked(path: &str, content: &[u8]) -> Option<Found> {
    if is_utf16(content) {
        return find(path, decode_lossy(content).as_bytes());
    }
    match unpack(content) {
        Some(unpacked) => Some(Found { line: 1, ..find(path, &unpacked)? }),
        None => find(path, content),
    }
}

/// Returns a key or a backup in `content`. A script that only mentions the first line of a key has none.
pub fn find_key(content: &[u8]) -> Option<Found> {
    if content.starts_with(BACKUP.as_bytes()) {
        return Some(Found { kind: Kind::Backup, line: 1 });
    }
    // Preparing a search takes longer than searching a small file.
    static OF_FABRIC: LazyLock<Vec<Mark>> = LazyLock::new(|| marks(&FABRIC_KEYS));
    static OF_OTHERS: LazyLock<Vec<Mark>> = LazyLock::new(|| marks(&PRIVATE_KEYS));
    if let Some(line) = line_of_key(content, &OF_FABRIC, u8::is_ascii_hexdigit) {
        return Some(Found { kind: Kind::FabricKey, line });
    }
    let is_base64 = |byte: &u8| byte.is_ascii_alphanumeric() || b"+/".contains(byte);
    let line = line_of_key(content, &OF_OTHERS, is_base64)?;
    Some(Found { kind: Kind::PrivateKey, line })
}

/// Whether `content` is text, as opposed to a program or an archive.
pub fn is_text(content: &[u8]) -> bool {
    is_utf16(content) || !content.iter().take(TEXT_HEAD).any(|byte| *byte == 0)
}

/// Whether a file or directory of this name belongs to version control.
pub fn is_history(name: &str) -> bool {
    HISTORIES.iter().any(|known| known.eq_ignore_ascii_case(name))
}

/// Whether `content` begins with the byte order mark of UTF-16, as Windows saves it.
fn is_utf16(content: &[u8]) -> bool {
    matches!(content, [0xff, 0xfe, ..] | [0xfe, 0xff, ..])
}

/// The search for what comes in front of a key, and within how many bytes the key must begin.
type Mark = (memmem::Finder<'static>, usize);

fn marks(texts: &[(&'static str, usize)]) -> Vec<Mark> {
    texts.iter().map(|(text, distance)| (memmem::Finder::new(*text), *distance)).collect()
}

/// Returns the line of the first mark that a key follows.
fn line_of_key(content: &[u8], marks: &[Mark], is_digit: fn(&u8) -> bool) -> Option<usize> {
    for (mark, distance) in marks {
        for at in mark.find_iter(content) {
            let after = content.get(at + mark.needle().len()..).unwrap_or_default();
            if after.windows(KEY_LENGTH).take(distance + 1).any(|run| run.iter().all(is_digit)) {
                return Some(1 + memchr::memchr_iter(b'\n', content.get(..at)?).count());
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use base64::prelude::{BASE64_STANDARD, Engine};

    use super::*;

    fn pem(kind: &str) -> String {
        format!("-----BEGIN {kind}PRIVATE KEY-----\n{}\n", "A".repeat(64))
    }

    #[test]
    fn a_private_key_is_found_wherever_it_stands() {
        let key = pem("RSA ");
        for (text, line) in [
            (key.clone(), 1),
            (format!("# age\nAGE-SECRET-KEY-PQ-1{}", "Q".repeat(58)), 2),
            (format!("-----BEGIN CERTIFICATE-----\nAAAA\n{key}"), 3),
            (format!("#cloud-config\nkey: |\n    {}", key.replace('\n', "\r\n    ")), 3),
            (serde_json::json!({ "key": key }).to_string(), 1),
        ] {
            assert_eq!(find("file", text.as_bytes()), Some(Found { kind: Kind::PrivateKey, line }), "{text}");
        }
        for kind in ["", "RSA ", "EC ", "ED25519 ", "OPENSSH "] {
            let text = format!("content: {}", BASE64_STANDARD.encode(pem(kind)));
            assert_eq!(find_key(text.as_bytes()).map(|found| found.kind), Some(Kind::PrivateKey), "{kind}");
        }
        let packed = zstd::encode_all(key.as_bytes(), 1).unwrap();
        let wide: Vec<u8> = format!("\u{feff}{key}").encode_utf16().flat_map(u16::to_le_bytes).collect();
        for content in [packed, wide] {
            assert_eq!(find_unpacked("file", &content).map(|found| found.kind), Some(Kind::PrivateKey));
        }
    }

    #[test]
    fn a_mention_is_no_key() {
        for text in ["grep 'BEGIN OPENSSH PRIVATE KEY-----' x", "-----BEGIN PRIVATE KEY-----\n{{ key }}\n"] {
            assert_eq!(find("file", text.as_bytes()), None, "{text}");
        }
        let program = std::fs::read(std::env::current_exe().unwrap()).unwrap();
        assert!(find_key(&program).is_none_or(|found| !found.kind.signs()));
    }
}
