//! What the model tells an operator: likely causes, and commands that help.

use model::names::is_host_name;
use serde::{Deserialize, Serialize};

/// A likely cause.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cause {
    /// What may be wrong.
    pub cause: String,
    /// What to do about it.
    pub remedy: String,
}

/// A command line for an operator.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Command {
    /// What it does.
    pub purpose: String,
    /// The line. It contains no text of a machine that a shell would interpret.
    pub line: String,
}

impl Command {
    pub(crate) fn new(purpose: &str, line: impl Into<String>) -> Self {
        Self { purpose: purpose.to_owned(), line: line.into() }
    }
}

/// Whether a name is safe in a command line.
pub fn is_plain(name: &str) -> bool {
    name.split(['.', '_']).all(is_host_name)
}

/// Returns how a command line names a machine.
pub(crate) fn command_name<'a>(name: &'a str, id: &'a str) -> &'a str {
    if is_plain(name) { name } else { id }
}
