//! The reader: answers the kernel's reads of a root that is mounted before it is complete.
//!
//! The root is mounted from a loop device, which reads from an NBD device until the root's blob is complete.
//!
//! The reader runs apart from the agent, because the agent is replaced, is stopped at shutdown, and runs programs of the root.
//! The reader uses no file of the root, never writes to the store, and never answers with an error: a read waits until its bytes
//! are verified. It consists of three processes:
//!
//! | process | does |
//! |---|---|
//! | the parent | starts the other two again when they die. The agent does the same for the parent |
//! | the server | answers reads, from the chunks of the store, of its cache, or of other nodes |
//! | the switch | waits for the complete blob, points the loop device to it, and ends the reader |
//!
//! The switch waits for the reads under way and cannot be interrupted, so it must not share a process with the server.
//! The children are forks, because `/proc` leaves the parent's view when init starts. [`machine::lazy_root`] lists the
//! files.

mod cache;
mod chunks;
mod log;
mod remote;
mod server;
#[cfg(test)]
mod tests;

use std::fs::{self, File};
use std::io::Write;
use std::os::fd::AsFd;
use std::os::unix::fs::FileTypeExt;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::thread::sleep;
use std::time::Duration;

use anyhow::Context;
use fabric::content::BlobIndex;
use fabric::store::Store;
use machine::lazy_root::{Devices, LazyFiles};
use machine::loop_device::LoopDevice;
use model::paths::STATE;
use nix::sys::signal::{SigSet, Signal, kill};
use nix::sys::wait::{WaitPidFlag, waitpid};
use nix::unistd::{ForkResult, Pid, dup2_stdin, dup2_stdout, fork};
use rustix::mm::{MlockAllFlags, mlockall};

use self::chunks::Chunks;

/// The path of the store, relative to the state directory.
const STORE: &str = "store";
/// How often the switch, and a unit that waits for it, look for the complete root.
const POLL: Duration = Duration::from_millis(100);
/// Pause before a child starts again, and before the server offers the kernel another socket.
const PAUSE: Duration = Duration::from_millis(20);
/// Pause before a restart after repeated failures.
const LONGEST_PAUSE: Duration = Duration::from_secs(1);
/// The control group of PID 1. Stopping the agent's service does not kill what is in it.
const INIT_SCOPE: &str = "/sys/fs/cgroup/init.scope/cgroup.procs";

/// Runs the reader in the state directory, which is the working directory, until the root is complete.
pub fn main() -> ExitCode {
    match Parent::start().map(Parent::run) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            log::error(&format!("the reader of the root cannot start: {error:#}"));
            ExitCode::FAILURE
        }
    }
}

/// Waits until this machine's root no longer arrives. For `bootfabric-root.service`.
pub fn wait_main() -> ExitCode {
    while LazyFiles::of(Path::new(STATE)).is_arriving() {
        sleep(POLL);
    }
    ExitCode::SUCCESS
}

struct Parent {
    files: LazyFiles,
    devices: Devices,
    loop_device: LoopDevice,
    index: Arc<BlobIndex>,
    /// The socket that PID 1 has connected, until a server has it.
    socket: Option<UnixStream>,
    lock: Option<File>,
}

impl Parent {
    fn start() -> anyhow::Result<Self> {
        let files = LazyFiles::of(Path::new("."));
        let lock = files.lock().context("no root waits for it")?.context("another one runs")?;
        let devices = files.devices().context("it does not know the devices")?;
        let index = BlobIndex::decode(&fs::read(files.index()).context("cannot read the index")?)?;
        let loop_device = LoopDevice::open(&devices.loop_device).context("cannot open the loop device")?;
        let input = File::from(std::io::stdin().as_fd().try_clone_to_owned()?);
        let socket =
            input.metadata()?.file_type().is_socket().then(|| std::os::fd::OwnedFd::from(input).into());
        // These only protect the reader from being killed, so their failures are ignored.
        let _ = fs::write("/proc/self/oom_score_adj", "-1000");
        let _ = File::options().write(true).open(INIT_SCOPE).and_then(|mut scope| scope.write_all(b"0"));
        let _ = SigSet::from_iter([Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP]).thread_block();
        let null = File::options().read(true).write(true).open("/dev/null")?;
        let _ = std::io::stdout().write_all(b"started\n");
        dup2_stdin(&null)?;
        dup2_stdout(&null)?;
        Ok(Self { files, devices, loop_device, index: Arc::new(index), socket, lock: Some(lock) })
    }

