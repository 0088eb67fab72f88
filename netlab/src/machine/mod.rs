//! A virtual machine with real firmware, plugged into a switch.
//!
//! QEMU runs in a network namespace of its own, where a bridge connects its tap with the uplink to the switch. Where taps are
//! forbidden, a vhost-user backend (a [`cable`]) takes their place. [`spec`] and [`hardware`] describe a machine,
//! [`arguments`] turns that into QEMU's command line, [`accel`] checks whether KVM works, [`qmp`] talks
//! to QEMU's monitor, and [`vga`] reads the screen.

mod accel;
mod arguments;
mod cable;
mod hardware;
mod qmp;
mod spec;
mod tpm;
mod variables;
mod vga;
mod vhost;

use std::fs;
use std::io::Write;
use std::os::unix::fs::{OpenOptionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde_json::json;

pub use accel::Accel;
pub(crate) use accel::QEMU;
use cable::Cable;
pub use hardware::{DiskBus, Hardware, Nic};
use parking_lot::Mutex;
pub use spec::{DirectKernel, Firmware, MachineSpec, Uefi, UefiBoot};
use tpm::Tpm;
pub use vga::ScreenText;

use crate::events::{EventLog, Health};
use crate::netns::Namespace;
use crate::shared::{Owned, Shared, Stage};
use crate::switch::add_bridge;
use crate::{Console, Error, Mac, Port, Process, Result, Switch, wait_until};

/// The bridge that connects the taps and the uplink inside the machine's namespace.
const BRIDGE: &str = "br0";
/// The machine's end of the link to the switch.
const UPLINK: &str = "uplink";
/// How long QEMU may take to open its monitor.
const MONITOR_WAIT: Duration = Duration::from_secs(30);

/// A machine of the lab. Clones are handles to the same machine.
#[derive(Clone)]
pub struct Machine(Arc<Inner>);

struct Inner {
    name: String,
    mac: Mac,
    nics: u8,
    shared: Arc<Shared>,
    namespace: Namespace,
    port: Port,
    process: Process,
    /// The user-space cables; empty if the machine uses taps.
    cables: Mutex<Vec<Cable>>,
    /// The machine's TPM, until the power is cut.
    tpm: Mutex<Option<Tpm>>,
    console: Console,
    events: EventLog,
    /// The socket of QEMU's monitor. Locked while in use, so that no command runs while the screen is read.
    monitor: Mutex<PathBuf>,
    has_vga: bool,
    has_serial_console: bool,
    /// The FIFO that its second serial port reads from.
    input: PathBuf,
    variables: PathBuf,
}

impl Machine {
    pub(crate) fn power_on(
        shared: &Arc<Shared>,
        spec: &MachineSpec,
        hardware: &Hardware,
        switch: &Switch,
    ) -> Result<Machine> {
        let (qemu, accel) =
            if hardware.is_arm64 { ("qemu-system-aarch64", Accel::Tcg) } else { (QEMU, Accel::detect()?) };
        let name = spec.name.clone();
        let stem = shared.claim_name(&name)?;
        let has_taps = spec.taps && !cable::is_needed();
        hardware.check(has_taps).map_err(|why| Error::System {
            action: format!("build the machine {name}"),
            source: std::io::Error::new(std::io::ErrorKind::InvalidInput, why),
        })?;
        let mac = spec.mac.unwrap_or_else(|| shared.next_mac());
        let namespace = shared.create_namespace(&stem)?;
        namespace.disable_ipv6()?;
        add_bridge(&namespace, BRIDGE)?;
        let wires = (!has_taps).then(|| shared.run_directory().join(&stem));
        let mut cables = Vec::new();
        for number in 0..spec.nics {
            let tap = arguments::tap(number);
            match &wires {
                Some(wires) => cables.push(Cable::create(&namespace, wires, number)?),
                None => {
                    namespace.ip(&["tuntap", "add", "dev", &tap, "mode", "tap"])?;
                }
            }
            namespace.ip(&["link", "set", &tap, "master", BRIDGE, "up"])?;
        }
        let port = switch.plug(&name, &namespace, UPLINK, None)?;
        namespace.ip(&["link", "set", UPLINK, "master", BRIDGE])?;

        let file = |name: &str| shared.directory().join(name);
        let start_tpm = |state| {
            let socket = shared.run_directory().join(format!("{stem}.tpm"));
            Tpm::start(&namespace, state, socket, &file(&format!("{stem}.swtpm.log")))
        };
        let tpm = hardware.tpm.as_deref().map(start_tpm).transpose()?;
        let files = arguments::Files {
            port: shared.run_directory().join(format!("{stem}.port")),
            variables: format!("{stem}.vars.fd"),
            monitor: shared.run_directory().join(format!("{stem}.qmp")),
            wires,
            tpm: tpm.as_ref().map(|tpm| tpm.socket.clone()),
        };
        if let Firmware::Uefi(uefi) = &spec.firmware {
            // UEFI writes boot entries into the variables, so each machine gets a copy.
            fs::copy(&uefi.variables, file(&files.variables))
                .map_err(Error::file("copy", &uefi.variables))?;
        }
        let (console, serial) = Console::open(
            &name,
            &file(&format!("{stem}.console")),
            shared.timeline(),
            spec.failures.clone(),
        )?;
        let log = file(&format!("{stem}.qemu.log"));
        let stderr = fs::File::create(&log).map_err(Error::file("create", &log))?;
        let serial_out = serial.try_clone().map_err(Error::system("prepare a console"))?;
        let mut command = namespace.command(qemu);
        command
            .args(arguments::arguments(spec, hardware, mac, accel, &files))
            .current_dir(shared.directory())
            .stdin(Stdio::from(serial))
            .stdout(Stdio::from(serial_out))
            .stderr(stderr);
        // QEMU opens the event file itself, so it must exist before.
        let health = Arc::new(Alive { console: console.clone() });
        let event_file = file(&format!("{stem}.events"));
        let events = shared.follow_events(&name, &event_file, Some(health))?;
        let input = prepare_port(&files.port, &event_file).map_err(Error::file("create", &files.port))?;
        let process = Process::spawn(&name, &mut command, &log)?;
        // The command holds the machine's end of the console, which must close with the machine.
        drop(command);

        let firmware = spec.firmware.label();
        shared
            .timeline()
            .note(&name, json!({"event": "power-on", "firmware": firmware, "mac": mac.to_string()}));
        let variables = file(&files.variables);
        let inner = Inner {
            name,
            mac,
            nics: spec.nics,
            shared: Arc::clone(shared),
            namespace,
            port,
            process,
            cables: Mutex::new(cables),
            tpm: Mutex::new(tpm),
            console,
            events,
            monitor: Mutex::new(files.monitor),
            has_vga: hardware.display && !hardware.is_arm64,
            has_serial_console: !hardware.lacks_serial_console,
            input,
            variables,
        };
        let machine = Machine(Arc::new(inner));
        machine.0.shared.own(Stage::Node, machine.0.clone());
        Ok(machine)
    }

    /// Returns its name in the lab.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.0.name
    }

    /// Returns the MAC address of its NIC.
    #[must_use]
    pub fn mac(&self) -> Mac {
        self.0.mac
    }

    /// Returns the failure text that its console has printed, if any.
    #[must_use]
    pub fn failure(&self) -> Option<String> {
        self.0.console.failure()
    }

    /// Checks whether it is powered on.
    #[must_use]
    pub fn is_running(&self) -> bool {
        self.0.process.is_running()
    }

    /// Returns its first serial port, `ttyS0`.
    #[must_use]
    pub fn console(&self) -> &Console {
        &self.0.console
    }

    /// Checks whether it has a first serial port. If not, its console stays empty.
    #[must_use]
    pub fn has_serial_console(&self) -> bool {
        self.0.has_serial_console
    }

    /// Returns the text on its screen.
    ///
    /// # Errors
    /// When it has no VGA card, that card is not in text mode, or the monitor does not answer.
    pub fn screen(&self) -> Result<ScreenText> {
        let text =
            if self.0.has_vga { vga::read(&self.0.monitor.lock()) } else { Err("it has no VGA card".into()) };
        text.map_err(|problem| Error::Monitor { machine: self.name().into(), problem })
    }

    /// Returns the events from its second serial port, `ttyS1`: one JSON object per line.
    #[must_use]
    pub fn events(&self) -> &EventLog {
        &self.0.events
    }

    /// Sends a line to its second serial port.
    ///
    /// # Errors
    /// When it is off.
    pub fn send_command(&self, line: &str) -> Result<()> {
        let failed = || Error::system(format!("send to the second serial port of {}", self.name()));
        // Opening would block for ever if QEMU has exited.
        let input = fs::File::options().write(true).custom_flags(nix::libc::O_NONBLOCK).open(&self.0.input);
        input.and_then(|mut input| input.write_all(format!("{line}\n").as_bytes())).map_err(failed())
    }

    /// Returns the file with its UEFI variables, for reuse at the next power-on.
    #[must_use]
    pub fn variables(&self) -> &Path {
        &self.0.variables
    }

    /// Stops its processors, as if it hung, until [`Machine::resume`].
    ///
    /// # Errors
    /// When the monitor does not answer.
    pub fn pause(&self) -> Result<()> {
        self.monitor("stop", &json!({}))?;
        self.0.shared.timeline().note(self.name(), json!({"event": "pause"}));
        Ok(())
    }

    /// Resumes it after [`Machine::pause`].
    ///
    /// # Errors
    /// When the monitor does not answer.
    pub fn resume(&self) -> Result<()> {
        self.monitor("cont", &json!({}))?;
        self.0.shared.timeline().note(self.name(), json!({"event": "resume"}));
        Ok(())
    }

    /// Plugs the NIC with this number, counted from 0, into another switch.
    ///
    /// # Errors
    /// When there is no such NIC, or it was moved before.
    pub fn move_nic(&self, number: u8, switch: &Switch) -> Result<Port> {
        let namespace = &self.0.namespace;
        let bridge = format!("br{}", number + 1);
        let cable = format!("{UPLINK}{number}");
        add_bridge(namespace, &bridge)?;
        let port = switch.plug(&format!("{}-{number}", self.name()), namespace, &cable, None)?;
        for interface in [&cable, &arguments::tap(number)] {
            namespace.ip(&["link", "set", interface, "master", &bridge])?;
        }
        Ok(port)
    }

    /// Returns the switch port that it is plugged into.
    #[must_use]
    pub fn port(&self) -> &Port {
        &self.0.port
    }

    /// Returns the namespace of QEMU, through which the guest's frames pass.
    #[must_use]
    pub fn namespace(&self) -> &Namespace {
        &self.0.namespace
    }

    /// Returns the file with QEMU's messages.
    #[must_use]
    pub fn log_path(&self) -> &Path {
        self.0.process.log_path()
    }

    /// Cuts its power.
    ///
    /// # Errors
    /// When QEMU cannot be killed.
    pub fn kill(&self) -> Result<()> {
        if self.is_running() {
            self.0.shared.timeline().note(self.name(), json!({"event": "kill"}));
        }
        self.0.process.kill()?;
        self.0.tpm.lock().take();
        Ok(())
    }

    /// Waits until the machine is off. A reboot ends it too, unless its spec allows reboots.
    ///
    /// # Errors
    /// [`Error::Timeout`] with the end of the console.
    pub fn wait_for_end(&self, within: Duration) -> Result<ExitStatus> {
        self.0.process.wait(within).map_err(|error| match error {
            Error::Timeout { what, within, .. } => Error::Timeout { what, within, state: self.describe() },
            other => other,
        })
    }

    /// Sets the link state of the guest's first NIC. Taking the switch port down does not change that state.
    ///
    /// # Errors
    /// When the monitor does not answer.
    pub fn set_carrier(&self, up: bool) -> Result<()> {
        self.monitor("set_link", &json!({"name": arguments::netdev(0), "up": up}))?;
        self.0.shared.timeline().note(self.name(), json!({"event": "carrier", "up": up}));
        Ok(())
    }

    /// Like [`Machine::set_carrier`], for all its NICs. Waits for the monitor of a machine that has just started.
    ///
    /// # Errors
    /// When the monitor does not answer.
    pub fn set_all_carriers(&self, up: bool) -> Result<()> {
        wait_until("the monitor", MONITOR_WAIT, || self.monitor("query-status", &json!({})).ok())?;
        for number in 1..self.0.nics {
            self.monitor("set_link", &json!({"name": arguments::netdev(number), "up": up}))?;
        }
        self.set_carrier(up)
    }

    /// Takes the link of the first NIC away for `delay`, each time that the console prints `text`.
    /// A real NIC loses its link when a driver resets it. Lasts until the machine is powered off.
    ///
    /// # Errors
    /// When no thread can be started.
    pub fn delay_link(&self, text: &str, delay: Duration) -> Result<()> {
        const POLL: Duration = Duration::from_millis(20);
        let machine = self.clone();
        let text = text.to_owned();
        let watch = move || {
            let mut seen = 0;
            let mut up_at = None;
            while machine.is_running() {
                let count = machine.console().text().matches(&text).count();
                if count > seen && machine.set_carrier(false).is_ok() {
                    up_at = Some(Instant::now() + delay);
                } else if up_at.is_some_and(|at| Instant::now() >= at) && machine.set_carrier(true).is_ok() {
                    up_at = None;
                }
                seen = count;
                std::thread::sleep(POLL);
            }
        };
        std::thread::Builder::new().spawn(watch).map(drop).map_err(Error::system("start a thread"))
    }

    /// Runs a command of the QEMU Machine Protocol (QMP) and returns its result.
    ///
    /// # Errors
    /// When the monitor refuses it or does not answer.
    pub fn monitor(&self, command: &str, arguments: &serde_json::Value) -> Result<serde_json::Value> {
        qmp::execute(&self.0.monitor.lock(), command, arguments)
            .map_err(|problem| Error::Monitor { machine: self.name().into(), problem })
    }

    /// Describes its state and shows the end of its console, for error messages.
    #[must_use]
    pub fn describe(&self) -> String {
        let state = if self.is_running() { "it is running".into() } else { self.0.process.describe() };
        let transcript = self.console().transcript_path().display();
        format!("{}: {state}; the end of {transcript}:\n{}", self.name(), self.console().tail())
    }

    /// Cuts its power and deletes it, if it still exists. Its files stay.
    ///
    /// # Errors
    /// When something cannot be removed.
    pub fn delete(&self) -> Result<()> {
        self.kill()?;
        self.0.shut_down()?;
        self.0.shared.free_name(self.name());
        Ok(())
    }
}

