//! The JSON of container images, as far as needed to find their layers (OCI image specification: "Image Index", "Image
//! Manifest", "Image Configuration"; Docker's image manifest version 2, schema 2, has the same fields).

use std::collections::BTreeMap;

use anyhow::anyhow;
use model::arch;
use serde::Deserialize;

use super::Platform;
use super::digest::Digest;

/// Annotation with the name of an image in a layout (OCI image specification, "Annotations").
const NAME: &str = "org.opencontainers.image.ref.name";

/// An index or a manifest.
#[derive(Debug, Deserialize)]
#[serde(untagged)]
pub(super) enum Document {
    Manifest(Manifest),
    Index(Index),
    Other {},
}

/// An image for one platform.
#[derive(Debug, Deserialize)]
pub(super) struct Manifest {
    pub(super) config: Descriptor,
    /// The layers, the lowest first.
    pub(super) layers: Vec<Descriptor>,
}

/// Images for several platforms or with several names.
#[derive(Debug, Deserialize)]
pub(super) struct Index {
    pub(super) manifests: Vec<Descriptor>,
}

/// Refers to content.
#[derive(Debug, Clone, Deserialize)]
pub(super) struct Descriptor {
    pub(super) digest: Digest,
    /// The size of the content in bytes.
    pub(super) size: u64,
    platform: Option<RawPlatform>,
    #[serde(default)]
    annotations: BTreeMap<String, String>,
}

/// A platform as a document has it.
#[derive(Debug, Clone, Deserialize)]
struct RawPlatform {
    architecture: String,
    os: String,
    #[serde(default)]
    variant: Option<String>,
}

/// The configuration of an image.
#[derive(Debug, Deserialize)]
pub(super) struct ImageConfig {
    #[serde(flatten)]
    platform: Option<RawPlatform>,
    #[serde(default)]
    rootfs: RootFs,
}

#[derive(Debug, Default, Deserialize)]
struct RootFs {
    #[serde(default)]
    diff_ids: Vec<Digest>,
}

impl RawPlatform {
    /// Returns the platform, if images can be built for it.
    fn known(&self) -> Option<Platform> {
        let arch = arch::ALL.into_iter().find(|arch| arch::debian(*arch) == self.architecture)?;
        let variant = self.variant.clone().filter(|variant| !variant.is_empty());
        (self.os == "linux").then_some(Platform { arch, variant })
    }

    fn text(&self) -> String {
        let variant = self.variant.iter().filter(|variant| !variant.is_empty());
        let variant: String = variant.map(|variant| format!("/{variant}")).collect();
        format!("{}/{}{variant}", self.os, self.architecture)
    }
}

/// The manifest that an index has for a platform.
pub(super) struct ChosenManifest {
    pub(super) manifest: Descriptor,
    /// The variant, as the index names it.
    pub(super) variant: Option<String>,
    /// A sentence about the choice.
    pub(super) note: Option<String>,
}

impl Descriptor {
    /// Returns the name of the image in a layout: its tag, or a whole reference.
    pub(super) fn name(&self) -> Option<&str> {
        self.annotations.get(NAME).map(String::as_str)
    }

    /// Whether it is an attestation or a signature of another entry, as `docker save` lists them.
    pub(super) fn is_referrer(&self) -> bool {
        self.annotations.contains_key("io.containerd.manifest.subject")
    }

    pub(super) fn is_called(&self, tag: &str) -> bool {
        self.name()
            .is_some_and(|name| name == tag || name.rsplit_once(':').is_some_and(|(_, end)| end == tag))
    }
}

impl Index {
    /// Chooses among the variants of the image `name`.
    pub(super) fn choose(self, name: &str, wanted: &Platform) -> anyhow::Result<ChosenManifest> {
        let mut offered = Vec::new();
        for (position, manifest) in self.manifests.iter().enumerate() {
            offered.extend(
                manifest.platform.as_ref().and_then(RawPlatform::known).map(|platform| (position, platform)),
            );
        }
        let best = wanted.choose(offered.iter().map(|(position, platform)| (*position, platform)));
        // The only entry may be an index, or have its platform in its configuration.
        let is_only = self.manifests.len() == 1 && (offered.is_empty() || wanted.variant.is_none());
        let position = best.or(is_only.then_some(0));
        let Some(manifest) = position.and_then(|position| self.manifests.get(position)) else {
            let platforms = self.manifests.iter().filter_map(|manifest| manifest.platform.as_ref());
            let there: Vec<_> =
                platforms.map(RawPlatform::text).filter(|text| text != "unknown/unknown").collect();
            let there = if there.is_empty() { "none".into() } else { there.join(", ") };
            return Err(other_platform(name, wanted, &there));
        };
        let platform = manifest.platform.as_ref().and_then(RawPlatform::known);
        let note = platform.as_ref().and_then(|chosen| chosen.note(offered.iter().map(|(_, other)| other)));
        Ok(ChosenManifest {
            manifest: manifest.clone(),
            variant: platform.and_then(|platform| platform.variant),
            note,
        })
    }
}

impl ImageConfig {
    /// Refuses an image for another platform. Returns a sentence if it needs newer processors.
    pub(super) fn check(&self, name: &str, wanted: &Platform) -> anyhow::Result<Option<String>> {
        let Some(written) = &self.platform else { return Ok(None) };
        // Often only the index names the variant.
        let fits = |platform: &Platform| {
            wanted.accepts(platform) || platform.arch == wanted.arch && platform.variant.is_none()
        };
        let platform =
            written.known().filter(fits).ok_or_else(|| other_platform(name, wanted, &written.text()))?;
        Ok(platform.note(std::iter::empty()))
    }

    /// Returns the digests of the uncompressed layers, the lowest first.
    pub(super) fn layers(self) -> Vec<Digest> {
        self.rootfs.diff_ids
    }
}

fn other_platform(image: &str, wanted: &Platform, there: &str) -> anyhow::Error {
    anyhow!("`{image}` has no variant for linux/{wanted} (see --arch); it has {there}")
}
