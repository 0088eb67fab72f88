//! `bootfabric image release`: chooses the version that the machines of an image boot.

use config::configuration::names::fold;
use fleet::Machine;
use image::versions::{self, Version};
use model::foreign::once;
use model::text::Printable;
use operator::outlook::{Outlook, architectures};
use operator::publish::Fabric;
use operator::request::Request;
use rollout::ALL;

use super::{Listed, left_behind, outlook};
use crate::cli::allow::AllowArgs;
use crate::cli::output::print_line;
use crate::cli::owners::OwnerArgs;
use crate::cli::session::Pending;
use crate::cli::target::TargetArgs;

#[derive(Debug, clap::Args)]
#[command(after_help = "\
To roll back, release an earlier version. Machines that use other images are not
affected; the configuration assigns images to machines.

The newest decision counts: the command withdraws the image's rollouts to other
versions. A version that the configuration pins stays. No machine reboots
because of this command.")]
pub(super) struct ReleaseArgs {
    /// NAME (the newest version) or NAME@VERSION; /ARCH may follow
    #[arg(value_name = "IMAGE")]
    name: String,
    /// Also withdraw the rollouts to this version
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    owners: OwnerArgs,
    #[command(flatten)]
    allow: AllowArgs,
    #[command(flatten)]
    pub(super) target: TargetArgs,
}

impl ReleaseArgs {
    pub(super) fn request(&self) -> Request {
        Request::Release {
            selector: self.name.clone(),
            for_all: self.all,
            accepts_new_ids: self.owners.new_ids,
            allowed: self.allow.harms.clone(),
        }
    }
}

/// Publishes the release, and prints what machines boot afterwards.
pub(in crate::cli) fn present(pending: &Pending<'_>, released: &[Version]) -> anyhow::Result<()> {
    let target = &pending.session.target;
    pending.commit()?;
    let fabric = target.open()?;
    let all = versions::list(&fabric)?;
    if !target.common.json {
        for version in released {
            let Version { name, version: number, arch, .. } = version;
            let all_boot =
                outlook(&fabric, version).is_some_and(|outlook| outlook.all_boot(&version.label()));
            let line = if all_boot {
                format!(
                    "machines of the image `{name}` boot version {number} after their next reboot ({arch})"
                )
            } else {
                format!("version {number} of the image `{name}` is released ({arch})")
            };
            print_line(&line)?;
        }
    }
    if let (Some(new), Ok(choices)) = (released.first(), fabric.choices()) {
        let label = new.label();
        let mut meant = architectures(&fabric, &label);
        meant.retain(|arch| released.iter().any(|version| version.arch == arch.to_string()));
        for line in Outlook::new(&choices, &new.name, ALL, &meant).unless_all_boot(&label) {
            eprintln!("{line}");
        }
        for old in left_behind(&all, new) {
            let sentences = outlook(&fabric, old).map_or_default(|outlook| outlook.sentences("still "));
            eprintln!("Warning: this version does not exist for {}. {}", old.arch, sentences.join(" "));
        }
        print_orders(target, &fabric)?;
    }
    if !target.common.json {
        return Ok(());
    }
    let cohorts = versions::cohorts(&fabric).unwrap_or_default();
    let changed = all.iter().filter(|version| released.iter().any(|other| other.id == version.id));
    pending
        .session
        .print_json(&changed.map(|version| Listed::new(version, &all, &cohorts)).collect::<Vec<_>>())
}

/// Names the machines with a pending one-time boot (an *order*). They boot the released version only after that.
fn print_orders(target: &TargetArgs, fabric: &Fabric) -> anyhow::Result<()> {
    // Only a node knows which orders still count.
    if once::signed(&fabric.heads, operator::publish::now()).is_empty() || target.status(fabric)?.is_none() {
        return Ok(());
    }
    let machines = target.node.machines().unwrap_or_default();
    let ordered = fold(machines.iter().filter(|machine| !machine.next_boot.is_empty()).map(Machine::label));
    if !ordered.is_empty() {
        eprintln!(
            "An order to boot once comes first for {}: see `bootfabric boot ls`.",
            Printable::line(&ordered)
        );
    }
    Ok(())
}
