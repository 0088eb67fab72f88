//! The rules for the state that the machines are in: after any step, after computers have met, and at the end.

use bootfabric_operator::cold_start::{ColdStart, Service, report};
use bootfabric_operator::machines::{Stage, complete};
use bootfabric_operator::publish::update_first_release;
use bootfabric_operator::view::ClusterView;
use fabric::trust::{Arch, Head};
use model::settings::RELEASE_HEAD;

use super::{Rule, RuleResult, in_force};
use crate::files::{IMAGE, mac};
use crate::hosts::{self, Host, Power, Standing};
use crate::judge::{self, Fault};
use crate::lookups::Stored;
use crate::planted::Planted;
use crate::table::Table;
use crate::world::World;

/// The step in which uses of a version raise its generation. Other heads raise it by one.
const LEAP: u64 = 256;

/// Returns the machines that are online, and those that are listed and expected back.
fn in_service(world: &World) -> impl Iterator<Item = &Host> {
    world.hosts.iter().filter(|host| match host.standing(&world.cluster, ClusterView::Current) {
        Standing::Active => true,
        Standing::Silent => world.cluster.files.lists(host.name) && host.system.is_some(),
        Standing::Marked => false,
    })
}

/// Returns the machines that `status` reports. This is the only place that calls the product's answer.
fn reported(world: &World, service: Service) -> Vec<&'static str> {
    let table = &world.cluster;
    let choices = table.choices();
    let seen = hosts::machines(&world.hosts, table, ClusterView::Current);
    let mut machines = complete(seen, &table.configuration, table.heads(), Stage::Unseen);
    if world.planted == Some(Planted::StatusOmitsUnlisted) {
        machines.retain(|machine| !machine.name.is_empty());
    }
    let is_silent = match world.planted {
        Some(Planted::StatusShowsOnlyConflicts) => is_disputed(table),
        Some(Planted::StatusNeedsList) => !judge::members_vouch(table) && !table.files.admits_listed,
        _ => false,
    };
    if is_silent {
        machines.clear();
    }
    let prospects = ColdStart::of(&choices).prospects(&machines, &Stored { shared: &world.shared, table });
    let findings = report(&machines, &prospects, service);
    let is_reported = |name: &&str| {
        findings.iter().flat_map(|finding| &finding.machines).any(|machine| machine.mac == Some(mac(name)))
    };
    world.hosts.iter().map(|host| host.name).filter(is_reported).collect()
}

/// Whether two configurations are in conflict.
fn is_disputed(table: &Table) -> bool {
    !table.heads().lost_of(Head::CONFIG).is_empty()
}

/// Checks that `status` reports each change that has lost. Other rules excuse what follows from a conflict.
fn check_conflicts(world: &World) -> RuleResult {
    let table = &world.cluster;
    if !table.has_conflict() {
        return Ok(());
    }
    let is_omitted = world.planted == Some(Planted::StatusOmitsConflicts);
    let reported = if is_omitted { Vec::new() } else { table.conflicts() };
    for known in table.heads().lost() {
        // The configuration and its waves have one conflict.
        let shares = |conflict| in_force::conflicts(table).contains(conflict);
        let is_reported = reported.iter().any(|conflict| {
            conflict.lost.id == known.basis.change.to_string()
                || in_force::is_about_configuration(&known.head.name) && shares(conflict)
        });
        Rule::StatusReports
            .require(is_reported, || format!("nobody reports the conflict of {}", known.head.name))?;
    }
    Ok(())
}

/// Checks that `status` reports the machines that would not start, even if a person has allowed that.
pub fn check_status(world: &mut World) -> RuleResult {
    check_conflicts(world)?;
    let table = &world.cluster;
    // A machine that was expelled during its boot still waits for its files.
    let reads = |host: &Host| if host.power == Power::Booting { host.release() } else { host.reads(table) };
    let network = hosts::network(&world.hosts, table, ClusterView::Current, world.has_site_server);
    let ask = |host: &Host| {
        let answer = judge::ask(&world.shared, table, host.name, reads(host));
        (host.name, network.complete(answer, &table.files, host.name))
    };
    let answers: Vec<_> = world.hosts.iter().map(ask).collect();
    let is_stopped = answers.iter().any(|(_, answer)| answer.faults.contains(&Fault::DhcpStopped));
    let reported =
        reported(world, Service { is_stopped, is_proxy: network.has_server, ..Service::default() });
    for (name, mut answer) in answers {
        let is_reported = reported.contains(&name);
        // A missing membership by the list is worth a report, even if the machine has a key of its own.
        let lacks_key = table.files.admits_listed && answer.key.is_none();
        Rule::StatusReports.require(!is_reported || !answer.faults.is_empty() || lacks_key, || {
            format!("{name} is reported, and has {answer:?}")
        })?;
        // An operator has chosen to admit this machine by hand, or not at all.
        let is_by_hand = !table.files.admits_listed || judge::is_revoked(table, name);
        // Until the conflict is settled, memberships may be those of the lost configuration.
        if is_by_hand || is_disputed(table) {
            answer.faults.remove(&Fault::NotAdmitted);
        }
        let is_due = !answer.faults.is_empty() && in_service(world).any(|host| host.name == name);
        Rule::StatusReports
            .require(is_reported || !is_due, || format!("nobody reports {name}, which has {answer:?}"))?;
    }
    if !reported.is_empty() {
        world.reached.insert("status reports a machine");
    }
    Ok(())
}

