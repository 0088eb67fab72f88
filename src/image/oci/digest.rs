//! Digests of content (OCI image specification, "Digests"): SHA-256 and SHA-512.

use std::fmt;
use std::str::FromStr;

use anyhow::{bail, ensure};
use ring::digest::{Algorithm, Context, SHA256, SHA512};
use serde::Deserialize;

/// `sha256:…` or `sha512:…`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct Digest {
    name: String,
    algorithm: &'static Algorithm,
    hex: String,
}

impl Digest {
    /// Returns the path of the content below `blobs` in an image layout.
    pub(super) fn path(&self) -> String {
        format!("{}/{}", self.name, self.hex)
    }

    /// Checks small content; `what` names it in the error.
    pub(super) fn check(&self, content: &[u8], what: &str) -> anyhow::Result<()> {
        let mut checker = self.checker();
        checker.update(content);
        checker.finish(what)
    }

    /// Starts to check content that is read in pieces.
    pub(super) fn checker(&self) -> Checker {
        Checker { context: Context::new(self.algorithm), expected: self.clone() }
    }
}

impl FromStr for Digest {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        let (name, hex) = text.split_once(':').unwrap_or_default();
        let algorithm = match (name, hex.len()) {
            ("sha256", 64) => Some(&SHA256),
            ("sha512", 128) => Some(&SHA512),
            _ => None,
        };
        let lower = |byte: u8| byte.is_ascii_digit() || (b'a'..=b'f').contains(&byte);
        match algorithm {
            Some(algorithm) if hex.bytes().all(lower) => {
                Ok(Self { name: name.to_owned(), algorithm, hex: hex.to_owned() })
            }
            _ => bail!(
                "`{text}` is not a digest: expected sha256: and 64 hexadecimal digits, or sha512: and 128"
            ),
        }
    }
}

impl TryFrom<String> for Digest {
    type Error = anyhow::Error;

    fn try_from(text: String) -> anyhow::Result<Self> {
        text.parse()
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.name, self.hex)
    }
}

/// Hashes content and compares it with a digest at its end.
pub(super) struct Checker {
    context: Context,
    expected: Digest,
}

impl Checker {
    pub(super) fn update(&mut self, bytes: &[u8]) {
        self.context.update(bytes);
    }

    pub(super) fn finish(self, what: &str) -> anyhow::Result<()> {
        let hex = hex::encode(self.context.finish());
        let found = Digest { hex, ..self.expected.clone() };
        let expected = self.expected;
        ensure!(
            found == expected,
            "the image is refused: {what} should be {expected}, but is {found}: it was damaged or replaced, get it again"
        );
        Ok(())
    }
}
