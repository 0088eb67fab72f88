//! The model test: random sequences of the commands that sign, through the real plans, without a process or a clock.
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
//! | [`commands`] | the calls of the real plans |
//! | [`table`] | the signed data of one computer, and the store that all share |
//! | [`judge`] | what a machine would get after a power failure, by the manual |
//! | [`rules`] | what must hold after each step |
//! | [`proposer`] | a second search, over the configurations that a team without a key proposes |
//! | [`search`] | seeds, threads and shrinking |
//! | [`rare`] | fixed sequences that the usual seeds do not reach |

#![allow(
    unreachable_pub,
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a step that fails is a test that fails; modules share helpers"
)]

mod commands;
mod draw;
mod files;
mod hosts;
mod judge;
mod proposer;
mod rare;
mod rules;
mod search;
mod steps;
mod table;
mod world;

use rules::Rule;
use search::Search;
use world::Planted;

/// Much faster than musl's allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// What a full run must reach. Otherwise the rules would hold only because nothing happens.
const SITUATIONS: &[&str] = &[
    "boot cancel",
    "boot once",
    "config set",
    "config set --waves",
    "config undo",
    "config undo <of waves>",
    "conflict keep",
    "dhcp resume",
    "dhcp stop",
    "image build",
    "image keep",
    "image release",
    "image rm",
    "mark",
    "member admit",
    "member revoke",
    "reboot",
    "rollout back",
    "rollout finish",
    "rollout finish --group @config <by an old program>",
    "rollout hold",
    "rollout resume",
    "rollout skip",
    "rollout start",
    "a conflict",
    "a conflict between a removal and a use",
    "a deployment beside a marked machine",
    "a harm is allowed",
    "a harm is refused",
    "a harm is refused without a node",
    "a policy allows a configuration",
    "a policy allows a rollout",
    "a policy refuses a change of another group",
    "a reboot into nothing is refused",
    "a rule removes a version",
    "a version stays for a booting machine",
    "one machine is dropped",
    "status reports a machine",
    "the right files restore a key",
    "the right files restore a version",
    "up starts without the first version",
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
    let missed: Vec<_> = SITUATIONS.iter().filter(|it| !reached.contains_key(**it)).collect();
    assert!(missed.is_empty() || !is_full, "no sequence has reached {missed:?}");
}

#[test]
fn after_any_commands_the_cluster_still_starts() {
    // Without optimisation a sequence takes several times as long.
    check(if cfg!(debug_assertions) { 1000 } else { 10_000 }, 6);
}

#[test]
#[ignore = "soak: long sequences reach rare orders of commands, and the end of `config log`"]
fn soak_after_long_sequences_the_cluster_still_starts() {
    check(3000, 60);
}

/// Checks that the search finds the `planted` fault by `rule`, and shrinks it to at most `steps`.
fn assert_found(planted: Planted, rule: Rule, steps: usize) {
    let search = Search { seeds: 0..5000, steps: 6, planted: Some(planted) };
    let failure = search.run().expect_err("the planted fault is not found");
    println!("{failure}");
    assert_eq!(failure.violation.rule, rule, "{failure}");
    assert!(failure.steps.len() <= steps, "{failure}");
}

#[test]
fn finds_commands_that_allow_all_harms_in_secret() {
    assert_found(Planted::AllowsAllHarms, Rule::HarmIsRefused, 2);
}

#[test]
fn finds_commands_that_ignore_the_log() {
    assert_found(Planted::EmptyLog, Rule::RightFilesUndo, 4);
}

#[test]
fn finds_a_way_back_that_is_signed_without_a_plan() {
    assert_found(Planted::BackWithoutPlan, Rule::ChoiceSurvivesMeeting, 5);
}

#[test]
fn finds_commands_that_overlook_booting_machines() {
    assert_found(Planted::OverlooksBooting, Rule::HarmIsRefused, 4);
}

#[test]
fn finds_commands_that_overlook_marks() {
    assert_found(Planted::OverlooksMarks, Rule::MarksFailNothing, 3);
}

#[test]
fn finds_a_status_that_overlooks_unlisted_machines() {
    assert_found(Planted::StatusOmitsUnlisted, Rule::StatusReports, 2);
}
