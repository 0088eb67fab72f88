//! Gives the fabric a boot set, as an earlier boot would have done. No kernel runs here, so the set is made up.
//!
//! It has the shape of the one that the lab's Debian reads in a virtual machine.

use std::io::Write;
use std::process::Child;

use machine::lazy_root::{LazyFiles, LazyMode};
use netlab::wait_until;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use operator::home::Home;

use crate::field::{Setup, TIMEOUT};

const RUNS: u64 = 82;
const RUN_BYTES: u64 = 200_000;
/// The runs are spread over this many bytes at the end of the root, where `/usr` is.
const SPREAD: u64 = 70_000_000;

/// Makes the agent with these `files`, which `start` starts, publish the set. Ends it afterwards.
pub(crate) fn publish(setup: &Setup, files: &LazyFiles, start: impl FnOnce() -> Child) {
    let store = Home::at(Some(&setup.home)).unwrap().store().unwrap();
    let root = store.blob(&setup.release.root.blob).unwrap();
    let size = setup.release.root.size;
    let starts = (0..RUNS).map(|run| size.saturating_sub(SPREAD) + run * SPREAD.min(size) / RUNS);
    let chunks = starts.flat_map(|start| root.index().covering(start..size.min(start + RUN_BYTES)).chunks());
    files.create(LazyMode::IfFaster).unwrap();
    std::fs::write(files.reads_file(), chunks.flat_map(u32::to_le_bytes).collect::<Vec<_>>()).unwrap();
    let mut agent = start();
    let mut events = agent.stdout.take().unwrap();
    std::thread::spawn(move || std::io::copy(&mut events, &mut std::io::sink()));
    agent.stdin.as_mut().unwrap().write_all(b"enter /\n").unwrap();
    wait_until("the boot set", TIMEOUT, || (!files.reads_file().exists()).then_some(())).unwrap();
    kill(Pid::from_raw(agent.id().cast_signed()), Signal::SIGTERM).unwrap();
    agent.wait().unwrap();
}
