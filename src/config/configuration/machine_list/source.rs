//! Hashes all inputs from which a list of machines is built, so that a later configuration can reuse the list.
//!
//! A *text* is a TOML file of the configuration.

use fabric::id::Hash;
use serde::{Deserialize, Serialize};
use toml::de::{DeTable, DeValue};

use crate::configuration::Configuration;

/// The sections of the list itself.
const OF_LIST: [&str; 2] = ["node", "device"];
/// The fields of `[all]`, `[os]` and `[group]` on which the list does not depend. It does depend on `network`, `ntp`,
/// `syslog` and `mounts`, which name addresses, and on any field that is missing here.
const INDEPENDENT: &str = "admin-group agent drain drain-timeout files groups health health-checks health-timeout locale \
                           max-down may-differ modules packages restart resume scratch soak swap sysctl time-sources timezone \
                           unit-names units user-data users vars";

/// What a list is made from.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::configuration) struct Source {
    /// The hashes of the texts that have only sections of the list, in the order of their names.
    pub(in crate::configuration) texts: Vec<Hash>,
    /// The hash of what the list depends on in the other texts, and in the fabric's settings.
    rest: Option<Hash>,
}

impl Source {
    /// Whether `others` has the same `rest` as this source, and no text that holds only sections of the list.
    pub(in crate::configuration) fn has_rest(&self, others: &Self) -> bool {
        others.texts.is_empty() && others.rest == self.rest
    }
}

/// Collects a [`Source`] from the texts of a configuration.
#[derive(Debug, Default)]
pub(in crate::configuration) struct Fingerprint {
    texts: Vec<Hash>,
    rest: Vec<u8>,
}

impl Fingerprint {
    /// Adds a `text`, which was parsed as `table`.
    pub(in crate::configuration) fn add(&mut self, text: &str, table: &DeTable<'_>) {
        if !table.is_empty() && table.keys().all(|kind| OF_LIST.contains(&kind.get_ref().as_ref())) {
            return self.texts.push(Hash::of(text.as_bytes()));
        }
        for (kind, value) in table {
            self.word(b'k', kind.get_ref());
            match (kind.get_ref().as_ref(), value.get_ref()) {
                ("all", layer) => self.layer(layer),
                ("os" | "group", DeValue::Table(sections)) => {
                    for (name, layer) in sections {
                        self.word(b's', name.get_ref());
                        self.layer(layer.get_ref());
                    }
                }
                (_, other) => self.value(other),
            }
        }
    }

    /// Returns the source for a fabric whose configuration has the defaults of `base`.
    pub(in crate::configuration) fn finish(mut self, base: &Configuration) -> Source {
        self.word(b'b', &format!("{:?} {:?}", base.link, base.times));
        Source { texts: self.texts, rest: Some(Hash::of(&self.rest)) }
    }

    fn layer(&mut self, layer: &DeValue<'_>) {
        let DeValue::Table(fields) = layer else { return self.value(layer) };
        for (name, value) in fields {
            if !INDEPENDENT.split_whitespace().any(|independent| independent == name.get_ref()) {
                self.word(b'f', name.get_ref());
                self.value(value.get_ref());
            }
        }
    }

    fn value(&mut self, value: &DeValue<'_>) {
        match value {
            DeValue::String(text) => self.word(b'"', text),
            DeValue::Integer(number) => self.word(b'i', &number.to_string()),
            DeValue::Float(number) => self.word(b'.', number.as_str()),
            DeValue::Boolean(is) => self.word(b'?', &is.to_string()),
            DeValue::Datetime(time) => self.word(b'd', &time.to_string()),
            DeValue::Array(values) => {
                self.word(b'[', "");
                values.iter().for_each(|value| self.value(value.get_ref()));
                self.word(b']', "");
            }
            DeValue::Table(table) => {
                self.word(b'{', "");
                for (name, value) in table {
                    self.word(b'=', name.get_ref());
                    self.value(value.get_ref());
                }
                self.word(b'}', "");
            }
        }
    }

    fn word(&mut self, kind: u8, text: &str) {
        self.rest.push(kind);
        self.rest.extend(text.as_bytes());
        // This terminator never occurs in UTF-8.
        self.rest.push(0xff);
    }
}
