//! What a kernel can do, as far as booting needs it, and the [root modes](modes) that follow from that.
//!
//! The image builder reads the features from the kernel's configuration and modules, and stores them in the first stage.
//! A feature whose state is unknown counts as present.

pub mod modes;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::kernel_cmdline;
use crate::kernel_cmdline::root::Compression;

/// The file of the first stage with its kernel's [`Features`].
pub const FILE: &str = "/etc/bootfabric/kernel.json";

/// Options that the first stage needs in the kernel itself, without `CONFIG_`.
const BASIC: [&str; 14] = [
    "BLK_DEV_INITRD",
    "BINFMT_ELF",
    "DEVTMPFS",
    "PROC_FS",
    "SYSFS",
    "TMPFS",
    "UNIX98_PTYS",
    "FUTEX",
    "EPOLL",
    "EVENTFD",
    "FILE_LOCKING",
    "NET",
    "UNIX",
    "INET",
];

/// Options that may be modules, with the names of these.
const MODULES: [(&str, &str); 6] = [
    ("BLK_DEV_LOOP", "loop"),
    ("SQUASHFS", "squashfs"),
    ("OVERLAY_FS", "overlay"),
    ("ZRAM", "zram"),
    ("XFS_FS", "xfs"),
    ("EXT4_FS", "ext4"),
];

/// Options for the extended attributes of filesystems.
const ATTRIBUTES: [&str; 3] = ["SQUASHFS_XATTR", "TMPFS_XATTR", "EXT4_FS_SECURITY"];

/// All other options that matter.
const OTHERS: [&str; 7] = [
    "RD_ZSTD",
    "RD_GZIP",
    "SQUASHFS_ZSTD",
    "EFI_PARTITION",
    "EFI_STUB",
    "SECURITY_SELINUX",
    "SECURITY_SELINUX_BOOTPARAM",
];

/// Security modules of which a kernel starts only the first (`LSM_FLAG_EXCLUSIVE`).
const EXCLUSIVE: [&str; 3] = ["selinux", "apparmor", "smack"];

/// What a kernel can do.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Features {
    /// What `uname -r` prints.
    version: String,
    /// The options that it lacks, without `CONFIG_`.
    missing: BTreeSet<String>,
    /// The compressors that its zram lacks.
    missing_compressors: Vec<Compression>,
    /// The security modules of [`EXCLUSIVE`] that the kernel contains.
    security_modules: BTreeSet<String>,
    /// The order in which it tries security modules by default; `None` if that is not known.
    security_order: Option<String>,
}

impl Features {
    /// Reads the features from the text of the kernel's configuration. `has_module` says whether a module exists, as a
    /// file or built in: a distribution may put some into another package.
    pub fn new(version: &str, config: Option<&str>, has_module: impl Fn(&str) -> bool) -> Self {
        let options: BTreeMap<&str, &str> = config.unwrap_or_default().lines().filter_map(option).collect();
        // `CONFIG_MMU` marks a complete configuration, in which an omitted option is off. In a fragment it is unknown.
        let omitted = options.contains_key("MMU").then_some("n");
        let value = |name: &str| options.get(name).copied().or(omitted);
        let basic = BASIC.iter().filter(|name| value(name).is_some_and(|value| value != "y"));
        let others = ATTRIBUTES.iter().chain(&OTHERS).filter(|name| value(name) == Some("n"));
        let modules = MODULES.iter().filter(|(name, module)| match value(name) {
            Some("y") => false,
            Some("n") => true,
            _ => !has_module(module),
        });
        // Since Linux 6.12 zram has compressors of its own.
        let has_own = options.keys().any(|name| name.starts_with("ZRAM_BACKEND_"));
        let prefix = if has_own { "ZRAM_BACKEND" } else { "CRYPTO" };
        let compressors =
            [(Compression::Zstd, "ZSTD"), (Compression::Lz4, "LZ4"), (Compression::LzoRle, "LZO")];
        let lacked =
            compressors.into_iter().filter(|(_, name)| value(&format!("{prefix}_{name}")) == Some("n"));
        let contains = |name: &&str| value(&format!("SECURITY_{}", name.to_uppercase())) == Some("y");
        // Kernels before 5.1 name one module only.
        let order = options.get("LSM").or(options.get("DEFAULT_SECURITY"));
        Self {
            version: version.to_owned(),
            missing: basic
                .chain(others)
                .chain(modules.map(|(name, _)| name))
                .map(|name| (*name).to_owned())
                .collect(),
            missing_compressors: lacked.map(|(compression, _)| compression).collect(),
            security_modules: EXCLUSIVE.into_iter().filter(contains).map(str::to_owned).collect(),
            security_order: order.map(|order| order.trim_matches('"').to_owned()),
        }
    }

