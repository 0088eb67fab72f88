//! Plans the renaming of NICs. Does no I/O.
//!
//! Also preserves the current settings of a NIC if its entry, `network.NAME` in the configuration, fails to resolve.

use std::collections::{BTreeMap, HashSet};

use super::links::{Kind, Links, Step};
use super::observed::Observed;
use super::resolve::Mistake;
use super::stacked_with;
use crate::configuration::interfaces::Interfaces;

/// The new name of each interface that gets one, by its present name.
pub type Renames = BTreeMap<String, String>;

/// Returns `links` with new names.
pub fn renamed(links: &Links, renames: &Renames) -> Links {
    let rename = |name: &mut String| {
        if let Some(new) = renames.get(name) {
            name.clone_from(new);
        }
    };
    let mut result = Links::new();
    for (name, link) in links {
        let mut link = link.clone();
        link.master.iter_mut().for_each(rename);
        match &mut link.kind {
            Kind::Vlan { on, .. } | Kind::Partition { on, .. } => rename(on),
            Kind::Bond { options, .. } => options.primary.iter_mut().for_each(rename),
            Kind::Port | Kind::Bridge { .. } => {}
        }
        if let Some(new) = renames.get(name) {
            result.insert(new.clone(), link);
        } else {
            // This link may be a NIC that is gone, and whose name another NIC has taken.
            result.entry(name.clone()).or_insert(link);
        }
    }
    result
}

/// Splits `renames` into those that are possible, and those whose new name stays with another interface.
fn possible(mut renames: Renames, observed: &Observed) -> (Renames, Renames) {
    let mut refused = Renames::new();
    loop {
        let is_taken = |to: &String| observed.named(to).is_some() && !renames.contains_key(to);
        let blocked = renames.iter().find(|(_, to)| is_taken(to)).map(|(from, _)| from.clone());
        let Some(from) = blocked else { return (renames, refused) };
        refused.extend(renames.remove_entry(&from));
    }
}

/// Names each NIC in `links` after its entry, if that sets `rename`. Returns an error for each name that is already in use.
pub fn name_by_entries(links: &mut Links, wanted: &Interfaces, observed: &Observed) -> Vec<Mistake> {
    let mut renames = Renames::new();
    for (name, link) in links.iter() {
        let Some(entry) = link.entry.as_ref().filter(|entry| *entry != name) else { continue };
        if wanted.get(entry).is_some_and(|interface| interface.rename == Some(true)) {
            renames.insert(name.clone(), entry.clone());
        }
    }
    let (renames, refused) = possible(renames, observed);
    *links = renamed(links, &renames);
    let mistake = |(nic, name)| Mistake {
        name,
        why: format!(
            "another interface has this name, so the NIC stays {nic}: choose another name, or reboot if an earlier \
             configuration gave it away"
        ),
    };
    refused.into_iter().map(mistake).collect()
}

/// Returns the renames that make the kernel's NIC names match `links`, as (possible, blocked).
pub fn misnamed(links: &Links, observed: &Observed) -> (Renames, Renames) {
    let mut renames = Renames::new();
    for (name, seen) in observed.locate(links) {
        if seen.name != *name {
            renames.insert(seen.name.clone(), name.clone());
        }
    }
    possible(renames, observed)
}

/// Returns the new names that `next` has for the NICs of `links`.
pub fn between(links: &Links, next: &Links) -> Renames {
    let mut renames = Renames::new();
    for (name, link) in links.iter().filter(|(_, link)| link.nic.is_some()) {
        let has_nic = |name: &&String| next.get(*name).is_some_and(|next_link| next_link.nic == link.nic);
        // Two NICs may share a MAC address, so try the old name first.
        let new = std::iter::once(name).chain(next.keys()).find(has_nic);
        renames.extend(new.filter(|new| *new != name).map(|new| (name.clone(), new.clone())));
    }
    renames
}

/// Returns the steps for `renames`. A NIC whose name another NIC needs gets a temporary name first.
pub fn rename_steps(renames: &Renames) -> Vec<Step> {
    let mut first = Vec::new();
    let mut then = Vec::new();
    for (number, (from, to)) in renames.iter().enumerate() {
        let mut from = from.clone();
        if renames.values().any(|wanted| *wanted == from) {
            let interim = format!("renaming{number}");
            first.push(Step::Rename { from, to: interim.clone() });
            from = interim;
        }
        then.push(Step::Rename { from, to: to.clone() });
    }
    [first, then].concat()
}

