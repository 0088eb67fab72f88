//! Finds the versions that machines would boot, and that the network or some firmware cannot start.

use std::collections::BTreeSet;

use derive_more::Display;
use fabric::id::ObjectId;
use fabric::trust::Release;
use model::foreign;
use model::secure_boot::{certificate, signed_image_of};

use crate::cold_start::ColdStart;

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
