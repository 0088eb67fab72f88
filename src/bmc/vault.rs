//! Stores the passwords and pinned keys of BMCs on the operator's computer. Only the owner can read the directory.
//!
//! | path | content |
//! |---|---|
//! | `passwords` | JSON: for `all`, `@GROUP` or a machine, a password or a command that prints it |
//! | `keys/ADDRESS:PORT` | the fingerprint of the TLS key |
//! | `systems/ADDRESS:PORT,SYSTEM` | a fingerprint, and the Redfish path of the machine at the BMC with that key |
//! | `resets/ROLLOUT-MAC` | empty: this rollout has had its one reset of this machine |

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io::{ErrorKind, Read, Write};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, anyhow, ensure};
use config::configuration::bmc::{Bmc, is_fingerprint};
use model::encoding;
use operator::home::Home;
use serde::{Deserialize, Serialize};
use tempfile::NamedTempFile;

/// The entry for machines without a more specific one.
pub const ALL: &str = "all";
const PASSWORDS: &str = "passwords";
/// Longest password in bytes.
const MAX_PASSWORD: usize = 255;

/// A password. It cannot be printed by mistake.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct Password(String);

impl Password {
    pub(crate) fn expose(&self) -> &str {
        &self.0
    }

    /// Whether it has a space anywhere.
    pub fn has_space(&self) -> bool {
        self.0.contains(' ')
    }

    /// Whether it begins or ends with a space, which is often a mistake.
    pub fn is_padded(&self) -> bool {
        self.0.trim() != self.0
    }
}

impl TryFrom<String> for Password {
    type Error = &'static str;

    /// Takes one line. Its line ending is no part of it, but spaces are.
    fn try_from(line: String) -> Result<Self, Self::Error> {
        match line.trim_end_matches(['\r', '\n']) {
            "" => Err("the password is empty"),
            text if text.contains(char::is_control) => {
                Err("the password must be one line without control characters")
            }
            text if text.len() > MAX_PASSWORD => Err("the password is longer than 255 bytes"),
            text => Ok(Self(text.to_owned())),
        }
    }
}

/// Where a password comes from.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Source {
    /// The password is stored.
    Password(Password),
    /// A shell command prints the password. `{name}` stands for the machine.
    Command(String),
}

/// The sources by `all`, `@GROUP` or the name of a machine.
#[derive(Default, Serialize, Deserialize)]
pub struct Passwords(pub BTreeMap<String, Source>);

impl Passwords {
    /// Returns the entry for a machine: its own, else that of its last group that has one, else that for all.
    pub fn entry(&self, name: &str, groups: &[String]) -> Option<(&String, &Source)> {
        let groups = groups.iter().rev().map(|group| format!("@{group}"));
        let mut keys = std::iter::once(name.to_owned()).chain(groups).chain([ALL.to_owned()]);
        keys.find_map(|key| self.0.get_key_value(&key))
    }
}

/// Runs a shell command, and returns its first line as a password. The command may ask on the terminal.
pub(crate) fn ask(command: &str) -> anyhow::Result<Password> {
    const REMEDY: &str = "fix it, or store another with `bootfabric bmc password`";
    let output =
        Command::new("sh").args(["-c", command]).stdin(Stdio::null()).stderr(Stdio::inherit()).output()?;
    ensure!(output.status.success(), "the password command failed ({}): {REMEDY}", output.status);
    // Further lines may be notes in any encoding.
    let line = encoding::decode_lossy(&output.stdout).lines().next().unwrap_or_default().to_owned();
    ensure!(!encoding::is_damaged(&line), "the password command printed a line that is not UTF-8: {REMEDY}");
    Password::try_from(line)
        .map_err(|why| anyhow!("the password command printed no valid password ({why}): {REMEDY}"))
}

/// The directory with the passwords and pinned keys of BMCs.
#[derive(Debug, Clone)]
pub struct Vault(PathBuf);

impl Vault {
    /// Returns the vault in a fabric's directory.
    pub fn of(home: &Home) -> Self {
        Self(home.bmc_path())
    }

    /// Returns the file with the passwords.
    pub fn passwords_path(&self) -> PathBuf {
        self.0.join(PASSWORDS)
    }

