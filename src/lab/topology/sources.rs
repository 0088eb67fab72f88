//! Checks the files that a topology names, before any image is built.

use std::path::Path;

use anyhow::{Context, ensure};
use fabric::heads::Heads;
use fabric::trust::Settings;

use super::Topology;
use super::check::known;
use crate::configuration::Configuration;
use crate::configuration::review::{Checks, has_image};
use crate::image::oci::ImageSource;
use crate::image::recipe::Recipe;
use crate::release_for::split;

impl Topology {
    /// Checks that the sources of the images exist, and that recipes are valid. Paths are relative to `folder`.
    ///
    /// # Errors
    /// The first source with a mistake.
    pub(crate) fn check_sources(&self, folder: &Path) -> anyhow::Result<()> {
        for (name, image) in &self.image {
            let check = || {
                let ImageSource::Root(path) = image.source.parse()? else { return Ok(()) };
                let path = folder.join(path);
                ensure!(path.exists(), "there is no {}", path.display());
                if path.extension().is_some_and(|ending| ending == "toml") {
                    Recipe::open(&path)?;
                }
                Ok(())
            };
            check().with_context(|| format!("image.{name}.source"))?;
        }
        Ok(())
    }

    /// Checks the configuration for a fabric with these `settings`, and with the images in `heads` or in this file.
    ///
    /// # Errors
    /// What `config set` would refuse.
    pub(crate) fn check_configuration(&self, settings: &Settings, heads: &Heads) -> anyhow::Result<()> {
        let image = &|image: &str| match split(image) {
            // The store of an earlier version gets its heads when the lab converts its copy.
            _ if self.fabric.is_some() && heads.below("version/").next().is_none() => Ok(()),
            _ if self.fabric.is_some() => has_image(heads, image),
            (name, _) if self.image.contains_key(name) => Ok(()),
            (name, _) => Err(format!("the lab has no [image.{name}]{}", known(self.image.keys()))),
        };
        let checks = Checks { settings, image, allows_private_keys: false, is_thorough: false };
        Configuration::review(&self.configuration()?, &checks).map(drop)
    }
}
