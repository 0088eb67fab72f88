//! `status` on a node of each rack, and on the operator's, agrees with the truth.

use anyhow::{Context, ensure};
use netlab::Mac;
use serde_json::Value;

use crate::network::storm::world::World;
use testkit::eventually;
use testkit::site::DEADLINE;
use testkit::site::{Machine, Sickness, Site, Status, Version};

pub(super) fn check(world: &mut World) -> anyhow::Result<()> {
    let names = world.one_of_each_rack();
    let site = &world.site;
    for name in names {
        eventually(&format!("status on {name} is true"), DEADLINE, || {
            is_true(site, &site.machines[&name].status()?)
        })?;
    }
    if site.home.is_here() {
        eventually("the operator's status is true", DEADLINE, || is_true(site, &site.home.status()?))?;
    }
    for machine in site.machines.values().filter(|machine| must_step_back(site, machine)) {
        eventually(&format!("{} steps back", machine.name), DEADLINE, || {
            ensure!(machine.status()?.0["serves_boot"] == false, "its status says that it serves");
            Ok(())
        })?;
    }
    Ok(())
}

/// Whether a machine would spoil boots that others can serve. It learns of its fault later than `status` names that.
fn must_step_back(site: &Site, machine: &Machine) -> bool {
    let spoils = matches!(
        machine.sickness,
        Some(Sickness::Firewall | Sickness::Vpn | Sickness::PortTaken | Sickness::Revoked)
    );
    let healthy = site.names(|other| other.rack == machine.rack && other.is_healthy());
    spoils && machine.is_running() && !healthy.is_empty()
}

fn is_true(site: &Site, status: &Status) -> anyhow::Result<()> {
    for shown in status.machines().filter(|shown| shown["online"] == true) {
        let is_on = |machine: &Machine| machine.is_on() && shown["mac"] == machine.mac.to_string();
        let is_operator = site.home.is_here() && shown["mac"] == site.home.mac().to_string();
        ensure!(
            is_operator || site.machines.values().any(is_on),
            "it shows a dead machine as online: {shown}"
        );
    }
    for machine in site.machines.values().filter(|machine| machine.is_running() && !machine.is_clone()) {
        let shown = status.machine(machine.mac).with_context(|| format!("it lacks {}", machine.name))?;
        let context =
            || format!("{} has the sickness {:?}, and is shown as {shown}", machine.name, machine.sickness);
        shows_machine(machine, shown).with_context(context)?;
        shows_faults(site, machine, status).with_context(context)?;
    }
    if site.home.is_here() {
        let faults = own_faults(site, status, site.home.mac());
        ensure!(faults.is_empty(), "it shows {faults:?} for the operator's computer");
    }
    let in_use = site.home.in_use();
    for version in &in_use {
        let shown = status.image(version)?;
        shows_copies(site, version, shown).with_context(|| format!("it shows {shown}"))?;
    }
    let images = &status.0["images"];
    let once_ordered = site.home.ever_ordered.difference(&in_use);
    let explained = in_use.len() + once_ordered.filter(|version| status.image(version).is_ok()).count();
    ensure!(images.as_array().map(Vec::len) == Some(explained), "it lists images out of use: {images}");
    Ok(())
}

fn shows_machine(machine: &Machine, shown: &Value) -> anyhow::Result<()> {
    // The entry of a twin may describe either of the two.
    if machine.twin.is_some() || machine.sickness == Some(Sickness::Revoked) {
        return Ok(());
    }
    let version = machine.version().context("it has no version")?;
    let number = version.number.to_string();
    let address = machine.address().context("it has no address")?;
    ensure!(shown["online"] == true && shown["stage"] == "running", "it runs");
    ensure!(shown["address"] == address.to_string(), "it has {address}");
    ensure!(shown["image"] == version.image && shown["version"] == number, "it runs {version}");
    Ok(())
}

