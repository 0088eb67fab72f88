//! The state of one boot, and the event loop of PID 1.
//!
//! Phases pass on what they found in the fields of [`Boot`]. Whenever a phase waits it calls [`Boot::turn`], which
//! runs the loop once: it reads the agent's events, reaps children and writes events. These are the *duties* of PID 1.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use model::event::{Event, Record, millis};
use model::identity::WAITING;
use model::kernel_cmdline::KernelCmdline;

use crate::agent::Agent;
use crate::agent_view::{AgentView, ROOT, UNPACK};
use crate::console::Console;
use crate::essentials::MachineSummary;
use crate::event_sink::EventSink;
use crate::found_disks::Disks;
use crate::init::Init;
use crate::modules::{Loading, Modules};
use crate::mount_point::unmount;
use crate::mounted::{LOWER, LazyRoot, MountedRoot, RootKind, SYSROOT, UPPER};
use crate::nic::{Nic, NicSearch, StandIns, nics};
use crate::phase::{Host, PhaseError, Report};
use crate::reap::{Exit, reap};
use crate::report::Reporter;
use crate::screen;
use crate::zram_device::Zram;

/// The result of phases that have nothing to do because the root is on a disk.
pub(crate) const FROM_DISK: &str = "nothing to do: the root is on a disk";

/// Longest wait in one call of `Boot::turn`. The exit of a child other than the agent does not interrupt the wait.
const TURN: Duration = Duration::from_millis(200);

/// Shorter waits are not shown on the console.
const SHOW_WAIT_AFTER: Duration = Duration::from_secs(3);

/// How long the agent may take to end cleanly.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// How often PID 1 checks whether the agent has exited.
const STOP_POLL: Duration = Duration::from_millis(50);
/// How often PID 1 checks whether a thread has ended.
const THREAD_POLL: Duration = Duration::from_millis(20);

/// One boot.
pub(crate) struct Boot {
    started: Instant,
    /// The name of the current phase.
    phase: &'static str,
    /// The node's name; empty before the phase `address`.
    name: String,
    /// The parsed kernel command line.
    pub(crate) line: KernelCmdline,
    /// The text of the kernel command line.
    pub(crate) raw_line: String,
    /// The console.
    pub(crate) console: Console,
    /// The device that receives events for programs that follow the boot.
    pub(crate) events: EventSink,
    /// The kernel's modules, from the phase `modules` on.
    pub(crate) modules: Option<Modules>,
    /// The modules of the root mode, while they load.
    pub(crate) loading: Option<Loading>,
    /// The network interface, from the phase `link` on. If DHCP chooses it, from the phase `address` on.
    pub(crate) nic: Option<Nic>,
    /// Which NICs were tried, if the firmware has named none.
    pub(crate) nic_search: NicSearch,
    /// The NICs that are tried in place of the one that the firmware has named.
    pub(crate) stand_ins: StandIns,
    /// The agent, from the phase `agent` on.
    pub(crate) agent: Agent,
    /// What the agent has reported.
    pub(crate) view: AgentView,
    /// Number of times in a row that the agent made no progress.
    pub(crate) stalls: u32,
    /// The root, once it is mounted or unpacked.
    pub(crate) root: Option<MountedRoot>,
    /// The devices of a root that is mounted before it is complete.
    pub(crate) lazy: Option<LazyRoot>,
    /// The compressed memory that holds the root or its changes.
    pub(crate) zram: Option<Zram>,
    /// When PID 1 asked the agent to unpack the root into the empty filesystem; `None` unless that is in progress.
    pub(crate) filling: Option<Duration>,
    /// What was found on disks, from the phase `disk` on.
    pub(crate) disks: Disks,
    /// Reports to the node that served the boot script.
    reporter: Reporter,
    /// Opens a shell if the kernel command line asks for one.
    shell: fn(&mut Self),
}

impl Boot {
    /// Starts a boot. `shell` opens a shell.
    pub(crate) fn new(shell: fn(&mut Self)) -> Self {
        Self {
            started: Instant::now(),
            phase: "",
            name: String::new(),
            line: KernelCmdline::default(),
            raw_line: String::new(),
            console: Console::open(),
            events: EventSink::default(),
            modules: None,
            loading: None,
            nic: None,
            nic_search: NicSearch::default(),
            stand_ins: StandIns::default(),
            agent: Agent::default(),
            view: AgentView::default(),
            stalls: 0,
            root: None,
            lazy: None,
            zram: None,
            filling: None,
            disks: Disks::default(),
            reporter: Reporter::default(),
            shell,
        }
    }

    /// Returns the modules, or an error before the phase `modules`.
    pub(crate) fn modules(&mut self) -> Result<&mut Modules, PhaseError> {
        self.modules.as_mut().ok_or_else(|| missing("modules"))
    }

