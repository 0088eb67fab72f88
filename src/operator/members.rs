//! The members of a fabric, and the rules for admitting and revoking machines. No I/O.
//!
//! "The list" means admission by `admit = "listed"`, which gives a listed machine a key and the membership `NAME.listed`.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use anyhow::{bail, ensure};
use config::configuration::Configuration;
use config::list::{self, machine_name};
use fabric::heads::KnownHead;
use fabric::id::NodeId;
use fabric::swarm::Waiting;
use linux::mac::Mac;
use model::identity::voucher::Refusal;
use model::identity::{Identity, KeySource};
use model::kernel_cmdline::value::default_name;
use serde::{Deserialize, Serialize};

use crate::publish::Fabric;
use crate::revoked;

/// The members and the machines that wait.
#[derive(Debug, Default)]
pub struct Members {
    /// The members, by name.
    pub members: Vec<MemberStatus>,
    /// The machines that wait to be admitted, under their names in the configuration.
    pub waiting: Vec<WaitingStatus>,
    /// The names that waiting machines report, where `waiting` has the configured name instead.
    pub reported: BTreeMap<NodeId, String>,
    /// The waiting machines that count as revoked, each with the reason.
    pub revoked: BTreeMap<NodeId, String>,
}

/// The machines that a node sees.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct MemberPresence {
    /// Whether only members can connect to the node.
    #[serde(default)]
    pub is_closed: bool,
    /// Members that are online.
    pub online: Vec<NodeId>,
    /// Machines that wait to be admitted.
    pub waiting: Vec<WaitingStatus>,
    /// The machines that are online, without operators' computers.
    #[serde(default)]
    pub machines: Vec<RunningMachine>,
    /// What members say about their keys.
    #[serde(default)]
    pub identities: BTreeMap<NodeId, Identity>,
    /// The public keys of the members that can decrypt files.
    #[serde(default)]
    pub public_keys: Vec<[u8; 32]>,
}

/// A machine whose node is online.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RunningMachine {
    /// The id of the machine's node.
    pub node: NodeId,
    /// The name that the machine reports.
    pub name: String,
    /// The machine's MAC address.
    pub mac: Mac,
    /// Whether a member has vouched for it.
    pub is_vouched: bool,
}

impl RunningMachine {
    /// Returns its name as a member: that in the `configuration`, else `node-MAC`.
    #[must_use]
    pub fn member_name(&self, configuration: Option<&Configuration>) -> String {
        let listed = configuration.and_then(|configuration| {
            // Nodes do not report the UUID or the client identifier of a machine, so its name stands for them.
            let by_name = configuration.lists(&self.name).then_some(self.name.as_str());
            configuration.name_of(self.mac.to_string().parse().ok(), None).or(by_name)
        });
        listed.map_or_else(|| default_name(self.mac), |name| plain_name(name, self.node))
    }
}

/// A member. Field names are an interface.
#[derive(Debug, Clone, Default, Serialize)]
pub struct MemberStatus {
    /// The member's name.
    pub name: String,
    /// The machine with that name; none if it was revoked.
    pub node: Option<NodeId>,
    /// How often the name was assigned or revoked.
    pub generation: u64,
    /// The operator who did so last; empty if a member has vouched for the machine instead.
    pub operator: String,
    /// The MAC address for which a member has vouched.
    pub vouched_mac: Option<String>,
    /// Whether the machine is online.
    pub live: bool,
    /// Where the machine's key comes from; none if that is not known.
    pub source: Option<KeySource>,
    /// What the machine says about its key.
    pub identity: Option<Identity>,
}

/// A machine that waits to be admitted.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct WaitingStatus {
    /// The id of the machine's node: the hash of its key.
    pub node: NodeId,
    /// The name that it reports.
    pub name: String,
    /// The MAC address that the machine reports; may be empty.
    pub mac: String,
    /// The machine's IP address.
    pub address: std::net::IpAddr,
    /// Why members do not vouch for it.
    #[serde(default)]
    pub refusal: Option<Refusal>,
}

impl From<&Waiting> for WaitingStatus {
    fn from(waiting: &Waiting) -> Self {
        let mac = waiting.mac.map(|mac| Mac(mac).to_string());
        Self {
            node: waiting.node,
            name: waiting.name.clone(),
            mac: mac.unwrap_or_default(),
            address: waiting.address.ip(),
            refusal: None,
        }
    }
}

