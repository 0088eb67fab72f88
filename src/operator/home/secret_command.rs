//! Remembers the last `--secret-command` that has provided a secret on this computer.

use std::fs;
use std::io::ErrorKind;
use std::path::PathBuf;

use anyhow::Context;
use serde::{Deserialize, Serialize};

use crate::home::Home;

/// The file in the fabric's directory.
pub(super) const FILE: &str = "secret-command.json";

/// A shell command that prints secrets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretCommand {
    /// The command, with `{name}` for the name of a secret.
    pub command: String,
    /// The working directory in which it ran. The command may have relative paths.
    pub directory: PathBuf,
    /// The secrets that it has provided.
    pub names: Vec<String>,
}

impl Home {
    /// Returns the remembered command, if there is one.
    ///
    /// # Errors
    /// If its file cannot be read.
    pub fn secret_command(&self) -> anyhow::Result<Option<SecretCommand>> {
        let path = self.secret_command_path();
        let cannot_read = || format!("cannot read {}: delete it, or give --secret-command", path.display());
        match fs::read(&path) {
            Ok(bytes) => serde_json::from_slice(&bytes).with_context(cannot_read),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error).with_context(cannot_read),
        }
    }

    /// Remembers `command` in place of an earlier one. Only the owner can read it, because it may contain a token.
    ///
    /// # Errors
    /// If its file cannot be written.
    pub fn remember_secret_command(&self, command: &SecretCommand) -> anyhow::Result<()> {
        let path = self.secret_command_path();
        let write = || {
            let file = tempfile::NamedTempFile::new_in(self.path())?;
            serde_json::to_writer_pretty(&file, command)?;
            file.as_file().sync_all()?;
            file.persist(&path)?;
            anyhow::Ok(())
        };
        write().with_context(|| format!("cannot remember --secret-command in {}", path.display()))
    }

    /// Returns the file with the remembered command.
    #[must_use]
    pub fn secret_command_path(&self) -> PathBuf {
        self.path().join(FILE)
    }
}
