//! A lab: the switches, hosts and machines of a test, which are removed with it.

use std::path::Path;
use std::sync::{Arc, Once};
use std::time::Duration;

use crate::events::Timeline;
use crate::shared::{Shared, check_name};
use crate::sweep::sweep_stale;
use crate::{Cidr, Error, Hardware, Host, Mac, Machine, MachineSpec, Result, Switch};

/// Switches, hosts and machines. Dropping it removes them all.
pub struct Lab {
    shared: Arc<Shared>,
}

impl Lab {
    /// Makes an empty lab that [keeps its files](Lab::keeping) if the environment variable `NETLAB_KEEP` names a directory.
    ///
    /// # Errors
    /// Without root, or when the working directory cannot be made.
    pub fn new(name: &str) -> Result<Lab> {
        let keep = std::env::var_os("NETLAB_KEEP").filter(|keep| !keep.is_empty());
        Lab::keeping(name, keep.as_ref().map(Path::new))
    }

    /// Makes an empty lab. The first lab of a process removes what crashed labs left.
    ///
    /// Consoles, logs, captures and the timeline stay in `keep`, below the name of the lab. By default they are removed
    /// with the lab.
    ///
    /// # Errors
    /// As [`Lab::new`].
    pub fn keeping(name: &str, keep: Option<&Path>) -> Result<Lab> {
        check_name(name)?;
        static SWEEP: Once = Once::new();
        let mut swept = Ok(());
        SWEEP.call_once(|| swept = sweep_stale().map(|_| ()));
        swept?;
        Ok(Lab { shared: Shared::create(name, keep)? })
    }

    /// Adds a switch.
    ///
    /// # Errors
    /// When the name is taken or the kernel refuses.
    pub fn switch(&self, name: &str) -> Result<Switch> {
        Switch::create(&self.shared, name)
    }

    /// Adds a host without IP addresses and plugs it into the switch.
    ///
    /// # Errors
    /// When the name is taken or the kernel refuses.
    pub fn host(&self, name: &str, switch: &Switch) -> Result<Host> {
        self.host_with_mac(name, self.shared.next_mac(), switch)
    }

    /// Like [`Lab::host`], with this MAC address.
    ///
    /// # Errors
    /// As [`Lab::host`].
    pub fn host_with_mac(&self, name: &str, mac: Mac, switch: &Switch) -> Result<Host> {
        Host::create(&self.shared, name, mac, None, switch).inspect_err(|error| self.free_name(name, error))
    }

    /// Adds a host with an IP address.
    ///
    /// # Errors
    /// As [`Lab::host`].
    pub fn host_at(&self, name: &str, address: Cidr, switch: &Switch) -> Result<Host> {
        Host::create(&self.shared, name, self.shared.next_mac(), Some(address), switch)
            .inspect_err(|error| self.free_name(name, error))
    }

    /// Adds a machine, plugs it into the switch and powers it on.
    ///
    /// # Errors
    /// When the name is taken, firmware files are missing, or QEMU does not start.
    pub fn machine(&self, spec: &MachineSpec, switch: &Switch) -> Result<Machine> {
        self.machine_with(spec, &Hardware::default(), switch)
    }

    /// Powers on a machine with other NICs or further disks.
    ///
    /// # Errors
    /// The same as [`Lab::machine`], and when it cannot have this hardware.
    pub fn machine_with(&self, spec: &MachineSpec, hardware: &Hardware, switch: &Switch) -> Result<Machine> {
        Machine::power_on(&self.shared, spec, hardware, switch)
            .inspect_err(|error| self.free_name(&spec.name, error))
    }

    /// Frees the name of a node whose creation failed.
    fn free_name(&self, name: &str, error: &Error) {
        // After a name error, the name may belong to another node.
        if !matches!(error, Error::Name { .. }) {
            self.shared.free_name(name);
        }
    }

    /// Returns the events of all nodes, and what the lab did to them.
    #[must_use]
    pub fn timeline(&self) -> &Timeline {
        self.shared.timeline()
    }

    /// Returns the directory with consoles (`NODE.console`), logs (`NODE.PROCESS.log`), events (`NODE.events`),
    /// captures (`NAME.pcap`) and `timeline.jsonl`.
    #[must_use]
    pub fn directory(&self) -> &Path {
        self.shared.directory()
    }

    /// Returns the lab's unique name, which all its namespaces begin with.
    #[must_use]
    pub fn id(&self) -> &str {
        self.shared.id()
    }

    /// Returns the time since the lab started: the clock of all events.
    #[must_use]
    pub fn elapsed(&self) -> Duration {
        self.timeline().elapsed()
    }

    /// Removes everything now and reports a failure, which dropping the lab only logs.
    ///
    /// # Errors
    /// The first failure. [`sweep_stale`] removes the rest once this process has ended.
    pub fn tear_down(self) -> Result<()> {
        self.shared.tear_down()
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        if let Err(error) = self.shared.tear_down() {
            tracing::warn!(lab = self.shared.id(), ?error, "a part of the lab could not be removed");
        }
    }
}
