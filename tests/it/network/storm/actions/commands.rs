//! What the operator does.

use anyhow::{Context, ensure};

use super::power::cycle;
use super::victim;
use crate::network::storm::checks::versions::check_last_output;
use crate::network::storm::world::{FOREIGN, PLAIN, RARE, SPARE, TRIAL, World};
use testkit::site::DEADLINE;
use testkit::site::{COMMON, Machine};
use testkit::{TIMEOUT, eventually};

const IMAGES: [&str; 5] = [COMMON, RARE[0], RARE[1], SPARE, FOREIGN];

pub(super) fn release(world: &mut World) -> anyhow::Result<bool> {
    if !world.site.home.is_here() {
        return Ok(false);
    }
    let image = world.dice.pick(&IMAGES);
    release_next(world, image)?;
    Ok(true)
}

/// Builds and releases the next version of an image.
pub(super) fn release_next(world: &mut World, image: &str) -> anyhow::Result<()> {
    let version = world.build(image)?;
    world.note(format!("the operator releases {version}"));
    world.site.home.release(&version)?;
    check_last_output(world)
}

/// Removes so many versions that the next command archives their names.
pub(super) fn archive(world: &mut World) -> anyhow::Result<bool> {
    if !world.site.home.is_here() {
        return Ok(false);
    }
    world.note("the operator removes a year of nightly builds");
    world.site.home.remove_many(365)?;
    world.site.home.configure()?;
    Ok(true)
}

/// Moves the HTTP services to another port, or back.
pub(super) fn move_port(world: &mut World) -> anyhow::Result<bool> {
    if !world.site.home.is_here() {
        return Ok(false);
    }
    let port = if world.site.home.http_port.is_some() { None } else { Some(7780) };
    world.note(format!("the operator sets http-port to {port:?}"));
    world.site.home.http_port = port;
    world.site.home.configure()?;
    world.site.update_site_url()?;
    Ok(true)
}

pub(super) fn roll_back(world: &mut World) -> anyhow::Result<bool> {
    let home = &world.site.home;
    let mut older = Vec::new();
    for image in IMAGES {
        older.extend(home.versions_of(image).into_iter().filter(|version| *version < home.released(image)));
    }
    if !home.is_here() || older.is_empty() {
        return Ok(false);
    }
    let version = world.dice.pick(&older);
    world.note(format!("the operator goes back to {version}"));
    world.site.home.release(&version)?;
    check_last_output(world)?;
    Ok(true)
}

/// Gives a new version of the common image to the machines of the trial, without releasing it.
pub(super) fn try_version(world: &mut World) -> anyhow::Result<bool> {
    if !world.site.home.is_here() {
        return Ok(false);
    }
    let version = world.build(COMMON)?;
    world.note(format!("the operator gives {version} to {TRIAL:?}"));
    for name in TRIAL {
        world.site.home.listed.entry(name.into()).or_default().number = Some(version.number);
    }
    world.site.home.configure()?;
    cycle(world, &[TRIAL[0].into()])?;
    Ok(true)
}

/// Gives a machine another image, and reboots it.
pub(super) fn assign(world: &mut World) -> anyhow::Result<bool> {
    if !world.site.home.is_here() {
        return Ok(false);
    }
    let Some(name) = victim(world, |machine| machine.is_healthy() && machine.name != TRIAL[0]) else {
        return Ok(false);
    };
    let image = world.dice.pick(&[COMMON, RARE[0], RARE[1]]);
    world.note(format!("the operator gives the image {image} to {name}"));
    world.site.home.listed.entry(name.clone()).or_default().image = Some(image.into());
    world.site.home.configure()?;
    cycle(world, &[name])?;
    Ok(true)
}

/// Gives a machine another image by mistake, takes that back, and reboots the machine.
pub(super) fn undo(world: &mut World) -> anyhow::Result<bool> {
    if !world.site.home.is_here() {
        return Ok(false);
    }
    let Some(name) = victim(world, |machine| machine.is_healthy() && machine.name != TRIAL[0]) else {
        return Ok(false);
    };
    let image = world.dice.pick(&RARE);
    world.note(format!("the operator gives the image {image} to {name}, and undoes that"));
    let home = &mut world.site.home;
    let right = home.listed.clone();
    home.listed.entry(name.clone()).or_default().image = Some(image.into());
    home.configure()?;
    home.run("config undo --yes")?;
    home.listed = right;
    cycle(world, &[name])?;
    Ok(true)
}

