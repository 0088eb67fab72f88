//! Finds what every member can read in a configuration, and users must not.

use std::collections::BTreeSet;

use super::Configuration;
use super::layer::{Entry, SystemLayer};
use super::words::FileMode;

/// The permission that lets every user read a file.
const READABLE_BY_ALL: u32 = 0o004;

/// Whether `configuration` has a `secret` file, a password hash, or a file that users may not read.
pub(super) fn are_in(configuration: &Configuration) -> bool {
    // One layer may give a file its content, and another one its mode.
    let mut with_content = BTreeSet::new();
    let mut restricted = BTreeSet::new();
    for layer in configuration.layers() {
        if has_password_hash(layer) {
            return true;
        }
        for (path, entry) in &layer.files {
            let Entry::Is(file) = entry else { continue };
            if file.secret.is_some() {
                return true;
            }
            if file.text.is_some() || file.template.is_some() || file.source.is_some() {
                with_content.insert(path);
            }
            let is_restricted = file.mode.is_some_and(|FileMode(mode)| mode & READABLE_BY_ALL == 0);
            if is_restricted && file.encrypted.is_none() {
                restricted.insert(path);
            }
        }
    }
    !with_content.is_disjoint(&restricted)
}

/// Whether a user has a password hash. `*` and `!` alone only disable the password.
fn has_password_hash(layer: &SystemLayer) -> bool {
    layer.users.values().any(|entry| match entry {
        Entry::Is(user) => user.password_hash.as_ref().is_some_and(|hash| hash.0.contains('$')),
        Entry::Removed => false,
    })
}

#[cfg(test)]
mod tests {
    use crate::configuration::tests::settings;
    use crate::configuration::{Configuration, one_text};

    #[test]
    fn secrets_are_what_members_can_read_and_users_must_not() {
        for (text, has_secrets) in [
            ("all.files.'/k'.source = 'k'", false),
            ("all.files.'/k' = {source = 'k', mode = '0644'}", false),
            ("all.files.'/k' = {source = 'k', mode = '0640'}", true),
            ("all.files.'/k'.source = 'k'\nnode.n1.files.'/k'.mode = '0600'", true),
            ("node.n1.files.'/k'.secret = 'k'", true),
            ("node.n1.files.'/k' = {encrypted = 'k', mode = '0400'}", false),
            ("all.users.ann.password-hash = '$6$salt$hash'", true),
            ("all.users.ann.password-hash = '!'", false),
        ] {
            let mut files = one_text(text);
            files.insert("k".to_owned(), Vec::new());
            let configuration = Configuration::read(&files, &settings()).unwrap();
            assert_eq!(configuration.has_secrets(), has_secrets, "{text}");
        }
    }
}
