//! Writes and reads a fabric's public description: its trust root, its subnet, and whether it is private.
//!
//! With this file, a computer that has only a git checkout can check configuration files and build images.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow};
use config::configuration::saved;
use fabric::trust::{Settings, TrustRoot};
use ipnet::Ipv4Net;
use model::paths::replace_file;
use serde::Deserialize;

use crate::home::Home;

/// The file in the fabric's directory.
const FILE: &str = "fabric.toml";
/// The name of its copy, in the working directory.
pub const COPY: &str = ".bootfabric.toml";

/// What `init` has chosen. Later releases may add fields, so unknown ones are ignored.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Description {
    /// The fabric's public key.
    pub trust_root: TrustRoot,
    /// The fabric's own subnet.
    pub subnet: Ipv4Net,
    /// Whether the fabric is private.
    pub private: bool,
}

impl Description {
    /// Reads the [`COPY`] in the working directory, if there is one.
    ///
    /// # Errors
    /// If it cannot be read.
    pub fn of_checkout() -> anyhow::Result<Option<Self>> {
        let bytes = match fs::read(Path::new(COPY)) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            read => read.with_context(|| format!("cannot read {COPY}"))?,
        };
        let text = saved::decode(COPY, &bytes).map_err(|problem| anyhow!("{problem}"))?;
        let remedy = || format!("{COPY} is damaged: copy {FILE} from the fabric's directory again");
        toml::from_str(&text)
            .map(Some)
            .map_err(|error| anyhow!(saved::toml_error(&text, &error)))
            .with_context(remedy)
    }
}

impl Home {
    /// Returns the file with the description.
    #[must_use]
    pub fn description_path(&self) -> PathBuf {
        self.path().join(FILE)
    }

    /// Writes the description of the fabric with these `settings`, unless it is up to date.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn describe(&self, trust_root: TrustRoot, settings: &Settings) -> anyhow::Result<()> {
        let Settings { subnet, private, .. } = settings;
        let text = format!(
            "# A fabric of bootfabric. This file has no secret: keep a copy in git, as {COPY}.\n\
             trust-root = \"{trust_root}\"\nsubnet = \"{subnet}\"\nprivate = {private}\n"
        );
        let path = self.description_path();
        if fs::read_to_string(&path).is_ok_and(|known| known == text) {
            return Ok(());
        }
        replace_file(&path, text.as_bytes())
    }
}
