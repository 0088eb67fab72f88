//! Runs commands on a machine: the hooks and health checks of rollouts, packages, and the system's own programs.
//!
//! A command gets its arguments byte for byte. When it times out or is cancelled, all its processes end.
//!
//! With systemd a command runs in a unit of its own, because the restrictions of the node's unit do not suit every
//! program. systemd expands variables in a unit's arguments, and `systemd-run --wait` needs D-Bus. So the unit runs a
//! script file, which reports the exit status through a FIFO.

use std::ffi::{OsStr, OsString};
use std::fmt::Write as _;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use nix::sys::signal::{Signal, killpg};
use nix::sys::stat::Mode;
use nix::unistd::{Pid, mkfifo};
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe;
use tokio::process::Command;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::cpus::unpin_child;

/// Default `PATH`: the first stage starts the node without one.
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// Time between SIGTERM and SIGKILL.
const GRACE: Duration = Duration::from_secs(5);
/// Timeout of `systemctl stop` and `systemd-run`. Starting a unit waits for `basic.target`.
const SYSTEMD_TIMEOUT: Duration = Duration::from_secs(120);
/// How long output may still arrive after a command has ended.
const LAST_OUTPUT: Duration = Duration::from_millis(200);
/// How much of the end of a command's output is kept, in bytes.
const KEPT_OUTPUT: usize = 1024;
/// The longest reason for the failure of one of the system's own programs, in characters.
const MAX_MESSAGE: usize = 200;

/// A command to run as root.
#[derive(Debug)]
pub struct Job {
    /// Name of the job's unit. Two jobs with one name never run at once.
    pub unit: String,
    /// The program and its arguments.
    pub words: Vec<String>,
    /// The environment variables of the command.
    pub variables: Vec<(&'static str, String)>,
    /// The time after which the command is stopped.
    pub timeout: Duration,
    /// Whether systemd logs the command's output in the journal. Otherwise its last line is the reason for a failure.
    pub uses_journal: bool,
}

/// Why a command failed.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{why}")]
pub struct Failed {
    /// The command's exit status, if it ended by itself.
    pub code: Option<i32>,
    /// The last line of the command's output, or another reason.
    pub why: String,
}

impl Failed {
    /// Whether the command has ended by itself, and printed nothing.
    pub fn is_silent(&self) -> bool {
        self.code.is_some_and(|code| self.why == exit_status(code))
    }
}

impl From<io::Error> for Failed {
    fn from(error: io::Error) -> Self {
        Self { code: None, why: error.to_string() }
    }
}

/// Runs jobs on this machine.
#[derive(Debug, Clone)]
pub struct Runner {
    /// Where the scripts and FIFOs of units are; `None` without systemd.
    units: Option<PathBuf>,
}

impl Runner {
    /// Returns a runner that keeps its files below the directory `state`.
    pub fn new(state: &Path, has_systemd: bool) -> Self {
        Self { units: has_systemd.then(|| state.join("commands")) }
    }

    /// Runs a job until it ends, times out or is cancelled. Dropping the future kills its process group, but leaves its
    /// unit to [`Self::stop`] or to the timeout.
    pub async fn run(&self, job: &Job, cancel: &CancellationToken) -> Result<(), Failed> {
        let limit = async {
            match cancel.run_until_cancelled(sleep(job.timeout)).await {
                Some(()) => timed_out(job.timeout),
                None => "cancelled".to_owned(),
            }
        };
        let Some(directory) = &self.units else {
            return run_in_group(&job.words, &job.variables, None, limit).await?.judge(last_line);
        };
        self.stop(&job.unit).await;
        let done = run_in_unit(job, &directory.join(&job.unit), limit).await;
        if done.as_ref().is_err_and(|failed| failed.code.is_none()) {
            self.stop(&job.unit).await;
        }
        done
    }

