//! Lists of names for a message, short enough for 10,000 machines.

use std::fmt;

use config::configuration::names::fold;
use model::text::Printable;

use crate::machines::Machine;

/// The names of machines or nodes. They print as ranges, fit for a terminal.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Names(Vec<String>);

impl Names {
    /// Returns the names of `machines`; the MAC address of one without a name.
    pub(crate) fn of<'a>(machines: impl IntoIterator<Item = &'a Machine>) -> Self {
        machines.into_iter().map(Machine::label).collect()
    }

    /// Returns their number.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether there are none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns them in their order.
    pub fn iter(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(String::as_str)
    }

    /// Returns them, unless there are none.
    pub(crate) fn any(self) -> Option<Self> {
        (!self.is_empty()).then_some(self)
    }
}

impl<T: Into<String>> FromIterator<T> for Names {
    fn from_iter<I: IntoIterator<Item = T>>(names: I) -> Self {
        Self(names.into_iter().map(Into::into).collect())
    }
}

impl fmt::Display for Names {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Printable::line(&fold(self.iter())).fmt(f)
    }
}

/// Maximum number of items that [`list()`] names.
const MAX_NAMED: usize = 40;

/// Joins the first of `all` with commas, and counts the others.
pub fn list(all: impl ExactSizeIterator<Item = String>) -> String {
    let more = all.len().saturating_sub(MAX_NAMED);
    let more = (more > 0).then(|| format!("and {more} more"));
    all.take(MAX_NAMED).chain(more).collect::<Vec<_>>().join(", ")
}
