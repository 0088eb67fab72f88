//! Chooses the settings for `config check`, `render` and `diff`: the fabric's, or assumed ones if there is no fabric.

use fabric::trust::{Settings, Subnet};
use ipnet::Ipv4Net;
use linux::interface::parse_cidr;
use operator::home::description::{COPY, Description};
use operator::publish::Fabric;

use crate::cli::target::{TargetArgs, open_node};

/// Options for a computer without the fabric.
#[derive(Debug, clap::Args)]
pub(super) struct BasisArgs {
    /// Use no fabric, and assume this subnet of `init`
    #[arg(long, value_name = "A.B.C.D/N", value_parser = parse_cidr, conflicts_with_all = ["fabric", "store"])]
    subnet: Option<Ipv4Net>,
    /// Use no fabric, and assume the settings of `init`
    #[arg(long, conflicts_with_all = ["fabric", "store"])]
    private: bool,
}

/// The settings that files are read with, and their fabric if there is one.
pub(super) struct Basis {
    pub(super) fabric: Option<Fabric>,
    pub(super) settings: Settings,
}

impl BasisArgs {
    /// Opens the fabric. Assumes the settings of `init` if the options say so, or if this computer has no fabric.
    pub(super) fn open(&self, target: &TargetArgs) -> anyhow::Result<Basis> {
        let is_named = target.common.fabric.is_some() || target.common.store.is_some();
        // A directory that this user cannot read may be a fabric.
        let may_exist = target.home().is_ok_and(|home| home.path().try_exists().unwrap_or(true));
        let is_assumed = self.subnet.is_some() || self.private;
        if !is_assumed && (is_named || may_exist || open_node(&target.node).is_some()) {
            let fabric = target.open()?;
            return Ok(Basis { settings: fabric.settings()?, fabric: Some(fabric) });
        }
        let described = if is_assumed { None } else { Description::of_checkout()? };
        let private = described.as_ref().is_none_or(|fabric| fabric.private);
        let mut settings = Settings { private, ..Settings::default_for_bare_switch("fabric") };
        if let Some(subnet) = described.as_ref().map(|fabric| fabric.subnet).or(self.subnet) {
            settings.subnet = Subnet { network: subnet.network(), prefix: subnet.prefix_len() };
            let mut hosts = subnet.hosts();
            settings.pool_last = hosts.next_back().unwrap_or(subnet.addr());
            settings.pool_first = hosts.next().unwrap_or(settings.pool_last);
        }
        let source = match described {
            Some(_) => format!(", as {COPY} says"),
            None if is_assumed => String::new(),
            None => format!(": copy fabric.toml from the fabric's directory to {COPY}, or see --subnet"),
        };
        eprintln!(
            "note: without a fabric, images are not checked. This assumes {} fabric in {}{source}",
            if private { "a" } else { "an open" },
            settings.subnet,
        );
        Ok(Basis { fabric: None, settings })
    }
}
