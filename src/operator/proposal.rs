//! The file in which somebody without a key asks for a change. It is untrusted input: nothing in it is signed.
//!
//! | part | content |
//! |---|---|
//! | line 1 | [`GUARD`], which ends a shell. It may be missing |
//! | line 2 | `bootfabric proposal 1` |
//! | line 3 | a [`Proposal`] as JSON |
//! | line 4 | the BLAKE3 hash of line 3, which reveals damage |
//! | the rest | its [`Attachment`], whose hashes are in line 3 |
//!
//! A proposal has a command, and no plan. The approver runs that command on the present state.

use std::io::{self, BufRead, Read, Write};
use std::time::Duration;

use fabric::id::Hash;
use fabric::trust::{ConfigurationFiles, MAX_CONFIGURATION, Release, Statement, decode_configuration};
use serde::{Deserialize, Serialize};

use crate::decisions::MAX_PROPOSER;

/// The first line, which makes a shell exit.
/// If the SSH key has no forced command, sshd pipes the proposal into root's shell, which must not execute the rest.
///
/// After a mere `exit`, the csh of BSD goes on with the rest of a pipe.
pub const GUARD: &str =
    "echo This is a proposal, and no script. Send it to bootfabric approve.; exec /bin/sh -c 'exit 64'\n";
/// The next line, without the number of the format.
pub const START: &str = "bootfabric proposal ";
const FORMAT: &str = "1";
/// Longest line in bytes: room for the names of ten thousand machines.
const MAX_LINE: u64 = 256 << 10;
/// Most bytes of an image, with all its parts.
const MAX_IMAGE: u64 = 64 << 30;
/// An encoded configuration has a few bytes more than its files.
const MAX_ENCODED: u64 = MAX_CONFIGURATION as u64 + 1024;
/// After this time a proposal is outdated. What it asks for was meant for the cluster of that week.
const LIFETIME: Duration = Duration::from_secs(7 * DAY);
const DAY: u64 = 24 * 3600;

/// A command that somebody wants an operator to run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Proposal {
    /// What the proposer calls itself.
    pub proposer: String,
    /// Seconds since 1970 by the proposer's clock.
    pub written_at: u64,
    /// The message for the log; may be empty.
    pub message: String,
    /// The command, such as `rollout start`.
    pub command: String,
    /// The command's options by their long names. A flag has no value.
    pub options: Vec<(String, Option<String>)>,
    /// The command's other arguments.
    pub arguments: Vec<String>,
    /// What follows in the file.
    pub attachment: Option<Attachment>,
}

/// What a command has read from the proposer's disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub enum Attachment {
    /// The encoded files of a configuration, without its secrets.
    Configuration {
        /// The length of the encoded files in bytes.
        size: u64,
        /// The hash of the encoded files.
        hash: Hash,
    },
    /// The blobs of a built image, in the order of [`Release::blobs`].
    Image {
        /// The release to sign.
        release: Box<Release>,
        /// Whether the proposer has named the image's version. Otherwise the image gets the next one.
        has_version: bool,
        /// Always true. An approver with 0.6.0 requires the field.
        has_ipv6: bool,
    },
}

/// Why a proposal is not read.
#[derive(Debug, thiserror::Error)]
pub enum Invalid {
    /// The proposal is empty: often the command that was to write it has failed.
    #[error("the proposal is empty: look at the messages of the command that was to write it")]
    Empty,
    /// The file is not a proposal.
    #[error(
        "this is no proposal: `--propose FILE` writes one, as in `bootfabric config set cluster --propose FILE`"
    )]
    OtherFile,
    /// A later program has written it.
    #[error("the proposal is from a later version of bootfabric: upgrade this one")]
    Later,
    /// The proposal has changed on its way, or is malformed.
    #[error("the proposal is damaged ({0}): write it again, and send it as a binary file")]
    Damaged(String),
    /// The proposal is too old.
    #[error("the proposal is {0} days old, and expired after 7: write it again")]
    Expired(u64),
    /// Reading has failed.
    #[error("cannot read the proposal")]
    Io(#[from] io::Error),
}

impl Invalid {
    /// Returns the error for a file that ends inside of a `part`.
    #[must_use]
    pub fn cut(part: &str) -> Self {
        Self::Damaged(format!("it ends within its {part}"))
    }
}

/// Returns `name` as it can stand in the log.
#[must_use]
pub fn plain_name(name: &str) -> String {
    let is_plain = |letter: &char| letter.is_ascii_alphanumeric() || "._-@".contains(*letter);
    name.chars().filter(is_plain).take(MAX_PROPOSER).collect()
}

impl Proposal {
    /// Writes all but its attachment.
    ///
    /// # Errors
    /// If it is too long, or cannot be written.
    pub fn write(&self, output: &mut dyn Write) -> io::Result<()> {
        let json = serde_json::to_string(self)?;
        if json.len() as u64 >= MAX_LINE {
            return Err(io::Error::other(
                "the command is too long for a proposal: use ranges, like n[001-500]",
            ));
        }
        write!(output, "{GUARD}{START}{FORMAT}\n{json}\n{}\n", Hash::of(json.as_bytes()))
    }

