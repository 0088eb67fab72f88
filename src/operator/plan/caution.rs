//! Compares what firmware with Secure Boot would refuse before and after a change.

use derive_more::Display;
use fabric::id::{Hash, ObjectId};
use fabric::trust::{Release, SignedRelease};
use model::secure_boot::certificate;

use crate::choice::Cohort;
use crate::cold_start::shims::Risk;
use crate::cold_start::{ColdStart, Contents, Flaw};
use crate::publish::Publication;
use crate::rollouts::Choices;
use crate::view::View;

/// A warning that is true only for machines with certain keys in their firmware. It refuses nothing.
#[derive(Debug, Clone, PartialEq, Eq, Display)]
pub enum Caution {
    /// For firmware with the fabric's own keys.
    OwnKeys(Flaw),
    /// For those of these machines whose firmware has the factory's keys.
    #[display("with the factory's Secure Boot keys, {} {_1} (docs/07-security/06-factory-keys.md).", _0.names())]
    FactoryKeys(Cohort, Risk),
}

/// Returns the cautions that are new `after` the `publication`.
pub(super) fn compare(view: &View<'_>, after: &Choices<'_>, publication: &Publication) -> Vec<Caution> {
    let release = |id| view.release(id).or_else(|| new_release(view, publication, id));
    let chain = |release: &Release| view.lookups.shim(release, publication.blobs.as_deref());
    let old = view.choices().ok().map(ColdStart::of);
    let new = ColdStart::of(after);
    let mut cautions = Vec::new();
    // The command that switches Secure Boot on lists all flaws itself.
    if certificate(&view.fabric.heads).is_some() {
        let known = old.as_ref().map_or_default(|old| old.secure_boot_flaws(&release));
        let flaws = new.secure_boot_flaws(&release).into_iter().filter(|flaw| !known.contains(flaw));
        cautions.extend(flaws.map(Caution::OwnKeys));
    }
    let risks = new.shim_risks(old.as_ref(), view.moment.seconds, &release, &chain);
    cautions.extend(risks.into_iter().map(|(machines, risk)| Caution::FactoryKeys(machines, risk)));
    cautions
}

/// Returns a release that `publication` adds.
fn new_release(view: &View<'_>, publication: &Publication, id: ObjectId) -> Option<Release> {
    let signed = publication.objects.iter().find(|object| Hash::of(object) == id.0)?;
    SignedRelease::decode(signed).ok()?.verify(&view.fabric.trust_root).ok()
}
