//! Marks a machine's problem reports: it is retrying a step of the configuration, or has undone a change.
//!
//! The code that applies a configuration reports problems as strings, so the mark is a word in the string:
//! `STEP: retrying: REASON`. Only the machine's own node parses the mark.

/// Stands between a step and the reason of its failure.
const MARK: &str = "retrying: ";

/// Marks the reason of a failure that the machine may overcome by itself.
pub fn retrying(why: impl std::fmt::Display) -> String {
    format!("{MARK}{why}")
}

/// Returns the step that a machine retries, such as `mount /home`.
pub fn retried_step(problem: &str) -> Option<&str> {
    problem.split_once(MARK)?.0.strip_suffix(": ")
}

/// Whether a machine's problem is a failure that it may overcome by itself.
pub fn is_retrying(problem: &str) -> bool {
    retried_step(problem).is_some()
}

/// Returns the problem text of a machine that has undone the `entries` of a configuration.
/// The text may be truncated before an operator sees it.
pub fn undone_entries(generation: u64, entries: &[String]) -> String {
    let named = match entries {
        [first, second] => format!("{first} and {second}"),
        [first, _, _, ..] => format!("{first} and {} more", entries.len() - 1),
        _ => entries.concat(),
    };
    format!("configuration {generation} cut it off, so the change was undone: correct {named}")
}