/// Whether the version that `fault` misses was used after the table `common`, and then removed on the same side.
///
/// A use raises the generation of the version's head to the next multiple of [`LEAP`]. So the removal that follows outranks
/// a single use on the other side.
fn is_removed_after_use(fault: &Fault, common: &Table, merged: &Table) -> bool {
    let (Fault::NoVersion(version) | Fault::Replaced(version)) = fault else { return false };
    let name = Head::version(IMAGE, version, Arch::X86_64);
    let Some(shared) = common.heads().get(&name) else { return false };
    let Some(winner) = merged.heads().get(&name) else { return false };
    let first_use = (shared.head.generation + 1).next_multiple_of(LEAP);
    winner.head.target.is_none() && winner.head.generation > first_use
}

/// Checks that a machine which had its versions on both `sides` still has them, unless the choices are in conflict.
/// The sides have parted with the table `common`.
pub fn check_meeting(world: &mut World, common: &Table, sides: [&Table; 2]) -> RuleResult {
    let merged = &world.cluster;
    if merged.has_conflict() {
        world.reached.insert("a conflict");
        if merged.heads().lost().any(|known| known.head.kind() == "version" && known.head.target.is_none()) {
            world.reached.insert("a conflict between a removal and a use");
        }
    }
    // A build survives a conflict about itself.
    if merged.heads().lost().any(|known| known.head.kind() != "version") {
        return Ok(());
    }
    for host in in_service(world).filter(|host| merged.files.lists(host.name)) {
        let lacks_version = |table: &Table| {
            let faults = judge::ask(&world.shared, table, host.name, None).faults;
            faults.into_iter().find(Fault::is_lost_version)
        };
        let Some(fault) = lacks_version(merged) else { continue };
        // The guide for teams states this limit. `check_status` requires that the machine is reported.
        if is_removed_after_use(&fault, common, merged) {
            continue;
        }
        let is_old = sides.iter().any(|side| lacks_version(side).is_some());
        Rule::ChoiceSurvivesMeeting
            .require(is_old, || format!("{} gets {fault:?} from the meeting", host.name))?;
    }
    Ok(())
}

/// Checks that `up` finds a release, if any machine has one to boot. Only a removal can change that.
pub fn check_up(world: &mut World) -> RuleResult {
    let table = &world.cluster;
    let ask = |name: &str| judge::ask(&world.shared, table, name, None);
    let unlisted = (!table.files.refuses_strangers).then_some("stranger");
    let answers: Vec<_> = table.files.machines.iter().copied().chain(unlisted).map(ask).collect();
    let booted: Vec<_> = answers.iter().flat_map(|answer| &answer.releases).collect();
    let has_removal = table.heads().below("version/").any(|known| known.head.target.is_none());
    if booted.is_empty() || !has_removal {
        return Ok(());
    }
    let store = &table.fabric.store;
    store.remove_head(RELEASE_HEAD).unwrap();
    update_first_release(&table.fabric).unwrap();
    let mut first = store.head(RELEASE_HEAD).unwrap();
    if world.planted == Some(Planted::UpKeepsFirstVersion) {
        first = table.heads().object(&Head::version(IMAGE, "1", Arch::X86_64));
    }
    Rule::NodeStarts
        .require(first.is_some_and(|release| table.has(release)), || "`up` finds no release".into())?;
    let are_well = answers.iter().all(|answer| answer.faults.is_empty());
    let is_booted = first.is_some_and(|release| booted.contains(&&release));
    Rule::NodeStarts
        .require(is_booted || !are_well, || "`up` starts with a version that no machine boots".into())?;
    if table.versions().iter().all(|(version, _)| version != "1") {
        world.reached.insert("up starts without the first version");
    }
    Ok(())
}