    /// Ends the job with this unit, which an earlier process of the node may have left running.
    pub async fn stop(&self, unit: &str) {
        if self.units.is_some() {
            // This fails if there is no such unit.
            let _ = execute(&["systemctl", "stop", &format!("{unit}.service")], SYSTEMD_TIMEOUT).await;
        }
    }
}

/// Runs one of the system's own programs as a child of the node, and ends its process group after `limit`.
///
/// # Errors
/// The program's messages, if it fails.
pub async fn execute(words: &[impl AsRef<str>], limit: Duration) -> Result<(), Failed> {
    run_in_group(words, &[], None, time_limit(limit)).await?.judge(all_lines)
}

/// Like [`execute`], and returns the program's standard output.
///
/// # Errors
/// The program's messages, if it fails.
pub async fn output(words: &[impl AsRef<str>], limit: Duration) -> Result<String, Failed> {
    output_despite(words, &[], limit).await
}

/// Like [`output`], but the exit statuses in `harmless` are no failure.
///
/// # Errors
/// The program's messages, if it fails.
pub async fn output_despite(
    words: &[impl AsRef<str>],
    harmless: &[i32],
    limit: Duration,
) -> Result<String, Failed> {
    let (reader, writer) = io::pipe()?;
    let mut reader = pipe::Receiver::from_owned_fd(reader.into())?;
    let mut printed = Vec::new();
    let (ended, read) = tokio::join!(
        run_in_group(words, &[], Some(writer), time_limit(limit)),
        timeout(limit, reader.read_to_end(&mut printed)),
    );
    let ended = ended?;
    if !ended.code.is_some_and(|code| harmless.contains(&code)) {
        ended.judge(all_lines)?;
    }
    read.map_err(|_| Failed { code: None, why: timed_out(limit) })??;
    Ok(String::from_utf8_lossy_owned(printed))
}

/// Whether [`execute`] finds a program.
pub fn is_installed(program: &str) -> bool {
    find_in(&search_path(), program).is_some()
}

/// Finds an executable file in `directories`, which are written like `PATH`.
pub fn find_in(directories: &OsStr, program: &str) -> Option<PathBuf> {
    which::which_in_global(program, Some(directories)).ok()?.next()
}

/// Returns `PATH` with more directories at its end.
pub fn path_with(directories: &str) -> OsString {
    let mut path = std::env::var_os("PATH").unwrap_or_default();
    // An empty entry would stand for the working directory.
    if !path.is_empty() {
        path.push(":");
    }
    path.push(directories);
    path
}

/// Quotes `text` as one word for a shell. A NUL stays in it, so that starting the shell fails.
pub fn quoted(text: &str) -> String {
    shlex::Quoter::new().allow_nul(true).quote(text).unwrap_or_default().into_owned()
}

fn search_path() -> OsString {
    std::env::var_os("PATH").unwrap_or_else(|| PATH.into())
}

async fn time_limit(limit: Duration) -> String {
    sleep(limit).await;
    timed_out(limit)
}

fn timed_out(limit: Duration) -> String {
    format!("timed out after {} s", limit.as_secs())
}

/// A process group that is killed when this is dropped.
struct Group(Option<Pid>);

impl Group {
    fn signal(&self, signal: Signal) {
        // Fails only if all of them have exited.
        let _ = self.0.map(|group| killpg(group, signal));
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        self.signal(Signal::SIGKILL);
    }
}

/// Runs a program in a process group of its own.
///
/// If the future `limit` completes first, the group is killed, and the future's text is the reason for the failure.
/// Without `stdout`, standard output goes into the same pipe as standard error.
async fn run_in_group(
    words: &[impl AsRef<str>],
    variables: &[(&str, String)],
    stdout: Option<io::PipeWriter>,
    limit: impl Future<Output = String>,
) -> Result<Exited, Failed> {
    let Some((program, arguments)) = words.split_first() else {
        return Ok(Exited { code: Some(0), messages: String::new() });
    };
    let (reader, writer) = io::pipe()?;
    let mut child = unpin_child(&mut Command::new(program.as_ref()))
        .args(arguments.iter().map(AsRef::as_ref))
        .env("PATH", search_path())
        .envs(variables.iter().cloned())
        .stdin(Stdio::null())
        .stdout(stdout.map_or_else(|| writer.try_clone(), Ok)?)
        .stderr(writer)
        .process_group(0)
        .spawn()
        .map_err(|error| io::Error::other(format!("cannot run {}: {error}", program.as_ref())))?;
    let mut group = Group(child.id().map(|id| Pid::from_raw(id.cast_signed())));
    let mut output = Output::new(Some(pipe::Receiver::from_owned_fd(reader.into())?));
    let why = tokio::select! {
        status = output.read_during(child.wait()) => {
            // The command may have started a daemon on purpose.
            group.0 = None;
            return Ok(output.end(status?.code()).await);
        }
        why = limit => why,
    };
    group.signal(Signal::SIGTERM);
    let _ = timeout(GRACE, output.read_during(child.wait())).await;
    Err(Failed { code: None, why })
}

/// Runs a job in a transient unit, with its files in `directory`. Fails early if the future `limit` completes.
async fn run_in_unit(job: &Job, directory: &Path, limit: impl Future<Output = String>) -> Result<(), Failed> {
    // Processes of an earlier run may still have the old FIFOs open.
    let _ = std::fs::remove_dir_all(directory);
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    let fifo = |name: &str| {
        mkfifo(&directory.join(name), Mode::S_IRUSR | Mode::S_IWUSR)?;
        pipe::OpenOptions::new().open_receiver(directory.join(name))
    };
    let mut status = fifo("status")?.take(16);
    let mut output = Output::new((!job.uses_journal).then(|| fifo("output")).transpose()?);
    let path = directory.join("script");
    std::fs::write(&path, script(job, directory).map_err(io::Error::other)?)?;
    let start = [
        "systemd-run",
        "--quiet",
        "--collect",
        &format!("--unit={}.service", job.unit),
        // systemd enforces the timeout too, in case the node dies.
        &format!("--property=RuntimeMaxSec={}", (job.timeout + GRACE).as_secs()),
        &format!("--property=TimeoutStopSec={}", GRACE.as_secs()),
        "/bin/sh",
        &path.to_string_lossy().replace('$', "$$"),
    ];
    let started = execute(&start, SYSTEMD_TIMEOUT).await;
    started.map_err(|failed| Failed { code: None, why: format!("systemd-run: {failed}") })?;
    let mut code = String::new();
    tokio::select! {
        read = output.read_during(status.read_to_string(&mut code)) => read?,
        why = limit => return Err(Failed { code: None, why }),
    };
    output.end(code.trim().parse().ok()).await.judge(last_line)
}

/// Returns the script that runs a job and writes to the FIFOs in `directory`.
fn script(job: &Job, directory: &Path) -> Result<String, shlex::QuoteError> {
    let directory = directory.to_string_lossy();
    let directory = shlex::try_quote(&directory)?;
    let mut script = format!("exec 3>{directory}/status\n");
    for (name, value) in &job.variables {
        let _ = writeln!(script, "export {name}={}", shlex::try_quote(value)?);
    }
    let words = shlex::try_join(job.words.iter().map(String::as_str))?;
    let output = if job.uses_journal { String::new() } else { format!(">{directory}/output 2>&1") };
    let _ = writeln!(script, "{words} {output} 3>&-\nstatus=$?\necho $status >&3\nexit $status");
    Ok(script)
}

/// The end of a command's output.
struct Output {
    /// `None` once the output has ended.
    pipe: Option<pipe::Receiver>,
    tail: Vec<u8>,
}

impl Output {
    fn new(pipe: Option<pipe::Receiver>) -> Self {
        Self { pipe, tail: Vec::new() }
    }

