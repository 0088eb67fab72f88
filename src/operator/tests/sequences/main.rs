//! The model test: random sequences of the commands that sign, as real requests, without a process or a clock.
//!
//! Two operators and a CI job command five machines. They are cut off, and set empty, truncated or old files.
//! A failure prints its seed and a shortest sequence. `SEED=N` replays one seed, and `SEQUENCES=N` sets the count.
//! With both, the search begins at that seed.
//!
//! | module | owns |
//! |---|---|
//! | [`steps`], [`files`] | what can happen, and its words |
//! | [`draw`] | the prepared beginnings, and the random steps |
//! | [`world`], [`hosts`] | computers and machines, and what a step does to them |
//! | [`requests`], [`terminal`], [`lookups`] | the way of a command through the product's `plan` and `commit` |
//! | [`table`] | the signed data of one computer, and the store that all share |
//! | [`judge`] | what a machine would get after a power failure, by the manual |
//! | [`rules`] | what must hold after each step |
//! | [`proposer`] | a second search, over the configurations that a team without a key proposes |
//! | [`turns`] | a third one, over the proposals that take machines down |
//! | [`upgrades`] | a fourth one, over upgrades that are killed, repeated and taken back |
//! | [`unlisted`] | a fifth one, over the commands that accept unlisted machines |
//! | [`planted`] | the faults that show that each rule can fail |
//! | [`search`] | seeds, threads and shrinking |
//! | [`rare`] | fixed sequences that the usual seeds do not reach |

#![allow(
    unreachable_pub,
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a step that fails is a test that fails; modules share helpers"
)]

mod draw;
mod files;
mod hosts;
mod judge;
mod lookups;
mod planted;
mod proposer;
mod rare;
mod requests;
mod rules;
mod search;
mod steps;
mod table;
mod terminal;
mod turns;
mod unlisted;
mod upgrades;
mod world;

use search::Search;

/// Much faster than musl's allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// What a full run must reach. Otherwise the rules would hold only because nothing happens.
const SITUATIONS: &[&str] = &[
    "boot cancel",
    "boot once",
    "config replace",
    "config set",
    "config set --waves",
    "config undo",
    "conflict keep",
    "dhcp resume",
    "dhcp stop",
    "image build",
    "image keep",
    "image release",
    "image rm",
    "mark",
    "mark off all",
    "member admit",
    "member revoke",
    "reboot",
    "rollout back",
    "rollout back <without --group>",
    "rollout finish",
    "rollout finish --group @config <by an old program>",
    "rollout hold",
    "rollout resume",
    "rollout skip",
    "rollout start",
    "a conflict",
    "a conflict between a removal and a use",
    "a conflict of waves is settled",
    "a deployment beside a marked machine",
    "a harm is allowed",
    "a harm is refused",
    "a harm is refused after a power failure",
    "a harm is refused after a shutdown",
    "a harm is refused without a node",
    "a job repeats what was undone",
    "a machine is replaced before its turn",
    "a marked machine is renamed",
    "a member is replaced",
    "a policy allows a configuration",
    "a policy allows a rollout",
    "a policy allows switching",
    "a policy refuses a change of another group",
    "a pool becomes too small",
    "a reboot into nothing is refused",
    "a rule removes a version",
    "a running member gets the name of another",
    "a version stays for a booting machine",
    "one machine is dropped",
    "status reports a machine",
    "the right files restore a key",
    "the right files restore a version",
    "up starts without the first version",
    "waves are undone",
    "waves become active",
];

fn number(variable: &str) -> Option<u64> {
    std::env::var(variable).ok().map(|text| text.parse().expect("a number"))
}

fn check(sequences: u64, steps: usize) {
    let first = number("SEED");
    let count = number("SEQUENCES").unwrap_or(if first.is_some() { 1 } else { sequences });
    let first = first.unwrap_or(0);
    let seeds = first..first + count;
    let is_full = count >= sequences;
    let reached = match (Search { seeds, steps, planted: None }).run() {
        Ok(reached) => reached,
        Err(failure) => panic!("{failure}"),
    };
    println!("{reached:#?}");
    let missed: Vec<_> = SITUATIONS.iter().filter(|situation| !reached.contains_key(**situation)).collect();
    assert!(missed.is_empty() || !is_full, "no sequence has reached {missed:?}");
}

#[test]
fn after_any_commands_the_cluster_still_starts() {
    check(1000, 6);
}

#[test]
#[ignore = "verify: rare faults need many sequences"]
fn after_ten_thousand_sequences_the_cluster_still_starts() {
    check(10_000, 6);
}

/// This seed gives the last name of an unlisted machine to one of the policy's, and then marks that name.
#[test]
fn a_proposers_mark_skips_no_other_hardware_with_the_same_name() {
    if let Err(failure) = (Search { seeds: 785..786, steps: 60, planted: None }).run() {
        panic!("{failure}");
    }
}

/// This seed undoes waves while the configuration pins a removed version, so the undo signs the active files again.
#[test]
fn waves_that_the_same_files_have_replaced_stay_undone() {
    if let Err(failure) = (Search { seeds: 705_133..705_134, steps: 6, planted: None }).run() {
        panic!("{failure}");
    }
}

#[test]
#[ignore = "soak: long sequences reach rare orders of commands, and the end of `config log`"]
fn soak_after_long_sequences_the_cluster_still_starts() {
    check(3000, 60);
}