/// Creates the files of QEMU's `pipe` backend for the second serial port, and returns the input FIFO.
/// The port's output goes straight into the file `events`.
///
/// A socket with a log file would not do: QEMU logs a byte again each time it finds the socket full.
fn prepare_port(port: &Path, events: &Path) -> std::io::Result<PathBuf> {
    let input = port.with_added_extension("in");
    nix::unistd::mkfifo(&input, nix::sys::stat::Mode::S_IRWXU)?;
    symlink(std::path::absolute(events)?, port.with_added_extension("out"))?;
    Ok(input)
}

impl Owned for Inner {
    fn shut_down(&self) -> Result<()> {
        self.process.kill()?;
        self.tpm.lock().take();
        // The cables' sockets would keep the namespace alive.
        self.cables.lock().clear();
        self.console.close();
        self.port.unplug()?;
        self.shared.delete_namespace(&self.namespace)
    }
}

/// Ends waits for events when the machine is off, or its console shows a failure.
struct Alive {
    console: Console,
}

impl Health for Alive {
    fn check(&self) -> std::result::Result<(), String> {
        if let Some(failure) = self.console.failure() {
            return Err(format!("its console shows {failure:?}:\n{}", self.console.tail()));
        }
        if self.console.is_closed() {
            return Err(format!("the machine is off; the end of its console:\n{}", self.console.tail()));
        }
        Ok(())
    }
}