/// Returns the faults that are shown for a computer, apart from a cable that was pulled a short time ago.
fn own_faults<'a>(site: &Site, status: &'a Status, mac: Mac) -> Vec<&'a str> {
    let mut faults = status.faults(mac);
    faults.retain(|fault| *fault != "other-fabric" || !site.remembers_other_fabric());
    faults
}

fn shows_faults(site: &Site, machine: &Machine, status: &Status) -> anyhow::Result<()> {
    let mut faults = own_faults(site, status, machine.mac);
    let Some(sickness) = machine.sickness else {
        ensure!(faults.is_empty(), "it has no fault");
        return Ok(());
    };
    ensure!(faults.iter().all(|fault| sickness.kinds().contains(fault)), "it has no other fault");
    // Either of two nodes with one key may be the one that others know.
    if let Some(twin) = &machine.twin {
        faults.extend(status.faults(site.machines[twin].mac));
    }
    let is_named = faults.iter().any(|fault| sickness.kinds().contains(fault));
    ensure!(is_named || !can_be_known(site, machine, sickness)?, "its fault is not named");
    Ok(())
}

/// Whether a sickness has had an effect by which the fabric must know it.
fn can_be_known(site: &Site, machine: &Machine, sickness: Sickness) -> anyhow::Result<bool> {
    let store = machine.agent()?.store();
    Ok(match sickness {
        Sickness::FullStore | Sickness::NoMemory => {
            site.home.in_use().iter().any(|version| !site.home.built[version].has_kernel_in(&store))
        }
        Sickness::Damaged(_) => {
            let node = machine.status()?.0["node"].clone();
            let is_damaged =
                |blob: &str| site.home.built.values().any(|built| built.is_damaged_in(&store, blob));
            site.lab.timeline().events().iter().any(|event| {
                event.is("bad-chunk")
                    && event.field("node") == Some(&node)
                    && event.text("blob").is_some_and(is_damaged)
            })
        }
        // That takes large downloads, which few nodes serve.
        Sickness::Slow => false,
        // A clone whose image is lost never starts a node.
        Sickness::SameMac | Sickness::SameKey => {
            machine.twin.as_ref().is_some_and(|twin| site.machines[twin].agent().is_ok())
        }
        Sickness::Firewall | Sickness::Vpn | Sickness::PortTaken | Sickness::Revoked => true,
    })
}

fn shows_copies(site: &Site, version: &Version, shown: &Value) -> anyhow::Result<()> {
    let built = &site.home.built[version];
    let is_doubtful =
        |machine: &Machine| matches!(machine.sickness, Some(Sickness::Damaged(_) | Sickness::SameKey));
    let has_file = |machine: &Machine| machine.agent().is_ok_and(|agent| built.has_root_in(&agent.store()));
    // Damage may be unknown, and two machines with one key are one node.
    let doubtful = site.names(|machine| is_doubtful(machine) && has_file(machine)).len();
    let mut holders = site.holders(version);
    holders.retain(|machine| !is_doubtful(machine) && machine.sickness != Some(Sickness::Revoked));
    let operator = usize::from(site.home.is_here());
    let names: Vec<_> = holders.iter().map(|machine| &machine.name).collect();
    let truth = format!("{names:?}, {operator} operator and {doubtful} doubtful machines have it");
    let count = |field: &str| shown[field].as_u64().map_or(usize::MAX, |count| count as usize);

    let least = holders.len() + operator;
    ensure!((least..=least + doubtful).contains(&count("copies")), "`copies` is wrong: {truth}");
    let keepers = holders.iter().filter(|machine| machine.version().as_ref() != Some(version)).count();
    ensure!(
        (keepers..=keepers + operator + doubtful).contains(&count("keepers")),
        "`keepers` is wrong: {truth}"
    );
    let only_operator = operator == 1 && count("copies") == 1;
    ensure!(shown["only_operator"] == only_operator, "`only_operator` is wrong: {truth}");
    Ok(())
}
