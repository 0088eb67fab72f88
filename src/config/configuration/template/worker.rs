//! Runs templates in a child process, so that none can crash a node.
//!
//! The engine counts steps, but a few steps can still exhaust the memory or the stack, and a process survives neither.
//! The child is this program under another name. It gets the [`Cluster`] once, and then answers one [`Request`] at a
//! time over its standard input and output. It ends when its input closes.

use std::io::{self, BufReader, Read, Write};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};

use nix::sys::resource::{Resource, UsageWho, getrlimit, getrusage, setrlimit};
use nix::sys::signal::Signal;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::cluster::{Cluster, Distribution, Subject};
use super::engine::Engine;
use super::{Limits, outputs, test_render};

/// The name under which the program is a worker.
const NAME: &str = "bootfabric-templates";
/// Memory for a template, in MiB: sixteen times its largest output.
const MAX_MEMORY: u64 = 256;
/// Stack of a worker, in MiB. It bounds how deeply expressions and values nest.
const STACK: usize = 8;

/// Whether this program calls [`isolate_templates`].
static IS_AVAILABLE: AtomicBool = AtomicBool::new(false);

/// Makes this program render templates in a child process with limits. Call it first in `main`.
///
/// In that child, the function does the work and exits. A program that does not call it renders templates on a thread,
/// where only their steps and their output are limited.
pub fn isolate_templates() {
    if std::env::args_os().next().is_none_or(|name| name != NAME) {
        return IS_AVAILABLE.store(true, Ordering::Relaxed);
    }
    // A crash is the normal result of exceeding a limit, so write no core file. The OOM killer should pick this process first.
    let _ = nix::sys::prctl::set_dumpable(false);
    let _ = std::fs::write("/proc/self/oom_score_adj", "1000");
    let served = spawn(io::stdin(), io::stdout(), true).map(std::thread::JoinHandle::join);
    std::process::exit(i32::from(!matches!(served, Ok(Ok(Ok(()))))));
}

/// What a worker is asked. Each answer is a `Result` with a [`Problem`](super::Problem).
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Request {
    /// Answered with `()`.
    Compile(String),
    /// Answered with the output.
    Render { name: String, subject: Subject, os: Distribution },
    /// Renders for a cluster without the other machines. Answered with `None` if the template reads those.
    RenderAlone { name: String, subject: Subject, os: Distribution },
    /// Answered with a [`TestRendering`](super::TestRendering).
    Try { name: String, subjects: Vec<Subject>, os: Distribution, is_thorough: bool },
    /// Answered with an optional [`Output`](super::Output) for each subject.
    Outputs { name: String, subjects: Vec<Subject>, os: Distribution, budget: u64 },
}

/// A running worker. Dropping it ends the child.
pub(super) struct Worker {
    requests: io::PipeWriter,
    answers: io::PipeReader,
    /// `None` for a thread.
    child: Option<Child>,
    limits: Limits,
}

impl Worker {
    /// Starts a worker for the templates of `cluster`.
    pub(super) fn start(cluster: &Cluster, limits: Limits) -> Result<Self, String> {
        let start = || {
            let (input, requests) = io::pipe()?;
            let (answers, output) = io::pipe()?;
            let child = if IS_AVAILABLE.load(Ordering::Relaxed) {
                // This path works even after an upgrade or `switch_root` has removed the program's file.
                let mut command = Command::new("/proc/self/exe");
                // By default the allocator reserves 1 GiB at once, which a later limit would not cover.
                command.arg0(NAME).env_clear().env("MIMALLOC_ARENA_RESERVE", "32MiB");
                Some(command.stdin(input).stdout(output).stderr(Stdio::piped()).spawn()?)
            } else {
                spawn(input, output, false)?;
                None
            };
            let mut worker = Self { requests, answers, child, limits };
            send(&mut worker.requests, &(cluster, limits))?;
            io::Result::Ok(worker)
        };
        start().map_err(|error| format!("cannot start the process that renders templates: {error}"))
    }

    /// Returns the answer to `request`.
    ///
    /// # Errors
    /// The limit that ended the worker.
    pub(super) fn ask<T: DeserializeOwned>(mut self, request: &Request) -> Result<(Self, T), String> {
        match send(&mut self.requests, request).and_then(|()| receive(&mut self.answers)) {
            Ok(answer) => Ok((self, answer)),
            Err(error) => Err(self.cause_of_death().unwrap_or_else(|| format!("rendering failed: {error}"))),
        }
    }

