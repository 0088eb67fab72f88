//! Runs a program with a deadline, and with a limit on its output.

use std::io::{self, Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use crate::failure::Failure;

/// Most bytes of each output. A Redfish resource has a few kilobytes.
const MAX_OUTPUT: usize = 1 << 20;

/// What a program has done.
#[derive(Debug)]
pub(crate) struct Output {
    /// The program's exit status; `None` after a signal.
    pub(crate) code: Option<i32>,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

/// Runs `command` with a short `input`. Kills it after `timeout`.
pub(crate) fn run(mut command: Command, input: &str, timeout: Duration) -> Result<Output, Failure> {
    let program = command.get_program().display().to_string();
    let local = |error| Failure::Local(format!("cannot run {program}: {error}"));
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().map_err(local)?;
    if let Some(mut stdin) = child.stdin.take() {
        // The write fails if the program has exited already. Its output then gives the reason.
        let _ = stdin.write_all(input.as_bytes());
    }
    let outputs = read(&mut child, Instant::now() + timeout);
    if outputs.is_err() {
        // The program may have ended meanwhile.
        let _ = child.kill();
    }
    let code = child.wait().map_err(local)?.code();
    let [stdout, stderr] = outputs.map_err(|error| match error.kind() {
        io::ErrorKind::TimedOut => Failure::timeout(timeout),
        io::ErrorKind::FileTooLarge => Failure::not_a_bmc(),
        _ => local(error),
    })?;
    Ok(Output { code, stdout, stderr })
}

/// Reads standard output and standard error to their ends.
fn read(child: &mut Child, deadline: Instant) -> io::Result<[String; 2]> {
    let pipes = [child.stdout.take().map(OwnedFd::from), child.stderr.take().map(OwnedFd::from)];
    let mut outputs = pipes.map(|pipe| (pipe.map(io::PipeReader::from), Vec::new()));
    while outputs.iter().any(|(pipe, _)| pipe.is_some()) {
        let left = deadline.checked_duration_since(Instant::now()).ok_or(io::ErrorKind::TimedOut)?;
        let open = outputs.iter().filter_map(|(pipe, _)| pipe.as_ref());
        let mut polled: Vec<_> = open.map(|pipe| PollFd::new(pipe.as_fd(), PollFlags::POLLIN)).collect();
        match poll(&mut polled, PollTimeout::try_from(left).unwrap_or(PollTimeout::MAX)) {
            Ok(_) | Err(nix::errno::Errno::EINTR) => {}
            Err(errno) => return Err(errno.into()),
        }
        let ready: Vec<bool> = polled.iter().map(|pipe| pipe.any().unwrap_or(true)).collect();
        let open = outputs.iter_mut().filter(|(pipe, _)| pipe.is_some());
        for ((pipe, bytes), _) in open.zip(ready).filter(|(_, is_ready)| *is_ready) {
            let mut buffer = [0; 8192];
            match pipe.as_mut().map_or(Ok(0), |pipe| pipe.read(&mut buffer))? {
                0 => *pipe = None,
                _ if bytes.len() > MAX_OUTPUT => return Err(io::ErrorKind::FileTooLarge.into()),
                count => bytes.extend(buffer.iter().take(count)),
            }
        }
    }
    Ok(outputs.map(|(_, bytes)| String::from_utf8_lossy(&bytes).into_owned()))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn shell(script: &str, timeout: u64) -> Result<Output, Failure> {
        let mut command = Command::new("sh");
        command.args(["-c", script]);
        run(command, "input", Duration::from_secs(timeout))
    }

    #[test]
    fn a_program_is_bounded_in_time_and_output() {
        let Output { code, stdout, stderr } = shell("cat; echo why >&2; exit 3", 600).unwrap();
        assert_eq!((code, stdout.as_str(), stderr.as_str()), (Some(3), "input", "why\n"));
        assert_matches!(shell("exec sleep 600", 0), Err(Failure::NoAnswer(_)));
        assert_matches!(shell("exec yes", 600), Err(Failure::Refused(_)));
    }
}
