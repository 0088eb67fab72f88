//! Finds the versions that machines would boot, and that the network or some firmware cannot start.

use std::collections::BTreeSet;

use derive_more::Display;
use fabric::id::ObjectId;
use fabric::trust::Release;
use model::secure_boot::{certificate, signed_image_of};
use model::{arch, foreign};

use crate::cold_start::ColdStart;
use crate::ipv6::capable;

/// What a version means for firmware that has the fabric's own Secure Boot keys.
///
/// Nobody knows which machines have them, so this is a warning and no [obstacle](crate::cold_start::Obstacle).
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Display)]
#[expect(missing_docs, reason = "the text of each flaw describes it")]
pub enum Flaw {
    #[display("Machines boot the foreign image {_0}, which needs Secure Boot off in their firmware.")]
    Foreign(String),
    #[display("Machines boot {_0}, and each one in setup mode enrols the keys.")]
    Enrols(String),
    #[display(
        "Machines boot {_0}, which {_1}. Firmware with the fabric's keys refuses it. Give them a signed version; \
         `bootfabric secure-boot sign {_0}` makes one."
    )]
    Refused(String, Signature),
}

/// Why firmware refuses the signature of a version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Display)]
pub enum Signature {
    #[display("is not signed")]
    Missing,
    #[display("is signed with replaced keys")]
    Replaced,
    #[display("is signed with replaced keys, and enrols these")]
    EnrolsReplaced,
}

impl ColdStart<'_> {
    /// Returns the versions that machines would boot without IPv4, and whose first stage has no IPv6.
    ///
    /// They count even if the fabric has no machine yet. Foreign images have no first stage.
    #[must_use]
    pub fn versions_without_ipv6(&self) -> BTreeSet<String> {
        let mut lacking = BTreeSet::new();
        if self.configuration.has_ipv4() {
            return lacking;
        }
        let capable: BTreeSet<ObjectId> = capable(self.heads).collect();
        let unlisted = self.configuration.allows_strangers().then_some(None);
        for machine in self.configuration.names().map(Some).chain(unlisted) {
            for boot in arch::ALL.into_iter().flat_map(|arch| self.chooser.possible_boots(machine, arch)) {
                if self.chooser.is_built(&boot) && boot.release.is_some_and(|id| !capable.contains(&id)) {
                    lacking.insert(boot.image);
                }
            }
        }
        lacking
    }

    /// Returns the flaws of the versions that machines boot. `read` returns a release, if this computer has it.
    #[must_use]
    pub fn secure_boot_flaws(&self, read: &dyn Fn(ObjectId) -> Option<Release>) -> BTreeSet<Flaw> {
        if certificate(self.heads).is_none() {
            return BTreeSet::new();
        }
        self.booted().into_iter().filter_map(|need| self.flaw(need.label, &read(need.release)?)).collect()
    }

    fn flaw(&self, label: String, release: &Release) -> Option<Flaw> {
        if foreign::is_release(release) {
            return Some(Flaw::Foreign(label));
        }
        match signed_image_of(self.heads, release).map(|image| (image.replaced_keys, image.enrols)) {
            None => Some(Flaw::Refused(label, Signature::Missing)),
            Some((true, true)) => Some(Flaw::Refused(label, Signature::EnrolsReplaced)),
            Some((true, false)) => Some(Flaw::Refused(label, Signature::Replaced)),
            Some((false, true)) => Some(Flaw::Enrols(label)),
            Some((false, false)) => None,
        }
    }
}
