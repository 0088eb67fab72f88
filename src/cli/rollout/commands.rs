//! The shell commands of a rollout: those for Slurm, and the check of the operator's own.

use std::process::{Command, Stdio};

use anyhow::bail;

/// The `--drain` value that selects the built-in Slurm commands.
const SLURM: &str = "slurm";
/// The shell functions `drain` and `resume` for Slurm.
const SLURM_FUNCTIONS: &str = include_str!("slurm.sh");
/// How long before the drain's timeout a Slurm node that still has jobs gives up its turn, in seconds.
const SLURM_MARGIN: u32 = 10;
/// Shortest wait for the jobs of a Slurm node, in seconds.
const SLURM_LEAST: u32 = 5;

/// Returns the drain and resume commands for these options.
pub(super) fn drain_and_resume(drain: &str, resume: &str, patience: u32) -> (String, String) {
    if drain != SLURM {
        return (drain.to_owned(), resume.to_owned());
    }
    let code =
        SLURM_FUNCTIONS.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
    let functions = code.collect::<Vec<_>>().join("\n");
    let limit = patience.saturating_sub(SLURM_MARGIN).max(SLURM_LEAST);
    let resume =
        if matches!(resume, "" | SLURM) { format!("{functions}\nresume") } else { resume.to_owned() };
    (format!("{functions}\ndrain {limit}"), resume)
}

/// Checks the syntax of the command that `option` names, without running it.
///
/// # Errors
/// If neither `sh` nor bash, which is `sh` on some distributions, can read it.
pub(crate) fn check_syntax(option: &str, command: &str) -> anyhow::Result<()> {
    let read_by = |shell: &[&str]| {
        let (program, options) = shell.split_first()?;
        Command::new(program).args(options).args(["-n", "-c", command]).stdin(Stdio::null()).output().ok()
    };
    let Some(refusal) = read_by(&["sh"]).filter(|output| !output.status.success()) else { return Ok(()) };
    let why = String::from_utf8_lossy(&refusal.stderr);
    let why = why.lines().next().unwrap_or_default();
    if read_by(&["bash", "--posix"]).is_some_and(|output| output.status.success()) {
        eprintln!("WARNING: {option} works only on machines whose `sh` is bash ({why})");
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

    #[test]
    fn the_commands_for_slurm_contain_nothing_that_systemd_expands() {
        let (drain, resume) = drain_and_resume(SLURM, "", 600);
        for command in [drain, resume] {
            check_syntax(SLURM, &command).unwrap();
            assert!(
                !command.contains("${") && !command.contains("$$") && !command.starts_with('$'),
                "{command}"
            );
        }
    }
}
