//! Boots a machine with the lab's imitation of iPXE, until a kernel would start.

use std::time::Instant;

use anyhow::ensure;
use lab::light::dhcp;
use lab::light::ipxe::{self, Firmware, Started};
use netlab::Host;

use crate::field::Machine;

/// What the firmware has loaded.
pub(crate) struct Booted {
    /// The kernel, the first stage, and perhaps a header for the kernel.
    pub(crate) files: Vec<Vec<u8>>,
    pub(crate) line: String,
}

impl Booted {
    /// Returns the files that Linux would still have, by the names that they have after kexec.
    pub(crate) fn kept(&self) -> impl Iterator<Item = (&str, &Vec<u8>)> {
        let files =
            [("kernel", "initrd=kernel"), ("first-stage", "retain_initrd")].into_iter().zip(&self.files);
        files
            .filter(|((_, by), _)| self.line.split(' ').any(|word| word == *by))
            .map(|((name, _), file)| (name, file))
    }

    /// Returns the value of a kernel argument.
    pub(crate) fn argument(&self, name: &str) -> Option<&str> {
        self.line.rsplit(' ').find_map(|word| word.strip_prefix(name)?.strip_prefix('='))
    }
}

impl Firmware for Machine<'_> {
    fn host(&self) -> &Host {
        self.host
    }

    fn check_power(&self) -> anyhow::Result<()> {
        ensure!(Instant::now() < self.deadline, "{} got no kernel", self.host.name());
        Ok(())
    }

    fn print(&self, text: &str) {
        self.note(text);
    }

    fn platform(&self) -> String {
        std::env::var("PLATFORM").unwrap_or_else(|_| "pcbios".to_owned())
    }

    fn keeps_initrds(&self) -> bool {
        true
    }
}

pub(crate) fn boot(machine: &Machine<'_>) -> Booted {
    let lease = loop {
        machine.check_power().unwrap();
        if let Some(lease) = dhcp::lease(machine.host).unwrap() {
            break lease;
        }
    };
    machine.note(&format!("address {}", lease.address));
    let Started { kernel, initrds, line, .. } =
        ipxe::run(machine, &lease).unwrap().expect("iPXE has given up");
    Booted { files: std::iter::once(kernel).chain(initrds).collect(), line }
}
