//! The identity of a machine: where its key comes from, whether it lasts, and why it has changed.
//!
//! | module | owns |
//! |---|---|
//! | this one | the fabric's policy, and what a machine says about its key |
//! | [`admission`] | the report of a machine that waits to be admitted |
//! | [`claim`] | the messages with which a listed machine gets its key |
//! | [`policy`] | who admits machines |
//! | [`voucher`] | the messages with which a machine gets a voucher |
//!
//! "The list" means the machines that the configuration lists with a UUID. With `admit = "listed"`, members give them their keys.
//!
//! Holds rules only. `machine::identity` talks to the TPM and the firmware.

pub mod admission;
pub mod claim;
pub mod policy;
pub mod voucher;

use std::fmt;

use fabric::heads::Heads;
use fabric::id::Hash;
use serde::{Deserialize, Serialize};

use crate::text::Printable;

/// Prefix of the routes for machines that are no members yet.
pub const ROUTE: &str = "member/";
/// The route below [`ROUTE`] at which a waiting machine serves its [`Identity`].
pub const IDENTITY_ROUTE: &str = "identity";
/// The stage of a machine that waits to be admitted, and the phase under which it reports that.
pub const WAITING: &str = "waiting";

/// The suffix of the name of each member that is admitted by the list.
pub const LISTED: &str = ".listed";
/// Longest problem (bytes): an [`Identity`] must fit into a record.
const MAX_PROBLEM: usize = 190;
/// Longest MAC address or fingerprint (bytes).
const MAX_WORD: usize = 17;

/// When machines keep their key across reboots.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum KeepIdentity {
    /// While Secure Boot is on
    #[default]
    Auto,
    /// Also without Secure Boot: for a switch that you trust
    Always,
    /// Use neither the TPM nor UEFI variables
    Never,
}

impl KeepIdentity {
    /// The name of the head with the fabric's choice. Its target is the hash of the word.
    pub const HEAD: &'static str = "policy/keep-identity";
    const ALL: [Self; 3] = [Self::Auto, Self::Always, Self::Never];

    /// Returns the word that operators write.
    pub fn word(self) -> &'static str {
        match self {
            Self::Auto => "auto",
            Self::Always => "always",
            Self::Never => "never",
        }
    }

    /// Parses the word that operators write.
    pub(crate) fn from_word(word: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|keep| keep.word() == word)
    }

    /// Returns the fabric's choice.
    pub fn of(heads: &Heads) -> Self {
        let target = heads.get(Self::HEAD).and_then(|known| known.head.target);
        Self::ALL.into_iter().find(|keep| Some(keep.target()) == target).unwrap_or_default()
    }

    /// Returns the target of [`Self::HEAD`] for this choice.
    pub fn target(self) -> Hash {
        Hash::of(self.word().as_bytes())
    }

    /// Returns the kernel argument for this choice; empty for the default.
    pub fn argument(self) -> String {
        if self == Self::Auto { String::new() } else { format!("bootfabric.keep-identity={}", self.word()) }
    }

    /// Prepends the kernel argument for this choice to the configuration's `arguments`, which take precedence.
    pub fn before(self, arguments: &str) -> String {
        format!("{} {arguments}", self.argument()).trim().to_owned()
    }

    /// Whether a machine takes its key from the TPM or the firmware.
    pub fn applies(self, secure_boot: bool) -> bool {
        self == Self::Always || self == Self::Auto && secure_boot
    }
}

/// Where a node's key comes from. The names and their order are an interface.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum KeySource {
    /// The key is random, and lost at the next boot through the firmware.
    #[default]
    Memory,
    /// The store on a disk.
    Disk,
    /// The TPM derives the key.
    Tpm,
    /// A UEFI variable.
    Variable,
    /// A member hands the key over, because the configuration lists the machine.
    List,
    /// The node runs on an operator's computer.
    Operator,
}

impl KeySource {
    /// Whether the key is the same at each boot, although the machine has no disk for it.
    pub fn is_derived(self) -> bool {
        matches!(self, Self::Tpm | Self::Variable | Self::List)
    }
}

impl fmt::Display for KeySource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Memory => "key in memory",
            Self::Disk => "key on a disk",
            Self::Tpm => "key from the TPM",
            Self::Variable => "key from a UEFI variable",
            Self::List => "key from the list",
            Self::Operator => "key of an operator's node",
        })
    }
}

/// What a machine says about its key. Nothing in it is secret or proven. Add fields at the end only.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Identity {
    /// Where the key comes from.
    pub source: KeySource,
    /// The MAC address of the boot link.
    pub mac: String,
    /// Whether Secure Boot is on.
    pub secure_boot: bool,
    /// Whether [`KeepIdentity`] allows a key from the TPM or the firmware.
    pub keeps: bool,
    /// A fingerprint of the mainboard's UUID; empty if it has none.
    pub board: String,
    /// A fingerprint of PCR 7, if the key comes from the TPM.
    pub boot_state: String,
    /// Why the TPM or the variable cannot be used, with the remedy; empty if there is no problem.
    pub problem: String,
    /// Why the list does not admit the waiting machine; empty if it does, or if there is no list.
    pub refusal: String,
}

