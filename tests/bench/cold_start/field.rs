//! What both sides share: the switch, the links, the moment of power-on, and the figures.

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Barrier;
use std::time::{Duration, Instant};

use fabric::id::ObjectId;
use fabric::trust::Release;
use netlab::{Host, Lab, LinkShape, Port, Switch};

use crate::firmware::{self, Booted};
use crate::racks;

/// Longest time until a server is ready.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);
/// The address of the origin, or of the central server.
pub(crate) const SERVER: &str = crate::boot_server::ADDRESS;

/// What is measured.
pub(crate) struct Setup {
    pub(crate) machines: usize,
    /// The number of racks; 0 for one switch.
    pub(crate) racks: usize,
    pub(crate) rate_bit: u64,
    /// The time that a kernel would take to start.
    pub(crate) kernel: Duration,
    pub(crate) program: PathBuf,
    /// The operator's directory.
    pub(crate) home: PathBuf,
    pub(crate) release: Release,
    pub(crate) release_id: ObjectId,
    pub(crate) keep: Option<PathBuf>,
    /// Whether init may start before the root is complete, and whether an earlier boot has left a boot set.
    pub(crate) is_lazy: bool,
    pub(crate) has_boot_set: bool,
}

impl Setup {
    /// Returns the bytes that a machine needs.
    fn size(&self) -> u64 {
        self.release.kernel.size + self.release.first_stage.size + self.release.root.size
    }

    /// Returns the longest time for a run: twice what one link needs for all machines.
    pub(crate) fn deadline(&self) -> Duration {
        TIMEOUT
            + 4 * self.kernel
            + Duration::from_secs(2 * self.machines as u64 * self.size() * 8 / self.rate_bit)
    }
}

/// The figures of a run. Times are seconds since power-on.
pub(crate) struct Run {
    /// When the last machine had kernel and first stage.
    pub(crate) last_kernel: f64,
    /// When the last machine could start init.
    pub(crate) last_init: f64,
    /// When each machine had the whole root, in ascending order.
    pub(crate) ready: Vec<f64>,
    /// Bytes that left the server, divided by those that one machine needs.
    pub(crate) copies: f64,
    /// Bytes that entered a rack, on average, divided by those that one machine needs.
    pub(crate) imports: f64,
}

impl Run {
    pub(crate) fn last(&self) -> f64 {
        *self.ready.last().unwrap()
    }
}

/// A switch with a server, and machines that have no address.
pub(crate) struct Testbed<'a> {
    setup: &'a Setup,
    lab: Lab,
    switch: Switch,
    pub(crate) server: Host,
    machines: Vec<Host>,
    /// The router's port in each rack.
    uplinks: Vec<Port>,
}

/// A machine that is powered on.
pub(crate) struct Machine<'a> {
    pub(crate) host: &'a Host,
    pub(crate) powered_on: Instant,
    pub(crate) deadline: Instant,
    timeline: File,
}

impl Machine<'_> {
    /// Adds a line to the machine's timeline.
    pub(crate) fn note(&self, text: &str) {
        writeln!(
            &self.timeline,
            "{:8.3} {} {text}",
            self.powered_on.elapsed().as_secs_f64(),
            self.host.name()
        )
        .unwrap();
    }
}

impl<'a> Testbed<'a> {
    pub(crate) fn new(setup: &'a Setup) -> Self {
        let lab = Lab::new("cold").expect("the lab needs root");
        let switch = lab.switch("sw0").unwrap();
        let server = lab.host_at("server", format!("{SERVER}/22").parse().unwrap(), &switch).unwrap();
        let (racks, uplinks): (Vec<_>, Vec<_>) =
            racks::connect(setup, &lab, &switch, &server).into_iter().unzip();
        let switch_of = |number: usize| number.checked_rem(racks.len()).map_or(&switch, |rack| &racks[rack]);
        let machines: Vec<Host> = (1..=setup.machines)
            .map(|number| lab.host(&format!("n{number}"), switch_of(number)).unwrap())
            .collect();
        for host in machines.iter().chain([&server]) {
            host.port().shape(LinkShape::rate(setup.rate_bit)).unwrap();
        }
        Self { setup, lab, switch, server, machines, uplinks }
    }

    /// Adds a host at `address` beside the server.
    pub(crate) fn host_at(&self, name: &str, address: &str) -> Host {
        self.lab.host_at(name, address.parse().unwrap(), &self.switch).unwrap()
    }

    /// Returns a directory that is deleted with the field.
    pub(crate) fn scratch(&self) -> &Path {
        self.lab.directory()
    }

    /// Returns the directory for logs.
    pub(crate) fn logs(&self) -> &Path {
        self.setup.keep.as_deref().unwrap_or(self.scratch())
    }

    /// Powers on all machines. `first_stage` runs in a machine's namespace, until the root is complete. It returns
    /// when init could start, if that was earlier.
    pub(crate) fn power_on(
        &self,
        side: &str,
        first_stage: impl Fn(&Machine<'_>, &Booted) -> Option<Instant> + Sync,
    ) -> Run {
        let sent = || self.server.port().counters().unwrap().from_node.bytes;
        let before = sent();
        let together = Barrier::new(self.machines.len());
        let powered_on = Instant::now();
        let Release { kernel, first_stage: initrd, .. } = &self.setup.release;
        let boot = |host: &Host| {
            let timeline =
                File::create(self.logs().join(format!("{side}.{}.timeline", host.name()))).unwrap();
            let machine =
                Machine { host, powered_on, deadline: powered_on + self.setup.deadline(), timeline };
            together.wait();
            let booted = firmware::boot(&machine);
            let sizes = [0, 1].map(|file| booted.files[file].len() as u64);
            assert_eq!(sizes, [kernel.size, initrd.size], "{} has wrong files", host.name());
            let kernel = powered_on.elapsed().as_secs_f64();
            std::thread::sleep(self.setup.kernel);
            let init =
                (first_stage(&machine, &booted).unwrap_or_else(Instant::now) - powered_on).as_secs_f64();
            machine.note("ready");
            ((kernel, init), powered_on.elapsed().as_secs_f64())
        };
        let (steps, mut ready): (Vec<(f64, f64)>, Vec<f64>) = std::thread::scope(|scope| {
            let start = |host| scope.spawn(move || Host::run_in(host, || boot(host)).unwrap());
            let threads: Vec<_> = self.machines.iter().map(start).collect();
            threads.into_iter().map(|thread| thread.join().unwrap()).unzip()
        });
        ready.sort_by(f64::total_cmp);
        let copies = (sent() - before) as f64 / self.setup.size() as f64;
        let imported: u64 = self.uplinks.iter().map(|port| port.counters().unwrap().from_node.bytes).sum();
        let imports = imported as f64 / self.setup.size() as f64 / self.uplinks.len().max(1) as f64;
        let most = |of: fn(&(f64, f64)) -> f64| steps.iter().map(of).fold(0.0, f64::max);
        let last_kernel = most(|(kernel, _)| *kernel);
        let last_init = most(|(_, init)| *init);
        let run = Run { last_kernel, last_init, ready, copies, imports };
        eprintln!("  {side}: last kernel {:.1} s, last root {:.1} s", run.last_kernel, run.last());
        run
    }
}
