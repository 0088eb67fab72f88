//! `bootfabric boot`: lets machines boot a foreign image, or their local disk, once.

mod rollouts;

use std::time::Duration;

use anyhow::{Context, ensure};
use bmc::power::{Action, Boot};
use clap::Subcommand;
use compact::{SortedMap, SortedSet};
use config::configuration::Configuration;
use config::configuration::names::fold;
use image::versions;
use model::foreign::once;
use node::control::Request;
use operator::machines::{Machine, check_arch};
use operator::publish::{Fabric, Signer};
use operator::{foreign, orders};
use serde_json::json;

use super::bmc_target::{Bmcs, PaceArgs, folded};
use super::compat::v0_1_4;
use super::naming;
use super::output::{confirm, print_json, print_line};
use super::switching::{FEW, Switched};
use super::target::TargetArgs;

/// How long the node may take to find the image, and to tell its peers.
pub(super) const TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, clap::Args)]
#[command(after_help = "\
`image add` makes foreign images. See docs/guide/foreign-images.md.

Examples:
  bootfabric boot once memtest n07 --cycle
  bootfabric boot once local-disk 'n[01-04]'")]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Boot a foreign image at the next network boot, within 24 hours
    Once(OnceArgs),
    /// List the machines that have such a boot ahead
    Ls(TargetArgs),
    /// Let machines boot their own image next
    Cancel(RangeArgs),
}

#[derive(Debug, clap::Args)]
struct OnceArgs {
    /// NAME (the released version), NAME@VERSION, or local-disk
    image: String,
    /// Cut the power through the BMC, and boot at once
    #[arg(long)]
    cycle: bool,
    /// Ask the BMC for BIOS mode, not UEFI
    #[arg(long, requires = "cycle")]
    bios: bool,
    /// Skip confirmation
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    pace: PaceArgs,
    #[command(flatten)]
    range: RangeArgs,
}

#[derive(Debug, clap::Args)]
struct RangeArgs {
    /// Machines and groups, such as n[01-32],@gpu
    #[arg(value_name = "RANGE", required = true)]
    range: Vec<String>,
    #[command(flatten)]
    target: TargetArgs,
}

pub(crate) fn run(args: &Args) -> anyhow::Result<()> {
    match &args.command {
        Command::Once(args) => boot_once(args),
        Command::Ls(target) => list(target),
        Command::Cancel(args) => cancel(args),
    }
}

impl RangeArgs {
    /// Returns the configuration, and the names by which orders know the machines.
    fn select(&self, fabric: &Fabric) -> anyhow::Result<(Configuration, Vec<String>)> {
        self.target.refuse_other_node(fabric)?;
        let status = self.target.status(fabric)?;
        let mut seen = status
            .context("this command needs a node on this computer: start `bootfabric up`, or use sudo")?
            .machines;
        let configuration = fabric.configuration(&fabric.settings()?);
        let configuration =
            configuration.context("this program is too old for the configuration: update it")?;
        // Operators' computers do not boot from the network.
        seen.retain(|it| it.stage != "running" || !it.image.is_empty());
        let listed: SortedSet<&str> = configuration.names().collect();
        for machine in seen.iter_mut().filter(|it| !listed.contains(it.name.as_str())) {
            machine.name = once::machine(None, machine.mac.parse().ok());
        }
        let range = self.range.join(",");
        let names = configuration.select_among(&range, &naming::with_seen(Some(&configuration), &seen));
        let names = names.map_err(anyhow::Error::msg)?;
        ensure!(!names.is_empty(), "`{range}` has no machines in the active configuration");
        Ok((configuration, names))
    }
}

impl OnceArgs {
    /// Returns the image as `NAME@VERSION`, or the local disk.
    fn resolve(&self, fabric: &Fabric) -> anyhow::Result<String> {
        let image = &self.image;
        let Some(id) = orders::release_of(&fabric.heads, image)? else { return Ok(image.clone()) };
        let version = versions::list(fabric)?.into_iter().find(|version| version.id == id);
        let version = version.with_context(|| format!("the released version of `{image}` was removed"))?;
        if self.cycle
            && let Some(release) = &version.release
        {
            orders::check_firmware(fabric, image, release, self.bios)?;
        }
        Ok(version.label())
    }

    /// Refuses machines that would not boot the image.
    fn check(
        &self,
        fabric: &Fabric,
        configuration: &Configuration,
        image: &str,
        names: &[&str],
    ) -> anyhow::Result<()> {
        foreign::check_machines(fabric, configuration, image, names.iter().copied())?;
        let view = self.range.target.view(fabric)?;
        let wanted: SortedSet<&str> = names.iter().copied().collect();
        let is_meant = |it: &&Machine| {
            wanted.contains(it.name.as_str()) || wanted.contains(once::machine(None, it.mac).as_str())
        };
        let mut meant: Vec<&Machine> = view.machines.iter().filter(is_meant).collect();
        // Marked machines count only if the operator means exactly those.
        if !meant.iter().all(|machine| machine.is_excused()) {
            meant.retain(|machine| !machine.is_excused());
        }
        check_arch(&fabric.heads, image, meant)?;
        orders::check_identified(configuration, names)?;
        if self.cycle {
            orders::check_bmcs(configuration, names)?;
        }
        v0_1_4::refuse_order(&self.range.target)
    }
}