impl Identity {
    /// Makes the texts that another machine has sent safe to print, and short enough for a record.
    #[must_use]
    pub fn sanitized(self) -> Self {
        Self {
            mac: Printable::line(&self.mac).within(MAX_WORD),
            board: Printable::line(&self.board).within(MAX_WORD),
            boot_state: Printable::line(&self.boot_state).within(MAX_WORD),
            problem: Printable::line(&self.problem).within(MAX_PROBLEM),
            refusal: Printable::line(&self.refusal).within(MAX_PROBLEM),
            ..self
        }
    }

    /// Explains why this machine has another key than it had `before`, as far as that can be known.
    pub fn why_changed(&self, before: Option<&Self>) -> String {
        if let Some(reason) = [&self.problem, &self.refusal].into_iter().find(|text| !text.is_empty()) {
            return reason.clone();
        }
        before.and_then(|before| self.difference(before)).unwrap_or_else(|| {
            match self.source {
                KeySource::Memory if self.keeps => {
                    "it has neither a TPM nor UEFI, and makes a new key at each boot"
                }
                KeySource::Memory if self.secure_boot => "keep-identity is `never`",
                KeySource::Memory => "it makes a new key at each boot: see `member keep-identity --help`",
                KeySource::Tpm if before.is_some() => "its TPM was cleared or replaced",
                KeySource::Tpm => {
                    "its TPM, mainboard or Secure Boot state changed, or its last key was in memory"
                }
                KeySource::Variable if before.is_some() => "its UEFI variables were reset",
                KeySource::Variable => {
                    "its UEFI variables or mainboard changed, or its last key was in memory"
                }
                KeySource::Disk => "its disk is new or was erased",
                KeySource::List => "its key from the list was withdrawn",
                KeySource::Operator => "its node has a new state directory",
            }
            .to_owned()
        })
    }

    /// Describes a change of the machine that gives it another key.
    fn difference(&self, before: &Self) -> Option<String> {
        if before.source == KeySource::Memory && self.source == KeySource::Memory {
            return None;
        }
        if !before.board.is_empty() && !self.board.is_empty() && before.board != self.board {
            return Some("it has another mainboard".to_owned());
        }
        let depends_on_it = self.source == KeySource::Tpm || self.keeps != before.keeps;
        if before.secure_boot != self.secure_boot && depends_on_it {
            return Some(format!("Secure Boot was switched {}", if self.secure_boot { "on" } else { "off" }));
        }
        if before.source != self.source {
            return Some(format!("it had a {}, and has a {}", before.source, self.source));
        }
        let reason = "its Secure Boot keys or revocations changed (PCR 7), as after a firmware update";
        (before.boot_state != self.boot_state).then(|| reason.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_lasts_by_default_only_while_secure_boot_is_on() {
        let lasts = |keep: KeepIdentity| [false, true].map(|secure_boot| keep.applies(secure_boot));
        assert_eq!(KeepIdentity::ALL.map(lasts), [[false, true], [true, true], [false, false]]);
        assert_eq!(KeepIdentity::of(&Heads::default()), KeepIdentity::Auto);
        for keep in KeepIdentity::ALL {
            assert_eq!(crate::kernel_cmdline::Parsed::read(&keep.argument()).line.keep_identity, keep);
        }
        assert!(crate::kernel_cmdline::check("bootfabric.keep-identity=yes").unwrap_err().contains("always"));
    }

    #[test]
    fn each_change_of_a_key_is_explained() {
        let before = Identity {
            source: KeySource::Tpm,
            secure_boot: true,
            keeps: true,
            board: "b1".into(),
            boot_state: "s1".into(),
            ..Identity::default()
        };
        type Change = fn(&mut Identity);
        let cases: [(&str, Change); 7] = [
            ("cleared", |_| ()),
            ("another mainboard", |identity| {
                identity.board = "b2".into();
                identity.boot_state = "s2".into();
            }),
            ("firmware update", |identity| identity.boot_state = "s2".into()),
            ("switched off", |identity| {
                identity.secure_boot = false;
                identity.boot_state = "s2".into();
            }),
            ("switched off", |identity| {
                identity.secure_boot = false;
                identity.keeps = false;
                identity.source = KeySource::Memory;
            }),
            ("had a key from the TPM, and has a key from a UEFI", |identity| {
                identity.source = KeySource::Variable;
            }),
            ("password", |identity| {
                identity.source = KeySource::Memory;
                identity.problem = "password".into();
            }),
        ];
        for (reason, change) in cases {
            let mut now = before.clone();
            change(&mut now);
            let why = now.why_changed(Some(&before));
            assert!(why.contains(reason), "{reason}: {why}");
        }
        assert!(!before.why_changed(None).contains("cleared"), "that is not known");
        let variable = Identity { source: KeySource::Variable, ..before };
        let switched = Identity { secure_boot: false, ..variable.clone() };
        assert!(switched.why_changed(Some(&variable)).contains("reset"), "a variable outlasts that switch");
        assert!(Identity::default().why_changed(Some(&Identity::default())).contains("each boot"));
    }

    #[test]
    fn the_words_of_a_machine_are_printable_and_fit_into_a_record() {
        let long = format!("\x1b[2J\n{}", "é".repeat(300));
        let identity = Identity {
            mac: long.clone(),
            board: long.clone(),
            boot_state: long.clone(),
            problem: long,
            ..Identity::default()
        }
        .sanitized();
        assert!(identity.problem.starts_with(" [2J é"));
        assert!(fabric::codec::encode("identity", &identity).unwrap().len() <= fabric::swarm::MAX_VALUE);
    }
}
