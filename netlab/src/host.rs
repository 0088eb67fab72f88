//! A host: a network namespace with one interface, `eth0`, in which programs run.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::json;

use crate::events::EventLog;
use crate::netns::Namespace;
use crate::shared::{Owned, Shared, Stage};
use crate::{Cidr, Mac, Port, Process, Result, Switch};

/// The interface of each host.
const INTERFACE: &str = "eth0";

/// A host of the lab. Clones are handles to the same host.
#[derive(Clone)]
pub struct Host(Arc<Inner>);

struct Inner {
    name: String,
    /// The stem of the host's file names: its name, with a suffix such as `+2` if the name was used before.
    stem: String,
    mac: Mac,
    shared: Arc<Shared>,
    namespace: Namespace,
    port: Port,
    events_path: PathBuf,
    events: EventLog,
    processes: Mutex<Vec<Process>>,
}

impl Host {
    pub(crate) fn create(
        shared: &Arc<Shared>,
        name: &str,
        mac: Mac,
        address: Option<Cidr>,
        switch: &Switch,
    ) -> Result<Host> {
        let name = name.to_owned();
        let stem = shared.claim_name(&name)?;
        let namespace = shared.create_namespace(&stem)?;
        let port = switch.plug(&name, &namespace, INTERFACE, Some(mac))?;
        let events_path = shared.directory().join(format!("{stem}.events"));
        let events = shared.follow_events(&name, &events_path, None)?;
        let processes = Mutex::default();
        let shared = Arc::clone(shared);
        let host = Host(Arc::new(Inner {
            name,
            stem,
            mac,
            shared,
            namespace,
            port,
            events_path,
            events,
            processes,
        }));
        host.0.shared.own(Stage::Node, host.0.clone());
        if let Some(address) = address {
            host.add_address(address)?;
        }
        Ok(host)
    }

    /// Returns its name in the lab.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.0.name
    }

    /// Returns its Ethernet address.
    #[must_use]
    pub fn mac(&self) -> Mac {
        self.0.mac
    }

    /// Returns the name of its interface.
    #[must_use]
    pub fn interface(&self) -> &'static str {
        INTERFACE
    }

    /// Returns the switch port that it is plugged into.
    #[must_use]
    pub fn port(&self) -> &Port {
        &self.0.port
    }

    /// Returns its namespace.
    #[must_use]
    pub fn namespace(&self) -> &Namespace {
        &self.0.namespace
    }

    /// Returns the file to which programs on this host append their events, one JSON object per line.
    #[must_use]
    pub fn events_path(&self) -> &Path {
        &self.0.events_path
    }

    /// Returns the events from that file.
    #[must_use]
    pub fn events(&self) -> &EventLog {
        &self.0.events
    }

    /// Adds an IP address to `eth0`.
    ///
    /// # Errors
    /// When it has that address already, or is gone.
    pub fn add_address(&self, address: Cidr) -> Result<()> {
        self.namespace().ip(&["address", "add", &address.to_string(), "dev", INTERFACE])?;
        Ok(())
    }

    /// Plugs the host into another switch, with a new interface `interface`.
    ///
    /// # Errors
    /// When it has that interface already, or is gone.
    pub fn connect(&self, switch: &Switch, interface: &str) -> Result<Port> {
        switch.plug(self.name(), self.namespace(), interface, None)
    }

    /// Like [`Host::connect`], with this MAC address.
    ///
    /// # Errors
    /// As [`Host::connect`].
    pub fn connect_with_mac(&self, switch: &Switch, interface: &str, mac: Mac) -> Result<Port> {
        switch.plug(self.name(), self.namespace(), interface, Some(mac))
    }

    /// Prepares a command that will run on this host, by itself or with [`Host::spawn`].
    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        self.namespace().command(program)
    }

    /// Starts a command of [`Host::command`] with its output in `HOST.NAME.log`. The lab ends it.
    ///
    /// # Errors
    /// When the program cannot be started.
    pub fn spawn(&self, name: &str, command: &mut Command) -> Result<Process> {
        let mut processes = self.0.processes.lock();
        let earlier = processes.iter().filter(|process| process.name() == name).count();
        let number = if earlier == 0 { String::new() } else { format!("-{}", earlier + 1) };
        let log = self.0.shared.directory().join(format!("{}.{name}{number}.log", self.0.stem));
        let process = Process::spawn_logged(name, command, &log)?;
        processes.push(process.clone());
        drop(processes);
        self.0
            .shared
            .timeline()
            .note(self.name(), json!({"event": "start", "process": name, "pid": process.pid()}));
        Ok(process)
    }

    /// Runs a closure on this host, in a thread of its own, for example to open a socket.
    ///
    /// # Errors
    /// When the host is gone. A panic of the closure continues in the caller.
    pub fn run_in<T: Send>(&self, closure: impl FnOnce() -> T + Send) -> Result<T> {
        self.namespace().run(closure)
    }

    /// Kills its processes and deletes it, if it still exists. Its files stay.
    ///
    /// # Errors
    /// When something cannot be removed.
    pub fn delete(&self) -> Result<()> {
        if self.namespace().exists() {
            self.0.shared.timeline().note(self.name(), json!({"event": "delete"}));
        }
        self.0.shut_down()?;
        self.0.shared.free_name(self.name());
        Ok(())
    }
}

impl Owned for Inner {
    fn shut_down(&self) -> Result<()> {
        for process in self.processes.lock().iter() {
            process.kill()?;
        }
        self.port.unplug()?;
        self.shared.delete_namespace(&self.namespace)
    }
}
