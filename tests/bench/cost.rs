//! Measures the time, the CPU time and the memory of a command, with all programs that it starts.

use std::fs;
use std::process::{Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};

use crate::measure::children_cpu;

/// Longest time between two samples of the memory. Shorter ones would take CPU time from the command.
const SAMPLE: Duration = Duration::from_millis(100);

#[derive(Debug, Clone, Copy)]
pub(crate) struct Cost {
    pub(crate) seconds: f64,
    pub(crate) cpu: f64,
    /// The highest sum of the resident memory of its processes.
    pub(crate) megabytes: f64,
}

impl Cost {
    /// Runs a command that must succeed. This process must start no other one meanwhile.
    pub(crate) fn of(command: &mut Command) -> anyhow::Result<Self> {
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
        let cpu_before = children_cpu();
        let begun = Instant::now();
        let child = command.spawn().with_context(|| format!("cannot run {command:?}"))?;
        let pid = child.id();
        let (running, over) = channel::<()>();
        let sampler = std::thread::spawn(move || peak_megabytes(pid, &over));
        let output = child.wait_with_output()?;
        let seconds = begun.elapsed().as_secs_f64();
        drop(running);
        ensure!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
        let megabytes = sampler.join().unwrap();
        Ok(Self { seconds, cpu: children_cpu() - cpu_before, megabytes })
    }
}

/// Returns the highest memory of a process and its descendants until the sender of `over` is dropped.
pub(crate) fn peak_megabytes(pid: u32, over: &Receiver<()>) -> f64 {
    let mut most = 0;
    // A short command must not end before its first samples.
    let mut pause = SAMPLE / 64;
    while over.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
        most = most.max(resident_kib(pid));
        pause = SAMPLE.min(pause + pause / 4);
    }
    most as f64 * 1024.0 / 1e6
}

/// Returns the resident memory of a process and its descendants, or the peak of one of them if that is more.
/// The kernel records each process's peak, so one between two samples still counts.
fn resident_kib(pid: u32) -> u64 {
    let mut sum = 0;
    let mut highest_peak = 0;
    for pid in descendants(pid).into_iter().filter(|pid| !is_only_forked(*pid)) {
        // A process may end at any time.
        let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
        let kib = |name: &str| status.split_once(name)?.1.split_whitespace().next()?.parse::<u64>().ok();
        sum += kib("VmRSS:").unwrap_or(0);
        highest_peak = highest_peak.max(kib("VmHWM:").unwrap_or(0));
    }
    sum.max(highest_peak)
}

/// Whether a process has started no program yet. It then shows the memory of its parent.
fn is_only_forked(pid: u32) -> bool {
    /// `PF_FORKNOEXEC` among the flags of proc_pid_stat(5).
    const FLAG: u32 = 0x40;
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    let flags =
        stat.rsplit(')').next().and_then(|fields| fields.split_whitespace().nth(6)?.parse::<u32>().ok());
    flags.is_some_and(|flags| flags & FLAG != 0)
}

/// Returns a process and its descendants.
pub(crate) fn descendants(pid: u32) -> Vec<u32> {
    let mut found = Vec::new();
    let mut pending = vec![pid];
    while let Some(pid) = pending.pop() {
        found.push(pid);
        for thread in fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten() {
            let children = fs::read_to_string(thread.path().join("children")).unwrap_or_default();
            pending.extend(children.split_whitespace().filter_map(|child| child.parse::<u32>().ok()));
        }
    }
    found
}
