//! A node: store, swarm, exchange and boot services in one process.
//!
//! A node starts in one of three ways ([`Start`]): by an operator's `up`, in the first stage of a bare machine, or as
//! successor of another process, such as the service of a booted system. From then on all nodes work alike: download
//! the release, boot blobs first; serve it; boot others.
//!
//! # Modules
//! Each imports only those below it.
//!
//! | module | owns |
//! |---|---|
//! | `start` | the start, the wiring of the tasks, the main loop, the shutdown and the handover |
//! | [`control`] | requests to the node: control socket, commands of PID 1, status, metrics, the page |
//! | [`own`] | this machine: its release, system, network, next boot and upgrade |
//! | [`peers`] | what nodes tell each other: members, settings, rollouts, states of machines |
//! | `serve` | booting others: DHCP, TFTP, HTTP, the progress of each boot |
//! | `content` | blobs: fetching, choosing and keeping images, unpacking and sharing the root |
//! | `tables` | the swarm's records as typed topics, and its members and heads, behind traits that tests implement |
//! | [`distribute`], [`recover`] | short-lived nodes for `seed`, `fetch` and `restore`. They run no tasks |
//! | `root_sources` | which nodes to ask for a root; no I/O |
//! | `subjects`, `supervisor`, `poll` | the data that tasks share; the owner of the tasks; their common wake-up |
//! | [`root_reader`] | processes of their own that answer reads of a root which is not complete |
//! | [`defects`] | the kernel arguments with which a version cannot boot |
//! | `transfer` | what all kinds of nodes need to exchange content |
//! | `topic` | the topics of the swarm's records: numbers, lifetimes, order of eviction |
//!
//! # Tasks and subjects
//! A task is a type that holds its inputs and outputs. A subject is a value with one writer, whose readers are
//! notified when it changes. `subjects.rs` describes them, and each task's header says which it reads. After a panic
//! or an error the supervisor emits `task-failed`, and restarts the task or ends the node.
//!
//! | task | file | alone writes | on failure | stops |
//! |---|---|---|---|---|
//! | `neighbours` | `peers/neighbours` | `members`, `connected`, `refused`, `refused_by`, `refusers`, `heads`, `contradicted` | exit | last |
//! | `peer-search` | `peers/search` | `has_known_peers` | restart | first |
//! | `reach` | `peers/reach` | `obstacles` | restart | first |
//! | `speed` | `peers/speed` | `Speed` in `faults` | restart | first |
//! | `fitness` | `peers/fitness` | `fitness` | restart | last |
//! | `faults` | `peers/faults/writer` | this node's report of faults, in the swarm | restart | first |
//! | `files-survey` | `serve/own_files/survey` | `own_files` | restart | first |
//! | `announcer` | `peers/announce` | the node's description in the swarm | restart | last |
//! | `claims` | `peers/claims` | the swarm's check of members | restart | last |
//! | `head-writer` | `peers/heads` | | restart | last |
//! | `settings` | `peers/settings` | `settings` | restart | last |
//! | `rollouts` | `peers/rollouts` | `rollouts` | restart | last |
//! | `proposals` | `peers/candidates` | `candidates` | restart | last |
//! | `own-settings` | `own/settings` | `own_settings` | restart | last |
//! | `machine-states` | `peers/machine_states/writer` | states of machines, in the swarm | restart | last |
//! | `marks` | `peers/marks` | `ended_marks` | restart | first |
//! | `clones` | `peers/clones` | `Clones` in `faults` | restart | first |
//! | `clock` | `peers/clock` | `Clock` in `faults` | restart | first |
//! | `identity` | `peers/identities` | the source of this node's key, in the swarm | restart | first |
//! | `lldp` | `peers/hardware/local` | | restart | first |
//! | `download` | `own/download` | `release`, `downloaded`, `root` | restart | first |
//! | `lazy-root` | `own/lazy_root` | `lazy` | restart | first |
//! | `early-chunks` | `own/early_chunks` | the boot set, in the swarm | restart | first |
//! | `root-sources` | `own/sources` | `fetched` | restart | first |
//! | `images` | `content/images` | `in_use`, `held`, `Room` in `faults` | restart | first |
//! | `downloaders` | `peers/downloaders` | | restart | last |
//! | `keeper` | `content/replicas` | `replicas` | restart | first |
//! | `copies` | `content/reporting` | `offer`, `reports` | restart | first |
//! | `foreign-images` | `content/foreign` | `foreign` | restart | first |
//! | `absence` | `content/once/absence` | | restart | first |
//! | `missing-files` | `serve/missing_files` | the files that DHCP does not offer here | restart | first |
//! | `sharing` | `content/sharing` | `share` | restart | first |
//! | `repair` | `content/repair` | `Damage` in `faults` | restart | first |
//! | the main loop | `serve/boot`, `serve/http` | `services` | exit | |
//! | `dhcp` | `serve/dhcp` | leases in the swarm | exit | last |
//! | `boot-steps` | `serve/steps` | `boots`, through `Steps` | restart | last |
//! | `boot-scope` | `serve/scope` | | restart | last |
//! | `devices` | `serve/devices` | addresses of devices, in the swarm | restart | first |
//! | `recorder` | `peers/diagnostics/journal` | the last events, for bug reports | restart | first |
//! | `lease` | `own/lease` | `lease`, `Lease` in `faults` | restart | first |
//! | `lease-ipv6` | `own/lease/ipv6` | without IPv4, `Lease` in `faults` | restart | first |
//! | `network` | `own/network` | `link`, `new_address`, `is_network_checked`, `nics`, `Network` in `faults` | restart | first |
//! | `ssh-client` | `own/hosts/ssh_client` | | restart | first |
//! | `neighbour-table` | `own/neighbour_table` | | restart | first |
//! | `router` | `own/router` | `silent_router` | restart | first |
//! | `needed` | `peers/needed` | `needed_for` | restart | first |
//! | `firmware` | `own/firmware` | `firmware_problems` | restart | first |
//! | `system` | `own/system` | `configured` | restart | first |
//! | `packages` | `own/system/background` | its progress, for `system` | restart | first |
//! | `journal` | `own/system/background` | its problem, for `system` | restart | first |
//! | `hosts` | `own/hosts` | | restart | first |
//! | `upgrade` | `own/upgrade` | `step`, `wanted`, `staged`, `disk_problem` | restart | first |
//! | `health-checks` | `own/health_checks` | `Health` in `faults` | restart | first |
//! | `crash` | `own/crash` | the log of this machine's last crash | restart | first |
//! | `watchdog` | `own/watchdog` | | restart | first |
//! | `commands` | `control/commands` | `phase` | exit | first |
//! | `applicants` | `peers/applicants` | the machines that wait for admission, in the swarm | restart | first |
//! | `sightings` | `serve/sightings` | the PXE requests that this node has answered, in the swarm | restart | last |
//! | `voucher` | `peers/vouchers/own` | this node's voucher | restart | first |
//! | `closing` | `peers/vouchers/closing` | | restart | first |
//! | `hardware` | `peers/hardware/cache` | the last report of each machine, in the store | restart | first |
//! | `history` | `control/history` | `history` | restart | last |
//! | `control` | `control/requests` | pauses of rollouts, in the swarm | restart | last |
//!
//! Two subjects never change at the same instant. Values that a reader needs together belong into one subject.
//!
//! # Shutdown
//! 1. The control socket, and the tasks that stop first. Their changes of the machine get 30 s to end; none begins after this.
//! 2. DHCP, so that no machine starts to boot from this node.
//! 3. The swarm, which notifies the peers, and the exchange.
//! 4. HTTP and TFTP, which finish their transfers within their own deadlines.
//! 5. The tasks that stop last.
//!
//! For a handover, HTTP and TFTP stop accepting before the swarm ends, and the sockets stay open in the successor.
//! Verified data is already in the store.
//!
//! # Adding a task
//! 1. Write a struct with a `Reader` for each subject that it reads, and a `Writer` for each that it writes. Put it
//!    into the lowest module that has what it needs.
//!    For records, give it a `tables::Topic`, which it can wait for like a subject.
//! 2. Implement `supervisor::Task`. Most tasks are a loop: read, act, wait for `any_change`.
//! 3. Declare its new subjects in `subjects.rs`. If other tasks must change one, give them a `Client` to ask with.
//! 4. Spawn it in `start/wiring.rs` or one of its submodules, and add its row above.

mod content;
pub mod control;
pub mod defects;
pub mod distribute;
pub mod own;
pub mod peers;
mod poll;
pub mod recover;
pub mod root_reader;
mod root_sources;
mod serve;
mod start;
mod subjects;
mod supervisor;
mod tables;
mod topic;
mod transfer;

use model::event::Events;

pub use self::start::begin::Start;
pub use self::start::running::Ended;

/// Runs a node until a signal or a successor ends it.
///
/// # Errors
/// If the node cannot start, or a task fails without which it cannot work; the message says what to do.
pub async fn run(start: Start, events: Events) -> anyhow::Result<Ended> {
    let startup = start::begin::begin(start).await?;
    events.set_from(&startup.config.name);
    // In the first stage, PID 1 forwards the events.
    if !startup.role.serves_first_stage()
        && let Some(path) = &startup.config.events
    {
        events.add_file(path)?;
    }
    start::running::run(startup, &events).await
}
