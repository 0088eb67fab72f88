//! The plans that switch Secure Boot on and off, and that revoke a signed version.

use anyhow::ensure;
use derive_more::Display;
use fabric::heads::Heads;
use fabric::id::Hash;
use fabric::trust::Arch;
use model::secure_boot::{CERTIFICATE_HEAD, SignedImage, certificate};

use crate::plan::{Decided, Outcome, Plan, Planner, Question};
use crate::versions;

/// A note about Secure Boot.
#[derive(Debug, Clone, Display)]
#[expect(missing_docs, reason = "the text of each note describes it")]
pub enum Note {
    #[display("Machines whose firmware has Secure Boot switched on will not boot from this fabric.")]
    FirmwareRefusesAll,
    #[display("This removes {_0}. A revocation cannot be undone.")]
    RemovesVersion(String),
    #[display(
        "Machines whose node key comes from a TPM get a new one at their next boot, and must be admitted again."
    )]
    NodeKeysChange,
}

/// Checks that Secure Boot can be switched on, before any keys are made for it.
///
/// # Errors
/// If it is on, or the fabric has an architecture without it.
pub fn check_enable(heads: &Heads) -> anyhow::Result<()> {
    ensure!(certificate(heads).is_none(), "Secure Boot is on already: see `bootfabric secure-boot status`");
    ensure!(
        !model::arch::has_image(heads, Arch::Aarch64),
        "Secure Boot is not supported on aarch64, and this fabric has images for it: remove them with \
         `bootfabric image rm NAME/arm64`, and give those machines another fabric"
    );
    Ok(())
}

/// Checks that Secure Boot is on.
///
/// # Errors
/// If it is off.
pub fn require(heads: &Heads) -> anyhow::Result<()> {
    ensure!(
        certificate(heads).is_some(),
        "Secure Boot is off in this fabric: `bootfabric secure-boot init` switches it on"
    );
    Ok(())
}

/// Plans `secure-boot init`.
pub(super) fn enable(planner: &Planner<'_>, certificate: Hash) -> Decided {
    check_enable(&planner.view.fabric.heads)?;
    let mut signer = planner.signer()?;
    signer.head(CERTIFICATE_HEAD.into(), Some(certificate))?;
    Ok((Plan::on_purpose(planner.view, signer.publication), Outcome::Plain))
}

/// Plans `secure-boot off`.
pub(super) fn disable(planner: &mut Planner<'_>) -> Decided {
    require(&planner.view.fabric.heads)?;
    let mut signer = planner.signer()?;
    signer.head(CERTIFICATE_HEAD.into(), None)?;
    planner.note(Note::FirmwareRefusesAll);
    Ok((Plan::on_purpose(planner.view, signer.publication).asking([Question::StopSigning]), Outcome::Plain))
}

/// Plans `secure-boot revoke`, with the firmware's update for each signed image of the version `label`.
pub(super) fn revoke(planner: &mut Planner<'_>, label: &str, updates: &[(SignedImage, Vec<u8>)]) -> Decided {
    let view = planner.view;
    let mut signer = planner.signer()?;
    let all = versions::list_with(view.fabric, view.choices().ok())?;
    if let Some(version) = all.iter().find(|version| version.label() == label) {
        ensure!(
            !version.is_booted(),
            "machines may boot {label}, and could not start again: release another version with `image release --all`, \
             finish the rollout, or change each `image` of the configuration that names it"
        );
        versions::remove_with(&mut signer, view.choices.as_ref(), label, false)?;
    }
    for (image, update) in updates {
        let object = signer.object(update);
        signer.head(image.revocation_head(), Some(object.0))?;
    }
    planner.note(Note::RemovesVersion(label.to_owned()));
    if view.fabric.settings()?.private {
        planner.note(Note::NodeKeysChange);
    }
    let plan = Plan::on_purpose(view, signer.publication).asking([Question::RevokeSigned(label.to_owned())]);
    Ok((plan, Outcome::Plain))
}