/// Sets a `sysctl` that cuts a machine off, and removes it when the machine has undone it. It may reboot in between.
pub(super) fn harmful_change(world: &mut World) -> anyhow::Result<bool> {
    if !world.site.home.is_here() || !world.cut_off.is_empty() {
        return Ok(false);
    }
    let Some(name) = victim(world, Machine::is_healthy) else { return Ok(false) };
    world.note(format!("the operator gives {name} a harmful sysctl, and takes it back"));
    let rack = world.site.machines[&name].rack;
    let has_neighbour = world.workers_that(|worker| worker.rack == rack && worker.is_healthy()).len() > 1;
    for is_harmful in [true, false] {
        world.site.home.listed.entry(name.clone()).or_default().is_harmful = is_harmful;
        world.site.home.configure()?;
        wait_for_undo(world, &name, is_harmful)?;
        if is_harmful && has_neighbour {
            world.site.machine(&name).configures_first = true;
            cycle(world, std::slice::from_ref(&name))?;
            eventually(&format!("{name} runs again"), DEADLINE, || {
                ensure!(world.site.machines[&name].is_running(), "it does not");
                Ok(())
            })?;
            // Its state may still be that of the last boot.
            let events = world.site.machines[&name].host()?.events().from_now();
            events.wait_for_name("config-undone", 3 * TIMEOUT).context("its boot is not undone")?;
        }
    }
    Ok(true)
}

fn wait_for_undo(world: &World, name: &str, is_undone: bool) -> anyhow::Result<()> {
    let machine = &world.site.machines[name];
    eventually(&format!("{name} reports an undone change: {is_undone}"), DEADLINE, || {
        let status = machine.status()?;
        let problem = status.machine(machine.mac).context("no state")?["config_problem"].to_string();
        ensure!(problem.contains("was undone") == is_undone, "its problem is {problem}");
        Ok(())
    })
}

/// Orders the plain bare machine to boot the foreign image once, or cancels that order.
pub(super) fn order_or_cancel(world: &mut World) -> anyhow::Result<bool> {
    if !world.site.home.is_here() {
        return Ok(false);
    }
    if world.site.home.orders.contains_key(PLAIN) {
        world.note(format!("the operator cancels the order for {PLAIN}"));
        world.site.home.cancel(&[PLAIN.into()])?;
    } else {
        world.note(format!("the operator orders {PLAIN} to boot {FOREIGN} once"));
        world.site.home.order(&[PLAIN.into()], FOREIGN)?;
    }
    Ok(true)
}

/// The operator leaves as soon as each rack knows the chosen versions, whether their roots have a copy or not.
pub(super) fn leave(world: &mut World) -> anyhow::Result<bool> {
    let has_pause = !world.workers_that(|machine: &Machine| machine.is_paused).is_empty();
    if !world.site.home.is_here() || !world.cut_off.is_empty() || has_pause {
        return Ok(false);
    }
    for name in world.one_of_each_rack() {
        eventually(&format!("{name} knows the chosen versions"), DEADLINE, || {
            let status = world.site.machines[&name].status()?;
            world.site.home.in_use().iter().try_for_each(|version| status.image(version).map(drop))
        })?;
    }
    world.watch_copies()?;
    if world.dice.one_in(2) {
        world.note("the operator ends `up`, and leaves");
        world.site.home.stop()?;
    } else {
        world.note("the operator pulls the cable, and leaves");
        world.site.home.leave()?;
    }
    Ok(true)
}

pub(super) fn come_back(world: &mut World) -> anyhow::Result<bool> {
    if world.site.home.is_here() {
        return Ok(false);
    }
    world.note("the operator returns");
    world.site.operator_arrives()?;
    Ok(true)
}
