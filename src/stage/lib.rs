//! The first stage: PID 1 of the initramfs, until the root's own init takes over.
//!
//! Owns the machine until it executes that init: filesystems, modules, the network interface, the mounted root, the
//! console. The agent, a child process, fetches, verifies and serves. PID 1 reads its events ([`model::event`]) and
//! writes commands to it (`agent`).
//!
//! Synchronous code on one thread, as a list of `phases`. PID 1 never exits and never gives up: a phase that fails
//! prints the reason and a remedy, and is tried again. To add a phase, see `phase`.

mod adapt;
mod admission;
mod agent;
mod agent_phases;
mod agent_view;
mod agent_wait;
mod boot;
mod console;
mod crash;
pub(crate) mod disk;
mod essentials;
mod event_sink;
mod firmware;
mod found_disks;
mod hand_over;
mod hash;
mod identity;
mod init;
mod lazy_root;
mod lease;
mod library_cache;
mod lines;
mod link;
mod modules;
mod mount_point;
mod mounted;
mod mounts;
mod nic;
mod numa;
mod old_root;
mod phase;
mod phases;
mod progress;
mod reachability;
mod reap;
mod report;
mod root;
mod screen;
mod sealed;
mod selinux;
mod shell;
mod soft_reboot;
mod systemd;
mod trust_root;
mod uevent;
mod write_queue;
mod zram_device;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use nix::sys::stat::{Mode, umask};

pub use modules::modprobe_main;

use boot::Boot;

/// Pause before all phases run again after a panic in the runner itself.
const RESTART_DELAY: Duration = Duration::from_secs(10);

/// Runs as PID 1 until the root's init takes over. For `/init` of the initramfs only.
pub fn main() -> ! {
    // The kernel's default. At a soft reboot systemd passes on its own, which is 0.
    umask(Mode::S_IWGRP | Mode::S_IWOTH);
    std::panic::set_hook(Box::new(|info| {
        // The failed phase prints the message; this adds the source location.
        let place = info.location().map_or_default(ToString::to_string);
        console::print_through_kernel(&format!("panic at {place}"));
    }));
    loop {
        let outcome = catch_unwind(AssertUnwindSafe(|| {
            let mut boot = Boot::new(shell::run);
            boot.console.print(&format!("bootfabric {}: first stage", model::version::text()));
            phase::run_all(phases::PHASES, &mut boot);
            boot.idle(RESTART_DELAY);
        }));
        if let Err(payload) = outcome {
            let text = phase::panic_text(&*payload);
            console::print_through_kernel(&format!(
                "the first stage restarts after a fault in the program: {text}"
            ));
            std::thread::sleep(RESTART_DELAY);
        }
    }
}
