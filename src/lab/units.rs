//! Human-readable sizes, durations and percentages: `640M`, `30s`, `1%`.

use std::str::FromStr;
use std::time::Duration;

use model::units::{parse_binary_size, parse_duration};
use serde::Deserialize;

/// Defines a newtype that implements `FromStr` and deserialises from a string.
macro_rules! unit {
    ($(#[$doc:meta])* $name:ident($inner:ty), $example:literal, $parse:expr) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Deserialize)]
        #[serde(try_from = "String")]
        pub struct $name(pub $inner);

        impl FromStr for $name {
            type Err = String;

            fn from_str(text: &str) -> Result<Self, String> {
                let parse: fn(&str) -> Option<$inner> = $parse;
                parse(text.trim_end()).map(Self).ok_or_else(|| format!("`{text}` is not {}", $example))
            }
        }

        impl TryFrom<String> for $name {
            type Error = String;

            fn try_from(text: String) -> Result<Self, String> {
                text.parse()
            }
        }
    };
}

unit!(
    /// An amount of memory or disk space in MiB.
    Mebibytes(u32),
    "a size like 640M or 4G",
    |text| {
        // Other programs disagree about what `4GB` and a number without a unit mean for memory.
        let is_binary = text.trim_suffix("iB").ends_with(['M', 'G', 'T']);
        let size = u32::try_from(parse_binary_size(text)? >> 20).ok()?;
        (is_binary && size > 0).then_some(size)
    }
);

unit!(
    /// A duration.
    Time(Duration),
    "a time like 5ms, 30s or 10m",
    |text| parse_duration(text).filter(|time| time.as_secs() < 1 << 32)
);

unit!(
    /// A fraction from 0 to 1.
    Fraction(f64),
    "a percentage like 1% or 0.5%",
    |text| {
        let percent: f64 = text.strip_suffix('%')?.trim_end().parse().ok()?;
        (0.0..=100.0).contains(&percent).then_some(percent / 100.0)
    }
);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_have_units() {
        assert_eq!(
            ["640M", "1.5G", "4GiB"].map(|text| text.parse::<Mebibytes>().unwrap().0),
            [640, 1536, 4096]
        );
        let times = ["5ms", "30s", "1.5m", "2h"].map(|text| text.parse::<Time>().unwrap().0.as_millis());
        assert_eq!(times, [5, 30_000, 90_000, 7_200_000]);
        assert_eq!("0.5%".parse(), Ok(Fraction(0.005)));
    }

    #[test]
    fn other_text_is_refused() {
        for text in ["", "M", "640", "-1M", "0M", "1e9G", "9999999T", "1..5G", "640 Q", "4GB"] {
            assert!(text.parse::<Mebibytes>().is_err(), "{text}");
        }
        for text in ["", "5", "s", "-5s", "99999999999999999999h", "5 parsecs", "5M"] {
            assert!(text.parse::<Time>().is_err(), "{text}");
        }
        for text in ["", "1", "101%", "-1%", "%"] {
            assert!(text.parse::<Fraction>().is_err(), "{text}");
        }
    }
}
