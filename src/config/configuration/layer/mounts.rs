//! The entries of `mounts` and `swap` (fstab(5)).

use serde::Deserialize;

use super::Shorthand;
use crate::configuration::words::{FilePath, Line, MountWord};

/// A mount.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct Mount {
    /// The device or share.
    pub what: Option<Line>,
    /// The type of the filesystem.
    #[serde(rename = "type")]
    pub kind: Option<MountWord>,
    /// Options, separated by commas.
    pub options: Option<MountWord>,
}

impl Mount {
    /// Whether the mount has an option, with or without a value.
    pub fn has_option(&self, name: &str) -> bool {
        let mut options = self.options.iter().flat_map(|options| options.split(','));
        options.any(|option| option.split('=').next() == Some(name))
    }
}

impl Shorthand for Mount {
    const FORM: &'static str = "a table, like {what = \"10.77.0.21:/home\", type = \"nfs\"}";
}

/// An absolute path. Unlike a configured file, it may be below `/dev`, `/proc` or `/sys`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(try_from = "String")]
pub(crate) struct MountPoint(pub(crate) String);

impl TryFrom<String> for MountPoint {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        // `FilePath` refuses these directories, so check the rest of the path as if it were below /mnt.
        let below_kernel = ["/dev", "/proc", "/sys"].iter().find_map(|top| text.strip_prefix(top));
        match below_kernel.map(|rest| FilePath::try_from(format!("/mnt{rest}"))) {
            Some(Ok(_)) => Ok(Self(text)),
            _ => FilePath::try_from(text).map(|path| Self(path.0)),
        }
    }
}

impl std::ops::Deref for MountPoint {
    type Target = str;

    fn deref(&self) -> &str {
        &self.0
    }
}

/// A device or a file to swap to: a path, or a tag such as `LABEL=swap`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(try_from = "String")]
pub(crate) struct SwapDevice(pub(crate) String);

impl TryFrom<String> for SwapDevice {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let name = ["/", "LABEL=", "UUID=", "PARTLABEL=", "PARTUUID="]
            .iter()
            .find_map(|prefix| text.strip_prefix(prefix));
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/:._+-".contains(&byte);
        if name.is_some_and(|name| (1..256).contains(&name.len()) && name.bytes().all(is_plain)) {
            return Ok(Self(text));
        }
        Err(format!("`{}` is not a device or a file, like /dev/sdb2 or LABEL=swap", text.escape_default()))
    }
}

/// The options of a swap device (swapon(8)).
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(transparent)]
pub(crate) struct Swap(pub(crate) String);

impl Shorthand for Swap {
    const FORM: &'static str = "true, or options like \"pri=10,discard\"";
    const IS_TABLE: bool = false;

    fn short(text: &str) -> Option<Self> {
        MountWord::try_from(text.to_owned()).ok().map(|options| Self(options.0))
    }

    fn plain() -> Option<Self> {
        Some(Self(String::new()))
    }
}
