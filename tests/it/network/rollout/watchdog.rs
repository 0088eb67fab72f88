//! The watchdog runs while a machine tries a new version, and only then.

use std::fs::File;
use std::io::{ErrorKind, Read};
use std::mem::offset_of;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use anyhow::{Context, ensure};
use nix::errno::Errno;
use nix::libc::{self, seccomp_data, sock_filter, sock_fprog};
use nix::sys::stat::Mode;
use testkit::{TIMEOUT, eventually};

use super::Cluster;
use super::cluster::Trial;

/// `WDIOC_SETTIMEOUT` (linux/watchdog.h).
const SET_TIMEOUT: u32 = 0xc004_5706;
/// Stops a watchdog if it is written before the device is closed.
const MAGIC: u8 = b'V';

/// A FIFO that acts as a watchdog (Linux, Documentation/watchdog/watchdog-api.rst). Opening it starts it, and any byte
/// feeds it.
struct Watchdog {
    fifo: File,
    written: Vec<u8>,
}

impl Watchdog {
    fn new(path: &Path) -> anyhow::Result<Self> {
        nix::unistd::mkfifo(path, Mode::S_IRWXU)?;
        let fifo = File::options().read(true).custom_flags(libc::O_NONBLOCK).open(path)?;
        accept_timeouts().context("cannot install a seccomp filter")?;
        Ok(Self { fifo, written: Vec::new() })
    }

    /// Reads what was written, and returns whether the device is open. A FIFO without a writer is at its end.
    fn is_open(&mut self) -> bool {
        self.fifo.read_to_end(&mut self.written).is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
    }

    fn wait(&mut self, what: &str, wanted: impl Fn(bool, &[u8]) -> bool) -> anyhow::Result<()> {
        eventually(what, TIMEOUT, || wanted(self.is_open(), &self.written).then_some(()))
            .with_context(|| format!("it got {:?}", String::from_utf8_lossy(&self.written)))
    }
}

/// Makes [`SET_TIMEOUT`] succeed without an effect in the processes that this thread starts. A FIFO would refuse it.
#[expect(unsafe_code, reason = "nix has no wrapper for seccomp(2)")]
fn accept_timeouts() -> nix::Result<()> {
    let step = |code: u32, k: u32, skipped: u8| sock_filter { code: code as u16, jt: 0, jf: skipped, k };
    let load = |offset: usize| step(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, offset as u32, 0);
    let skip_unless = |value, skipped| step(libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K, value, skipped);
    let answer = |action| step(libc::BPF_RET | libc::BPF_K, action, 0);
    let mut steps = [
        load(offset_of!(seccomp_data, nr)),
        skip_unless(libc::SYS_ioctl as u32, 3),
        // The lower half of the second argument.
        load(offset_of!(seccomp_data, args) + size_of::<u64>()),
        skip_unless(SET_TIMEOUT, 1),
        // The error number 0 means success.
        answer(libc::SECCOMP_RET_ERRNO),
        answer(libc::SECCOMP_RET_ALLOW),
    ];
    let program = sock_fprog { len: steps.len() as u16, filter: steps.as_mut_ptr() };
    let mode = libc::c_ulong::from(libc::SECCOMP_MODE_FILTER);
    // SAFETY: the kernel copies the program and its steps, which live until the call returns.
    Errno::result(unsafe { libc::prctl(libc::PR_SET_SECCOMP, mode, &raw const program) }).map(drop)
}

#[test]
fn the_watchdog_is_fed_during_a_trial_and_stopped_when_the_machine_is_healthy() -> anyhow::Result<()> {
    if !netlab::ready_or_skip()? {
        return Ok(());
    }
    let directory = tempfile::tempdir()?;
    let path = directory.path().join("watchdog");
    let mut watchdog = Watchdog::new(&path)?;
    let mut trial = Trial::of(Cluster::new("watchdog", 1, |_| vec![("WATCHDOG", path)])?.context("no lab")?);
    trial.set("sick", true)?;
    trial.start("test@2", &[])?;
    let is_restarting = || trial.cluster.knows_as_restarting(&trial.cluster.machines[0].host, "m01");
    eventually("the machine waits for its reboot", TIMEOUT, || is_restarting().then_some(()))?;
    ensure!(!watchdog.is_open() && watchdog.written.is_empty(), "it has run on the old version");

    trial.reboot("m01")?;
    trial.reaches("m01", "checking")?;
    // Each change of the step feeds it too, so the count begins when the last one is published.
    let is_checking = |machine: &serde_json::Value| machine["state"] == "checking";
    eventually("the step is published", TIMEOUT, || {
        trial.cluster.shown_by(&trial.machine("m01").host).iter().any(is_checking).then_some(())
    })?;
    watchdog.wait("the watchdog runs", |is_open, _| is_open)?;
    let fed = watchdog.written.len();
    watchdog.wait("it is fed twice", |_, written| written.len() >= fed + 2)?;
    ensure!(watchdog.is_open() && !watchdog.written.contains(&MAGIC), "it was stopped during the trial");

    trial.set("sick", false)?;
    trial.reaches("m01", "healthy")?;
    watchdog.wait("it is stopped", |is_open, written| !is_open && written.last() == Some(&MAGIC))
}
