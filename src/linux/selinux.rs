//! The SELinux settings of a root, and the labels that its policy gives to files.
//!
//! Reads the files of the root as libselinux does, and needs neither that library nor SELinux in the running kernel.
//!
//! | module | owns |
//! |---|---|
//! | this one | `/etc/selinux/config` (`selinux_config(5)`), and the attribute that holds a label |
//! | [`contexts`] | the label of a path |
//! | [`sweep`] | labelling the files of a mounted root that have no label |

pub mod contexts;
pub mod sweep;

use std::io;

pub use contexts::{Class, FileContexts};

/// The file with the settings.
pub const CONFIG: &str = "/etc/selinux/config";

/// The extended attribute that holds a file's label.
pub const ATTRIBUTE: &str = "security.selinux";

/// The name of the policy if the settings have none.
const DEFAULT_POLICY: &str = "targeted";

/// What happens to an access that the policy does not allow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// The access is logged.
    Permissive,
    /// The access is logged and denied.
    Enforcing,
}

/// The settings of a root whose init loads a policy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    /// The mode, unless the kernel command line sets it.
    pub mode: Mode,
    /// The directory of the policy, such as `/etc/selinux/targeted`.
    pub directory: String,
    /// Whether the policy has this program's module, which allows an overlay and a root that is mounted early.
    pub has_module: bool,
}

impl Config {
    /// Parses the text of [`CONFIG`]. Returns `None` if it disables SELinux.
    pub fn parse(text: &str) -> Option<Self> {
        // The first valid mode counts, and the last policy.
        let modes = [
            ("enforcing", Some(Mode::Enforcing)),
            ("permissive", Some(Mode::Permissive)),
            ("disabled", None),
        ];
        let mode = text.lines().filter_map(|line| line.strip_prefix("SELINUX=")).find_map(|value| {
            modes.iter().find(|(word, _)| after(value.trim_start(), word).is_some()).map(|(_, mode)| *mode)
        });
        let policy = text.lines().rev().find_map(|line| after(line.trim_start(), "SELINUXTYPE="));
        Some(Self {
            mode: mode.unwrap_or(Some(Mode::Permissive))?,
            directory: format!("/etc/selinux/{}", policy.map_or(DEFAULT_POLICY, str::trim)),
            has_module: false,
        })
    }

    /// Returns these settings with `has_module` filled in. `exists` checks an absolute path in the root.
    #[must_use]
    pub fn with_module(self, exists: impl Fn(&str) -> bool) -> Self {
        // bootc images keep the store of modules in `/etc`.
        let stores = [self.directory.replacen("/etc/", "/var/lib/", 1), self.directory.clone()];
        let has_module =
            stores.iter().any(|store| exists(&format!("{store}/active/modules/400/bootfabric/cil")));
        Self { has_module, ..self }
    }

    /// Returns the path of the policy's main list of labels.
    pub fn file_contexts(&self) -> String {
        format!("{}/contexts/files/file_contexts", self.directory)
    }

    /// Returns the path of the compiled policy, without the number of its format.
    pub fn binary_prefix(&self) -> String {
        format!("{}/policy/policy.", self.directory)
    }
}

/// Returns what follows `prefix` in `text`, ignoring case.
fn after<'a>(text: &'a str, prefix: &str) -> Option<&'a str> {
    let (start, rest) = text.split_at_checked(prefix.len())?;
    start.eq_ignore_ascii_case(prefix).then_some(rest)
}

/// Whether SELinux is a security module of the running kernel. It need not have a policy yet.
pub fn is_in_kernel() -> bool {
    std::fs::read_to_string("/proc/filesystems").is_ok_and(|known| known.contains("\tselinuxfs\n"))
}

/// Returns the value of [`ATTRIBUTE`] for `label`.
pub fn value(label: &str) -> Vec<u8> {
    [label.as_bytes(), b"\0"].concat()
}

/// Adds `label` to the error of setting it. A filesystem without labels, such as NFS, is no error.
pub(crate) fn explain(done: io::Result<()>, label: &str) -> io::Result<()> {
    match done {
        Err(error) if error.kind() != io::ErrorKind::Unsupported => {
            Err(io::Error::new(error.kind(), format!("cannot set the SELinux label {label}: {error}")))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_are_read_as_libselinux_reads_them() {
        let read = |text: &str| Config::parse(text).map(|config| (config.mode, config.directory));
        let of = |mode, policy: &str| Some((mode, format!("/etc/selinux/{policy}")));
        assert_eq!(
            read("# SELINUX=disabled\nSELINUX=enforcing\nSELINUXTYPE=mls\n"),
            of(Mode::Enforcing, "mls")
        );
        assert_eq!(read("SELINUX=Enforcing\r\n SELINUXTYPE=default \r\n"), of(Mode::Enforcing, "default"));
        assert_eq!(read("SELINUX=maybe\nSELINUX=disabled\nSELINUX=enforcing"), None);
        assert_eq!(read("SELINUX=\"enforcing\"\nSELINUXTYPE=a\nSELINUXTYPE=b"), of(Mode::Permissive, "b"));
        assert_eq!(read(""), of(Mode::Permissive, "targeted"));
    }
}
