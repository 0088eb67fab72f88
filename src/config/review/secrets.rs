//! Refuses private keys in the files of a configuration. Every file is sent to all nodes, named by a field or not.

use fabric::trust::ConfigurationFiles;
use model::secrets::{self, Found, Kind};

use crate::configuration::{Problem, compare};

/// Endings of files that hold a key in a form that cannot be recognised.
const NAMES: [&str; 5] = [".key", ".keytab", ".p12", ".pfx", "authkey"];

const SIGNS: &str = "this key signs for a fabric, and all nodes would get it: move it out of the directory";
const IS_PRIVATE: &str = "this has a private key, which users or unknown machines could read: make it a file with \
    `secret`, or pass --allow-private-keys";
const IS_STRAY: &str = "this looks like a key that no field names, and everybody on the switch could read it: move it \
    out of the directory, or pass --allow-private-keys";

/// Returns a problem for each file with a key that must not be published.
///
/// If `may_have_key` allows a file, only a fabric's signing keys are refused in it: every machine could sign with them.
pub(super) fn problems(files: &ConfigurationFiles, may_have_key: impl Fn(&str) -> bool) -> Vec<Problem> {
    let mut named = None;
    let mut is_stray = |name: &String| {
        NAMES.iter().any(|end| name.ends_with(end))
            && !named
                .get_or_insert_with(|| &compare::printable(files) | &compare::secrets(files))
                .contains(name)
    };
    let problem = |(name, content): (&String, &Vec<u8>)| {
        let (line, why) = match secrets::find_unpacked(name, content) {
            Some(Found { kind, line }) if kind.signs() => (line, SIGNS),
            _ if may_have_key(name) => return None,
            Some(Found { kind: Kind::PrivateKey, line }) => (line, IS_PRIVATE),
            _ if is_stray(name) => (1, IS_STRAY),
            _ => return None,
        };
        Some(Problem::of_file(name, line, why.into()))
    };
    files.iter().filter_map(problem).collect()
}
