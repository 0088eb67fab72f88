//! Converts the store of a fabric from format 1, which release 0.1.0 wrote.
//!
//! That release signed no heads: unsigned names in the store listed the images and settings. The conversion signs
//! heads for them with the operator's key. Releases and blobs stay as they are.

mod members;

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::path::Path;

use anyhow::{Context, ensure};
use fabric::store::{Store, StoreOptions};
use fabric::trust::{Head, Release, Settings, SignedRelease, SignedSettings};
use model::settings::RELEASE_HEAD;

use crate::home::Home;
use crate::publish::{Fabric, Signer, publish};

/// The former head of the settings.
const OLD_SETTINGS: &str = "settings";
/// Former heads of images: the newest version of each, and earlier ones.
const OLD_IMAGES: [&str; 2] = ["release.", "earlier."];
/// Other former heads, or their prefixes.
const OLD_REST: [&str; 4] = [OLD_SETTINGS, "members", "removed.", "earlier."];

/// Converts the store at `path`, and returns the name of its fabric; `None` if it does not have format 1.
///
/// # Errors
/// If that needs the operator's key, and it is not in `home`; or if a node has the store open.
pub fn convert(home: &Home, path: &Path) -> anyhow::Result<Option<String>> {
    if !Store::exists(path) {
        return Ok(None);
    }
    let reader = Store::open_reader(path, StoreOptions::default())?;
    if !reader.signed_heads()?.is_empty() || reader.head(OLD_SETTINGS)?.is_none() {
        return Ok(None);
    }
    let operator = home.operator().with_context(|| {
        format!(
            "bootfabric 0.1.0 created the fabric in {}: run `bootfabric image ls` once where the operator's key is",
            path.display()
        )
    })?;
    let store =
        Store::open(path, StoreOptions::default()).context("stop the node of bootfabric 0.1.0 first")?;
    let fabric = Fabric::of(store, operator.trust_root())?;
    let mut signer = Signer::new(&fabric, &operator);
    let settings = sign(&mut signer)?;
    members::sign(&mut signer)?;
    // A migration signs what the store had and decides nothing, so it needs no approval.
    publish(&fabric.store, fabric.trust_root, &signer.publication)?;
    for (name, _) in fabric.store.heads()? {
        if OLD_REST.iter().any(|old| name.starts_with(old)) {
            fabric.store.remove_head(&name)?;
        }
    }
    Ok(Some(settings.name))
}

/// Signs heads for the settings and all images.
fn sign(signer: &mut Signer<'_>) -> anyhow::Result<Settings> {
    let fabric = signer.fabric;
    let id = fabric.store.head(OLD_SETTINGS)?.context("there are no settings")?;
    let signed = fabric.store.object(&id).context("the store has lost the fabric's settings")?;
    let settings = SignedSettings::decode(&signed)?.verify(&fabric.trust_root)?;
    let booted = fabric.store.head(RELEASE_HEAD)?;

    let mut releases = BTreeMap::new();
    for (head, id) in fabric.store.heads()? {
        if (head == RELEASE_HEAD || OLD_IMAGES.iter().any(|prefix| head.starts_with(prefix)))
            && let Some(release) = fabric.release(id)?
        {
            releases.insert((Some(id) == booted, release.generation, id), release);
        }
    }
    // First the release that machines boot, then the others from newest to oldest.
    let mut versions = BTreeSet::new();
    let mut images = HashSet::new();
    let mut image = None;
    for ((is_booted, generation, mut id), release) in releases.into_iter().rev() {
        let mut release = Release { version: release.version.replace(['/', '@'], "-"), ..release };
        if !versions.insert((release.name.clone(), release.version.clone())) {
            release.version = format!("{}-{generation}", release.version);
            ensure!(
                versions.insert((release.name.clone(), release.version.clone())),
                "two versions are the same"
            );
        }
        if fabric.release(id)?.as_ref() != Some(&release) {
            id = signer.object(SignedRelease::sign(signer.operator, &release)?.bytes());
        }
        signer.head(Head::version(&release.name, &release.version, release.arch), Some(id.0))?;
        if images.insert(release.name.clone()) {
            signer.head(Head::image(&release.name, release.arch), Some(id.0))?;
        }
        if is_booted {
            image = Some(release.name);
        }
    }
    let settings = Settings { generation: settings.generation + 1, image, ..settings };
    signer.settings(&settings)?;
    Ok(settings)
}

