//! Opens a shell on each terminal if the kernel command line asks for it (`bootfabric.shell`, `bootfabric.break`).

use std::fs::File;
use std::io;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::boot::Boot;

/// The shell and its tools, if the image carries them.
const BUSYBOX: &str = "/bin/busybox";

/// How long PID 1 waits for the shells that it has killed. Their end discards the text that waits on their terminals.
const KILL_TIMEOUT: Duration = Duration::from_secs(1);
/// How often PID 1 checks whether a shell has exited.
const POLL: Duration = Duration::from_millis(50);

/// Runs the shells until the user exits one of them. PID 1 continues its other duties.
pub(crate) fn run(boot: &mut Boot) {
    if !Path::new(BUSYBOX).exists() {
        boot.console.print("no shell: the first stage does not contain busybox");
        return;
    }
    boot.console.print("opening a shell because the kernel command line asks for it; `exit` continues the boot. The agent's log is /run/bootfabric/agent.log");
    // Links for all tools. If this fails, the built-in ones still work.
    let links = start(Command::new(BUSYBOX).args(["--install", "-s", "/bin"]).stdin(Stdio::null()));
    wait_for_one(boot, Vec::from_iter(links));
    let mut shells = Vec::new();
    for terminal in boot.console.open_for_shells() {
        match start_shell(terminal) {
            Ok(pid) => shells.push(pid),
            Err(error) => boot.console.print(&format!("no shell: {error}")),
        }
    }
    let mut others = wait_for_one(boot, shells);
    for pid in &others {
        let _ = kill(*pid, Signal::SIGKILL);
    }
    let end = Instant::now() + KILL_TIMEOUT;
    while !others.is_empty() && Instant::now() < end {
        forget_ended(boot, &mut others);
    }
}

fn start_shell(terminal: File) -> io::Result<Pid> {
    // `setsid -c` gives the shell the terminal, so that ^C interrupts its commands and not PID 1.
    let mut command = Command::new(BUSYBOX);
    command
        .args(["setsid", "-c", BUSYBOX, "sh"])
        .env_clear()
        .env("PATH", "/bin:/sbin:/usr/bin:/usr/sbin")
        .env("TERM", std::env::var_os("TERM").unwrap_or_else(|| "linux".into()))
        .env("HOME", "/")
        .env("PS1", "first stage# ")
        .stdin(terminal.try_clone()?)
        .stdout(terminal.try_clone()?)
        .stderr(terminal);
    start(&mut command)
}

fn start(command: &mut Command) -> io::Result<Pid> {
    Ok(Pid::from_raw(command.spawn()?.id().cast_signed()))
}

/// Waits until one of the `children` has ended, if there are any. Returns the others.
fn wait_for_one(boot: &mut Boot, mut children: Vec<Pid>) -> Vec<Pid> {
    let count = children.len();
    while count > 0 && children.len() == count {
        forget_ended(boot, &mut children);
    }
    children
}

/// Does the duties of PID 1 once, and removes the `children` that have ended.
fn forget_ended(boot: &mut Boot, children: &mut Vec<Pid>) {
    let exits = boot.turn(POLL);
    children.retain(|pid| exits.iter().all(|exit| exit.pid != *pid));
}
