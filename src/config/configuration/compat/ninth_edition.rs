//! The ninth edition of the configuration language: what it added to the eighth.
//!
//! The list describes a released program, so it never changes.

use toml::{Table, Value};

use super::first_edition::remove_unknown;
use super::seventh_edition;

/// Returns the valid configuration `whole` in the ninth edition, and the paths that it lacks then.
pub(super) fn reduce(mut whole: Table) -> (Table, Vec<Vec<String>>) {
    let mut left_out = Vec::new();
    remove_unknown(&mut whole, &[], is_known, &mut left_out);
    (whole, left_out)
}

pub(super) fn is_known(path: &[&str], value: &Value) -> bool {
    let is_added = matches!(path, ["all", "health-checks"] | ["os" | "group" | "node", _, "health-checks"]);
    is_added || seventh_edition::is_known(path, value)
}
