//! The fields that each edition of the configuration language has added to the [first](first_edition).
//!
//! The table describes released programs, so its rows never change. A field that no row names belongs to the present
//! edition. A new value or key of an old field needs a rule, so that earlier editions do not get it.

use toml::{Table, Value};

use super::first_edition::{self, remove_unknown};

/// The fields that the second edition added to entries of `network`.
const NETWORK: &[&str] = &["lacp-rate", "hash-policy", "primary", "pkey", "mode"];
/// The fields of an entry of `scratch`, of `bmc` and of a device, as each began.
const SCRATCH: &[&str] = &["disks", "count", "type", "mount", "options", "mode", "keep", "erase"];
const BMC: &[&str] = &["address", "protocol", "port", "user", "cipher", "system", "fingerprint"];
const DEVICE: &[&str] = &["mac", "client-id", "address", "loaders", "options"];

/// Returns the valid configuration `whole` in an `edition`, and the paths that it lacks then.
pub(super) fn reduce(mut whole: Table, edition: u32) -> (Table, Vec<Vec<String>>) {
    let is_known = |path: &[&str], value: &Value| {
        first_edition::is_known(path, value) || added_in(path, value).is_some_and(|added| added <= edition)
    };
    let mut left_out = Vec::new();
    remove_unknown(&mut whole, &[], &is_known, &mut left_out);
    (whole, left_out)
}

/// Returns the edition that added the field at `path`.
fn added_in(path: &[&str], value: &Value) -> Option<u32> {
    match path {
        ["admit"] | ["all", "bmc"] | ["group" | "node", _, "bmc"] => Some(3),
        ["all", "bmc", field] | ["group" | "node", _, "bmc", field] if BMC.contains(field) => Some(3),
        ["hosts", ..] => Some(6),
        ["all", "bmc", "mac"] | ["group" | "node", _, "bmc", "mac"] => Some(10),
        ["device"] | ["device", _] => Some(10),
        ["device", _, field, ..] if DEVICE.contains(field) => Some(10),
        ["http-port"] => Some(11),
        ["ipv4"] | ["subnet", _, "ipv6" | "dns6"] => Some(14),
        ["all", setting @ ..] | ["os" | "group" | "node", _, setting @ ..] => {
            setting_added_in(setting, value)
        }
        _ => None,
    }
}

/// The same for a setting of a system, whose path begins below its section.
fn setting_added_in(setting: &[&str], value: &Value) -> Option<u32> {
    match setting {
        ["swap", ..] | ["mounts" | "network", _] | ["users", _, "group"] => Some(2),
        ["network", _, field] if NETWORK.contains(field) => Some(2),
        ["scratch"] | ["scratch", _] => Some(3),
        ["scratch", _, field] if SCRATCH.contains(field) => Some(3),
        ["agent"] | ["agent", "cpus" | "job-upload-limit"] => Some(4),
        ["agent", "open-ports"] => Some(5),
        ["network", _, "name-suffix"] => Some(6),
        ["files", _] if value.get("encrypted").is_some() => Some(7),
        ["files", _, "encrypted"] => Some(7),
        ["health-checks"] => Some(9),
        // The first edition knows `ntp`, but not with a group.
        ["ntp"] | ["scratch", _, "directories"] => Some(11),
        ["restart" | "health-timeout"] | ["network", _, "rename" | "metric"] => Some(16),
        _ => None,
    }
}