    /// Returns the network interface, or an error before the phase `link`.
    pub(crate) fn nic(&self) -> Result<&Nic, PhaseError> {
        self.nic.as_ref().ok_or_else(|| missing("link"))
    }

    /// Returns the root, or an error before it is mounted.
    pub(crate) fn root(&self) -> Result<&MountedRoot, PhaseError> {
        self.root.as_ref().ok_or_else(|| missing("mount"))
    }

    /// Whether the kernel command line wants the root on a disk.
    pub(crate) fn root_on_disk(&self) -> bool {
        self.line.disk.root.is_some()
    }

    /// Whether the image will be installed on a disk that is not prepared yet.
    pub(crate) fn awaits_disk(&self) -> bool {
        self.line.disk.name.is_some() && !self.disks.store && self.disks.root.is_none()
    }

    /// Whether the root is on a disk, so that nothing waits for the network.
    pub(crate) fn is_local(&self) -> bool {
        self.disks.root.is_some()
    }

    /// Returns the init of the root.
    pub(crate) fn init(&self) -> Result<Init, PhaseError> {
        match &self.disks.init {
            Some(init) => Ok(init.clone()),
            None => Ok(self.root()?.init.clone()),
        }
    }

    /// Returns the root mode: `disk` during an installation, else that of the kernel command line or of the release.
    pub(crate) fn root_kind(&self) -> RootKind {
        match &self.disks.target {
            Some(target) if target.has_root() => RootKind::Disk,
            _ if self.disks.beside.is_some() => RootKind::Disk,
            _ => self.line.root.mode.or(self.view.root_mode).map_or(RootKind::Overlay, RootKind::from),
        }
    }

