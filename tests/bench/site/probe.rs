//! Measures the agent of a machine, with the processes that it starts.

use std::fs;
use std::sync::mpsc::{Sender, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use netlab::wait_until;

use crate::booted::{DEADLINE, Machine};
use crate::cost::{descendants, peak_megabytes};

/// An agent is idle if it uses less than this part of a core for [`IDLE_TIME`].
const IDLE_SHARE: f64 = 0.03;
const IDLE_TIME: Duration = Duration::from_millis(1500);

/// What an agent has used.
pub(crate) struct Used {
    pub(crate) seconds: f64,
    pub(crate) cpu: f64,
    /// Bytes of Ethernet frames.
    pub(crate) received: f64,
    pub(crate) megabytes: f64,
}

/// A measurement that has begun.
pub(crate) struct Probe<'a> {
    machine: &'a Machine,
    began: Instant,
    cpu: f64,
    received: f64,
    running: Sender<()>,
    memory: JoinHandle<f64>,
}

impl<'a> Probe<'a> {
    /// Begins when the agent is idle.
    pub(crate) fn start(machine: &'a Machine) -> anyhow::Result<Self> {
        wait_until_idle(machine)?;
        let pid = machine.agent.id();
        // Resets the peak of its resident memory: proc_pid_clear_refs(5).
        fs::write(format!("/proc/{pid}/clear_refs"), "5")?;
        let (running, over) = channel();
        let memory = std::thread::spawn(move || peak_megabytes(pid, &over));
        Ok(Self {
            machine,
            began: Instant::now(),
            cpu: cpu(machine),
            received: received(machine),
            running,
            memory,
        })
    }

    pub(crate) fn finish(self) -> Used {
        drop(self.running);
        Used {
            seconds: self.began.elapsed().as_secs_f64(),
            cpu: cpu(self.machine) - self.cpu,
            received: received(self.machine) - self.received,
            megabytes: self.memory.join().unwrap(),
        }
    }
}

/// Waits until the agent has no more work.
pub(crate) fn wait_until_idle(machine: &Machine) -> anyhow::Result<()> {
    let is_idle = || {
        let before = cpu(machine);
        std::thread::sleep(IDLE_TIME);
        (cpu(machine) - before < IDLE_SHARE * IDLE_TIME.as_secs_f64()).then_some(())
    };
    Ok(wait_until("an idle agent", DEADLINE, is_idle)?)
}

/// Returns the CPU seconds of the agent and of its descendants, also of those that have ended.
fn cpu(machine: &Machine) -> f64 {
    let mut ticks = 0.0;
    for pid in descendants(machine.agent.id()) {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
        // User and system time, and the same for the children that it has waited for: proc_pid_stat(5).
        let times = stat.rsplit(')').next().unwrap_or_default().split_whitespace().skip(11).take(4);
        ticks += times.map(|time| time.parse::<f64>().unwrap()).sum::<f64>();
    }
    ticks / 100.0
}

fn received(machine: &Machine) -> f64 {
    let devices = fs::read_to_string(format!("/proc/{}/net/dev", machine.agent.id()));
    let devices = devices.unwrap_or_else(|_| panic!("the node has ended: {}", machine.log()));
    let (_, counters) = devices.split_once(&format!("{}:", machine.host.interface())).unwrap();
    counters.split_whitespace().next().unwrap().parse().unwrap()
}
