//! The field `encrypted`: a secret that only the machines with that entry can read.
//!
//! The signed configuration has the file under its usual name, as [`Encrypted`]. `config set` encrypts the file, and a node
//! decrypts the file just before writing its system.

use std::collections::{BTreeMap, BTreeSet};

use fabric::swarm::NodeKey;
use fabric::trust::Encrypted;

use super::Configuration;
use super::file::field;
use super::layer::{Entries, Entry, File, Layered};
use super::system::{Content, System};
use super::words::FilePath;

/// Returns the names of the encrypted files among `entries`.
fn names(entries: &Entries<FilePath, File>) -> impl Iterator<Item = String> {
    entries.values().filter_map(|entry| match entry {
        Entry::Is(file) => Some(file.encrypted.as_ref()?.get_ref().clone()),
        Entry::Removed => None,
    })
}

impl Configuration {
    /// Returns the names of the files that are to be encrypted.
    pub(crate) fn encrypted_files(&self) -> BTreeSet<String> {
        self.layers().flat_map(|layer| names(&layer.files)).collect()
    }

    /// Returns a machine's `secret` and `encrypted` files, as a map from the path on the machine to the file's name.
    pub fn secrets_of(&self, machine: Option<&str>) -> BTreeMap<FilePath, String> {
        let mut files = Entries::new();
        self.layers_of(machine).for_each(|layer| files.override_with(&layer.files));
        let secret = |(path, entry): (FilePath, Entry<File>)| match entry {
            Entry::Is(file) => Some((path, file.secret.or(file.encrypted)?.into_inner())),
            Entry::Removed => None,
        };
        files.into_iter().filter_map(secret).collect()
    }

    /// Returns the names of the files that are to be encrypted, each with the listed machines that get it.
    pub fn readers(&self) -> BTreeMap<String, BTreeSet<&str>> {
        let mut readers: BTreeMap<_, _> =
            self.encrypted_files().into_iter().map(|name| (name, BTreeSet::new())).collect();
        if readers.is_empty() {
            return readers;
        }
        for machine in self.names() {
            let mut files = Entries::new();
            self.layers_of(Some(machine)).for_each(|layer| files.override_with(&layer.files));
            for name in names(&files) {
                readers.entry(name).or_default().insert(machine);
            }
        }
        readers
    }
}

impl System {
    /// Decrypts the system's encrypted files with the machine's key.
    /// Returns a problem for each file that the key cannot open. The machine leaves such a file as it is.
    pub fn decrypt(&mut self, key: &NodeKey) -> Vec<String> {
        let mut problems = Vec::new();
        for (path, file) in &mut self.files {
            let Some(Content::Secret(content)) = file.as_mut().map(|file| &mut file.content) else {
                continue;
            };
            if !Encrypted::is_marked(content) {
                continue;
            }
            if let Some(opened) = Encrypted::decode(content).and_then(|encrypted| encrypted.open_as_node(key))
            {
                *content = opened;
            } else {
                *file = None;
                let why = "it is not encrypted for this machine's key yet. If that stays so, run `bootfabric config set` again";
                problems.push(format!("{}: {why}", field("files", path)));
            }
        }
        problems
    }
}

#[cfg(test)]
mod tests {
    use fabric::trust::Settings;

    use super::*;
    use crate::configuration::one_text;

    #[test]
    fn a_machine_whose_own_entry_replaces_a_secret_is_no_reader() {
        let mut files = one_text(
            "group.g.files.'/k'.encrypted = 'shared'\ngroup.spare.files.'/k'.encrypted = 'unused'\n\
             node.'n[1-5]'.group = 'g'\nnode.'m[1-2]' = {}\nnode.n2.files.'/k'.encrypted = 'own'\n\
             node.n3.files.'/k' = false\nnode.n4.files.'/k'.text = ''\nnode.n5.files.'/k'.mode = '0400'",
        );
        files.extend(["shared", "own", "unused"].map(|name| (name.to_owned(), Vec::new())));
        let configuration = Configuration::read(&files, &Settings::default_for_bare_switch("test")).unwrap();
        let readers = format!("{:?}", configuration.readers());
        assert_eq!(readers, r#"{"own": {"n2"}, "shared": {"n1", "n5"}, "unused": {}}"#);
    }
}
