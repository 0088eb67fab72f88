//! Options for the root on the kernel command line.

use std::str::FromStr;

use fabric::trust::RootMode;
use serde::{Deserialize, Serialize};

use super::value::ValueError;

/// Options for the root. Defaults come from the release, or follow from the machine's memory.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RootOptions {
    /// The root mode.
    pub mode: Option<RootMode>,
    /// The size of the writable filesystem.
    pub size: Option<RootSize>,
    /// The compressor of zram.
    pub compression: Option<Compression>,
    /// How much of the blob stays in memory for other machines after unpacking.
    pub seed: Seed,
}

/// The size of a filesystem in memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RootSize {
    /// A number of bytes.
    Bytes(u64),
    /// A share of the memory that is available when the root is made, in percent.
    Percent(u8),
}

/// Smallest size: a filesystem needs some space for itself.
const MIN_SIZE: u64 = 16 << 20;

impl RootSize {
    /// Returns the size in bytes, given the available `memory`.
    pub fn of(self, memory: u64) -> u64 {
        match self {
            Self::Bytes(bytes) => bytes,
            Self::Percent(percent) => memory / 100 * u64::from(percent),
        }
        .max(MIN_SIZE)
    }
}

impl FromStr for RootSize {
    type Err = ValueError;

    /// Parses `512M`, `2G` (powers of 1024), `40%`.
    fn from_str(text: &str) -> Result<Self, ValueError> {
        let (digits, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len()));
        let number: u64 = digits.parse().map_err(|_| ValueError::Size)?;
        let shift = match unit.to_ascii_lowercase().as_str() {
            "%" => {
                let percent = u8::try_from(number).ok().filter(|percent| (1..=95).contains(percent));
                return percent.map(Self::Percent).ok_or(ValueError::Size);
            }
            "k" => 10,
            "m" | "mib" => 20,
            "g" | "gib" => 30,
            _ => return Err(ValueError::Size),
        };
        let bytes = number.checked_mul(1 << shift).filter(|bytes| (MIN_SIZE..1 << 44).contains(bytes));
        bytes.map(Self::Bytes).ok_or(ValueError::Size)
    }
}

/// The compressors of zram (linux/drivers/block/zram).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Compression {
    /// The best compression ratio.
    Zstd,
    /// The fastest to read.
    Lz4,
    /// The default of most kernels.
    LzoRle,
}

impl Compression {
    /// Returns the kernel's name for it.
    pub fn name(self) -> &'static str {
        match self {
            Self::Zstd => "zstd",
            Self::Lz4 => "lz4",
            Self::LzoRle => "lzo-rle",
        }
    }
}

impl FromStr for Compression {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        [Self::Zstd, Self::Lz4, Self::LzoRle]
            .into_iter()
            .find(|known| known.name() == text)
            .ok_or(ValueError::Compression)
    }
}

/// How much of an unpacked blob a node keeps for its neighbours.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Seed {
    /// All of it.
    #[default]
    All,
    /// A part, so that each chunk is on `copies` nodes. A store on a disk keeps all.
    Share {
        /// The number of copies in the fabric.
        copies: u8,
    },
    /// Nothing. Boot blobs are always kept.
    None,
}

/// Default number of copies: one node may die.
const COPIES: u8 = 2;

/// Maximum number of copies. More nodes than this are not expected to fail at once.
const MAX_COPIES: u8 = 16;

impl FromStr for Seed {
    type Err = ValueError;

    /// Parses `all`, `none`, `share`, `share:3`.
    fn from_str(text: &str) -> Result<Self, ValueError> {
        match text.split_once(':') {
            None if text == "all" => Ok(Self::All),
            None if text == "none" => Ok(Self::None),
            None if text == "share" => Ok(Self::Share { copies: COPIES }),
            Some(("share", copies)) => {
                let copies = copies.parse().ok().filter(|copies| (1..=MAX_COPIES).contains(copies));
                copies.map(|copies| Self::Share { copies }).ok_or(ValueError::Seed)
            }
            _ => Err(ValueError::Seed),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_size_is_a_number_of_bytes_or_a_share_of_memory() {
        let size = |text: &str| text.parse::<RootSize>();
        assert_eq!(size("512M"), Ok(RootSize::Bytes(512 << 20)));
        assert_eq!(size("2g"), Ok(RootSize::Bytes(2 << 30)));
        assert_eq!(size("524288k"), Ok(RootSize::Bytes(512 << 20)));
        assert_eq!(size("40%").unwrap().of(1 << 30), (1 << 30) / 100 * 40);
        assert_eq!(size("1%").unwrap().of(1 << 30), MIN_SIZE);
        for text in
            ["", "512", "1M", "0%", "96%", "300%", "-1M", "M", "9999999999999999999G", "99999999999G", "1.5G"]
        {
            assert_eq!(size(text), Err(ValueError::Size), "{text}");
        }
    }

    #[test]
    fn compressors_and_seeding_are_parsed() {
        assert_eq!("lzo-rle".parse(), Ok(Compression::LzoRle));
        assert_eq!("gzip".parse::<Compression>(), Err(ValueError::Compression));
        assert_eq!(("all".parse(), "none".parse()), (Ok(Seed::All), Ok(Seed::None)));
        assert_eq!(
            ("share".parse(), "share:3".parse()),
            (Ok(Seed::Share { copies: 2 }), Ok(Seed::Share { copies: 3 }))
        );
        for bad in ["some", "share:", "share:0", "share:17", "share:300", "all:2", "none:1", ""] {
            assert_eq!(bad.parse::<Seed>(), Err(ValueError::Seed), "{bad}");
        }
    }
}
