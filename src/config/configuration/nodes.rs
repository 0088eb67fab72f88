//! Validates the `[node]` sections of a configuration: their identifiers, addresses and merged layers.
//!
//! Here, a *node* is a machine of such a section. A *range* is a section for several machines: `[node."n[01-32]"]`.
//! A machine's identifiers, or *clients*, are the MAC addresses, client identifiers and UUIDs by which DHCP recognizes it.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::net::Ipv4Addr;
use std::ops::Range;

use model::names::HOST_NAME_RULE;
use pxe::dhcp::config::{ClientMatch, Reservation};
use toml::Spanned;

use super::bmc::{self, Bmcs};
use super::check::{Checker, Layer};
use super::devices::Device;
use super::file::{Identity, Named, Node, OneOrMany, field};
use super::machine_list;
use super::members::{Listing, Members};
use super::words::{MAX_KERNEL_ARGS, client_id, group_name, is_host_name, mac, misspelt, uuid};
use super::{Configuration, Machine, names, options};

/// Reads the nodes.
pub(super) struct Nodes<'a, 'b> {
    checker: &'a mut Checker<'b>,
    groups: &'a BTreeMap<String, Layer>,
    all: &'a Layer,
    /// The identifiers of earlier nodes.
    seen: BTreeSet<ClientMatch>,
    addresses: BTreeSet<Ipv4Addr>,
    bmcs: Bmcs,
    members: Members,
    /// The class of each combination of an image and groups: an index that all machines with that combination share.
    classes: HashMap<(Option<String>, Vec<String>), usize>,
}

/// A section of the text: one node, or several whose names differ in a number.
struct Section {
    place: String,
    at: Range<usize>,
    /// Where the kernel arguments are defined.
    args_at: Range<usize>,
    layer: Layer,
    /// The section's index among those that have system settings.
    index: Option<usize>,
    groups: Option<Vec<String>>,
    /// The address of each of several nodes.
    addresses: Vec<Ipv4Addr>,
    /// The identifiers and addresses of a single node.
    identity: Identity,
}

impl<'a, 'b> Nodes<'a, 'b> {
    pub(super) fn new(
        checker: &'a mut Checker<'b>,
        groups: &'a BTreeMap<String, Layer>,
        all: &'a Layer,
    ) -> Self {
        Self {
            checker,
            groups,
            all,
            seen: BTreeSet::new(),
            addresses: BTreeSet::new(),
            bmcs: Bmcs::default(),
            members: Members::default(),
            classes: HashMap::new(),
        }
    }

    /// Adds the nodes to `base`. Returns their BMCs that get an address by DHCP.
    pub(super) fn read(
        mut self,
        written: Named<Node>,
        listings: BTreeMap<String, Listing>,
        base: &mut Configuration,
    ) -> Vec<Device> {
        let mut ranges: Vec<Section> = Vec::new();
        // The range section that includes a machine, and the machine's index in it.
        let mut in_range: BTreeMap<String, (usize, usize)> = BTreeMap::new();
        let mut single: BTreeMap<String, Section> = BTreeMap::new();
        for (pattern, mut node) in written {
            let at = pattern.span();
            let place = field("node", pattern.get_ref());
            let Some(names) = self.checker.take(at.clone(), &place, names::expand(pattern.get_ref())) else {
                continue;
            };
            if let Some(bad) = names.iter().find(|name| !is_host_name(name)) {
                let why = format!("`{bad}` is not a valid host name: use {HOST_NAME_RULE}");
                self.checker.problem(at, place, why);
                continue;
            }
            let is_single = matches!(names.as_slice(), [name] if name == pattern.get_ref());
            let count = (!is_single).then_some(names.len());
            let bmc = bmc::Fields::check(self.checker, &place, node.layer.boot.bmc.take(), count);
            let fields = node.fields.take();
            let mut section = self.section(place, at, node);
            section.layer.bmc = bmc;
            if let Some(layer) = section.layer.system.take() {
                let sections = &mut base.list_mut().sections;
                section.index = Some(sections.len());
                sections.push(machine_list::Section { name: pattern.get_ref().clone(), layer, fields });
            }
            if is_single {
                single.insert(pattern.into_inner(), section);
                continue;
            }
            self.range(&mut section, names.len());
            for (n, name) in names.into_iter().enumerate() {
                if let Some((other, _)) = in_range.insert(name.clone(), (ranges.len(), n)) {
                    let why = match ranges.get(other) {
                        Some(Section { place, .. }) => {
                            format!("{name} is in {place} as well: use a group for what several ranges share")
                        }
                        None => format!("the list has {name} twice: remove one"),
                    };
                    self.checker.problem(section.at.clone(), section.place.clone(), why);
                    break;
                }
            }
            ranges.push(section);
        }
        let names: BTreeSet<String> = in_range.keys().chain(single.keys()).cloned().collect();
        self.members = Members::read(self.checker, listings, &names);
        for name in names {
            let range = in_range.get(&name).and_then(|(range, n)| Some((ranges.get(*range)?, *n)));
            self.add(&name, range, single.remove(&name), base);
        }
        base.list_mut().overlapping = self.members.compared;
        self.bmcs.devices
    }

