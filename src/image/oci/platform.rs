//! Chooses among the variants of a container image, such as amd64/v2 and amd64/v3.
//!
//! Unless the operator names one, the variant with the lowest level is taken, because most processors run it.

use std::fmt;
use std::str::FromStr;

use fabric::trust::Arch;
use model::arch;

/// An architecture, perhaps with a level of its processors: `amd64`, or `amd64/v2`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Platform {
    /// The architecture.
    pub arch: Arch,
    /// The level, as container tools name it.
    pub variant: Option<String>,
}

impl From<Arch> for Platform {
    fn from(arch: Arch) -> Self {
        Self { arch, variant: None }
    }
}

impl FromStr for Platform {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim();
        let text = text.trim_prefix("linux/");
        let Some((name, variant)) = text.split_once('/') else { return arch::parse(text).map(Self::from) };
        if numbers(variant).is_none() {
            return Err(format!("`{}` is not a level of processors, like v2", variant.escape_debug()));
        }
        Ok(Self { arch: arch::parse(name)?, variant: Some(variant.to_owned()) })
    }
}

impl fmt::Display for Platform {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(arch::debian(self.arch))?;
        self.variant.iter().try_for_each(|variant| write!(f, "/{}", variant.escape_debug()))
    }
}

impl Platform {
    /// Returns the processor level as (major, minor), such as (8, 2) for `v8.2`. An unknown level sorts above all others.
    fn level(&self) -> (u32, u32) {
        match &self.variant {
            Some(variant) => numbers(variant).unwrap_or((u32::MAX, 0)),
            None if self.arch == Arch::Aarch64 => (8, 0),
            None => (1, 0),
        }
    }

    /// Whether an image for `offered` will do.
    pub(super) fn accepts(&self, offered: &Self) -> bool {
        self.arch == offered.arch && (self.variant.is_none() || self.level() == offered.level())
    }

    /// Returns the position of the best of the `offered` platforms.
    pub(super) fn choose<'a>(&self, offered: impl Iterator<Item = (usize, &'a Self)>) -> Option<usize> {
        let fitting = offered.filter(|(_, platform)| self.accepts(platform));
        fitting.min_by_key(|(_, platform)| platform.level()).map(|(position, _)| position)
    }

    /// Returns a sentence about this chosen variant, unless it is the only one and all processors run it.
    pub(super) fn note<'a>(&self, offered: impl Iterator<Item = &'a Self>) -> Option<String> {
        let others = offered.filter(|other| other.arch == self.arch && other.level() != self.level());
        let others: Vec<String> = others.map(ToString::to_string).collect();
        if let Some(other) = others.first() {
            let others = others.join(", ");
            return Some(format!(
                "The root is the variant {self}, and not {others}. `--arch {other}` takes that one."
            ));
        }
        let is_raised = self.level() > Self::from(self.arch).level();
        is_raised.then(|| format!("The root is for {self}, so older processors cannot run it."))
    }
}

/// Reads `v2` or `v8.2`.
fn numbers(variant: &str) -> Option<(u32, u32)> {
    let digits = variant.strip_prefix('v')?;
    let (major, minor) = digits.split_once('.').unwrap_or((digits, "0"));
    Some((major.parse().ok()?, minor.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn choose(wanted: &str, offered: &str) -> Option<usize> {
        let offered: Vec<Platform> = offered.split(' ').map(|text| text.parse().unwrap()).collect();
        wanted.parse::<Platform>().unwrap().choose(offered.iter().enumerate())
    }

    #[test]
    fn the_lowest_level_is_taken_unless_one_is_named() {
        assert_eq!(choose("amd64", "amd64/v3 arm64 amd64/v2 amd64"), Some(3));
        assert_eq!(choose("amd64", "amd64/v3 amd64/v2"), Some(1));
        assert_eq!(choose("linux/amd64/v3", "amd64 amd64/v3"), Some(1));
        assert_eq!(choose("amd64/v1", "amd64/v2 amd64"), Some(1));
        assert_eq!(choose("arm64", "arm64/v9 arm64/v8.2 arm64/v8"), Some(2));
        assert_eq!(choose("amd64/v2", "amd64 amd64/v3"), None);
    }
}