    fn cause_of_death(&mut self) -> Option<String> {
        let child = self.child.as_mut()?;
        // Rust's runtime aborts both on a failed allocation and on a stack overflow. Only its message tells them apart.
        let printed = io::read_to_string(child.stderr.take()?).unwrap_or_default();
        let signal = child.wait().ok().and_then(|status| Signal::try_from(status.signal()?).ok());
        if signal == Some(Signal::SIGXCPU) {
            let seconds = self.limits.seconds;
            Some(format!("the template exceeds the time limit of {seconds} s: check its loops"))
        } else if printed.contains("memory allocation") || signal == Some(Signal::SIGKILL) {
            Some(format!("the template exceeds the memory limit of {MAX_MEMORY} MiB: check its loops"))
        } else if printed.contains("overflowed its stack") || signal == Some(Signal::SIGSEGV) {
            Some(format!(
                "the template exceeds the depth limit ({STACK} MiB of stack): nest expressions and values less deeply"
            ))
        } else {
            let printed = printed.split_whitespace().collect::<Vec<_>>().join(" ");
            (!printed.is_empty()).then(|| format!("rendering failed: {printed}"))
        }
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        if let Some(child) = &mut self.child
            && matches!(child.try_wait(), Ok(None))
        {
            // The child process may end by itself meanwhile.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// Starts the thread that answers requests. With `is_child`, it also limits the whole process.
fn spawn(
    input: impl Read + Send + 'static,
    output: impl Write + Send + 'static,
    is_child: bool,
) -> io::Result<std::thread::JoinHandle<io::Result<()>>> {
    let thread = std::thread::Builder::new().name("templates".to_owned()).stack_size(STACK << 20);
    thread.spawn(move || serve(BufReader::new(input), output, is_child))
}

fn serve(mut input: impl Read, mut output: impl Write, is_child: bool) -> io::Result<()> {
    let (cluster, limits): (Cluster, Limits) = receive(&mut input)?;
    let mut engine = Engine::new(cluster, limits);
    if is_child {
        limit(Resource::RLIMIT_AS, address_space() + (MAX_MEMORY << 20));
    }
    // `RLIMIT_CPU` counts the process's total time, so raise it before each rendering.
    let renew_time = || {
        if is_child && let Ok(usage) = getrusage(UsageWho::RUSAGE_SELF) {
            let used = usage.user_time() + usage.system_time();
            limit(Resource::RLIMIT_CPU, used.tv_sec().unsigned_abs() + 1 + limits.seconds);
        }
    };
    while let Ok(request) = receive(&mut input) {
        renew_time();
        match request {
            Request::Compile(name) => send(&mut output, &engine.compile(&name))?,
            Request::Render { name, subject, os } => {
                let view = engine.view(subject, &os);
                let rendered = engine.render(&name, &view).map_err(|failure| failure.problem);
                send(&mut output, &rendered.map(|rendered| rendered.output))?;
            }
            Request::RenderAlone { name, subject, os } => {
                let view = engine.view(subject, &os);
                let rendered = engine.render(&name, &view).map_err(|failure| failure.problem);
                let answer = rendered.map(|rendered| Some(rendered.output));
                send(&mut output, &if view.reads_others() { Ok(None) } else { answer })?;
            }
            Request::Try { name, subjects, os, is_thorough } => {
                send(
                    &mut output,
                    &test_render::run(&mut engine, &name, subjects, &os, is_thorough, renew_time),
                )?;
            }
            Request::Outputs { name, subjects, os, budget } => {
                send(&mut output, &outputs::run(&mut engine, &name, subjects, &os, budget, renew_time))?;
            }
        }
    }
    Ok(())
}

/// Sets a soft limit, as far as the hard one allows.
fn limit(resource: Resource, most: u64) {
    if let Ok((_, hard)) = getrlimit(resource) {
        // A soft limit below the hard one is always accepted.
        let _ = setrlimit(resource, most.min(hard), hard);
    }
}

/// Returns the size of this process's address space in bytes (proc_pid_status(5)).
fn address_space() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let size = status.lines().find_map(|line| line.strip_prefix("VmSize:")?.split_whitespace().next());
    size.and_then(|size| size.parse::<u64>().ok()).map_or(MAX_MEMORY << 20, |kib| kib << 10)
}

/// Writes a message after its length.
fn send(to: &mut impl Write, message: &impl Serialize) -> io::Result<()> {
    let bytes = postcard::to_vec(message).map_err(io::Error::other)?;
    to.write_all(&u32::try_from(bytes.len()).map_err(io::Error::other)?.to_le_bytes())?;
    to.write_all(&bytes)?;
    to.flush()
}

fn receive<T: DeserializeOwned>(from: &mut impl Read) -> io::Result<T> {
    let mut length = [0; 4];
    from.read_exact(&mut length)?;
    let mut bytes = Vec::new();
    from.take(u32::from_le_bytes(length).into()).read_to_end(&mut bytes)?;
    postcard::from_bytes(&bytes).map_err(io::Error::other)
}
