//! How a machine says that it retries a step of the configuration, or has undone a change.
//!
//! Nodes pass on one line of text for each machine. So the mark is a word.

/// Stands between a step and the reason of its failure.
const MARK: &str = "retrying: ";
/// Is part of the problem of each change that was undone, also of the network.
const UNDONE: &str = " was undone: ";
/// Stands before it, unless the change is that of the network.
const CUT_OFF: &str = " cut it off, so the change";

/// Marks the reason of a failure that the machine may overcome by itself.
pub fn retrying(why: impl std::fmt::Display) -> String {
    format!("{MARK}{why}")
}

/// Returns the step that a machine retries, such as `mount /home`. Its problem may begin with the number of problems.
pub fn retried_step(problem: &str) -> Option<&str> {
    let step = problem.split_once(MARK)?.0.strip_suffix(": ")?;
    Some(step.split_once(" problems, the first: ").map_or(step, |(_, step)| step))
}

/// Whether a machine's problem is a failure that it may overcome by itself.
pub fn is_retrying(problem: &str) -> bool {
    retried_step(problem).is_some()
}

/// Returns the problem of a machine that has undone the `entries` of a configuration. Its end may be cut off on the way.
pub fn undone_entries(generation: u64, entries: &[String]) -> String {
    let named = match entries {
        [first, second] => format!("{first} and {second}"),
        [first, _, _, ..] => format!("{first} and {} more", entries.len() - 1),
        _ => entries.concat(),
    };
    format!("configuration {generation}{CUT_OFF}{UNDONE}correct {named}")
}

/// Whether a machine's problem is one of [`undone_entries`].
pub fn has_undone_entries(problem: &str) -> bool {
    problem.contains(CUT_OFF)
}

/// Whether a machine's problem is a change that it has undone.
pub fn is_undone(problem: &str) -> bool {
    problem.contains(UNDONE)
}
