//! The `bootfabric` program.
//!
//! One binary with several roles, chosen by the name it is invoked with: the command line, `/init` of the first stage,
//! `modprobe` of the first stage, the process that serves reads of a root that is still downloading, and the commands
//! that wait for that download and for the network.

use std::process::ExitCode;

// With musl's allocator the swarm has half the throughput.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    // mimalloc's feature `no_thp` turns off transparent huge pages with a process flag that all children inherit.
    // This call clears the flag: otherwise PID 1 would pass it on to the whole system.
    let _ = nix::sys::prctl::set_thp_disable(false);
    // Templates are rendered in a child process of this program. In that child, this call does the work and exits.
    config::configuration::isolate_templates();
    let called_as = std::env::args_os().next().map(std::path::PathBuf::from);
    let called_as = called_as.as_deref().and_then(|path| path.file_name()).and_then(|name| name.to_str());
    match called_as {
        Some("init") if std::process::id() == 1 => {
            bootfabric::cli::announce_commit();
            stage::main()
        }
        Some("modprobe") => stage::modprobe_main(std::env::args_os().skip(1)),
        Some(machine::lazy_root::READER) => node::root_reader::main(),
        Some(machine::lazy_root::WAITER) => node::root_reader::wait_main(),
        Some(machine::network::online::WAITER) => machine::network::online::wait_main(),
        _ => bootfabric::cli::main(),
    }
}