    /// Reads all but its attachment.
    ///
    /// # Errors
    /// If `input` is no valid proposal.
    pub fn read(input: &mut dyn BufRead) -> Result<Self, Invalid> {
        let mut first = line(input)?;
        if first.is_empty() {
            return Err(Invalid::Empty);
        }
        if first.trim_ascii_end() == GUARD.trim_ascii_end().as_bytes() {
            first = line(input)?;
        }
        match first.trim_ascii_end().strip_prefix(START.as_bytes()) {
            None => return Err(Invalid::OtherFile),
            Some(format) if format != FORMAT.as_bytes() => return Err(Invalid::Later),
            Some(_) => {}
        }
        let json = line(input)?;
        let json = json.trim_ascii_end();
        if line(input)?.trim_ascii_end() != Hash::of(json).to_string().as_bytes() {
            return Err(Invalid::Damaged("its command is cut, or has changed".to_owned()));
        }
        let proposal: Self = serde_json::from_slice(json).map_err(|_| Invalid::Later)?;
        proposal.check().map_err(Invalid::Damaged)?;
        Ok(proposal)
    }

    fn check(&self) -> Result<(), String> {
        if self.proposer.is_empty() || self.proposer != plain_name(&self.proposer) {
            return Err("it has no valid name of a proposer".to_owned());
        }
        match &self.attachment {
            Some(Attachment::Configuration { size, .. }) if *size > MAX_ENCODED => {
                Err(format!("a configuration is limited to {MAX_CONFIGURATION} bytes"))
            }
            Some(Attachment::Image { release, .. }) if size_of(release) > MAX_IMAGE => {
                Err(format!("an image is limited to {} GiB", MAX_IMAGE >> 30))
            }
            Some(Attachment::Image { release, .. }) => {
                release.to_payload().map(drop).map_err(|_| "its image has an invalid description".to_owned())
            }
            Some(Attachment::Configuration { .. }) | None => Ok(()),
        }
    }

    /// Refuses a proposal that is too old at the time `now`, in seconds since 1970.
    ///
    /// # Errors
    /// [`Invalid::Expired`].
    pub fn check_age(&self, now: u64) -> Result<(), Invalid> {
        let age = now.saturating_sub(self.written_at);
        if age > LIFETIME.as_secs() { Err(Invalid::Expired(age / DAY)) } else { Ok(()) }
    }
}

/// Returns the bytes of all blobs of `release`.
#[must_use]
pub fn size_of(release: &Release) -> u64 {
    release.blobs().fold(0, |sum, blob| sum.saturating_add(blob.size))
}

/// Reads an [`Attachment::Configuration`].
///
/// # Errors
/// If it is cut or damaged.
pub fn read_configuration(
    input: &mut dyn BufRead,
    size: u64,
    hash: Hash,
) -> Result<ConfigurationFiles, Invalid> {
    let mut bytes = Vec::new();
    if input.take(size).read_to_end(&mut bytes)? as u64 != size {
        return Err(Invalid::cut("configuration"));
    }
    let files = decode_configuration(&bytes).ok().filter(|_| Hash::of(&bytes) == hash);
    files.ok_or_else(|| Invalid::Damaged("its configuration has changed".to_owned()))
}

/// Checks that nothing follows: of two proposals in one file, the second would be lost.
///
/// # Errors
/// If anything does.
pub fn read_end(input: &mut dyn BufRead) -> Result<(), Invalid> {
    let mut rest = Vec::new();
    input.take(MAX_LINE).read_to_end(&mut rest)?;
    if rest.trim_ascii().is_empty() {
        Ok(())
    } else {
        Err(Invalid::Damaged("more follows its end".to_owned()))
    }
}

fn line(input: &mut dyn BufRead) -> io::Result<Vec<u8>> {
    let mut line = Vec::new();
    input.take(MAX_LINE).read_until(b'\n', &mut line)?;
    Ok(line)
}

#[cfg(test)]
mod tests {
    use fabric::trust::encode_configuration;

    use super::*;

    fn read_all(mut bytes: &[u8]) -> Result<Proposal, Invalid> {
        let proposal = Proposal::read(&mut bytes)?;
        if let Some(Attachment::Configuration { size, hash }) = proposal.attachment {
            read_configuration(&mut bytes, size, hash)?;
        }
        read_end(&mut bytes).map(|()| proposal)
    }

    #[test]
    fn every_cut_and_every_changed_byte_is_refused() {
        let files = encode_configuration(&config::configuration::one_text("all.timezone = 'UTC'")).unwrap();
        let proposal = Proposal {
            proposer: "ci@runner".into(),
            written_at: 100,
            message: "Use UTC".into(),
            command: "config set".into(),
            options: vec![("waves".into(), None)],
            arguments: Vec::new(),
            attachment: Some(Attachment::Configuration { size: files.len() as u64, hash: Hash::of(&files) }),
        };
        let mut bytes = Vec::new();
        proposal.write(&mut bytes).unwrap();
        bytes.extend(&files);
        assert_eq!(read_all(&bytes).unwrap(), proposal);
        for at in 0..bytes.len() {
            assert!(read_all(&bytes[..at]).is_err(), "cut at {at}");
            let mut changed = bytes.clone();
            changed[at] ^= 1;
            assert!(read_all(&changed).is_err(), "changed at {at}");
        }
        assert!(read_all(&bytes.repeat(2)).is_err());
        assert_eq!(read_all(&bytes[GUARD.len()..]).unwrap(), proposal, "as 0.5.0 writes it");
        assert!(proposal.check_age(100 + 7 * DAY).is_ok() && proposal.check_age(101 + 7 * DAY).is_err());
    }
}
