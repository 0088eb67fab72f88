//! Takes the place of the kernel's NBD device above the real reader (`struct nbd_request` and `nbd_reply` in linux/nbd.h).

use std::io::{Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Stdio};

use anyhow::{Context, ensure};
use machine::lazy_root::{Devices, LazyFiles, READER};
use machine::nbd::Nbd;
use netlab::{Host, Process};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use testkit::{TIMEOUT, this_program};

const REQUEST_MAGIC: u32 = 0x2560_9513;
const REPLY_MAGIC: u32 = 0x6744_6698;
/// The flags and the type of a read.
const READ: u32 = 0;
/// Starts the program `$0` under the name `$1`. It must not join the control group of this computer's init.
const START: &str = r#"mount -n -t tmpfs none /sys/fs/cgroup && exec -a "$1" "$0""#;

/// A reader. Dropping it ends the reader and the machine's agent.
pub(super) struct Device {
    socket: UnixStream,
    reader: Child,
    agent: Process,
}

impl Device {
    /// Starts the reader in the `state` directory of `agent`, as the first stage does.
    pub(super) fn attach(host: &Host, state: &Path, agent: Process) -> anyhow::Result<Self> {
        // A running agent would start a reader of its own as soon as it sees the devices.
        agent.signal(Signal::SIGSTOP)?;
        // This computer has no such NBD device, and only a complete root is put on the loop device.
        let devices = Devices { nbd: Nbd(u32::MAX), loop_device: "/dev/null".into() };
        LazyFiles::of(state).set_devices(&devices)?;
        let (socket, readers) = UnixStream::pair()?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        let mut command = host.command("unshare");
        command
            .args(["--mount", "bash", "-c", START, this_program(), READER])
            .current_dir(state)
            .process_group(0);
        let reader = command.stdin(OwnedFd::from(readers)).stdout(Stdio::piped()).spawn()?;
        let mut device = Self { socket, reader, agent };
        let output = device.reader.stdout.as_mut().context("no output")?;
        output.read_exact(&mut [0]).context("the reader has ended")?;
        device.agent.signal(Signal::SIGCONT)?;
        Ok(device)
    }

    pub(super) fn read(&mut self, offset: usize, length: usize) -> anyhow::Result<Vec<u8>> {
        let offset = u64::try_from(offset)?.to_be_bytes();
        let cookie = offset;
        let size = u32::try_from(length)?.to_be_bytes();
        let request = [&REQUEST_MAGIC.to_be_bytes()[..], &READ.to_be_bytes(), &cookie, &offset, &size];
        self.socket.write_all(&request.concat())?;
        let mut head = [0; 16];
        self.socket.read_exact(&mut head).context("a read of the root gets no answer")?;
        ensure!(head[..] == [&REPLY_MAGIC.to_be_bytes()[..], &[0; 4], &cookie].concat(), "{head:?}");
        let mut bytes = vec![0; length];
        self.socket.read_exact(&mut bytes)?;
        Ok(bytes)
    }
}

impl Drop for Device {
    fn drop(&mut self) {
        // The agent goes first, because it would start another reader. Both may have ended already.
        let _ = self.agent.kill();
        let _ = killpg(Pid::from_raw(self.reader.id().cast_signed()), Signal::SIGKILL);
        let _ = self.reader.wait();
    }
}
