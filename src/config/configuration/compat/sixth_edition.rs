//! The sixth edition of the configuration language: what it added to the fifth.
//!
//! The list describes a released program, so it never changes.

use toml::{Table, Value};

use super::fifth_edition;
use super::first_edition::remove_unknown;

/// Returns the valid configuration `whole` in the sixth edition, and the paths that it lacks then.
pub(super) fn reduce(mut whole: Table) -> (Table, Vec<Vec<String>>) {
    let mut left_out = Vec::new();
    remove_unknown(&mut whole, &[], is_known, &mut left_out);
    (whole, left_out)
}

pub(super) fn is_known(path: &[&str], value: &Value) -> bool {
    let is_added = match path {
        ["all", setting @ ..] | ["os" | "group" | "node", _, setting @ ..] => {
            matches!(setting, ["network", _, "name-suffix"])
        }
        _ => matches!(path, ["hosts", ..]),
    };
    is_added || fifth_edition::is_known(path, value)
}
