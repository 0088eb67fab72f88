//! The error type of the crate: each variant names the operation that failed and its subject.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::Duration;

use crate::missing::Missing;

/// Shorthand for results of this crate.
pub type Result<T> = std::result::Result<T, Error>;

/// What went wrong in the lab.
///
/// `Debug` prints the message with its causes, so that a test that returns an `Error` fails with readable text.
#[derive(thiserror::Error)]
pub enum Error {
    /// A program such as `ip` ran and failed.
    #[error("`{command}` failed ({status}): {stderr}")]
    Tool {
        /// The command line.
        command: String,
        /// How it ended.
        status: ExitStatus,
        /// What it wrote on its standard error.
        stderr: String,
    },
    /// A program could not be started.
    #[error("cannot start `{command}`; netlab::check() lists what must be installed")]
    Start {
        /// The command line.
        command: String,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// The output of a program cannot be parsed.
    #[error("cannot parse the output of `{command}`: {problem}")]
    Output {
        /// The command line.
        command: String,
        /// What is wrong with its output.
        problem: String,
    },
    /// An operation on a file or directory failed.
    #[error("cannot {action} {}", path.display())]
    File {
        /// A verb: read, write, create.
        action: &'static str,
        /// The file.
        path: PathBuf,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// A system call without a file failed.
    #[error("cannot {action}")]
    System {
        /// The operation that failed.
        action: String,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// A condition did not become true in time.
    #[error("timeout after {within:?} while waiting for {what}; {state}")]
    Timeout {
        /// The condition.
        what: String,
        /// The timeout.
        within: Duration,
        /// The state at the end.
        state: String,
    },
    /// A condition cannot become true any more.
    #[error("gave up waiting for {what}: {state}")]
    Hopeless {
        /// The condition.
        what: String,
        /// The cause.
        state: String,
    },
    /// A name that cannot be used for a switch, a node or a capture.
    #[error("bad name {name:?}: {problem}")]
    Name {
        /// The name.
        name: String,
        /// What is wrong with it.
        problem: &'static str,
    },
    /// QEMU's monitor refused a command or did not answer.
    #[error("QEMU monitor of machine {machine}: {problem}")]
    Monitor {
        /// The machine.
        machine: String,
        /// What happened.
        problem: String,
    },
    /// A capture file is damaged.
    #[error("cannot read the capture {}", path.display())]
    Capture {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        #[source]
        source: pcap_file::pcap::PcapParseError,
    },
    /// This machine cannot run a lab.
    #[error("this machine cannot run a lab:\n{}\n(BOOTFABRIC_SKIP_LAB=1 skips the tests that need one)", list(.0))]
    NotReady(Vec<Missing>),
}

fn list(missing: &[Missing]) -> String {
    missing.iter().map(|one| format!("  - {one}")).collect::<Vec<_>>().join("\n")
}

impl Error {
    /// Wraps an error of a file operation, for `map_err`.
    pub(crate) fn file(action: &'static str, path: impl AsRef<Path>) -> impl FnOnce(io::Error) -> Error {
        let path = path.as_ref().to_path_buf();
        move |source| Error::File { action, path, source }
    }

    /// Wraps an error of a system call, for `map_err`.
    pub(crate) fn system(action: impl Into<String>) -> impl FnOnce(io::Error) -> Error {
        let action = action.into();
        move |source| Error::System { action, source }
    }
}

impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")?;
        let mut source = std::error::Error::source(self);
        while let Some(cause) = source {
            write!(f, ": {cause}")?;
            source = cause.source();
        }
        Ok(())
    }
}
