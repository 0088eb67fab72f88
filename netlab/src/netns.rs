//! Makes, enters and deletes a network namespace.
//!
//! A [`Namespace`] is a name under `/run/netns` and holds no file open: a descriptor would keep the interfaces of a
//! deleted host alive.

use std::ffi::{CString, OsStr};
use std::fs::{self, File};
use std::io;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use nix::fcntl::OFlag;
use nix::sched::{CloneFlags, setns};
use nix::sys::signal::{Signal, kill};
use nix::sys::stat::Mode;
use nix::unistd::Pid;

use crate::process::KILL_WAIT;
use crate::wait::{Progress, wait_progress};
use crate::{Error, Result, state, tool};

/// The name of a network namespace of the lab.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Namespace {
    name: String,
}

impl Namespace {
    /// Makes a namespace and enables its loopback interface.
    pub(crate) fn create(name: &str) -> Result<Namespace> {
        {
            // The first `ip netns add` after a boot creates mounts, which fails if two run at once.
            let _lock = state::lock()?;
            tool::run("ip", &["netns", "add", name])?;
        }
        let namespace = Namespace::named(name);
        namespace.ip(&["link", "set", "lo", "up"])?;
        Ok(namespace)
    }

    /// Returns the namespace `name`, which need not exist.
    pub(crate) fn named(name: &str) -> Namespace {
        Namespace { name: name.into() }
    }

    /// Returns the name that `ip netns` shows.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the file that stands for the namespace.
    #[must_use]
    pub fn path(&self) -> PathBuf {
        Path::new("/run/netns").join(&self.name)
    }

    /// Checks whether the namespace exists.
    #[must_use]
    pub fn exists(&self) -> bool {
        self.path().exists()
    }

    /// Runs `ip -n NAMESPACE ARGS` and returns its output.
    ///
    /// # Errors
    /// The command and its error message.
    pub fn ip(&self, args: &[&str]) -> Result<String> {
        self.tool("ip", args)
    }

    /// Runs `tc -n NAMESPACE ARGS` and returns its output.
    ///
    /// # Errors
    /// The command and its error message.
    pub fn tc(&self, args: &[&str]) -> Result<String> {
        self.tool("tc", args)
    }

    fn tool(&self, program: &str, args: &[&str]) -> Result<String> {
        let mut all = vec!["-n", &self.name];
        all.extend_from_slice(args);
        tool::run(program, &all)
    }

    /// Prepares a command that will run inside the namespace. If that is gone, spawning fails with `NotFound`.
    #[expect(unsafe_code, reason = "`pre_exec` is the only way to enter a namespace between fork and exec")]
    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new(program);
        // Names of a lab have no NUL byte. With one, opening the empty path would fail.
        let path = CString::new(self.path().into_os_string().into_encoded_bytes()).unwrap_or_default();
        let enter = move || -> io::Result<()> {
            let namespace =
                nix::fcntl::open(path.as_c_str(), OFlag::O_RDONLY | OFlag::O_CLOEXEC, Mode::empty())?;
            Ok(setns(&namespace, CloneFlags::CLONE_NEWNET)?)
        };
        // SAFETY: `enter` runs in the child between fork and exec. It makes two system calls, open(2) on a C string
        // made beforehand and setns(2), allocates nothing and takes no lock.
        unsafe { command.pre_exec(enter) };
        command
    }

    /// Runs a closure inside the namespace, in a thread of its own. Sockets that it opens stay there.
    ///
    /// # Errors
    /// When the namespace cannot be entered. A panic of the closure continues in the caller.
    pub fn run<T: Send>(&self, closure: impl FnOnce() -> T + Send) -> Result<T> {
        let mut result = None;
        self.run_boxed(Box::new(|| result = Some(closure())))?;
        Ok(result.unwrap_or_else(|| unreachable!("the closure has run")))
    }

    /// Implements `run`. Takes a boxed closure, so that the code for the thread is compiled only once.
    fn run_boxed(&self, closure: Box<dyn FnOnce() + Send + '_>) -> Result<()> {
        let path = self.path();
        let inside = move || -> Result<()> {
            let file = File::open(&path).map_err(Error::file("open", &path))?;
            setns(&file, CloneFlags::CLONE_NEWNET)
                .map_err(|errno| Error::file("enter", path)(errno.into()))?;
            drop(file);
            closure();
            Ok(())
        };
        std::thread::scope(|scope| match scope.spawn(inside).join() {
            Ok(result) => result,
            Err(panic) => std::panic::resume_unwind(panic),
        })
    }

    /// Disables IPv6, for namespaces that forward frames and must send none of their own.
    pub(crate) fn disable_ipv6(&self) -> Result<()> {
        self.run(|| {
            for scope in ["all", "default"] {
                let path = format!("/proc/sys/net/ipv6/conf/{scope}/disable_ipv6");
                match fs::write(&path, "1") {
                    // The kernel has no IPv6.
                    Err(error) if error.kind() != io::ErrorKind::NotFound => {
                        return Err(Error::file("write", path)(error));
                    }
                    _ => {}
                }
            }
            Ok(())
        })?
    }

    /// Kills every process inside and waits until none is left.
    pub(crate) fn kill_all(&self) -> Result<()> {
        if !self.exists() {
            return Ok(());
        }
        wait_progress(&format!("the processes in {} to end", self.name), KILL_WAIT, || {
            let inside = self.pids()?;
            for &pid in &inside {
                // Fails only when the process has ended meanwhile.
                let _ = kill(pid, Signal::SIGKILL);
            }
            Ok(if inside.is_empty() {
                Progress::Done(())
            } else {
                Progress::Pending(format!("alive: {inside:?}"))
            })
        })
    }

    /// Sends a signal to every process inside.
    ///
    /// # Errors
    /// When the processes cannot be listed.
    pub fn signal_all(&self, signal: Signal) -> Result<()> {
        for pid in self.pids()? {
            // Fails only when the process has ended meanwhile.
            let _ = kill(pid, signal);
        }
        Ok(())
    }

    fn pids(&self) -> Result<Vec<Pid>> {
        let own = Pid::this();
        let listed = match tool::run("ip", &["netns", "pids", &self.name]) {
            Err(_) if !self.exists() => return Ok(Vec::new()),
            listed => listed?,
        };
        let pids = listed.split_ascii_whitespace().filter_map(|pid| pid.parse().ok()).map(Pid::from_raw);
        Ok(pids.filter(|&pid| pid != own && pid.as_raw() > 1).collect())
    }

    /// Kills the processes inside and deletes the namespace, if it exists.
    pub(crate) fn delete(&self) -> Result<()> {
        self.kill_all()?;
        let _lock = state::lock()?;
        if self.exists() {
            tool::run("ip", &["netns", "del", &self.name])?;
        }
        Ok(())
    }
}
