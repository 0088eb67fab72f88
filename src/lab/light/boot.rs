//! One boot of a light machine, from DHCP to the start of its init. It runs in a thread, so that faults can strike meanwhile.

use std::fs::File;
use std::io::Write;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use ipnet::IpNet;
use model::kernel_cmdline::{KernelCmdline, Parsed};
use netlab::Host;
use parking_lot::{Condvar, Mutex, MutexGuard};

use super::dhcp::{self, Lease};
use super::ipxe::{self, Firmware};
use super::{Goal, Spec, System, dhcpv6};

/// How long firmware takes to try again after iPXE has given up.
const RESTART: Duration = Duration::from_secs(2);
/// How often the thread looks whether its machine is still on.
const POLL: Duration = Duration::from_secs(1);

/// How far a boot has come.
#[derive(Clone, Default)]
pub struct Progress {
    /// The last lease of its firmware.
    pub lease: Option<Lease>,
    /// The command line of the kernel that it has started.
    pub line: String,
    /// The node that has sent that kernel.
    pub source: Option<Ipv4Addr>,
    /// What runs in place of the kernel.
    pub system: Option<System>,
    /// Whether it has reached its [`Goal`], or started a third-party image.
    pub is_done: bool,
    /// How often it got an address, but then no kernel that it accepts.
    pub failures: u32,
    /// What has ended the boot for good.
    pub error: Option<String>,
    is_off: bool,
    is_paused: bool,
}

pub(super) struct Boot {
    pub(super) host: Host,
    pub(super) console: PathBuf,
    spec: Spec,
    began: Instant,
    progress: Mutex<Progress>,
    /// Notified when the machine is resumed or powered off.
    woken: Condvar,
}

impl Boot {
    pub(super) fn begin(host: Host, spec: Spec) -> anyhow::Result<Arc<Self>> {
        let console = host.events_path().with_extension("console");
        File::create(&console).with_context(|| format!("cannot create {}", console.display()))?;
        let boot = Arc::new(Self {
            host,
            console,
            spec,
            began: Instant::now(),
            progress: Mutex::default(),
            woken: Condvar::new(),
        });
        let own = Arc::clone(&boot);
        let run = move || match own.run() {
            Ok(()) => own.progress.lock().is_done = true,
            Err(error) => {
                own.print(&format!("{error:#}"));
                own.progress.lock().error = Some(format!("{error:#}"));
            }
        };
        std::thread::Builder::new().spawn(run).context("cannot start a thread")?;
        Ok(boot)
    }

    /// Cuts the power. The thread ends at its next step.
    pub(super) fn end(&self) -> anyhow::Result<()> {
        self.progress.lock().is_off = true;
        self.woken.notify_all();
        // Take the link down first, or peers would see the kernel close the connections of the killed processes.
        self.host.port().down()?;
        Ok(self.host.delete()?)
    }

    pub(super) fn set_paused(&self, is_paused: bool) {
        self.progress.lock().is_paused = is_paused;
        self.woken.notify_all();
    }

    pub(super) fn progress(&self) -> Progress {
        self.progress.lock().clone()
    }

    /// Waits while the machine is paused, and fails if it is off. Holding the returned guard delays a pause or power-off.
    fn awake(&self) -> anyhow::Result<MutexGuard<'_, Progress>> {
        let mut progress = self.progress.lock();
        self.woken.wait_while(&mut progress, |progress| progress.is_paused && !progress.is_off);
        ensure!(!progress.is_off, "the machine is off");
        Ok(progress)
    }

    fn run(&self) -> anyhow::Result<()> {
        let text = loop {
            self.check_power()?;
            if let Some(line) = self.load_kernel()? {
                break line;
            }
            std::thread::sleep(RESTART);
        };
        let line = Parsed::read(&text).line;
        if line.release.is_none() {
            self.print("a light machine cannot start a third-party image");
            return Ok(());
        }
        if self.spec.goal == Goal::Kernel {
            return Ok(());
        }
        self.set_addresses(&line)?;
        let events = self.host.events().from_now();
        let mut progress = self.awake()?;
        let system = System::start(&self.host, &self.spec, &text, &self.console)?;
        progress.system = Some(system.clone());
        drop(progress);
        while events.wait_for_name("handed-over", POLL).is_err() {
            self.check_power()?;
            if !system.process().is_running() {
                bail!("the first stage has ended: {}", system.process().log_tail().trim());
            }
        }
        Ok(())
    }

    /// Makes one attempt to load a kernel. Returns its command line.
    fn load_kernel(&self) -> anyhow::Result<Option<String>> {
        let ask = if self.spec.uses_ipv6 { dhcpv6::lease } else { dhcp::lease };
        let Some(lease) = ask(&self.host)? else {
            self.print("no DHCP server has given an address and a boot file");
            return Ok(None);
        };
        self.print(&format!("{} from {}", lease.address, lease.server));
        self.progress.lock().lease = Some(lease.clone());
        if let Some(started) = ipxe::run(self, &lease)?
            && (self.spec.accepts)(&started.kernel)?
        {
            self.print("the kernel is loaded");
            let mut progress = self.progress.lock();
            progress.line.clone_from(&started.line);
            progress.source = Some(started.source);
            return Ok(Some(started.line));
        }
        self.print("no kernel has started");
        self.progress.lock().failures += 1;
        Ok(None)
    }

    /// Sets the addresses and the router that the kernel command line names. Firmware has configured only one family.
    fn set_addresses(&self, line: &KernelCmdline) -> anyhow::Result<()> {
        let number = line.address.context("the kernel command line names no address")?;
        let namespace = self.host.namespace();
        let interface = self.host.interface();
        namespace.ip(&["-4", "address", "flush", "dev", interface])?;
        for address in line.families().on_link(number) {
            match address {
                IpNet::V4(_) => self.host.add_address(address)?,
                IpNet::V6(address) => dhcpv6::set_address(&self.host, address)?,
            }
        }
        if let Some(router) = line.gateway.filter(|_| line.families().has_ipv4()) {
            namespace.ip(&["route", "replace", "default", "via", &router.to_string(), "dev", interface])?;
        }
        Ok(())
    }
}

impl Firmware for Boot {
    fn host(&self) -> &Host {
        &self.host
    }

    fn check_power(&self) -> anyhow::Result<()> {
        self.awake().map(drop)
    }

    fn print(&self, text: &str) {
        let line = format!("[{:6.1}] {text}\n", self.began.elapsed().as_secs_f32());
        // The lab may be gone, with its directory.
        let _ = File::options()
            .append(true)
            .open(&self.console)
            .and_then(|mut file| file.write_all(line.as_bytes()));
    }
}
