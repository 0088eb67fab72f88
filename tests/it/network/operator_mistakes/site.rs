//! Steps on the site of the storm, whose machines boot through DHCP and their boot script.

use anyhow::{Context, ensure};

use super::{program, wait_until_running};
use testkit::eventually;
use testkit::operator::Operator;
use testkit::site::DEADLINE;
use testkit::site::{COMMON, Goal, Listing, Options, Site, Sizes, Version};

/// The machine of [`with_machine`].
pub(super) const MACHINE: &str = "m1";

/// Returns the first operator of a site.
pub(super) fn operator_of(site: &Site) -> anyhow::Result<Operator> {
    Operator::new(program()?, site.lab.directory().join("home"))
}

/// Makes a site with the operator's node, and the listed [`MACHINE`], which is off.
pub(super) fn with_machine(lab: &str, listing: Listing, goal: Goal) -> anyhow::Result<Option<Site>> {
    let Some(mut site) = Site::new(lab, &Options::default())? else { return Ok(None) };
    site.add(MACHINE, 0, goal)?;
    list(&mut site, listing)?;
    site.operator_arrives()?;
    Ok(Some(site))
}

/// Sets a configuration in which the [`MACHINE`] has this section.
pub(super) fn list(site: &mut Site, listing: Listing) -> anyhow::Result<()> {
    site.home.listed.insert(MACHINE.into(), listing);
    site.home.configure()
}

/// Makes a site whose [`MACHINE`] runs the first version.
pub(super) fn running(lab: &str) -> anyhow::Result<Option<Site>> {
    let Some(mut site) = with_machine(lab, Listing::default(), Goal::Init)? else { return Ok(None) };
    site.boot(&[MACHINE])?;
    wait_until_running(&operator_of(&site)?, 1)?;
    Ok(Some(site))
}

/// Builds the next version, takes the running [`MACHINE`] through its rollout, and finishes that.
pub(super) fn update(site: &mut Site) -> anyhow::Result<Version> {
    let version = site.home.build(COMMON, Sizes::SMALL)?;
    site.home.run(&format!("rollout start {version} --yes --restart external"))?;
    take_turn(site, &version)?;
    site.home.finish("all", version.clone())?;
    Ok(version)
}

/// Reboots the [`MACHINE`] when its rollout to `version` asks for that, and waits until it is healthy.
pub(super) fn take_turn(site: &mut Site, version: &Version) -> anyhow::Result<()> {
    wait_for_step(site, version, "restarting")?;
    site.power_off(&[MACHINE])?;
    boots(site, version)?;
    wait_for_step(site, version, "healthy")?;
    wait_until_running(&operator_of(site)?, 1)
}

/// Waits until the [`MACHINE`] has this state in the rollout to `version`.
pub(super) fn wait_for_step(site: &Site, version: &Version, state: &str) -> anyhow::Result<()> {
    let number = version.number.to_string();
    let reached = operator_of(site)?.wait("rollout status", |all| {
        all[0]["rollout"]["to"] == number && all[0]["machines"][0]["state"] == state
    });
    reached.map(drop).with_context(|| format!("{MACHINE} is not {state}"))
}

/// Powers the [`MACHINE`] on as soon as the operator's node gives it `version`, and checks that it boots this one.
pub(super) fn boots(site: &mut Site, version: &Version) -> anyhow::Result<()> {
    eventually(&format!("the boot script has {version}"), DEADLINE, || {
        let scripted = site.home.scripted(MACHINE)?;
        ensure!(scripted == version, "it has {scripted}");
        Ok(())
    })?;
    site.power_on(&[MACHINE])?;
    let machine = &site.machines[MACHINE];
    eventually("the machine has booted", DEADLINE, || machine.check_booted())?;
    ensure!(machine.version().as_ref() == Some(version), "not {version}:\n{}", machine.describe());
    Ok(())
}

/// Cuts the power of the [`MACHINE`] and of the operator's computer, and starts `up` again.
pub(super) fn power_fails(site: &mut Site) -> anyhow::Result<()> {
    site.home.leave()?;
    site.power_off(&[MACHINE])?;
    site.operator_arrives().context("`up` does not start after the power failure")
}
