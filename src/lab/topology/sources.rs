//! Checks the configuration of a topology, before any image is built.

use anyhow::ensure;
use config::configuration::Configuration;
use config::review::{Checks, has_image};
use fabric::heads::Heads;
use fabric::trust::Settings;
use model::names::split;
use pxe::dhcp::ClientKey;

use super::check::known;
use super::{MachineInstance, Topology};

impl Topology {
    /// Checks the configuration for a fabric with these `settings`, and with the images in `heads` or in this file.
    ///
    /// # Errors
    /// What `config set` would refuse, or a machine that cannot boot over IPv6 because no subnet has a prefix.
    pub fn check_configuration(&self, settings: &Settings, heads: &Heads) -> anyhow::Result<()> {
        let image = &|image: &str| match split(image) {
            // A store of an older bootfabric has no `version/` heads until the lab converts its copy, so accept any image.
            _ if self.fabric.is_some() && heads.below("version/").next().is_none() => Ok(()),
            _ if self.fabric.is_some() => has_image(heads, image),
            (model::foreign::LOCAL_DISK, None) => Ok(()),
            (name, _) if self.image.contains_key(name) => Ok(()),
            _ if self.needs_minimal_image() => Ok(()),
            (name, _) => Err(format!("the lab has no [image.{name}]{}", known(self.image.keys()))),
        };
        let checks =
            Checks { settings, image, members_vouch: false, allows_private_keys: false, is_thorough: false };
        let (configuration, _) = Configuration::review(&self.configuration_for(settings)?, &checks)?;
        self.check_machines_in(&configuration)?;
        self.check_boot_over(&configuration)
    }

    /// Refuses an `address` or a `group` of a machine that the cluster's `configuration` does not give to it.
    fn check_machines_in(&self, configuration: &Configuration) -> anyhow::Result<()> {
        for MachineInstance { name, mac, text } in self.machines() {
            let uuid = text.uuid.as_ref().and_then(|uuid| uuid.get_ref().parse().ok());
            let listed = configuration.name_of(Some(ClientKey::ethernet(mac.0)), uuid).unwrap_or_default();
            let remedy = "remove this field, or set it in the configuration for the machine's `mac`";
            if let Some(address) = text.address.as_ref().map(toml::Spanned::get_ref) {
                let has_it = configuration.addresses_of(listed).contains(address);
                ensure!(has_it, "machine.{name}.address: `config` does not give it {address}: {remedy}");
            }
            if let Some(group) = &text.group {
                let is_member = configuration.members(group).contains(&listed);
                ensure!(is_member, "machine.{name}.group: `config` does not put it into `{group}`: {remedy}");
            }
        }
        Ok(())
    }
}
