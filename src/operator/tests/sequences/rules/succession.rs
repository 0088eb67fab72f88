//! The rules for files that rename a machine, or give its name to other hardware.

use bootfabric_operator::marks::Kind;
use bootfabric_operator::view::ClusterView;
use rollout::Action;

use super::signing::Signing;
use super::{Reached, Rule, RuleResult};
use crate::files::mac;
use crate::hosts::Host;
use crate::judge;
use crate::steps::Command;
use crate::table::Table;

/// Checks a command that has led to `after`.
pub fn check(signing: &Signing<'_>, after: &Table, reached: &mut Reached) -> RuleResult {
    // The other side of a conflict has signed its own marks and rollouts.
    if matches!(signing.command, Command::Settle { .. }) {
        return Ok(());
    }
    if let Command::Replace(new) = signing.command {
        check_complete(signing, new, after, reached)?;
    }
    let old = &signing.before.files;
    for host in signing.hosts.iter().filter(|host| old.lists(host.name)) {
        if after.files.lists(host.name) && after.files.name_of(host.name) != old.name_of(host.name) {
            check_renamed(signing, host, after, reached)?;
        }
        if let Some(successor) = after.files.successor_of(host.name) {
            let successor = signing.hosts.iter().find(|other| other.name == successor).unwrap();
            check_replaced(signing, [host, successor], after, reached)?;
        }
    }
    Ok(())
}

/// Checks that `config replace` has listed the hardware `new`, and has left the old one no key that members accept.
fn check_complete(signing: &Signing<'_>, new: &str, after: &Table, reached: &mut Reached) -> RuleResult {
    let Signing { shared, before, hosts, .. } = *signing;
    let is_active = after.files == before.files.with_hardware(new);
    Rule::ReplacementIsComplete.require(is_active, || format!("<{}> is active", after.files))?;
    if judge::members_vouch(before) {
        return Ok(());
    }
    let old = hosts.iter().find(|host| after.files.successor_of(host.name) == Some(new)).unwrap();
    for key in judge::keys(shared, before, old.name).chain(old.key).filter(|key| before.heads().admits(*key))
    {
        reached.insert("a member is replaced");
        Rule::ReplacementIsComplete
            .require(!after.heads().admits(key), || format!("the old {} is still a member", old.name))?;
    }
    if hosts.iter().any(|host| host.name == new && signing.is_online(host)) && !before.files.lists(new) {
        reached.insert("a running member gets the name of another");
    }
    Ok(())
}

fn check_renamed(signing: &Signing<'_>, host: &Host, after: &Table, reached: &mut Reached) -> RuleResult {
    let Some(mark) = host.mark(signing.before, signing.cluster_view) else { return Ok(()) };
    // Only a connected node knows whether a boot has ended the mark `off`.
    if mark == Kind::Off && signing.cluster_view != ClusterView::Current {
        return Ok(());
    }
    reached.insert("a marked machine is renamed");
    let new = host.mark(after, signing.cluster_view);
    // A new name that is in repair already stays so.
    let is_kept = new == Some(mark) || new == Some(Kind::Repair);
    Rule::NamesFollowHardware.require(is_kept, || format!("{} loses the mark {mark:?}", host.name))
}

fn check_replaced(
    signing: &Signing<'_>,
    [old, new]: [&Host; 2],
    after: &Table,
    reached: &mut Reached,
) -> RuleResult {
    let mark = new.mark(after, signing.cluster_view);
    Rule::NamesFollowHardware
        .require(mark.is_none(), || format!("{} inherits the mark {mark:?}", new.name))?;
    if signing.is_online(old) {
        return Ok(());
    }
    for (group, rollout) in after.rollouts.iter().filter(|(_, rollout)| rollout.action != Action::Finished) {
        let Some(place) = rollout.number_of(mac(old.name).0).filter(|_| !old.had_turn(rollout)) else {
            continue;
        };
        reached.insert("a machine is replaced before its turn");
        Rule::NamesFollowHardware.require(rollout.is_skipped(place), || {
            format!("the rollout of {group} waits for the old {}", old.name)
        })?;
    }
    Ok(())
}