    fn section(&mut self, place: String, at: Range<usize>, node: Node) -> Section {
        let Node { mut identity, layer, .. } = node;
        let args_at = layer.boot.kernel_args.as_ref().map_or(at.clone(), Spanned::span);
        let layer = self.checker.layer(&place, layer);
        let groups = identity.group.take().map(|written| {
            let groups_at = written.span();
            for group in &written.get_ref().0 {
                if !self.groups.contains_key(group) {
                    let why = match misspelt(group.trim(), self.groups.keys().map(String::as_str)) {
                        Some(known) => format!("there is no group `{group}`: did you mean `{known}`?"),
                        None => group_name(group).err().unwrap_or_else(|| {
                            format!("there is no group `{group}`: add a [group.{group}] section")
                        }),
                    };
                    self.checker.problem(groups_at.clone(), field(&place, "group"), why);
                }
            }
            written.into_inner().0
        });
        Section { place, at, args_at, layer, index: None, groups, addresses: Vec::new(), identity }
    }

    /// Checks a section for `count` nodes.
    fn range(&mut self, section: &mut Section, count: usize) {
        let Identity { mac, client_id, uuid, address, .. } = std::mem::take(&mut section.identity);
        for (written, name) in [(mac, "mac"), (client_id, "client-id"), (uuid, "uuid")] {
            if let Some(written) = written {
                let why = "this must be unique to a machine: set it for each one, like `node.n1.mac`";
                self.checker.problem(written.span(), field(&section.place, name), why.into());
            }
        }
        if let Some(written) = address {
            let place = field(&section.place, "address");
            let read = names::addresses(&written.get_ref().0, count);
            section.addresses = self.checker.take(written.span(), &place, read).unwrap_or_default();
        }
    }

    /// Adds a node defined by a range, by its own section, or by both.
    fn add(
        &mut self,
        name: &str,
        range: Option<(&Section, usize)>,
        mut single: Option<Section>,
        base: &mut Configuration,
    ) {
        let identity = single.as_mut().map(|section| std::mem::take(&mut section.identity));
        let sections = || range.iter().map(|(section, _)| *section).chain(single.as_ref());
        let Some(last) = sections().last() else { return };
        let groups =
            sections().rev().find_map(|section| section.groups.as_ref()).cloned().unwrap_or_default();
        let groups = self.members.groups_of(self.checker, name, groups);
        // Excludes `[all]`, whose settings are already in the subnets and the loader table.
        let mut own = Layer::default();
        let layers = groups.iter().filter_map(|group| self.groups.get(group));
        layers.chain(sections().map(|section| &section.layer)).for_each(|layer| own.override_with(layer));
        let mut whole = self.all.clone();
        whole.override_with(&own);
        let kernel_args = whole.kernel_cmdline();
        let length = whole.written_length();
        if length > MAX_KERNEL_ARGS {
            let why = format!(
                "its kernel arguments total {length} bytes with those of [all] and its groups; the limit is {MAX_KERNEL_ARGS}"
            );
            self.checker.problem(last.args_at.clone(), field(&last.place, "kernel-args"), why);
        }
        if own.boot_lease.is_some() || own.lease.is_some() {
            own.dhcp.times = Some(own.times(base.times));
        }
        let mut identity = identity.unwrap_or_default();
        let clients = self.clients(last, range.is_some() || whole.bmc.has_address(), &mut identity);
        let position = range.map_or(0, |(_, position)| position);
        let bmc = self.bmcs.add(self.checker, name, position, whole.bmc).map(Box::new);
        let counted = range.and_then(|(section, n)| section.addresses.get(n).copied());
        let mut addresses = match (identity.address.take(), counted) {
            (None, Some(address)) => {
                let (section, _) = range.unwrap_or((last, 0));
                self.check_address(&section.at.clone(), &field(&section.place, "address"), address, base);
                vec![address]
            }
            (written, _) => self.addresses(last, written, &clients, base),
        };
        let sections = sections().filter_map(|section| section.index).collect();
        let list = base.list_mut();
        for (n, client) in clients.into_iter().enumerate() {
            list.reservations.push(Reservation {
                client,
                address: addresses.get(n).copied(),
                name: Some(name.to_owned()),
                overrides: own.dhcp.clone(),
            });
        }
        let mut distinct = HashSet::new();
        addresses.retain(|address| distinct.insert(*address));
        for group in BTreeSet::from_iter(&groups) {
            list.members.entry(group.clone()).or_default().push(name.to_owned());
        }
        let next = self.classes.len();
        let class = *self.classes.entry((whole.image.clone(), groups.clone())).or_insert(next);
        let machine = Machine { kernel_args, image: whole.image, groups, class, addresses, sections, bmc };
        list.machines.push(name.to_owned(), machine);
    }