/// Copies the interfaces of entries with `mistakes` from `old` to `next`, with all that is stacked on their NICs.
pub fn keep_unresolved(old: &Links, next: &mut Links, mistakes: &[Mistake]) {
    for Mistake { name: entry, .. } in mistakes {
        let own = old.iter().filter(|(_, link)| link.entry.as_ref() == Some(entry));
        let kept = stacked_with(old, own.map(|(name, _)| name.clone()).collect());
        let replaced = stacked_with(next, kept.clone());
        let entries: HashSet<&String> =
            kept.iter().filter_map(|name| old.get(name)?.entry.as_ref()).collect();
        let mut claims = replaced.iter().filter_map(|name| next.get(name)?.entry.as_ref());
        // The configuration has given one of these NICs to another entry.
        if claims.any(|entry| !entries.contains(entry)) {
            continue;
        }
        next.retain(|name, _| !replaced.contains(name));
        next.extend(kept.into_iter().filter_map(|name| Some((name.clone(), old.get(&name)?.clone()))));
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::network::BootNetwork;
    use crate::network::links::steps;
    use crate::network::observed::ObservedInterface;
    use crate::network::resolve::resolve;

    /// Resolves `text` on a machine that boots over eth0, and on which `pci:0000:0N:00.0` is one of these `nics`.
    fn plan(text: &str, nics: &[&str]) -> (Links, Vec<Mistake>) {
        let base = BootNetwork {
            mtu: None,
            families: model::families::Families::Ipv4,
            vlan: None,
            port: "eth0".into(),
            mac: linux::mac::Mac([2; 6]),
            address: "10.77.1.7/22".parse().unwrap(),
            gateway: None,
            routes: [].into(),
        };
        let find = |nic: &str| {
            let number: usize = nic.get(9..11).map_or(99, |bus| bus.parse().unwrap());
            nics.get(number).map(|name| (*name).to_owned()).ok_or_else(|| "no such NIC".to_owned())
        };
        let wanted = toml::from_str(text).unwrap();
        let (mut links, mut mistakes) = resolve(&wanted, &base, find);
        let interfaces = nics
            .iter()
            .map(|name| ObservedInterface { name: (*name).to_owned(), ..ObservedInterface::default() });
        let observed = Observed { interfaces: interfaces.collect(), ..Observed::default() };
        mistakes.extend(name_by_entries(&mut links, &wanted, &observed));
        (links, mistakes)
    }

    #[test]
    fn cards_may_swap_their_names_but_take_none_from_a_stranger() {
        let text = "ib1 = {ports = 'pci:0000:01:00.0', rename = true}\nib0 = {ports = 'pci:0000:02:00.0', rename = true}\n\
                    ib2 = {ports = 'pci:0000:04:00.0', rename = true}\nv = {on = 'ib1', vlan = 5}\n\
                    plain = {ports = 'pci:0000:05:00.0'}";
        let (links, mistakes) = plan(text, &["eth0", "ib0", "ib1", "ib2", "ib3", "ib4"]);
        assert_eq!(Vec::from_iter(links.keys()), ["eth0", "ib0", "ib1", "ib3", "ib4", "v"]);
        assert_eq!(links["ib1"].entry.as_deref(), Some("ib1"));
        assert_eq!(links["v"].kind, Kind::Vlan { on: "ib1".into(), id: 5 });
        assert_matches!(&mistakes[..], [only] if only.name == "ib2" && only.why.contains("stays ib3"));
    }

    #[test]
    fn an_entry_that_does_not_resolve_changes_nothing() {
        for text in [
            "rail = {ports = 'pci:0000:01:00.0', address = '10.80.0.0/22'}",
            "b = {ports = ['boot', 'pci:0000:01:00.0'], bond = '802.3ad'}\nv = {on = 'b', vlan = 5}",
        ] {
            let (old, _) = plan(text, &["eth0", "eth1"]);
            let (mut next, mistakes) = plan(text, &["eth0"]);
            assert_ne!(steps(&old, &next), []);
            keep_unresolved(&old, &mut next, &mistakes);
            assert_eq!(next, old);
        }
    }

    #[test]
    fn another_entry_may_take_the_card_of_one_that_does_not_resolve() {
        let (old, _) = plan("a = {ports = 'pci:0000:01:00.0'}", &["eth0", "eth1"]);
        let text = "a = {ports = 'pci:0000:09:00.0'}\nb = {ports = 'pci:0000:01:00.0'}";
        let (mut next, mistakes) = plan(text, &["eth0", "eth1"]);
        keep_unresolved(&old, &mut next, &mistakes);
        assert_eq!(next["eth1"].entry.as_deref(), Some("b"));
    }
}
