//! Checks the configuration of a topology, before any image is built.

use config::configuration::Configuration;
use config::review::{Checks, has_image};
use fabric::heads::Heads;
use fabric::trust::Settings;
use model::names::split;

use super::Topology;
use super::check::known;

impl Topology {
    /// Checks the configuration for a fabric with these `settings`, and with the images in `heads` or in this file.
    ///
    /// # Errors
    /// What `config set` would refuse, or a machine that cannot boot over IPv6 because no subnet has a prefix.
    pub fn check_configuration(&self, settings: &Settings, heads: &Heads) -> anyhow::Result<()> {
        let image = &|image: &str| match split(image) {
            // The store of an earlier version gets its heads when the lab converts its copy.
            _ if self.fabric.is_some() && heads.below("version/").next().is_none() => Ok(()),
            _ if self.fabric.is_some() => has_image(heads, image),
            (model::foreign::LOCAL_DISK, None) => Ok(()),
            (name, _) if self.image.contains_key(name) => Ok(()),
            (name, _) => Err(format!("the lab has no [image.{name}]{}", known(self.image.keys()))),
        };
        let checks = Checks { settings, image, allows_private_keys: false, is_thorough: false };
        let (configuration, _) = Configuration::review(&self.configuration_for(settings)?, &checks)?;
        self.check_boot_over(&configuration)
    }
}