    /// Returns the identifiers of a node, and reports a node without any unless `may_lack` is set.
    /// A node in a range, or with a BMC, may get its identifiers later.
    fn clients(&mut self, section: &Section, may_lack: bool, identity: &mut Identity) -> Vec<ClientMatch> {
        let mut all = Vec::new();
        let written = [
            (identity.mac.take(), "mac", mac as fn(&str) -> Result<ClientMatch, String>),
            (identity.client_id.take(), "client-id", client_id),
            (identity.uuid.take(), "uuid", uuid),
        ];
        let mut named = may_lack;
        for (written, name, read) in written {
            let place = field(&section.place, name);
            named |= written.is_some();
            let at = written.as_ref().map_or(section.at.clone(), Spanned::span);
            for client in self.checker.list(&place, written, read).unwrap_or_default() {
                if !self.seen.insert(client.clone()) {
                    let why = format!("{client} occurs twice: remove one");
                    self.checker.problem(at.clone(), place.clone(), why);
                }
                all.push(client);
            }
        }
        if !named {
            let why = "the node has no identifier: set mac, client-id or uuid";
            self.checker.problem(section.at.clone(), section.place.clone(), why.into());
        }
        all
    }

    /// Returns the addresses of a single node, in the order of its `clients`. Several clients may share one address.
    fn addresses(
        &mut self,
        section: &Section,
        written: Option<Spanned<OneOrMany<String>>>,
        clients: &[ClientMatch],
        base: &Configuration,
    ) -> Vec<Ipv4Addr> {
        let place = field(&section.place, "address");
        let at = written.as_ref().map_or(section.at.clone(), Spanned::span);
        let mut addresses = self.checker.list(&place, written, options::address).unwrap_or_default();
        // A UUID beside other identifiers needs no address of its own.
        let nics = clients.iter().filter(|client| !matches!(client, ClientMatch::Machine(_))).count();
        if let [only] = addresses[..] {
            addresses.resize(nics.max(1), only);
        }
        let clients = if nics == addresses.len() { nics } else { clients.len() };
        // A node of a range may get its identifier later.
        if clients > 0
            && (addresses.len() > 1 && addresses.len() != clients || addresses.len() == 1 && clients > 1)
        {
            let why = format!(
                "{} address(es) for {clients} interfaces: write one for all, or a list with one for each, in the same order",
                addresses.len()
            );
            self.checker.problem(at.clone(), place.clone(), why);
        }
        for address in BTreeSet::from_iter(addresses.iter().copied()) {
            self.check_address(&at, &place, address, base);
        }
        addresses
    }

    fn check_address(&mut self, at: &Range<usize>, place: &str, address: Ipv4Addr, base: &Configuration) {
        let why = match base.why_not_reservable(address) {
            Some(why) => why,
            None if !self.addresses.insert(address) => "is the address of another node, too: choose another",
            None => return,
        };
        self.checker.problem(at.clone(), place.to_owned(), format!("{address} {why}"));
    }
}