impl Members {
    /// Joins the memberships of a fabric with what its node sees, and with the `identities` that are remembered.
    ///
    /// # Errors
    /// If the fabric is open.
    pub fn of(
        fabric: &Fabric,
        configuration: Option<&Configuration>,
        presence: MemberPresence,
        mut identities: BTreeMap<NodeId, Identity>,
    ) -> anyhow::Result<Self> {
        ensure!(
            fabric.settings()?.private,
            "the fabric is open, so it has no members: `bootfabric upgrade` closes it"
        );
        let MemberPresence { online, waiting, machines, identities: published, .. } = presence;
        identities.extend(published);
        let member = |known: &KnownHead| {
            let (name, node) = known.head.membership()?;
            let identity = node.and_then(|node| identities.get(&node)).cloned();
            let by_name = node.filter(|_| list::is_listed(name)).map(|_| KeySource::List);
            Some(MemberStatus {
                name: name.to_owned(),
                node,
                generation: known.head.generation,
                operator: known.operator_name.clone(),
                live: node.is_some_and(|node| online.contains(&node)),
                source: identity.as_ref().map(|identity| identity.source).or(by_name),
                identity,
                vouched_mac: None,
            })
        };
        let mut members: Vec<_> = fabric.heads.below("member/").filter_map(member).collect();
        let mut vouched: BTreeMap<NodeId, RunningMachine> = machines
            .into_iter()
            .filter(|machine| machine.is_vouched)
            .map(|machine| (machine.node, machine))
            .collect();
        for member in &mut members {
            member.vouched_mac =
                member.node.and_then(|node| vouched.remove(&node)).map(|machine| machine.mac.to_string());
        }
        for machine in vouched.into_values() {
            let identity = identities.get(&machine.node).cloned();
            members.push(MemberStatus {
                name: machine.member_name(configuration),
                node: Some(machine.node),
                live: true,
                source: identity.as_ref().map(|identity| identity.source),
                identity,
                vouched_mac: Some(machine.mac.to_string()),
                ..MemberStatus::default()
            });
        }
        members.sort_by(|one, other| one.name.cmp(&other.name));
        let mut members = Self { members, waiting, ..Self::default() };
        if let Some(configuration) = configuration {
            members.name_by(configuration);
        }
        for WaitingStatus { node, name, .. } in &members.waiting {
            let reported = members.reported.get(node).map(|name| plain_name(name, *node));
            let why = revoked::objection(&fabric.heads, *node, &plain_name(name, *node), reported.as_deref());
            if let Some(why) = why {
                members.revoked.insert(*node, why);
            }
        }
        Ok(members)
    }

    /// Names the waiting machines by their MAC addresses. They cannot read the configuration themselves.
    pub fn name_by(&mut self, configuration: &Configuration) {
        for machine in &mut self.waiting {
            let Some(name) = configuration.name_of(machine.mac.parse().ok(), None) else { continue };
            // A name among the kernel arguments takes precedence.
            if !model::kernel_cmdline::sets(configuration.kernel_args(Some(name)), "bootfabric.name") {
                self.reported.insert(machine.node, machine.name.clone());
                machine.name = name.to_owned();
            }
        }
    }
}

/// Turns any host name into a valid member name: lower-case letters, digits and `.`, `_`, `-`.
pub fn plain_name(name: &str, node: NodeId) -> String {
    /// Longest name of a member.
    const MAX: usize = 64;
    let plain = |c: char| match c.to_ascii_lowercase() {
        c @ ('a'..='z' | '0'..='9' | '.' | '_' | '-') => c,
        _ => '-',
    };
    let plain: String = name.chars().map(plain).take(MAX).collect();
    let plain = plain.trim_start_matches(['-', '.', '_']);
    if plain.is_empty() { format!("node-{}", node.0.short()) } else { plain.to_owned() }
}

/// Fewest digits of an id that name a machine. Names such as `a1` and `db01` are hexadecimal too.
const MIN_ID_DIGITS: usize = 8;

/// Finds the machine that `machine` names, and the member name for it.
pub fn choose(machine: &str, name: Option<&str>, members: &Members) -> anyhow::Result<(String, NodeId)> {
    ensure!(!machine.is_empty(), "the machine's name is empty: `bootfabric member ls` lists them");
    let has_name = |waiting: &&WaitingStatus| {
        waiting.name == machine || members.reported.get(&waiting.node).is_some_and(|name| name == machine)
    };
    let mut selected: Vec<_> = members.waiting.iter().filter(has_name).collect();
    if selected.is_empty() && machine.len() >= MIN_ID_DIGITS {
        selected
            .extend(members.waiting.iter().filter(|waiting| waiting.node.to_string().starts_with(machine)));
    }
    // An operator admits a machine that has a voucher, to give it encrypted files.
    let is_vouched = |member: &&MemberStatus| member.vouched_mac.is_some() && member.name == machine;
    if selected.is_empty()
        && let Some(MemberStatus { node: Some(node), .. }) = members.members.iter().find(is_vouched)
    {
        return Ok((name.unwrap_or(machine).to_owned(), *node));
    }
    let (node, calls_itself) = match (selected.as_slice(), machine.parse()) {
        ([one], _) => (one.node, Some(one.name.as_str())),
        ([], Ok(node)) => (node, None),
        ([], Err(_)) => bail!(
            "no waiting machine is called `{machine}`, and it is not an id: `bootfabric member ls` lists them"
        ),
        _ => bail!("several waiting machines match `{machine}`: give the whole id"),
    };
    let name = match (name, calls_itself) {
        (Some(name), _) => name.to_owned(),
        (None, Some(name)) => plain_name(name, node),
        (None, None) => {
            bail!("this machine is not waiting, so its name is unknown: give one with --name")
        }
    };
    Ok((name, node))
}

