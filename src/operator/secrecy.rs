//! Decides which secrets of a signed configuration are revealed, and for whom.
//!
//! A proposer reads the output of its command. So under a policy, each secret that the policy does not name is replaced
//! by the same stand-in before any rule, check or message gets the files. The real one is `Withheld` until it is signed again.

use std::collections::{BTreeMap, BTreeSet};

use config::configuration::folder::{encrypted_names, secret_names};
use config::configuration::stored;
use fabric::trust::{ConfigurationFiles, Encrypted, Operator};

use crate::policy::Policy;

/// What a plan sees in place of a withheld secret.
const STAND_IN: &[u8] = b"<withheld>\n";

/// What the reader of a command's output may see.
#[derive(Debug, Clone, Copy)]
pub struct Access<'a> {
    /// This computer's key, if it has one.
    pub key: Option<&'a Operator>,
    /// The policy, if a proposer reads the output.
    pub policy: Option<&'a Policy>,
}

impl Access<'_> {
    /// Whether the secret `name` may be opened.
    pub(crate) fn allows(self, name: &str) -> bool {
        self.policy.is_none_or(|policy| policy.has_secret(name))
    }

    /// Returns the files that the operator wrote for the `signed` ones, as far as they may be seen.
    ///
    /// Only files of the field `encrypted` are decrypted. Any member can copy such a file to another name.
    #[must_use]
    pub fn open(self, signed: &ConfigurationFiles) -> ConfigurationFiles {
        let mut files = stored::as_written(signed).into_owned();
        for name in self.withheld_names(&files) {
            files.entry(name).and_modify(|content| *content = STAND_IN.to_vec());
        }
        // Parsing the texts is slow in a large fabric.
        let has_encrypted = files.values().any(|content| Encrypted::is_marked(content));
        let Some(key) = self.key.filter(|_| has_encrypted) else { return files };
        for name in encrypted_names(&files) {
            files.entry(name).and_modify(|content| *content = decrypted(content, key));
        }
        files
    }

    /// Returns the secrets among the `signed` files that [`Self::open`] replaces.
    pub(crate) fn withheld(self, signed: &ConfigurationFiles) -> BTreeMap<String, Withheld> {
        let names = self.withheld_names(&stored::as_written(signed)).into_iter();
        names.filter_map(|name| signed.get(&name).map(|content| (name, Withheld(content.clone())))).collect()
    }

    fn withheld_names(self, written: &ConfigurationFiles) -> BTreeSet<String> {
        let mut names = self.policy.map_or_default(|_| secret_names(written));
        names.retain(|name| !self.allows(name));
        names
    }
}

/// Returns the files that the operator wrote for the `signed` ones, with those decrypted that `key` can read.
///
/// This is for the owner of the key. A plan asks its [author](crate::author::Author::access).
#[must_use]
pub fn opened(signed: &ConfigurationFiles, key: Option<&Operator>) -> ConfigurationFiles {
    Access { key, policy: None }.open(signed)
}

/// A secret as it is signed, which a proposer may not read. It cannot be printed or searched, and has no constructor.
pub(crate) struct Withheld(Vec<u8>);

impl Withheld {
    /// Returns a file of the field `encrypted` for these `readers`, as [`encrypted_for`] does.
    pub(crate) fn encrypted_for(
        &self,
        readers: &BTreeSet<[u8; 32]>,
        key: &Operator,
    ) -> anyhow::Result<Encrypted> {
        encrypted_for(&self.0, Encrypted::decode(&self.0).as_ref(), readers, key)
    }

    /// Adds a file of the field `secret` to the files that are about to be `signed`.
    pub(crate) fn keep_in(&self, signed: &mut ConfigurationFiles, name: &str) {
        signed.insert(name.to_owned(), self.0.clone());
    }

    /// Whether both have the same content, whoever their readers are.
    pub(crate) fn is_same(&self, other: &Self, key: &Operator) -> bool {
        self.0 == other.0 || decrypted(&self.0, key) == decrypted(&other.0, key)
    }
}

/// Returns `content` decrypted, or as it is if `key` cannot decrypt it.
fn decrypted(content: &[u8], key: &Operator) -> Vec<u8> {
    Encrypted::decode(content)
        .and_then(|closed| closed.open_as_operator(key))
        .unwrap_or_else(|| content.to_vec())
}

/// Returns the `given` file encrypted for these `readers`. If it is as it was `before`, its bytes stay the same.
/// A file that `key` cannot decrypt keeps its readers.
pub(crate) fn encrypted_for(
    given: &[u8],
    before: Option<&Encrypted>,
    readers: &BTreeSet<[u8; 32]>,
    key: &Operator,
) -> anyhow::Result<Encrypted> {
    let mut content = given.to_vec();
    if let Some(closed) = Encrypted::decode(given) {
        let Some(opened) = closed.open_as_operator(key) else { return Ok(closed) };
        content = opened;
    }
    if let Some(before) = before
        && before.readers() == *readers
        && before.open_as_operator(key).as_ref() == Some(&content)
    {
        return Ok(before.clone());
    }
    Ok(Encrypted::new(&content, readers)?)
}
