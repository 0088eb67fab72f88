//! Parsing sizes.

use std::str::FromStr;

use model::units::parse_decimal_size;

/// The size limit of a store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Limit(pub(super) Option<u64>);

impl FromStr for Limit {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text == "none" {
            return Ok(Self(None));
        }
        parse_decimal_size(text)
            .map(|bytes| Self(Some(bytes)))
            .ok_or_else(|| "use a number of bytes, a size such as 20GB, 1.5TB or 500MiB, or `none`".into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_have_decimal_and_binary_units() {
        let sizes = [
            ("none", None),
            ("0", Some(0)),
            ("4096", Some(4096)),
            ("20GB", Some(20_000_000_000)),
            ("20 g", Some(20_000_000_000)),
            ("1.5TB", Some(1_500_000_000_000)),
            ("500MiB", Some(500 << 20)),
            ("1tib", Some(1 << 40)),
        ];
        for (text, bytes) in sizes {
            assert_eq!(text.parse(), Ok(Limit(bytes)), "{text}");
        }
        for bad in ["", "GB", "-1", "1.5", "1,5 TB", "1 parsec", "99999999999TB", "None", "1é"] {
            assert!(bad.parse::<Limit>().is_err(), "{bad}");
        }
    }
}
