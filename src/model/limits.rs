//! Limits of a node: those that an operator sets, on the command line or the kernel command line, and the number of open files.
//!
//! Parses and checks them; the services enforce them.

use std::fmt;
use std::str::FromStr;

use anyhow::{anyhow, ensure};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use serde::{Deserialize, Serialize};

/// Open files that a node may need: each connection is one, and each download opens its blob.
const OPEN_FILES: u64 = 65_536;

/// Raises this process's limit of open files as far as permitted.
/// The default of 1024 is less than the connections that a node accepts, and a command opens each blob of a store
/// several times.
pub fn raise_open_files() {
    let files = Resource::RLIMIT_NOFILE;
    let Ok((soft, hard)) = getrlimit(files) else { return };
    // Only root can raise the hard limit.
    let wanted = OPEN_FILES.max(soft);
    if setrlimit(files, wanted, wanted.max(hard)).is_err()
        && let Err(error) = setrlimit(files, wanted.min(hard), hard)
    {
        tracing::warn!(%error, soft, "cannot raise the limit of open files");
    }
}

/// Lowest upload limit: below it the requests of peers time out.
const MIN_RATE: u64 = 125_000;

/// A rate, written as `400mbit` or `50MB`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Rate(u64);

impl Rate {
    /// Returns the rate in bytes per second.
    #[must_use]
    pub fn bytes_per_second(self) -> u64 {
        self.0
    }
}

/// Units with their bytes per second. Rates are printed in the first unit that fits.
const UNITS: [(&str, u64); 6] = [
    ("gbit", 125_000_000),
    ("mbit", 125_000),
    ("kbit", 125),
    ("GB", 1_000_000_000),
    ("MB", 1_000_000),
    ("kB", 1_000),
];

impl FromStr for Rate {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        let error = || {
            anyhow!(
                "`{text:.40}` is not a rate like 400mbit or 50MB: the units are kbit, mbit and gbit, \
                 or kB, MB and GB per second"
            )
        };
        let bare = text.trim_suffix("/s");
        let digits = bare.bytes().take_while(u8::is_ascii_digit).count();
        let (number, unit) = bare.split_at(digits);
        ensure!(
            !unit.starts_with(['.', ',']),
            "`{text:.40}` is not a rate, because it has a fraction: use a smaller unit, like 2500mbit for 2.5gbit"
        );
        // `Mbit` and `mbit` are the same; `Mb` is ambiguous and refused.
        let (_, factor) = UNITS
            .into_iter()
            .find(|(name, _)| unit == *name || (name.ends_with("bit") && unit.eq_ignore_ascii_case(name)))
            .ok_or_else(error)?;
        let bytes =
            number.parse::<u64>().ok().and_then(|number| number.checked_mul(factor)).ok_or_else(error)?;
        ensure!(
            bytes >= MIN_RATE,
            "a rate of at least 1mbit is needed: below it the requests of peers time out"
        );
        Ok(Self(bytes))
    }
}

impl fmt::Display for Rate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Every rate that can be parsed is a multiple of the smallest unit.
        match UNITS.into_iter().find(|(_, factor)| self.0.is_multiple_of(*factor)) {
            Some((unit, factor)) => write!(f, "{}{unit}", self.0 / factor),
            None => write!(f, "{} bytes/s", self.0),
        }
    }
}

impl TryFrom<String> for Rate {
    type Error = anyhow::Error;

    fn try_from(text: String) -> anyhow::Result<Self> {
        text.parse()
    }
}

impl From<Rate> for String {
    fn from(rate: Rate) -> Self {
        rate.to_string()
    }
}

/// The limits of one node; without a value the defaults of the services apply.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, clap::Args)]
#[serde(rename_all = "kebab-case", default)]
pub struct Limits {
    /// Upload limit, as 400mbit or 50MB
    #[arg(long, value_name = "RATE")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub upload_limit: Option<Rate>,
    /// HTTP connections at once [default: 1024]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_connections: Option<u32>,
    /// Most firmware downloads at once, if the link is fast [default: 128]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_downloads: Option<u32>,
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn rates_are_read_in_bits_and_bytes() {
        for (text, bytes) in [
            ("1mbit", 125_000),
            ("400mbit", 50_000_000),
            ("400Mbit/s", 50_000_000),
            ("1gbit", 125_000_000),
            ("1000kbit", 125_000),
            ("50MB", 50_000_000),
            ("50MB/s", 50_000_000),
            ("125kB", 125_000),
            ("2GB", 2_000_000_000),
        ] {
            assert_eq!(text.parse::<Rate>().unwrap().bytes_per_second(), bytes, "{text}");
        }
    }

    #[test]
    fn ambiguous_and_malformed_rates_are_refused() {
        for text in
            ["", "50", "50Mb", "50mb", "MB", "-1MB", "+1MB", "1.5gbit", "5 MB", "99999999999GB", "9MBit/h"]
        {
            assert!(text.parse::<Rate>().unwrap_err().to_string().contains("is not a rate"), "{text}");
        }
        assert!("2.5gbit".parse::<Rate>().unwrap_err().to_string().contains("fraction"));
        for text in ["0MB", "999kbit", "124kB"] {
            assert!(text.parse::<Rate>().unwrap_err().to_string().contains("at least 1mbit"), "{text}");
        }
    }

    proptest! {
        #[test]
        fn a_printed_rate_can_be_parsed(number in 1_u64..100_000, unit in 0_usize..6) {
            let text = format!("{number}{}", UNITS[unit].0);
            if let Ok(rate) = text.parse::<Rate>() {
                prop_assert_eq!(rate.to_string().parse::<Rate>().unwrap(), rate);
            }
        }

        #[test]
        fn any_text_is_parsed_without_a_panic(text in "\\PC*") {
            let _ = text.parse::<Rate>();
        }
    }

    #[test]
    fn limits_are_optional_in_json() {
        assert_eq!(serde_json::from_str::<Limits>("{}").unwrap(), Limits::default());
        let limits = Limits { upload_limit: "400mbit".parse().ok(), ..Limits::default() };
        assert_eq!(serde_json::to_string(&limits).unwrap(), r#"{"upload-limit":"400mbit"}"#);
    }
}
