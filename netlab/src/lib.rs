//! A network laboratory on one Linux machine.
//!
//! A [`Lab`] owns switches (bridges), hosts (network namespaces), machines (QEMU with real firmware), the cables
//! between them, packet captures, and one timeline of all events. Dropping it removes everything; [`sweep_stale`]
//! removes what a killed run left behind.
//!
//! ```no_run
//! use std::time::Duration;
//! use netlab::{Firmware, Lab, MachineSpec};
//!
//! # fn main() -> netlab::Result<()> {
//! let lab = Lab::new("hello")?;
//! let switch = lab.switch("sw0")?;
//! let capture = switch.capture("all", "udp port 67 or udp port 68")?;
//! let machine = lab.machine(&MachineSpec::new("a", Firmware::Bios), &switch)?;
//! machine.console().wait_for("iPXE", Duration::from_secs(60))?;
//! capture.wait_for("a DISCOVER of the machine", Duration::from_secs(60), |trace| {
//!     trace.dhcp.iter().find(|message| message.chaddr == machine.mac()).map(|_| ())
//! })?;
//! # Ok(())
//! # }
//! ```
//!
//! The crate knows nothing of what runs in the lab. It needs the rights of root, at least in a user namespace of its own;
//! [`check()`] lists what else is missing. Everything is synchronous: threads and deadlines, no runtime.

mod addr;
mod capture;
mod check;
mod console;
mod error;
mod events;
mod frames;
mod host;
mod impair;
mod lab;
mod machine;
mod manifest;
mod missing;
mod netns;
mod offloads;
pub mod pcap;
mod port;
mod process;
mod shape;
mod shared;
mod state;
mod sweep;
mod switch;
mod tool;
mod wait;

pub use addr::{BadAddress, Mac};
pub use capture::{Capture, CaptureOptions, CaptureStats};
pub use check::{check, missing, missing_file, missing_for_machines, ready_or_skip};
pub use console::Console;
pub use error::{Error, Result};
pub use events::{Event, EventLog, Source, Subscription, Timeline};
pub use frames::record;
pub use host::Host;
pub use impair::Impairment;
pub use ipnet::IpNet as Cidr;
pub use lab::Lab;
pub use machine::{
    Accel, DirectKernel, DiskBus, Firmware, Hardware, Machine, MachineSpec, Nic, ScreenText, Uefi, UefiBoot,
};
pub use missing::Missing;
pub use netns::Namespace;
pub use port::{Counters, Port, PortFilter, Traffic};
pub use process::Process;
pub use shape::LinkShape;
pub use sweep::sweep_stale;
pub use switch::Switch;
pub use wait::{Progress, wait_progress, wait_until};