    /// Returns the name of the current phase.
    pub(crate) fn phase(&self) -> &'static str {
        self.phase
    }

    /// Returns the node's name; empty before the phase `address`.
    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// Sets the node's name.
    pub(crate) fn set_name(&mut self, name: &str) {
        name.clone_into(&mut self.name);
    }

    /// Writes an event.
    pub(crate) fn emit(&mut self, event: Event) {
        let at = millis(self.now());
        self.events.emit(&Record { at, from: self.name.clone(), event });
    }

    /// Does the duties of PID 1 once.
    /// Waits until there is something to do, at most `timeout` or 200 ms. Returns the children that have ended.
    pub(crate) fn turn(&mut self, timeout: Duration) -> Vec<Exit> {
        self.events.flush();
        self.console.flush();
        self.agent.wait(timeout.min(TURN));
        for line in self.agent.read() {
            self.take_line(&line);
        }
        let exits = reap();
        for exit in &exits {
            if let Some(death) = self.agent.ended(exit, self.now()) {
                self.view.restart();
                self.view.fail("agent", death, "the agent starts again and keeps what it has verified");
                // No other agent continues a half filled root, and the next one needs the memory.
                if self.filling.take().is_some()
                    && let Err(error) = self.leave_root()
                {
                    self.console.print(&format!("Warning: {}", error.chain()));
                }
            }
        }
        if self.agent.is_due(self.now())
            && let Err(error) = self.agent.start(self.now())
        {
            self.view.fail("agent", format!("{error:#}"), "the agent starts again");
        }
        exits
    }

    /// Waits for `delay` and does the duties of PID 1.
    pub(crate) fn idle(&mut self, delay: Duration) {
        let end = self.now() + delay;
        loop {
            let left = end.saturating_sub(self.now());
            if left.is_zero() {
                return;
            }
            self.turn(left);
        }
    }

    /// Runs `work` in a thread, and does the duties of PID 1 meanwhile. The console says that it waits for `what`.
    pub(crate) fn wait_for_thread<T: Send>(
        &mut self,
        what: &str,
        work: impl FnOnce() -> anyhow::Result<T> + Send,
    ) -> anyhow::Result<T> {
        let began = self.now();
        std::thread::scope(|scope| {
            let worker = scope.spawn(work);
            while !worker.is_finished() {
                self.show_waiting(self.phase, self.now().saturating_sub(began), what);
                self.turn(THREAD_POLL);
            }
            worker.join().unwrap_or_else(|_| Err(anyhow::anyhow!("a thread panicked")))
        })
    }

    /// Ends the agent, and waits until it has exited.
    pub(crate) fn end_agent(&mut self) {
        self.agent.end();
        let late = self.now() + STOP_TIMEOUT;
        while self.agent.is_running() {
            if self.now() >= late {
                self.agent.kill();
            }
            self.turn(STOP_POLL);
        }
    }

    /// Returns the HTTP service of the node that served the boot script.
    fn first_peer(&self) -> Option<SocketAddr> {
        self.line.first_peers().first().map(|node| SocketAddr::new(*node, self.line.http_port))
    }

    /// Tells the node that served the boot script why this machine waits to be admitted. An empty `text` clears that report.
    pub(crate) fn report_waiting(&mut self, text: &str) {
        if let Some(node) = self.first_peer() {
            let phase = if text.is_empty() { self.phase } else { WAITING };
            self.reporter.send(node, phase, text);
        }
    }

    /// Reports failures, recoveries and the start of the root's init to the node that served the boot script.
    /// An empty text means that the phase has no failure.
    fn report_to_node(&mut self, phase: &'static str, report: &Report<'_>) {
        // Without a name there is no address yet.
        let Some(node) = self.first_peer().filter(|_| !self.name.is_empty()) else { return };
        match report {
            Report::Failed { error, .. } => self.reporter.send(node, phase, error),
            Report::Done { .. } if self.reporter.has_failed(phase) => self.reporter.send(node, phase, ""),
            Report::Started if phase == "hand-over" => self.reporter.send(node, phase, ""),
            _ => {}
        }
    }

    /// Shows on the console what the phase waits for, if it has waited for a while.
    pub(crate) fn show_waiting(&mut self, phase: &str, waited: Duration, what: &str) {
        if waited >= SHOW_WAIT_AFTER {
            let text = format!("waiting for {what}, {} s", waited.as_secs());
            self.console.progress(self.started.elapsed(), phase, &text);
        }
    }

    /// Shows what a bug report needs, in at most `room` rows.
    pub(crate) fn show_essentials(&mut self, room: usize) {
        let nics = self.stand_ins.with_own_addresses(nics());
        let essentials = MachineSummary::read(&self.raw_line, self.view.release.clone(), nics);
        self.console.print_again(&essentials.text(room));
    }

    fn take_line(&mut self, line: &str) {
        let Ok(record) = line.parse::<Record>() else {
            return self.console.log(&format!("the agent wrote a line that is not an event: {line}"));
        };
        // The phase that waits for the agent reports the failure.
        if !matches!(record.event, Event::PhaseFailed { .. }) {
            self.events.emit(&record);
        }
        let now = self.now();
        let steps = self.view.steps;
        self.view.take(now, &record.event);
        if let Event::Progress { role, .. } = &record.event {
            self.show_progress(now, role);
            if self.view.steps != steps {
                self.report_data();
            }
        }
    }

    /// Withdraws the failure of a download once data arrives again: its phase may take minutes more.
    fn report_data(&mut self) {
        if matches!(self.phase, "root" | "whole-root" | "boot-blobs")
            && self.reporter.has_failed(self.phase)
            && let Some(node) = self.first_peer()
        {
            self.reporter.send(node, self.phase, "");
        }
    }

    /// Shows the download of `role` if the current phase waits for it.
    fn show_progress(&mut self, now: Duration, role: &str) {
        let Some(download) = self.view.download_text(role) else { return };
        let text = match self.phase {
            _ if role == "store" => format!("{download}  checking the store"),
            "root" | "whole-root" if role == ROOT => download,
            "unpack" if role == UNPACK => download,
            "boot-blobs" if role != ROOT => format!("{download}  {role}"),
            _ => return,
        };
        self.console.progress(now, self.phase, &text);
    }

    /// Unmounts the root and frees its memory.
    pub(crate) fn leave_root(&mut self) -> Result<(), PhaseError> {
        unmount(&[SYSROOT, UPPER, LOWER])?;
        self.root = None;
        self.zram = None;
        Ok(())
    }
}

fn missing(phase: &str) -> PhaseError {
    PhaseError::message(format!("the phase {phase} has not run"))
}

impl Host for Boot {
    fn now(&self) -> Duration {
        self.started.elapsed()
    }

    fn report(&mut self, phase: &'static str, report: Report<'_>) {
        self.phase = phase;
        // Repeat the summary for bug reports with each failure, so that the screen shows it together with the error.
        if matches!(report, Report::Failed { .. }) {
            self.show_essentials(screen::room_above(phase, &report));
        }
        self.console.report(phase, &report);
        self.report_to_node(phase, &report);
        if report == Report::Started && self.line.breaks.iter().any(|wanted| wanted == phase) {
            self.console.print(&format!("break before {phase} (bootfabric.break)"));
            (self.shell)(self);
        }
        let phase = phase.to_owned();
        self.emit(match report {
            Report::Started => Event::PhaseStarted { phase },
            Report::Done { took, .. } => Event::PhaseDone { phase, millis: millis(took) },
            Report::Failed { error, remedy, .. } => {
                Event::PhaseFailed { phase, error: error.to_owned(), remedy: remedy.to_owned() }
            }
        });
    }

    fn pause(&mut self, delay: Duration) {
        if self.line.shell {
            (self.shell)(self);
        }
        self.idle(delay);
    }
}
