//! Resource usage of processes, and files to measure with.

use std::io::{Read, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Instant;

use anyhow::{Context, ensure};
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::signal::Signal;
use nix::sys::time::TimeValLike;

/// Resource usage of a process so far.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Usage {
    /// User and system time, seconds.
    pub(crate) cpu: f64,
    /// Highest sampled anonymous resident memory, in MiB.
    pub(crate) anonymous_mib: f64,
}

/// Reads the resource usage of the running process `pid`.
pub(crate) fn usage(pid: u32) -> Usage {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    // Fields after the name in parentheses, which may hold spaces: 12 and 13 are user and system time in ticks.
    let fields: Vec<&str> = stat.rsplit(')').next().unwrap_or_default().split_whitespace().collect();
    let ticks = |field: usize| fields.get(field).and_then(|text| text.parse::<f64>().ok()).unwrap_or(0.0);
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let anonymous = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).unwrap_or_default();
    let kib = anonymous.trim().trim_end_matches("kB").trim().parse::<f64>().unwrap_or(0.0);
    Usage { cpu: (ticks(11) + ticks(12)) / 100.0, anonymous_mib: kib / 1024.0 }
}

/// Returns the CPU seconds of all children that have been waited for.
pub(crate) fn children_cpu() -> f64 {
    let usage = getrusage(UsageWho::RUSAGE_CHILDREN).unwrap();
    (usage.user_time() + usage.system_time()).num_microseconds() as f64 / 1e6
}

/// Uses and frees `size` bytes in `dir`. A hypervisor takes back memory that was free for some seconds, and getting it
/// again is slow.
pub(crate) fn claim_memory(dir: &Path, size: u64) {
    let path = dir.join("claim");
    let mut file = std::io::BufWriter::with_capacity(1 << 20, std::fs::File::create(&path).unwrap());
    std::io::copy(&mut std::io::repeat(0).take(size), &mut file).unwrap();
    std::fs::remove_file(path).unwrap();
}

/// Sends a signal to a process, unless it has ended.
pub(crate) fn signal(child: &Child, signal: Signal) {
    let _ = nix::sys::signal::kill(nix::unistd::Pid::from_raw(child.id().cast_signed()), signal);
}

/// Bytes that do not compress or repeat, in a new file.
pub(crate) fn write_noise(path: &Path, size: u64) {
    let mut reader = blake3::Hasher::new().update(b"bench").finalize_xof();
    let mut file = std::fs::File::create(path).unwrap();
    let mut buffer = vec![0; 1024 * 1024];
    let mut left = size;
    while left > 0 {
        let take = usize::try_from(left).unwrap_or(usize::MAX).min(buffer.len());
        reader.fill(&mut buffer[..take]);
        file.write_all(&buffer[..take]).unwrap();
        left -= take as u64;
    }
}

/// Starts `command` with its standard output on a pipe and its standard error in `log`.
pub(crate) fn start(command: &mut Command, log: &Path) -> Child {
    let log = std::fs::File::options().create(true).append(true).open(log).unwrap();
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(log).spawn().unwrap()
}

/// Runs a command that must succeed, and returns its output.
pub(crate) fn succeed(command: &mut Command) -> anyhow::Result<String> {
    let output = command.output().with_context(|| format!("cannot run {command:?}"))?;
    ensure!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}

/// The CPU time of the whole computer, and its share of what the processors could have done.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Busy {
    pub(crate) seconds: f64,
    pub(crate) percent: f64,
}

/// Counts the CPU time of the whole computer. The kernel's work on packets belongs to no process.
#[derive(Debug, Clone, Copy)]
pub(crate) struct BusyTime {
    since: Instant,
    idle: f64,
}

impl BusyTime {
    pub(crate) fn start() -> Self {
        Self { since: Instant::now(), idle: processors().1 }
    }

    /// Returns how much all processors together have worked since the start.
    pub(crate) fn finish(self) -> Busy {
        let (count, idle) = processors();
        let available = self.since.elapsed().as_secs_f64() * count;
        let seconds = available - (idle - self.idle);
        Busy { seconds, percent: 100.0 * seconds / available }
    }
}

/// Returns the number of processors, and the seconds for which they have not worked: proc_stat(5).
fn processors() -> (f64, f64) {
    let stat = std::fs::read_to_string("/proc/stat").unwrap();
    let lines: Vec<&str> = stat.lines().filter(|line| line.starts_with("cpu")).collect();
    // The first line has the sums, in hundredths of a second.
    let ticks: Vec<f64> = lines[0].split_whitespace().skip(1).map(|word| word.parse().unwrap()).collect();
    let [_user, _nice, _system, idle, iowait, _irq, _softirq, steal, ..] = ticks[..] else {
        panic!("{stat}")
    };
    ((lines.len() - 1) as f64, (idle + iowait + steal) / 100.0)
}