fn boot_once(args: &OnceArgs) -> anyhow::Result<()> {
    let target = &args.range.target;
    let operator = target.home()?.operator()?;
    let fabric = target.open()?;
    let image = args.resolve(&fabric)?;
    let (configuration, machines) = args.range.select(&fabric)?;
    let names: Vec<&str> = machines.iter().map(String::as_str).collect();
    let ranges = folded(&machines);
    args.check(&fabric, &configuration, &image, &names)?;
    if !args.yes && names.len() > FEW {
        let when = if args.cycle { "lose their power now, and boot" } else { "will boot" };
        eprintln!("{} machines {when} {image}: {ranges}", names.len());
        ensure!(confirm("Continue?")?, "nothing was changed");
    }
    let mut signer = Signer::new(&fabric, &operator);
    orders::sign(&mut signer, &image, &names)?;
    target.publish_quietly(&fabric, signer.publication)?;
    target.warn_of_reach();
    let request = Request::BootOnce { image: image.clone(), machines: machines.clone() };
    let may_leave: bool = match target.node.ask(&request, Some(TIMEOUT)) {
        Ok(may_leave) => may_leave,
        Err(error) => {
            // This order has replaced any earlier one, which may have taken the machines out of a rollout.
            if let Err(why) = rollouts::rejoin(target, &names) {
                eprintln!("Warning: cannot return the machines to their rollout: {why:#}");
            }
            return Err(error.context("the machines will boot their own image"));
        }
    };
    let remains = || format!("the next boot is still {image}, unless you use `bootfabric boot cancel`");
    rollouts::leave(target, &names).with_context(remains)?;
    if !may_leave {
        eprintln!(
            "Warning: no other node can serve {image} to these machines yet. Keep this one running until they boot."
        );
    }
    if !target.common.json {
        print_line(&format!("{ranges}: the next network boot within 24 hours is {image}"))?;
    }
    let mut switched = None;
    if args.cycle {
        switched = Some(cycle(args, machines.clone()).with_context(remains)?);
    }
    if target.common.json {
        let power = switched.as_ref().map(Switched::json);
        target.print_json(&json!({ "machines": machines, "image": image, "power": power }))?;
    } else if let Some(switched) = &switched {
        switched.print()?;
    }
    match switched {
        Some(switched) => switched.verdict().with_context(remains),
        None => Ok(()),
    }
}

/// Cuts the power of the `machines`, and lets them boot from the network.
fn cycle(args: &OnceArgs, machines: Vec<String>) -> anyhow::Result<Switched> {
    let target = &args.range.target;
    let boot = if args.bios { Boot::NetworkBios } else { Boot::Network };
    Switched::apply(target, Bmcs::open(target)?, &args.pace, machines, Action::Cycle(boot), "")
}

fn cancel(args: &RangeArgs) -> anyhow::Result<()> {
    let target = &args.target;
    let operator = target.home()?.operator()?;
    let fabric = target.open()?;
    let (_, machines) = args.select(&fabric)?;
    let names: Vec<&str> = machines.iter().map(String::as_str).collect();
    let mut signer = Signer::new(&fabric, &operator);
    orders::cancel(&mut signer, &names)?;
    if !signer.publication.heads.is_empty() {
        target.publish_quietly(&fabric, signer.publication)?;
        target.warn_of_reach();
    }
    rollouts::rejoin(target, &names)
        .context("the orders are cancelled, but the machines are not back in their rollout: try again")?;
    if target.common.json {
        return target.print_json(&json!({ "machines": names }));
    }
    print_line(&format!("{}: the next boot follows the configuration", folded(&machines)))
}

fn list(target: &TargetArgs) -> anyhow::Result<()> {
    target.refuse_other_node(&target.open()?)?;
    let mut machines = target.node.machines()?;
    machines.retain(|machine| !machine.next_boot.is_empty());
    if target.common.json {
        let all =
            machines.iter().map(|machine| json!({ "name": machine.label(), "image": machine.next_boot }));
        return print_json(&all.collect::<Vec<_>>());
    }
    if machines.is_empty() {
        eprintln!("The next boot of every machine follows the configuration.");
    }
    let mut by_image = SortedMap::<&str, Vec<&str>>::new();
    for machine in &machines {
        by_image.entry(&machine.next_boot).or_default().push(machine.label());
    }
    by_image.into_iter().try_for_each(|(image, names)| print_line(&format!("{}: {image}", fold(names))))
}