    /// Checks that the kernel can run the first stage.
    ///
    /// # Errors
    /// What the kernel lacks, with the remedy.
    pub fn check(&self) -> Result<(), String> {
        let mut needed = BASIC.to_vec();
        needed.extend(self.lacks("RD_ZSTD").then_some("RD_GZIP"));
        self.lacking(&needed).map_or(Ok(()), |lack| {
            Err(format!("{lack}, which the first stage needs built in: use a distribution's kernel"))
        })
    }

    /// Whether some filesystem of the kernel has no extended attributes.
    pub fn drops_attributes(&self) -> bool {
        self.lacking(&ATTRIBUTES).is_some()
    }

    /// Checks that the kernel starts SELinux with the kernel command line `line` (linux/security/security.c).
    ///
    /// # Errors
    /// Why SELinux does not start, with the remedy; `None` if `line` turns it off.
    fn starts_selinux(&self, line: &str) -> Result<(), Option<String>> {
        let last = |key| kernel_cmdline::values(line, key).last();
        let is_off = last("selinux").is_some_and(|value| value == "0");
        if is_off && !self.lacks("SECURITY_SELINUX_BOOTPARAM") {
            return Err(None);
        }
        if let Some(lack) = self.lacking(&["SECURITY_SELINUX"]) {
            return Err((!is_off).then(|| format!("{lack}: use another kernel")));
        }
        let named = last("lsm").or_else(|| last("security"));
        let Some(order) = named.as_ref().or(self.security_order.as_ref()) else { return Ok(()) };
        let has_apparmor = last("apparmor").is_none_or(|value| value != "0");
        let exists = |name: &&str| match self.security_order {
            _ if *name == "apparmor" && !has_apparmor => false,
            Some(_) => self.security_modules.contains(*name),
            None => EXCLUSIVE.contains(name),
        };
        match order.split(',').find(exists) {
            Some("selinux") => Ok(()),
            _ if named.is_some() || is_off => Err(None),
            _ => Err(Some(format!(
                "kernel {} does not start it by default: add `security=selinux` to the kernel arguments",
                self.version
            ))),
        }
    }

    fn lacks(&self, option: &str) -> bool {
        self.missing.contains(option)
    }

    /// Returns the words "kernel V lacks …" if it lacks some of `options`.
    fn lacking(&self, options: &[&str]) -> Option<String> {
        let name = |option: &&str| match MODULES.iter().find(|(own, _)| own == option) {
            Some((_, module)) => format!("the module {module} (CONFIG_{option})"),
            None => format!("CONFIG_{option}"),
        };
        let names: Vec<_> = options.iter().filter(|option| self.lacks(option)).map(name).collect();
        (!names.is_empty()).then(|| format!("kernel {} lacks {}", self.version, names.join(", ")))
    }
}

/// Parses a line of a kernel's configuration into name and value.
fn option(line: &str) -> Option<(&str, &str)> {
    match line.strip_prefix("# CONFIG_") {
        Some(unset) => Some((unset.strip_suffix(" is not set")?, "n")),
        None => line.strip_prefix("CONFIG_")?.split_once('='),
    }
}

#[cfg(test)]
mod tests;
