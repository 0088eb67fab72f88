//! The eleventh edition of the configuration language: what it added to the tenth.
//!
//! The list describes a released program, so it never changes.

use toml::{Table, Value};

use super::first_edition::remove_unknown;
use super::tenth_edition;

/// Returns the valid configuration `whole` in the eleventh edition, and the paths that it lacks then.
pub(super) fn reduce(mut whole: Table) -> (Table, Vec<Vec<String>>) {
    let mut left_out = Vec::new();
    remove_unknown(&mut whole, &[], is_known, &mut left_out);
    (whole, left_out)
}

fn is_known(path: &[&str], value: &Value) -> bool {
    let is_added = match path {
        ["http-port"] => true,
        ["all", setting @ ..] | ["os" | "group" | "node", _, setting @ ..] => {
            matches!(setting, ["ntp"] | ["scratch", _, "directories"])
        }
        _ => false,
    };
    is_added || tenth_edition::is_known(path, value)
}
