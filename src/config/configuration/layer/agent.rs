//! The section `agent`: how much of a machine the node itself may use.

use std::collections::BTreeSet;
use std::fmt;
use std::marker::PhantomData;
use std::str::FromStr;

use linux::cpus::MAX_CPUS;
use model::limits::Rate;
use serde::Deserialize;
use serde::de::{Deserializer, Error, Visitor};

/// The settings of the node on a booted machine.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case", expecting = "a table, like {cpus = \"0\"}")]
pub struct Agent {
    pub(super) cpus: Option<OrFalse<CpuList>>,
    pub(super) job_upload_limit: Option<OrFalse<Rate>>,
    pub(super) open_ports: Option<bool>,
}

impl Agent {
    /// Whether the node opens its ports in the image's firewall.
    pub fn opens_ports(&self) -> bool {
        self.open_ports == Some(true)
    }

    /// Returns the CPUs to which the node is pinned.
    pub fn cpus(&self) -> Option<&BTreeSet<usize>> {
        Some(&self.cpus.as_ref()?.0.as_ref()?.0)
    }

    /// Returns the upload limit while jobs run.
    pub fn job_upload_limit(&self) -> Option<Rate> {
        self.job_upload_limit.as_ref()?.0
    }
}

/// CPUs in the list format of cpuset(7): `0`, `0-1` or `0,64`.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct CpuList(BTreeSet<usize>);

impl FromStr for CpuList {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let number = |text: &str| {
            let digits = Some(text.trim()).filter(|text| text.bytes().all(|byte| byte.is_ascii_digit()));
            // Leading zeros suggest a mask, as `taskset` takes it.
            let digits = digits.filter(|digits| *digits == "0" || !digits.starts_with('0'));
            digits?.parse().ok().filter(|cpu| *cpu < MAX_CPUS)
        };
        let range = |part: &str| {
            let (first, last) = part.split_once('-').unwrap_or((part, part));
            Some(number(first)?..=number(last)?).filter(|range| !range.is_empty())
        };
        let ranges: Option<Vec<_>> = text.split(',').map(range).collect();
        ranges.map(|ranges| Self(ranges.into_iter().flatten().collect())).ok_or_else(|| {
            format!(
                "`{:.40}` is not a list of CPUs like \"0\", \"0-1\" or \"0,64\": their numbers are 0 to {}",
                text.escape_debug().to_string(),
                MAX_CPUS - 1
            )
        })
    }
}

/// A value, or `false`, which removes that of a lower layer.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct OrFalse<T>(Option<T>);

impl<'de, T: FromStr<Err: fmt::Display>> Deserialize<'de> for OrFalse<T> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        struct Reader<T>(PhantomData<T>);
        impl<T: FromStr<Err: fmt::Display>> Visitor<'_> for Reader<T> {
            type Value = OrFalse<T>;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a string, or false to remove it")
            }
            fn visit_bool<E: Error>(self, is: bool) -> Result<OrFalse<T>, E> {
                if is { self.visit_str("true") } else { Ok(OrFalse(None)) }
            }
            fn visit_i64<E: Error>(self, number: i64) -> Result<OrFalse<T>, E> {
                // Refuse a bare number: it could be meant as a count of CPUs. If it is no valid value as a string either,
                // such as a rate without its unit, report that error instead.
                self.visit_str::<E>(&number.to_string())?;
                Err(E::custom(format!(
                    "this names CPUs and does not count them: write \"{number}\" for CPU {number}"
                )))
            }
            fn visit_str<E: Error>(self, text: &str) -> Result<OrFalse<T>, E> {
                text.parse().map(|value| OrFalse(Some(value))).map_err(E::custom)
            }
        }
        from.deserialize_any(Reader(PhantomData))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::configuration::layer::Layered;

    fn read(text: &str) -> Result<Agent, String> {
        toml::from_str(text).map_err(|error| error.message().to_owned())
    }

    #[test]
    fn a_higher_layer_replaces_or_removes_each_field() {
        let mut agent = read("cpus = '0-2, 64'\njob-upload-limit = '8mbit'").unwrap();
        assert_eq!(agent.cpus(), Some(&[0, 1, 2, 64].into()));
        agent.override_with(&read("cpus = false").unwrap());
        assert_eq!(
            (agent.cpus(), agent.job_upload_limit().map(Rate::bytes_per_second)),
            (None, Some(1_000_000))
        );
    }

    #[test]
    fn a_wrong_value_is_explained() {
        for list in ["", "1-0", "0,", "-1", "+1", "0x3", "0003", "0 1", "1024", "0-99999999999", "all"] {
            assert!(read(&format!("cpus = '{list}'")).unwrap_err().contains("not a list of CPUs"), "{list}");
        }
        for (text, why) in [
            ("cpus = 2", "write \"2\" for CPU 2"),
            ("cpus = true", "not a list of CPUs"),
            ("job-upload-limit = 100", "not a rate"),
            ("job-upload-limit = '1kbit'", "at least 1mbit"),
            ("cpu = '0'", "unknown field"),
        ] {
            assert!(read(text).unwrap_err().contains(why), "{text}");
        }
    }
}
