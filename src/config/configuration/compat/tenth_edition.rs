//! The tenth edition of the configuration language: what it added to the ninth.
//!
//! The list describes a released program, so it never changes.

use toml::{Table, Value};

use super::first_edition::remove_unknown;
use super::ninth_edition;

/// The fields of a device.
const DEVICE: &[&str] = &["mac", "client-id", "address", "loaders", "options"];

/// Returns the valid configuration `whole` in the tenth edition, and the paths that it lacks then.
pub(super) fn reduce(mut whole: Table) -> (Table, Vec<Vec<String>>) {
    let mut left_out = Vec::new();
    remove_unknown(&mut whole, &[], is_known, &mut left_out);
    (whole, left_out)
}

pub(super) fn is_known(path: &[&str], value: &Value) -> bool {
    let is_added = match path {
        ["device"] | ["device", _] | ["all", "bmc", "mac"] | ["group" | "node", _, "bmc", "mac"] => true,
        ["device", _, field, ..] => DEVICE.contains(field),
        _ => false,
    };
    is_added || ninth_edition::is_known(path, value)
}
