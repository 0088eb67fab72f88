//! Takes secrets from a command, so that the configuration's directory and its repository hold none.

use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex, PoisonError};

use anyhow::{Context, ensure};
use config::configuration::folder::Folder;
use lab::topology::twin::IN_TWIN;

/// Where the files of the fields `secret` and `encrypted` come from.
#[derive(Debug, Clone, Default, clap::Args)]
pub(super) struct SecretArgs {
    /// Shell command that prints the secret file {name}
    #[arg(long, value_name = "COMMAND")]
    secret_command: Option<String>,
    /// Whether any content will do, because nothing is signed.
    #[arg(skip)]
    are_assumed: bool,
    /// What the command has printed. It may ask a person, so it runs once for each name.
    #[arg(skip)]
    printed: Arc<Mutex<BTreeMap<String, Vec<u8>>>>,
}

/// Where the secret files come from, for commands that sign nothing.
#[derive(Debug, clap::Args)]
pub(super) struct PreviewSecretArgs {
    #[command(flatten)]
    pub(super) source: SecretArgs,
    /// Assume that the secret files exist
    #[arg(long, conflicts_with = "secret_command")]
    pub(super) no_secrets: bool,
}

impl PreviewSecretArgs {
    pub(super) fn chosen(&self) -> SecretArgs {
        SecretArgs { are_assumed: self.no_secrets, ..self.source.clone() }
    }
}

impl SecretArgs {
    /// Reads the operator's files at `path`, with their secrets.
    pub(super) fn read(&self, path: &Path) -> anyhow::Result<Folder> {
        match &self.secret_command {
            _ if std::env::var_os(IN_TWIN).is_some() => Folder::read_with_stand_ins(path),
            Some(command) => Folder::read_with(path, Some(&|name| self.ask(command, name))),
            None if self.are_assumed => {
                Folder::read_with(path, Some(&|name| Ok(format!("<{name}>\n").into_bytes())))
            }
            None => Folder::read(path),
        }
    }

    /// Returns the secret `name` from the command; `None` without one.
    pub(super) fn fetch(&self, name: &str) -> anyhow::Result<Option<Vec<u8>>> {
        self.secret_command.as_ref().map(|command| self.ask(command, name)).transpose()
    }

    fn ask(&self, command: &str, name: &str) -> anyhow::Result<Vec<u8>> {
        let mut printed = self.printed.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(content) = printed.get(name) {
            return Ok(content.clone());
        }
        let content = run(command, name)?;
        printed.insert(name.to_owned(), content.clone());
        Ok(content)
    }
}

/// Runs `command` for the secret `name`, and returns all that it prints.
fn run(command: &str, name: &str) -> anyhow::Result<Vec<u8>> {
    // The name comes from the configuration, and must mean nothing to the shell or to the program.
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "._-/".contains(letter);
    ensure!(
        name.chars().all(is_plain) && !name.starts_with('-'),
        "--secret-command cannot fetch `{}`: name it with letters, digits, `.`, `_`, `-` and `/`",
        name.escape_debug()
    );
    ensure!(
        command.contains("{name}"),
        "--secret-command needs `{{name}}`, as in 'pass show cluster/{{name}}'"
    );
    // `pass` tells GnuPG to ask for the passphrase on the terminal of its standard input.
    let input = if std::io::stdin().is_terminal() { Stdio::inherit() } else { Stdio::null() };
    let mut shell = Command::new("sh");
    shell.args(["-c", &command.replace("{name}", name)]).stdin(input).stderr(Stdio::inherit());
    let output = shell.output().context("cannot run --secret-command")?;
    ensure!(
        output.status.success(),
        "--secret-command failed for {name} ({}), so nothing was changed",
        output.status
    );
    ensure!(!output.stdout.is_empty(), "--secret-command printed nothing for {name}, so nothing was changed");
    Ok(output.stdout)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_a_command_prints_with_success_is_a_secret() {
        assert_eq!(run(r"printf '%s\000\n' {name}", "keys/n1.key").unwrap(), b"keys/n1.key\0\n");
        for (command, name, why) in [
            ("echo {name}; exit 3", "a", "failed for a"),
            ("true {name}", "a", "printed nothing"),
            ("echo the same for all", "a", "needs `{name}`"),
            ("echo \"{name}\"", "$(id)", "cannot fetch"),
            ("echo {name}", "--help", "cannot fetch"),
        ] {
            assert!(run(command, name).unwrap_err().to_string().contains(why), "{command}");
        }
    }
}