#[cfg(test)]
mod tests {
    use fabric::trust::{Arch, RootFormat, RootMode, SignedHead};

    use super::*;
    use crate::versions;

    /// Makes a fabric as release 0.1.0 did, with images `a` (three versions) and `b`.
    fn old_fabric(home: &Home) {
        let operator = home.keys().init("operator").unwrap();
        let store = Store::open(&home.store_path(), StoreOptions::default()).unwrap();
        let settings = Settings { generation: 4, ..Settings::default_for_bare_switch("old") };
        let id = store.put_object(SignedSettings::sign(&operator, &settings).unwrap().bytes()).unwrap();
        store.set_head("settings", &id).unwrap();
        let add = |text: &str| store.add_bytes(text.as_bytes()).unwrap();
        for (head, name, version, generation) in [
            ("earlier.1.a", "a", "1", 1),
            ("earlier.2.a", "a", "1", 2),
            ("release.a", "a", "2/x", 3),
            ("release.b", "b", "1", 1),
        ] {
            let release = Release {
                name: name.into(),
                version: version.into(),
                generation,
                arch: Arch::X86_64,
                kernel: add("kernel"),
                kernel_version: "6.1".into(),
                first_stage: add("first stage"),
                root: add(head),
                root_format: RootFormat::Squashfs,
                loaders: vec![],
                cmdline: String::new(),
                root_mode: RootMode::Overlay,
                memory_needed_mib: 1,
            };
            let id = store.put_object(SignedRelease::sign(&operator, &release).unwrap().bytes()).unwrap();
            store.set_head(head, &id).unwrap();
            store.set_head("release", &id).unwrap();
        }
        store.set_head("removed.c", &id).unwrap();
    }

    #[test]
    fn a_fabric_of_release_0_1_0_keeps_its_images_and_settings() {
        let dir = tempfile::tempdir().unwrap();
        let home = Home::at(Some(dir.path())).unwrap();
        old_fabric(&home);
        let key = home.keys().path().join("operator.key");
        let aside = dir.path().join("aside");
        std::fs::rename(&key, &aside).unwrap();
        let without_key = convert(&home, &home.store_path()).unwrap_err().to_string();
        assert!(without_key.contains("operator's key"), "{without_key}");
        std::fs::rename(&aside, &key).unwrap();
        convert(&home, &home.store_path()).unwrap();

        let fabric = Fabric::of(home.store().unwrap(), home.trust_root().unwrap()).unwrap();
        let settings = fabric.settings().unwrap();
        assert_eq!((settings.name.as_str(), settings.image.as_deref()), ("old", Some("b")));
        let versions = versions::list(&fabric).unwrap();
        assert!(versions.iter().all(|version| version.complete));
        let labels: Vec<_> = versions.iter().map(|version| (version.label(), version.released)).collect();
        let expected = [("a@2-x", true), ("a@1", false), ("a@1-1", false), ("b@1", true)];
        assert_eq!(labels, expected.map(|(label, released)| (label.to_owned(), released)));
        assert!(versions[3].booted_by.others);
        assert_eq!(fabric.store.gc().unwrap().freed_blobs().count(), 0);
        assert_eq!(versions::list(&fabric).unwrap(), versions);

        let heads = fabric.store.signed_heads().unwrap();
        assert!(heads.iter().all(|head| SignedHead::decode(head).is_ok()));
        drop(fabric);
        convert(&home, &home.store_path()).unwrap();
        assert_eq!(home.store().unwrap().signed_heads().unwrap(), heads, "only once");
    }
}
