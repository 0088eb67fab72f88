//! Finds the secrets in a configuration: data that every member can read, and that users must not.

use std::collections::BTreeSet;

use super::Configuration;
use super::layer::{Entry, SystemLayer};
use super::words::FileMode;

/// The permission that lets every user read a file.
const READABLE_BY_ALL: u32 = 0o004;

impl Configuration {
    /// Names the `secret` files, the password hashes, and the files that users may not read.
    pub fn secrets(&self) -> BTreeSet<String> {
        let mut secrets = BTreeSet::new();
        // One layer may give a file its content, and another one its mode.
        let mut with_content = BTreeSet::new();
        let mut restricted = BTreeSet::new();
        for layer in self.layers() {
            secrets.extend(with_password_hash(layer).map(|user| format!("the password hash of {user}")));
            for (path, entry) in &layer.files {
                let Entry::Is(file) = entry else { continue };
                if file.secret.is_some() {
                    secrets.insert(path.0.clone());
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
        secrets.extend(with_content.intersection(&restricted).map(|path| path.0.clone()));
        secrets
    }
}

/// Returns the users that have a password hash. `*` and `!` alone only disable the password.
fn with_password_hash(layer: &SystemLayer) -> impl Iterator<Item = &str> {
    layer.users.iter().filter_map(|(name, entry)| match entry {
        Entry::Is(user) if user.password_hash.as_ref().is_some_and(|hash| hash.0.contains('$')) => {
            Some(name.0.as_str())
        }
        Entry::Is(_) | Entry::Removed => None,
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
            let mut files = one_text(&format!("node.n1.mac = '02:00:00:00:00:01'\n{text}"));
            files.insert("k".to_owned(), Vec::new());
            let configuration = Configuration::read(&files, &settings()).unwrap();
            assert_eq!(configuration.has_secrets(), has_secrets, "{text}");
        }
    }
}