    fn run(mut self) {
        lock_memory();
        let mut server = None;
        let mut switch = None;
        while self.files.is_mounted() {
            if server.is_none() {
                server = self.child(Self::serve);
            }
            // The kernel notices the end of a server only if no other process has its socket.
            self.socket = None;
            if switch.is_none() && self.files.is_arriving() {
                switch = self.child(Self::switch);
            }
            let lacks_one = server.is_none() || switch.is_none() && self.files.is_arriving();
            let ended = waitpid(None, lacks_one.then_some(WaitPidFlag::WNOHANG));
            if let Some(ended) = ended.ok().and_then(|status| status.pid()) {
                if server == Some(ended) {
                    server = None;
                }
                if switch == Some(ended) {
                    switch = None;
                }
            }
            sleep(PAUSE);
        }
        // The switch is done, or about to exit.
        if let Some(server) = server {
            let _ = kill(server, Signal::SIGKILL);
        }
    }

    /// Runs `work` in a new process. Returns `None` if the machine has no memory for one now.
    #[expect(unsafe_code, reason = "fork")]
    fn child(&mut self, work: fn(&mut Self) -> anyhow::Result<()>) -> Option<Pid> {
        // SAFETY: this process has one thread, so the child may do all that the parent may.
        match unsafe { fork() }.ok()? {
            ForkResult::Parent { child } => Some(child),
            ForkResult::Child => {
                self.lock = None;
                lock_memory();
                if let Err(error) = work(self) {
                    log::error(&format!("the reader of the root starts again: {error:#}"));
                    sleep(LONGEST_PAUSE);
                }
                std::process::exit(0)
            }
        }
    }

    /// Runs the server process, which answers NBD reads for as long as the root depends on them.
    fn serve(&mut self) -> anyhow::Result<()> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let chunks = Arc::new(Chunks::new(Arc::clone(&self.index), self.files.clone(), Path::new(STORE)));
        let mut pause = PAUSE;
        while self.files.is_mounted() {
            let socket = match self.socket.take() {
                Some(socket) => socket,
                None => {
                    let (ours, kernels) = UnixStream::pair()?;
                    self.devices.nbd.reconnect(kernels.as_fd())?;
                    ours
                }
            };
            if runtime.block_on(server::serve(socket, &chunks)).is_ok() {
                break;
            }
            // The server of a parent that was killed may have the device.
            sleep(pause);
            pause = (pause * 2).min(LONGEST_PAUSE);
        }
        // After a disconnection, the switch clears the files.
        sleep(POLL);
        Ok(())
    }

    /// Waits for the complete blob, points the loop device to it, and disconnects the NBD device. Safe to repeat.
    fn switch(&mut self) -> anyhow::Result<()> {
        let [_, complete] = Store::blob_files(Path::new(STORE), &self.index.blob());
        while self.files.is_mounted() {
            sleep(POLL);
            let Ok(blob) = File::open(&complete) else { continue };
            match self.loop_device.change_to(&blob) {
                // PID 1 has not set it up yet.
                Err(error) if error.raw_os_error() == Some(nix::libc::ENXIO) => continue,
                changed => changed.context("cannot point the loop device to the complete root")?,
            }
            if let Err(error) = self.devices.nbd.disconnect() {
                log::error(&format!("{} stays in use: {error:#}", self.devices.nbd.path().display()));
            }
            self.files.clear();
            log::info("the root is complete");
        }
        Ok(())
    }
}

/// Keeps this process in memory, so that reads do not wait for swap. A child does not inherit that.
fn lock_memory() {
    let _ = mlockall(MlockAllFlags::CURRENT | MlockAllFlags::FUTURE | MlockAllFlags::ONFAULT);
}
