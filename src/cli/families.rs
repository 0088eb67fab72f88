//! Refuses a change of IPv4 or IPv6 that would cut running nodes off, and a version that cannot boot without IPv4.

mod nodes;

use std::net::Ipv4Addr;

use anyhow::ensure;
use compact::SortedSet;
use config::configuration::Configuration;
use image::ipv6::lacking;
use model::families::Prefix;
use node::control::{Request, ask_node};
use operator::plan::Plan;
use operator::publish::Fabric;
use operator::rollouts::Choices;
use operator::view::View;

use self::nodes::Nodes;
use super::excused::Excused;
use super::output::list;
use super::target::{TargetArgs, may_have_machines};

/// Checks a `plan` that may replace the configuration. Returns a note to print once it is published.
pub(super) fn check(
    target: &TargetArgs,
    view: &View<'_>,
    plan: &Plan,
) -> anyhow::Result<Option<&'static str>> {
    let Some(after) = &plan.after else { return Ok(None) };
    let now = view.choices().ok().map(|choices| &*choices.configuration);
    let next = &*after.configuration;
    // With IPv4 before and after, every node keeps an address.
    let keeps_ipv4 = next.has_ipv4() && now.is_none_or(Configuration::has_ipv4);
    if !keeps_ipv4 && now.is_none_or(|now| differ(now, next)) {
        check_nodes(target, view.fabric, next)?;
    }
    check_versions(view.choices().ok(), Some(after))?;
    Ok(now.filter(|now| differ(now, next)).map(|now| note(now, next)))
}

/// Whether two configurations give some machine other kinds of addresses, or another prefix.
pub(super) fn differ(one: &Configuration, other: &Configuration) -> bool {
    one.has_ipv4() != other.has_ipv4() || prefixes(one) != prefixes(other)
}

fn prefixes(configuration: &Configuration) -> SortedSet<(Ipv4Addr, Prefix)> {
    configuration.subnets().filter_map(|subnet| Some((subnet.network.address(), subnet.ipv6?))).collect()
}

fn note(now: &Configuration, next: &Configuration) -> &'static str {
    match (now.has_ipv4(), next.has_ipv4()) {
        (true, false) => {
            "Note: in a few seconds, running machines give up their IPv4 addresses, and their nodes restart. \
             Connections to those addresses end: `bootfabric inventory` lists the new ones."
        }
        (false, true) => {
            "Note: in a few seconds, running machines get their IPv4 addresses, and their nodes restart."
        }
        _ => {
            "Note: in a few seconds, the IPv6 addresses of running machines follow the prefixes, and their nodes \
             restart. The machines do not reboot."
        }
    }
}

fn check_nodes(target: &TargetArgs, fabric: &Fabric, next: &Configuration) -> anyhow::Result<()> {
    if target.status(fabric)?.is_some_and(|status| !status.peers.is_empty()) {
        let nodes: Nodes = ask_node(&target.node.state, &Request::Status, None)?;
        return nodes.check(next, &Excused::ask(&target.node)?);
    }
    if may_have_machines(fabric) {
        eprintln!(
            "Warning: this computer reaches no other node, so it cannot check that they keep an address. If machines \
             are running, connect `bootfabric up` to them first."
        );
    }
    Ok(())
}

/// Refuses the versions without IPv6 that machines would boot without IPv4 `after` a change, unless they do so `before`.
pub(super) fn check_versions(
    before: Option<&Choices<'_>>,
    after: Option<&Choices<'_>>,
) -> anyhow::Result<()> {
    // A release must stay possible while the configuration is damaged.
    let Some(after) = after.filter(|after| !after.configuration.has_ipv4()) else { return Ok(()) };
    let mut old = lacking(&after.heads, &after.configuration, &after.chooser());
    if let Some(before) = before.filter(|before| !before.configuration.has_ipv4()) {
        let known = lacking(&before.heads, &before.configuration, &before.chooser());
        old.retain(|version| !known.contains(version));
    }
    ensure!(
        old.is_empty(),
        "with `ipv4 = false`, machines could not boot {}: the first stage is from a bootfabric without IPv6, so nothing \
         was changed. Make a new version with `bootfabric image build`, and use that",
        list(old.iter().cloned())
    );
    Ok(())
}