    async fn read_to_end(&mut self) {
        let mut buffer = vec![0; 16 * KEPT_OUTPUT];
        while let Some(pipe) = &mut self.pipe {
            match pipe.read(&mut buffer).await {
                Ok(length @ 1..) => self.tail.extend(buffer.iter().take(length)),
                _ => self.pipe = None,
            }
            self.tail.drain(..self.tail.len().saturating_sub(KEPT_OUTPUT));
        }
    }

    /// Reads while `work` runs, so that the command never blocks on a full pipe.
    async fn read_during<T>(&mut self, work: impl Future<Output = T>) -> T {
        tokio::pin!(work);
        tokio::select! {
            done = &mut work => done,
            () = self.read_to_end() => work.await,
        }
    }

    /// Returns the result of a command that ended with this exit status, or by a signal.
    async fn end(mut self, code: Option<i32>) -> Exited {
        let _ = timeout(LAST_OUTPUT, self.read_to_end()).await;
        if let Some(mut pipe) = self.pipe {
            // A daemon has inherited the pipe, and would die if it were closed. The task ends with the daemon.
            tokio::spawn(async move { tokio::io::copy(&mut pipe, &mut tokio::io::sink()).await });
        }
        Exited { code, messages: String::from_utf8_lossy(&self.tail).trim().to_owned() }
    }
}

/// A command that has ended by itself.
struct Exited {
    /// `None` after a signal.
    code: Option<i32>,
    /// The end of the command's messages.
    messages: String,
}

impl Exited {
    /// Turns the exit status into a result. `explain` picks the reason for a failure from the command's messages.
    fn judge(self, explain: fn(&str) -> String) -> Result<(), Failed> {
        let why = match self.code {
            Some(0) => return Ok(()),
            Some(code) if self.messages.is_empty() => exit_status(code),
            Some(_) => explain(&self.messages),
            None => "killed by a signal".to_owned(),
        };
        Err(Failed { code: self.code, why })
    }
}

fn exit_status(code: i32) -> String {
    format!("exit status: {code}")
}

fn last_line(messages: &str) -> String {
    messages.lines().next_back().unwrap_or_default().trim().to_owned()
}

/// Joins the lines. `mount` and others give the reason first, and end with advice.
fn all_lines(messages: &str) -> String {
    messages.lines().map(str::trim).collect::<Vec<_>>().join(", ").chars().take(MAX_MESSAGE).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn run(script: &str, seconds: u64, cancel: &CancellationToken) -> Result<(), Failed> {
        let job = Job {
            unit: "test".into(),
            words: ["sh", "-c", script].map(str::to_owned).to_vec(),
            variables: vec![("NAME", "n1".into())],
            timeout: Duration::from_secs(seconds),
            uses_journal: false,
        };
        Runner::new(Path::new("/"), false).run(&job, cancel).await
    }

    #[tokio::test]
    async fn the_last_line_of_any_amount_of_output_explains_a_failure() {
        let script = "head -c 20000000 /dev/zero; echo; echo $NAME is busy >&2; echo; exit 75";
        let failed = run(script, 60, &CancellationToken::new()).await;
        assert_eq!(failed, Err(Failed { code: Some(75), why: "n1 is busy".into() }));
    }

    #[tokio::test]
    async fn a_program_of_the_system_has_its_output_apart_from_its_messages() {
        let run = async |script| output(&["sh", "-c", script], Duration::from_secs(60)).await;
        assert_eq!(run("echo warning >&2; seq 100000").await.unwrap().lines().count(), 100_000);
        let failed = run("echo data; echo reason >&2; echo ' advice' >&2; exit 32").await;
        assert_eq!(failed, Err(Failed { code: Some(32), why: "reason, advice".into() }));
    }

    #[tokio::test]
    async fn a_command_may_leave_a_daemon_behind() {
        let directory = tempfile::tempdir().unwrap();
        let script =
            format!("cd {}; mkfifo go done; (cat go; echo alive >done) &", directory.path().display());
        assert_eq!(run(&script, 60, &CancellationToken::new()).await, Ok(()));
        let ask = format!("cd {}; echo hello >go; grep -q alive done", directory.path().display());
        assert_eq!(run(&ask, 60, &CancellationToken::new()).await, Ok(()));
    }

    #[tokio::test]
    async fn cancelling_ends_children_that_ignore_the_first_signal() {
        let directory = tempfile::tempdir().unwrap();
        let in_directory = |script: &str| format!("cd {}; {script}", directory.path().display());
        let cancel = CancellationToken::new();
        let never = CancellationToken::new();
        let stubborn = in_directory("(trap '' TERM; flock lock sh -c ': >locked; sleep 600') & wait");
        let cancel_later = async {
            run(&in_directory("until [ -e locked ]; do sleep 0.1; done"), 60, &never).await.unwrap();
            cancel.cancel();
        };
        let (ended, ()) = tokio::join!(run(&stubborn, 600, &cancel), cancel_later);
        assert_eq!(ended.unwrap_err().why, "cancelled");
        assert_eq!(run(&in_directory("flock lock true"), 60, &never).await, Ok(()));
    }
}