    /// Reads the passwords. Fails if other users could read them.
    pub fn passwords(&self) -> anyhow::Result<Passwords> {
        let path = self.passwords_path();
        let cannot = || format!("cannot read {}", path.display());
        let mut file = match File::open(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Passwords::default()),
            opened => opened.with_context(cannot)?,
        };
        let is_private = file.metadata()?.permissions().mode() & 0o077 == 0;
        ensure!(
            is_private,
            "other users have access to the passwords of the BMCs: run `chmod 600 {}`",
            path.display()
        );
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes).with_context(cannot)?;
        let text = encoding::decode(&bytes)
            .map_err(|error| anyhow!("{}:{}: {error}", path.display(), error.line))?;
        serde_json::from_str(&text).map_err(|error| {
            // Unless the error is about the syntax, the parser's own message may quote a password.
            let why = if error.is_data() {
                "no valid `password` or `command`".to_owned()
            } else {
                error.to_string()
            };
            anyhow!("{}:{}: {why}: correct this JSON file", path.display(), error.line())
        })
    }

    /// Changes the passwords. Two commands that do so at once take turns.
    pub fn change(&self, change: impl FnOnce(&mut Passwords) -> anyhow::Result<()>) -> anyhow::Result<()> {
        let path = self.passwords_path();
        let cannot = || format!("cannot write {}", path.display());
        let mut new = draft(&path).with_context(cannot)?;
        let directory = File::open(&self.0)?;
        directory.lock()?;
        let mut passwords = self.passwords()?;
        change(&mut passwords)?;
        new.write_all(&serde_json::to_vec_pretty(&passwords)?).with_context(cannot)?;
        new.as_file().sync_all().with_context(cannot)?;
        new.persist(&path).with_context(cannot)?;
        Ok(directory.sync_all()?)
    }

    fn key_path(&self, bmc: &Bmc) -> PathBuf {
        self.0.join("keys").join(bmc.authority())
    }

    /// Returns the fingerprint that is pinned for a BMC.
    pub fn pinned(&self, bmc: &Bmc) -> anyhow::Result<Option<String>> {
        let text = match fs::read_to_string(self.key_path(bmc)) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            read => read.with_context(|| format!("cannot read the pinned key in {}", self.0.display()))?,
        };
        ensure!(is_fingerprint(text.trim()), "the pinned key is damaged: run `bootfabric bmc trust`");
        Ok(Some(text.trim().to_owned()))
    }

    /// Pins the TLS key of a BMC. An existing pin is overwritten only if `replaces` is set.
    pub fn pin(&self, bmc: &Bmc, fingerprint: &str, replaces: bool) -> anyhow::Result<()> {
        let path = self.key_path(bmc);
        let write = || {
            let mut new = draft(&path)?;
            writeln!(new, "{fingerprint}")?;
            match if replaces { new.persist(&path) } else { new.persist_noclobber(&path) } {
                Err(failed) if failed.error.kind() != ErrorKind::AlreadyExists => Err(failed.error),
                _ => Ok(()),
            }
        };
        write().with_context(|| format!("cannot pin the key in {}", self.0.display()))
    }

    fn system_path(&self, bmc: &Bmc) -> PathBuf {
        self.0.join("systems").join(format!(
            "{},{}",
            bmc.authority(),
            bmc.system.as_deref().unwrap_or_default()
        ))
    }

    /// Returns the Redfish path of a machine, if it was found at the BMC with this key.
    pub(crate) fn system(&self, bmc: &Bmc, fingerprint: &str) -> Option<String> {
        let text = fs::read_to_string(self.system_path(bmc)).ok()?;
        Some(text.strip_prefix(fingerprint)?.trim().to_owned())
    }

    pub(crate) fn set_system(&self, bmc: &Bmc, fingerprint: &str, system: &str) -> std::io::Result<()> {
        let path = self.system_path(bmc);
        let mut new = draft(&path)?;
        new.write_all(format!("{fingerprint} {system}\n").as_bytes())?;
        new.persist(&path)?;
        Ok(())
    }

    /// Records that a rollout resets a machine. Returns false if it has done so before.
    pub fn claim_reset(&self, rollout: u32, mac: linux::mac::Mac) -> anyhow::Result<bool> {
        let path = self.0.join("resets").join(format!("{rollout}-{mac}"));
        match draft(&path).and_then(|new| Ok(new.persist_noclobber(&path)?)) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(false),
            claimed => claimed.map(|_| true).with_context(|| format!("cannot write {}", path.display())),
        }
    }
}

/// Creates a file with mode 0600 that can be renamed to `path`.
fn draft(path: &Path) -> std::io::Result<NamedTempFile> {
    let directory = path.parent().unwrap_or(path);
    DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    NamedTempFile::new_in(directory)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_is_one_line_as_any_editor_saves_it() {
        for line in [" a\"b ", " a\"b \n", " a\"b \r\n"] {
            assert_eq!(Password::try_from(line.to_owned()).unwrap().expose(), " a\"b ");
        }
        for wrong in ["", "\n", "a\nb", "a\0", &"a".repeat(256)] {
            assert!(Password::try_from(wrong.to_owned()).is_err(), "{wrong:?}");
        }
    }

    #[test]
    fn the_first_line_of_a_password_command_must_be_text() {
        assert_eq!(ask(r"printf '\357\273\277a\r\n\344'").unwrap().expose(), "a");
        assert!(ask(r"printf '\344'").is_err_and(|error| error.to_string().contains("not UTF-8")));
    }

    #[test]
    fn the_most_specific_entry_counts() {
        let entries = [ALL, "@a", "@b", "n1"].map(|key| (key.to_owned(), Source::Command(String::new())));
        let passwords = Passwords(entries.into());
        let groups = ["b", "a", "c"].map(str::to_owned);
        let key = |name, groups| passwords.entry(name, groups).unwrap().0.as_str();
        assert_eq!([key("n1", &groups[..]), key("n2", &groups), key("n2", &[])], ["n1", "@a", ALL]);
    }
}
