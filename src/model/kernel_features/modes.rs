//! Decides in which root modes an image can boot, and chooses one.
//!
//! A root mode says how a machine keeps its root in memory: as a squashfs under an overlay, or unpacked into zram or a tmpfs.

use fabric::trust::RootMode;
use linux::selinux::{Config, Mode};

use super::Features;
use crate::kernel_cmdline::{self, Parsed};

/// All root modes that run from memory, sorted by the memory that they need, least first.
const MODES: [RootMode; 3] = [RootMode::Overlay, RootMode::Zram, RootMode::Tmpfs];

/// What the operator has said about the root mode.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WantedMode {
    /// No preference: the best mode is chosen.
    Any,
    /// No preference, but the image already has this mode, which is kept if it can boot.
    Kept(RootMode),
    /// This mode or none.
    Named(RootMode),
}

/// Everything that decides whether a root mode works.
#[derive(Debug, Clone, Copy)]
pub struct Conditions<'a> {
    /// The kernel.
    pub kernel: &'a Features,
    /// The kernel arguments.
    pub line: &'a str,
    /// The root's SELinux settings; `None` if its init loads no policy.
    pub selinux: Option<&'a Config>,
    /// Whether files of the root have extended attributes.
    pub has_attributes: bool,
}

/// A root mode that works.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Choice {
    /// The mode.
    pub mode: RootMode,
    /// Sentences for the operator.
    pub notes: Vec<String>,
}

/// Returns the mode that SELinux has if the kernel starts it: `configured`, unless the kernel command line `line` sets it.
pub fn selinux_mode(configured: Mode, line: &str) -> Mode {
    let values: Vec<_> = kernel_cmdline::values(line, "enforcing").collect();
    // Some versions of libselinux take the first value, and others the last.
    let is_on =
        |value: Option<&String>| value.is_some_and(|value| value.parse().is_ok_and(|on: u32| on != 0));
    match () {
        () if values.is_empty() => configured,
        () if is_on(values.first()) || is_on(values.last()) => Mode::Enforcing,
        () => Mode::Permissive,
    }
}

/// Returns why the policy of `config` would deny the programs of a root in `mode` what they need.
/// `has_zram` says whether the writable layer of an overlay is on zram rather than on a tmpfs.
pub fn selinux_obstacle(config: &Config, mode: RootMode, has_zram: bool) -> Option<&'static str> {
    match mode {
        RootMode::Overlay if !has_zram => Some(
            "the overlay's writable layer is a tmpfs, which loses its SELinux labels when the policy is loaded",
        ),
        RootMode::Overlay if !config.has_module => Some(
            "the SELinux policy lacks the module `bootfabric` (docs/02-images/06-enterprise-linux.md), and denies programs \
             the files of an overlay",
        ),
        RootMode::Tmpfs => Some("a tmpfs loses its SELinux labels when the policy is loaded"),
        RootMode::Overlay | RootMode::Zram => None,
    }
}

/// Whether the policy of `config` may let a machine boot in `mode`, despite an obstacle. Red Hat's lets all programs
/// use the files that others have opened (the boolean `domain_fd_use`).
pub fn may_work(config: &Config, mode: RootMode) -> bool {
    mode == RootMode::Overlay && config.directory.ends_with("/targeted")
}

