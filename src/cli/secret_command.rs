//! Takes secrets from a command, so that the configuration's directory and its repository hold none.

use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex, PoisonError};

use anyhow::{Context, ensure};
use config::configuration::folder::Folder;
use lab::topology::twin::IN_TWIN;
use operator::home::Home;
use operator::home::secret_command::SecretCommand;

use crate::cli::target::TargetArgs;

/// Where the files of the fields `secret` and `encrypted` come from.
#[derive(Debug, Clone, Default, clap::Args)]
pub(super) struct SecretArgs {
    /// Shell command that prints the secret {name}; `config set` remembers it
    #[arg(long, value_name = "COMMAND")]
    secret_command: Option<String>,
    /// Whether any content will do, because nothing is signed.
    #[arg(skip)]
    are_assumed: bool,
    /// The fabric's directory, which may remember a command.
    #[arg(skip)]
    home: Option<Home>,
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
    pub(super) fn chosen(&self, target: &TargetArgs) -> SecretArgs {
        SecretArgs { are_assumed: self.no_secrets, ..self.source.of(target) }
    }
}

impl SecretArgs {
    /// Returns these options for the fabric of `target`.
    pub(super) fn of(&self, target: &TargetArgs) -> Self {
        Self { home: target.home().ok(), ..self.clone() }
    }

    /// Reads the operator's files at `path`, with their secrets.
    pub(super) fn read(&self, path: &Path) -> anyhow::Result<Folder> {
        if std::env::var_os(IN_TWIN).is_some() {
            return Folder::read_with_stand_ins(path);
        }
        if let Some(command) = &self.secret_command {
            return Folder::read_with(path, Some(&|name| self.ask(name, || run(command, None, name))));
        }
        if self.are_assumed {
            return Folder::read_with(path, Some(&|name| Ok(format!("<{name}>\n").into_bytes())));
        }
        // Use the remembered command only with an operator key. A user who may only check files cannot read that command.
        let home = self.home.as_ref().filter(|home| home.operator().is_ok());
        let Some(home) = home else { return Folder::read(path) };
        let Some(remembered) = home.secret_command()? else { return Folder::read(path) };
        let folder =
            Folder::read_or_fetch(path, &|name| self.ask(name, || run_remembered(home, &remembered, name)))?;
        let fetched = self.names();
        for name in
            remembered.names.iter().filter(|name| folder.files.contains_key(*name) && !fetched.contains(name))
        {
            eprintln!(
                "Warning: the secret {name} now comes from a file, not from --secret-command. Make sure that it is no placeholder."
            );
        }
        Ok(folder)
    }

    /// Returns the secret `name` from the option's command; `None` without one.
    pub(super) fn fetch(&self, name: &str) -> anyhow::Result<Option<Vec<u8>>> {
        let command = self.secret_command.as_ref();
        command.map(|command| self.ask(name, || run(command, None, name))).transpose()
    }

    /// Remembers the option's command for later commands, if it has provided a secret. A failure is only a warning.
    pub(super) fn remember(&self) {
        let names = self.names();
        let Some(command) = self.secret_command.clone().filter(|_| !names.is_empty()) else { return };
        let Some(home) = &self.home else { return };
        let directory = std::env::current_dir().unwrap_or_else(|_| "/".into());
        let known = home.secret_command().ok().flatten();
        let is_new = known.is_none_or(|known| known.command != command);
        match home.remember_secret_command(&SecretCommand { command, directory, names }) {
            Ok(()) if is_new => {
                eprintln!("This computer remembers the secret command, so later commands need no option.");
            }
            Ok(()) => {}
            Err(error) => eprintln!("Warning: {error:#}"),
        }
    }

    /// Returns the names of the secrets that a command has printed.
    fn names(&self) -> Vec<String> {
        self.printed.lock().unwrap_or_else(PoisonError::into_inner).keys().cloned().collect()
    }

    /// Returns the secret `name` from the cache, or else calls `run` and caches its output.
    fn ask(&self, name: &str, run: impl FnOnce() -> anyhow::Result<Vec<u8>>) -> anyhow::Result<Vec<u8>> {
        let mut printed = self.printed.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(content) = printed.get(name) {
            return Ok(content.clone());
        }
        let content = run()?;
        printed.insert(name.to_owned(), content.clone());
        Ok(content)
    }
}

/// Runs the command that `home` has `remembered` for the secret `name`.
fn run_remembered(home: &Home, remembered: &SecretCommand, name: &str) -> anyhow::Result<Vec<u8>> {
    // The directory may be gone, like the checkout of a CI job. Use `/` then: in the current directory, a relative path
    // could name another secret.
    let directory = if remembered.directory.is_dir() { &remembered.directory } else { Path::new("/") };
    run(&remembered.command, Some(directory), name).with_context(|| {
        format!(
            "there is no file `{}`, and the last --secret-command (in {}) does not provide it",
            name.escape_debug(),
            home.secret_command_path().display()
        )
    })
}

/// Runs `command` in `directory` for the secret `name`, and returns all that it prints.
fn run(command: &str, directory: Option<&Path>, name: &str) -> anyhow::Result<Vec<u8>> {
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
    if let Some(directory) = directory {
        shell.current_dir(directory);
    }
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
        assert_eq!(run(r"printf '%s\000\n' {name}", None, "keys/n1.key").unwrap(), b"keys/n1.key\0\n");
        for (command, name, why) in [
            ("echo {name}; exit 3", "a", "failed for a"),
            ("true {name}", "a", "printed nothing"),
            ("echo the same for all", "a", "needs `{name}`"),
            ("echo \"{name}\"", "$(id)", "cannot fetch"),
            ("echo {name}", "--help", "cannot fetch"),
        ] {
            assert!(run(command, None, name).unwrap_err().to_string().contains(why), "{command}");
        }
    }
}
