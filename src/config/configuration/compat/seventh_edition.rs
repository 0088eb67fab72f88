//! The seventh edition of the configuration language: what it added to the sixth. The eighth added no field.
//!
//! The list describes a released program, so it never changes.

use toml::{Table, Value};

use super::first_edition::remove_unknown;
use super::sixth_edition;

/// Returns the valid configuration `whole` in the seventh edition, and the paths that it lacks then.
pub(super) fn reduce(mut whole: Table) -> (Table, Vec<Vec<String>>) {
    let mut left_out = Vec::new();
    remove_unknown(&mut whole, &[], is_known, &mut left_out);
    (whole, left_out)
}

pub(super) fn is_known(path: &[&str], value: &Value) -> bool {
    let is_added = match path {
        ["all", setting @ ..] | ["os" | "group" | "node", _, setting @ ..] => match setting {
            ["files", _] => value.get("encrypted").is_some(),
            ["files", _, "encrypted"] => true,
            _ => false,
        },
        _ => false,
    };
    is_added || sixth_edition::is_known(path, value)
}
