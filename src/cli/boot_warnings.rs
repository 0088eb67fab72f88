//! Warns if machines boot a version that Secure Boot refuses, or one that enrols keys in their firmware.

mod factory_keys;
mod moves;

use fabric::trust::Arch;
use image::versions::{self, Version};
use model::secure_boot::{SHIM_HEAD, certificate, signed_image_of};
use operator::choice::Chooser;
use operator::publish::Fabric;

use self::moves::Plan;

const UNCHECKED: &str =
    "shims are not checked, because this program cannot read the configuration or the versions.";

/// What machines boot before a change. It is read first, because the change may delete it from the store.
pub(super) struct Before<'a> {
    fabric: &'a Fabric,
    /// The warnings about the fabric's own keys; `None` without such keys.
    known: Option<Vec<String>>,
    /// `None` if no version has ever had a shim.
    plan: Option<Plan>,
}

impl<'a> Before<'a> {
    pub(super) fn read(fabric: &'a Fabric) -> Self {
        Self { fabric, known: certificate(&fabric.heads).map(|_| list(fabric)), plan: plan(fabric) }
    }

    /// Returns the warnings that the change to `changed` causes.
    pub(super) fn warnings(&self, changed: &Fabric) -> Vec<String> {
        let mut warnings = Vec::new();
        if let Some(known) = &self.known {
            warnings.extend(list(changed).into_iter().filter(|warning| !known.contains(warning)));
        }
        let Some(before) = &self.plan else { return warnings };
        let Some((choices, stored)) = changed.choices().ok().zip(versions::list(changed).ok()) else {
            warnings.push(UNCHECKED.to_owned());
            return warnings;
        };
        let mut after = Plan::of(&choices.chooser());
        after.add_orders(&self.fabric.heads, &changed.heads);
        for version in stored.iter().filter(|version| version.arch == Arch::X86_64.to_string()) {
            let head = version.head();
            if self.fabric.heads.object(&head) != changed.heads.object(&head) {
                after.add_version(version);
            }
        }
        warnings.extend(factory_keys::list(changed, &stored, before, &after));
        warnings
    }
}

fn plan(fabric: &Fabric) -> Option<Plan> {
    fabric.heads.get(SHIM_HEAD)?;
    // After a damaged configuration, every version counts as new.
    Some(fabric.choices().map(|choices| Plan::of(&choices.chooser())).unwrap_or_default())
}

/// Returns the warnings about shims for a change that is not signed yet.
pub(super) fn preview(fabric: &Fabric, after: &Chooser<'_>) -> Vec<String> {
    let Some(before) = plan(fabric) else { return Vec::new() };
    factory_keys::list(fabric, &versions::list(fabric).unwrap_or_default(), &before, &Plan::of(after))
}

/// Returns one warning for each booted version that the fabric's own keys refuse, or that enrols them.
pub(super) fn list(fabric: &Fabric) -> Vec<String> {
    if certificate(&fabric.heads).is_none() {
        return Vec::new();
    }
    let versions = versions::list(fabric).unwrap_or_default();
    versions.iter().filter(|it| it.is_booted()).filter_map(|it| warning(fabric, it)).collect()
}

fn warning(fabric: &Fabric, version: &Version) -> Option<String> {
    let label = version.label();
    if version.is_foreign() {
        return Some(format!(
            "Machines boot the foreign image {label}, which needs Secure Boot off in their firmware."
        ));
    }
    let flaw = match signed_image_of(&fabric.heads, version.release.as_ref()?) {
        None => "is not signed",
        Some(image) if image.replaced_keys && image.enrols => {
            "is signed with replaced keys, and enrols these"
        }
        Some(image) if image.replaced_keys => "is signed with replaced keys",
        Some(image) if image.enrols => {
            return Some(format!("Machines boot {label}, and each one in setup mode enrols the keys."));
        }
        Some(_) => return None,
    };
    Some(format!(
        "Machines boot {label}, which {flaw}. Firmware with the fabric's keys refuses it. Give them a signed \
         version; `bootfabric secure-boot sign {label}` makes one."
    ))
}