/// Returns the member name and the node of each waiting machine. Fails if two have the same name.
pub fn all_waiting(members: &Members) -> anyhow::Result<Vec<(String, NodeId)>> {
    let mut chosen = BTreeMap::new();
    for waiting in &members.waiting {
        let name = plain_name(&waiting.name, waiting.node);
        if let Some(other) = chosen.insert(name.clone(), waiting.node) {
            bail!(
                "two waiting machines have the name `{name}`: admit one of {} and {other} by its id",
                waiting.node
            );
        }
    }
    Ok(chosen.into_iter().collect())
}

/// Refuses the name of a running machine: any machine can report any name.
pub fn refuse_running(name: &str, node: NodeId, members: &Members) -> anyhow::Result<()> {
    let holder = members.members.iter().find(|member| machine_name(&member.name) == name && member.live);
    match holder.and_then(|member| member.node) {
        Some(other) if other != node => bail!(
            "`{name}` is the name of the running machine {other}: choose another with --name, or use --replace"
        ),
        _ => Ok(()),
    }
}

/// Refuses the name of a machine that runs with a key from the list, even with --replace: that key would stay valid.
pub fn refuse_running_by_list(name: &str, members: &Members) -> anyhow::Result<()> {
    let listed = list::member_name(name);
    ensure!(
        !members.members.iter().any(|member| member.name == listed && member.live),
        "`{name}` is the name of a running machine of the list: choose another with --name, or run \
         `bootfabric member revoke {name}` first"
    );
    Ok(())
}

/// Returns the keys that lose their names to the `chosen` machines, and that could ask to be admitted again.
///
/// The key of a running machine always counts. A lasting key of an offline machine counts only if the operator has
/// named the new machine, and has not admitted `all` that wait.
pub fn displaced(chosen: &[(String, NodeId)], all: bool, members: &Members) -> Vec<NodeId> {
    let lasts = |member: &MemberStatus| member.source.is_some_and(|source| source != KeySource::Memory);
    let is_taken = |member: &MemberStatus| chosen.iter().any(|(name, _)| *name == member.name);
    let taken =
        members.members.iter().filter(|member| is_taken(member) && (member.live || (!all && lasts(member))));
    taken.filter_map(|member| member.node).collect()
}