impl Conditions<'_> {
    /// Returns the mode that SELinux has on the booted machine; `None` if it is off.
    pub fn selinux_mode(&self) -> Option<Mode> {
        let configured = self.selinux.filter(|_| self.kernel.starts_selinux(self.line).is_ok())?;
        Some(selinux_mode(configured.mode, self.line))
    }

    /// Returns why a machine cannot boot in `mode`.
    pub fn obstacle(&self, mode: RootMode) -> Option<String> {
        let enforced = self.selinux.filter(|_| self.selinux_mode() == Some(Mode::Enforcing));
        let by_selinux = self.denials(mode).filter(|_| enforced.is_some_and(|own| !may_work(own, mode)));
        self.kernel_obstacle(mode).or_else(|| by_selinux.map(str::to_owned))
    }

    /// Returns the modes in which a machine can boot.
    pub fn working(&self) -> impl Iterator<Item = RootMode> {
        MODES.into_iter().filter(|mode| self.obstacle(*mode).is_none())
    }

    /// Returns why SELinux would deny or log much in `mode`.
    fn denials(&self, mode: RootMode) -> Option<&'static str> {
        let config = self.selinux.filter(|_| self.selinux_mode().is_some())?;
        selinux_obstacle(config, mode, self.has_compressed_layer())
    }

    /// Whether the writable layer of an overlay is on zram.
    fn has_compressed_layer(&self) -> bool {
        self.kernel.lacking(&["ZRAM", "XFS_FS"]).is_none()
    }

    fn kernel_obstacle(&self, mode: RootMode) -> Option<String> {
        let kernel = self.kernel;
        let (needed, for_attributes, uses_zram): (&[&str], _, _) = match mode {
            RootMode::Overlay => {
                let is_compressed = self.has_compressed_layer();
                // Otherwise the writable layer is a tmpfs, in whose attributes the overlay keeps its own records.
                let needed = &["BLK_DEV_LOOP", "SQUASHFS", "SQUASHFS_ZSTD", "OVERLAY_FS", "TMPFS_XATTR"];
                (if is_compressed { &needed[..4] } else { needed }, "SQUASHFS_XATTR", is_compressed)
            }
            RootMode::Zram => (&["ZRAM", "EXT4_FS"], "EXT4_FS_SECURITY", true),
            RootMode::Tmpfs => (&[], "TMPFS_XATTR", false),
        };
        let compression = Parsed::read(self.line).line.root.compression;
        let lacked = compression.filter(|named| uses_zram && kernel.missing_compressors.contains(named));
        kernel.lacking(needed).or_else(|| self.attribute_obstacle(for_attributes)).or_else(|| {
            Some(format!(
                "kernel {} lacks the compressor of `bootfabric.zram={}`",
                kernel.version,
                lacked?.name()
            ))
        })
    }

    fn attribute_obstacle(&self, option: &str) -> Option<String> {
        let lack = self.kernel.lacking(&[option]).filter(|_| self.has_attributes)?;
        Some(format!("{lack}, and files of the root have extended attributes"))
    }

    /// Checks that a machine can boot from a disk.
    ///
    /// # Errors
    /// Why the machine cannot, with the remedy.
    pub fn check_disk(&self) -> Result<(), String> {
        let lack = self.kernel.lacking(&["EXT4_FS", "EFI_PARTITION"]);
        match lack.or_else(|| self.attribute_obstacle("EXT4_FS_SECURITY")) {
            Some(why) => {
                Err(format!("the image cannot be installed on disks, because {why}: use another kernel"))
            }
            None => Ok(()),
        }
    }

    /// Chooses the root mode of an image.
    ///
    /// # Errors
    /// Why machines could not boot it, with the remedy.
    pub fn choose(&self, wanted: WantedMode) -> Result<Choice, String> {
        self.kernel.check()?;
        let first = match wanted {
            WantedMode::Any => RootMode::Overlay,
            WantedMode::Kept(mode) | WantedMode::Named(mode) => mode,
        };
        let line = Parsed::read(self.line).line;
        if line.disk.root.is_some() {
            return self.check_disk().map(|()| Choice { mode: first, notes: self.notes(None) });
        }
        // The kernel command line overrides the mode of the image.
        if let Some(mode) = line.root.mode {
            return match self.obstacle(mode) {
                Some(why) => Err(self.refusal(mode, &why, "bootfabric.root=")),
                None => Ok(Choice { mode: first, notes: self.notes(Some(mode)) }),
            };
        }
        let avoids_denials = wanted == WantedMode::Any;
        let flaw =
            |mode| self.obstacle(mode).or(self.denials(mode).filter(|_| avoids_denials).map(str::to_owned));
        let Some(why) = flaw(first) else {
            return Ok(Choice { mode: first, notes: self.notes(Some(first)) });
        };
        let other = MODES.into_iter().find(|mode| flaw(*mode).is_none()).or_else(|| self.working().next());
        let Some(mode) = other.filter(|_| wanted != WantedMode::Named(first)) else {
            return Err(self.refusal(first, &why, "--root-mode "));
        };
        let reason =
            (mode != first).then(|| format!("The root mode is {mode} and not {first}, because {why}."));
        Ok(Choice { mode, notes: reason.into_iter().chain(self.notes(Some(mode))).collect() })
    }

    /// Returns the error for `mode`. `option` is the way to name another one.
    fn refusal(&self, mode: RootMode, why: &str, option: &str) -> String {
        let permissive = match self.kernel_obstacle(mode) {
            None => ", or add `enforcing=0` to `--cmdline`",
            Some(_) => ", or use another kernel",
        };
        let is_safe = |mode: &RootMode| self.denials(*mode).is_none();
        if let Some(other) = self.working().find(is_safe).or_else(|| self.working().next()) {
            return format!(
                "the root mode {mode} cannot boot, because {why}: use `{option}{other}`{permissive}"
            );
        }
        let reasons = MODES.map(|mode| format!("{mode}: {}", self.obstacle(mode).unwrap_or_default()));
        format!(
            "no root mode can boot ({}): use a distribution's kernel with all its modules",
            reasons.join("; ")
        )
    }

    /// Returns what the operator should know about booting in `mode`, or from a disk.
    fn notes(&self, mode: Option<RootMode>) -> Vec<String> {
        let mut notes = Vec::new();
        if let Some(lack) = self.kernel.lacking(&["EFI_STUB"]) {
            notes.push(format!("Machines with UEFI cannot boot the image, because {lack}."));
        }
        if let (Some(Mode::Enforcing), Err(Some(why))) =
            (self.selinux.map(|own| selinux_mode(own.mode, self.line)), self.kernel.starts_selinux(self.line))
        {
            notes.push(format!("SELinux is set to enforcing, and stays off because {why}."));
        }
        if let Some(why) = mode.and_then(|mode| self.denials(mode)) {
            notes.push(format!("Expect many denials, because {why}."));
        }
        notes
    }
}
