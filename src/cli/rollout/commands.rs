//! The timeouts and shell commands for each machine of a rollout, as options, and the check of those commands.

use std::process::{Command, Stdio};

use anyhow::bail;
use operator::request::{Commands, Turn};

use super::parse_timeout;

// The options of `rollout start`, `reboot` and `config set` about each machine's turn.
#[derive(Debug, clap::Args)]
pub(crate) struct TurnArgs {
    /// Timeout for becoming healthy
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = parse_timeout)]
    patience: u32,
    /// Timeout for draining a machine [default: as configured, or --patience]
    #[arg(long, value_name = "TIME", value_parser = parse_timeout)]
    drain_timeout: Option<u32>,
    /// Health check command [default: as configured]
    #[arg(long, value_name = "COMMAND", default_value = "", hide_default_value = true)]
    health: String,
    /// Drain command, or slurm, kubernetes, ceph [default: as configured]
    #[arg(long, value_name = "COMMAND", default_value = "", hide_default_value = true)]
    drain: String,
    /// Command that returns a machine to service [default: as configured]
    #[arg(long, value_name = "COMMAND", default_value = "", hide_default_value = true)]
    resume: String,
}

impl TurnArgs {
    pub(crate) fn turn(&self) -> Turn {
        let commands =
            Commands { drain: self.drain.clone(), health: self.health.clone(), resume: self.resume.clone() };
        Turn { patience: self.patience, drain_timeout: self.drain_timeout, commands }
    }
}

/// Checks the syntax of the command that `option` names, without running it.
///
/// # Errors
/// If neither `sh` nor bash, which is `sh` on some distributions, can read it.
pub(crate) fn check_syntax(option: &str, command: &str) -> anyhow::Result<()> {
    if command.is_empty() {
        return Ok(());
    }
    let read_by = |shell: &[&str]| {
        let (program, options) = shell.split_first()?;
        Command::new(program).args(options).args(["-n", "-c", command]).stdin(Stdio::null()).output().ok()
    };
    let Some(refusal) = read_by(&["sh"]).filter(|output| !output.status.success()) else { return Ok(()) };
    let why = String::from_utf8_lossy(&refusal.stderr);
    let why = why.lines().next().unwrap_or_default();
    if read_by(&["bash", "--posix"]).is_some_and(|output| output.status.success()) {
        eprintln!("Warning: {option} works only on machines whose `sh` is bash ({why})");
        return Ok(());
    }
    bail!("{option} is not a valid shell command ({why}): correct it, and check it with `sh -n -c COMMAND`")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_is_read_but_not_run() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("ran");
        check_syntax("--drain", &format!("touch {}; exit 75", file.display())).unwrap();
        assert!(!file.exists());
        for wrong in ["echo 'open", "if true; then", "a && && b"] {
            let why = check_syntax("--health", wrong).unwrap_err().to_string();
            assert!(why.starts_with("--health is not a valid shell command"), "{why}");
        }
        check_syntax("--health", "units=(a b)").unwrap();
    }
}