/// Returns the member names to withdraw for the machine `wanted`.
/// These are all names of its key, and `NAME.listed`. Withdrawing the plain `NAME` keeps the next configuration from
/// admitting the machine again.
pub fn to_revoke(wanted: &str, members: &Members) -> BTreeSet<String> {
    let valid = || members.members.iter().filter(|member| member.node.is_some());
    let is_selected = |member: &&MemberStatus| {
        [&member.name, machine_name(&member.name)].contains(&wanted)
            || member.node.is_some_and(|node| node.to_string() == wanted)
    };
    let keys: HashSet<_> = valid().filter(is_selected).map(|member| member.node).collect();
    let machines: BTreeSet<&str> = valid()
        .filter(|member| keys.contains(&member.node))
        .map(|member| machine_name(&member.name))
        .collect();
    let names =
        valid().map(|member| member.name.as_str()).filter(|name| machines.contains(machine_name(name)));
    names.chain(machines.iter().copied()).map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use config::configuration::{Configuration, one_text};
    use fabric::id::Hash;

    use super::*;

    fn node(n: u8) -> NodeId {
        NodeId(Hash::of(&[n]))
    }

    fn members(waiting: &[(u8, &str)]) -> Members {
        let waiting = waiting.iter().map(|(n, name)| WaitingStatus {
            node: node(*n),
            name: (*name).into(),
            mac: String::new(),
            address: [10, 77, 0, *n].into(),
            refusal: None,
        });
        let member = MemberStatus {
            name: "origin".into(),
            node: Some(node(0)),
            live: true,
            ..MemberStatus::default()
        };
        Members { members: vec![member], waiting: waiting.collect(), ..Members::default() }
    }

    #[test]
    fn any_host_name_becomes_a_valid_name() {
        let node = NodeId(Hash::of(b"node"));
        assert_eq!(plain_name("Rack1.Example", node), "rack1.example");
        assert_eq!(plain_name("-ä b", node), "b");
        assert_eq!(plain_name("", node), format!("node-{}", node.0.short()));
        assert_eq!(plain_name(&"n".repeat(100), node).len(), 64);
    }

    #[test]
    fn a_machine_is_found_by_its_id_a_prefix_of_it_or_its_name() {
        let members = members(&[(1, "Rack1"), (2, "twin"), (3, "twin")]);
        let id = node(1).to_string();
        for machine in [&id, &id[..8], "Rack1"] {
            assert_eq!(choose(machine, None, &members).unwrap(), ("rack1".into(), node(1)), "{machine}");
        }
        assert_eq!(choose(&id, Some("x"), &members).unwrap().0, "x");
        assert!(choose("twin", None, &members).unwrap_err().to_string().contains("whole id"));
        assert!(choose("nobody", None, &members).unwrap_err().to_string().contains("member ls"));
        assert!(choose("", None, &members).unwrap_err().to_string().contains("empty"));
        let elsewhere = node(9).to_string();
        assert!(choose(&elsewhere, None, &members).unwrap_err().to_string().contains("--name"));
        assert_eq!(choose(&elsewhere, Some("x"), &members).unwrap(), ("x".into(), node(9)));
    }

    #[test]
    fn a_waiting_machine_gets_its_name_in_the_configuration() {
        let mut members = members(&[(1, "dhcp-17"), (2, "own"), (3, "other")]);
        for (waiting, last) in members.waiting.iter_mut().zip(1..) {
            waiting.mac = format!("52:54:00:00:00:0{last}");
        }
        let text = "node.n1.mac = '52:54:00:00:00:01'\n\
                    node.n2 = {mac = '52:54:00:00:00:02', kernel-args = 'bootfabric.name=own'}";
        let settings = fabric::trust::Settings::default_for_bare_switch("test");
        members.name_by(&Configuration::read(&one_text(text), &settings).unwrap());
        let names: Vec<_> = all_waiting(&members).unwrap().into_iter().map(|(name, _)| name).collect();
        assert_eq!(names, ["n1", "other", "own"]);
        for machine in ["n1", "dhcp-17"] {
            assert_eq!(choose(machine, None, &members).unwrap(), ("n1".into(), node(1)));
        }
    }

    #[test]
    fn a_listed_machine_is_revoked_under_both_names_and_keeps_its_name_while_it_runs() {
        let mut members = members(&[]);
        members.members.push(MemberStatus {
            name: "n1.listed".into(),
            node: Some(node(1)),
            live: true,
            ..MemberStatus::default()
        });
        for wanted in ["n1", "n1.listed", &node(1).to_string()] {
            assert_eq!(Vec::from_iter(to_revoke(wanted, &members)), ["n1", "n1.listed"], "{wanted}");
        }
        assert_eq!(Vec::from_iter(to_revoke("origin", &members)), ["origin"]);
        assert!(to_revoke("n2", &members).is_empty() && refuse_running("n1", node(2), &members).is_err());
        assert!(refuse_running_by_list("n1", &members).is_err());
        assert!(refuse_running_by_list("origin", &members).is_ok());
    }

    #[test]
    fn a_key_is_revoked_under_all_its_names() {
        let mut members = members(&[]);
        members.members.push(MemberStatus { name: "renamed".into(), ..members.members[0].clone() });
        assert_eq!(Vec::from_iter(to_revoke("renamed", &members)), ["origin", "renamed"]);
    }

    #[test]
    fn a_key_that_loses_its_name_is_recorded_unless_a_reboot_has_ended_it() {
        let mut members = members(&[]);
        let mut recorded = |live, source| {
            members.members[0] = MemberStatus { live, source: Some(source), ..members.members[0].clone() };
            [false, true].map(|all| displaced(&[("origin".into(), node(1))], all, &members) == [node(0)])
        };
        assert_eq!(recorded(true, KeySource::Memory), [true, true]);
        assert_eq!(recorded(false, KeySource::Disk), [true, false]);
        assert_eq!(recorded(false, KeySource::Memory), [false, false]);
    }

    #[test]
    fn a_machine_cannot_take_the_name_of_another() {
        let twins = members(&[(2, "twin"), (3, "Twin")]);
        assert!(all_waiting(&twins).unwrap_err().to_string().contains("twin"));
        let thief = members(&[(1, "origin")]);
        let error = refuse_running("origin", node(1), &thief).unwrap_err().to_string();
        assert!(error.contains("--replace"), "{error}");
        assert!(refuse_running("origin", node(0), &thief).is_ok());
        assert!(refuse_running("other", node(1), &thief).is_ok());
        assert_eq!(all_waiting(&members(&[(1, "a"), (2, "b")])).unwrap().len(), 2);
    }
}
