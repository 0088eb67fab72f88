//! Keeps `/etc/hosts` and, unless the fabric is open, `/etc/ssh/ssh_known_hosts` up to date with the other machines.
//!
//! `/etc/hosts` gets the machines that do not run on a fixed address. A peer cannot choose the name under which it is listed.
//!
//! Each machine publishes its SSH host keys as signed records. They are listed under the name that an operator admitted it
//! with (`member/NAME`). An open (not private) fabric cannot prove who a machine is, so its machines list no keys. In such
//! a fabric, only an operator who opts in uses the keys, through [`ssh_client`].
//!
//! [`Hosts`] reads `phase`, `settings`, `configured`, `heads`, the topic of host keys, and the swarm's members.
//! It writes no subject.

pub(crate) mod ssh_client;

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use config::configuration::Configuration;
use config::list::machine_name;
use fabric::id::NodeId;
use fabric::swarm::{MemberInfo, NewRecord, Record, SwarmHandle};
use fabric::whole_file;
use ipnet::Ipv4Net;
use linux::directory_watch::DirectoryWatch;
use linux::root_dir::RootDir;
use machine::system::{self, Root};
use model::names::is_host_name;
use pxe::dhcp::ClientKey;

use super::init;
use crate::subjects::{ActiveSettings, Configured, Options, Phase, Reader, Revision, Shared, any_change};
use crate::supervisor::{OnFailure, Stops, Task, spawn_change};
use crate::tables::{Contents, Topic};
use crate::topic::{self, HOST_KEYS};

/// Types of keys, which are also the names of their files. Others are too long for a record.
const KINDS: [&str; 2] = ["ed25519", "ecdsa"];
/// The system's own list, and the second one that `ssh` reads (ssh_config(5)), for images that have the first.
const FILES: [&str; 2] = ["/etc/ssh/ssh_known_hosts", "/etc/ssh/ssh_known_hosts2"];
/// First line of our file.
const NOTE: &str = "# Written by the bootfabric node from the keys of all members.\n";
/// How long changes are batched: many machines may start at once.
const COLLECT: Duration = Duration::from_secs(1);
/// How often a machine looks for keys of its own while it cannot watch their directory.
const KEYS_INTERVAL: Duration = Duration::from_secs(10);
/// The directory of the SSH server's keys.
const KEYS: &str = "/etc/ssh";

/// Current IPv4 addresses by machine name. Without IPv4, each is the machine's number, from which its IPv6 address is derived.
type Addresses = BTreeMap<String, Ipv4Addr>;

/// The name that a node may use, and the address that it says it has.
struct Claim {
    name: String,
    address: Ipv4Addr,
    node: NodeId,
}

/// The SSH host keys of all machines.
pub(crate) struct HostKeys(Vec<Record>);

impl Contents for HostKeys {
    const TOPIC: u8 = HOST_KEYS;

    fn decode(records: Vec<Record>) -> Self {
        Self(records)
    }
}

pub(crate) struct Hosts {
    pub(crate) options: Arc<Options>,
    pub(crate) swarm: SwarmHandle,
    /// All nodes, this one included.
    pub(crate) nodes: Reader<Arc<[MemberInfo]>>,
    pub(crate) phase: Reader<Phase>,
    pub(crate) settings: Reader<Option<Shared<ActiveSettings>>>,
    /// Applying a configuration may replace `/etc/hosts` and the keys.
    pub(crate) configured: Reader<Configured>,
    pub(crate) heads: Reader<Revision>,
    pub(crate) host_keys: Topic<HostKeys>,
}

impl Task for Hosts {
    const NAME: &'static str = "hosts";
    const ON_FAILURE: OnFailure = OnFailure::Restart;
    const STOPS: Stops = Stops::First;

    async fn run(&mut self) -> anyhow::Result<()> {
        if !init::stays_node(&self.phase).await {
            return Ok(());
        }
        init::started().await;
        let mut published = Vec::new();
        let mut machines = Addresses::new();
        let mut named = None;
        loop {
            let own = own_keys(Path::new(KEYS));
            if own != published {
                // Every node stores every record, and an operator's `ssh` needs only one key.
                let count = if self.options.private { KINDS.len() } else { 1 };
                let records = own.iter().take(count).cloned().collect();
                match self.host_keys.write_about_node(self.options.mac, records).await {
                    Ok(()) => published.clone_from(&own),
                    Err(error) => tracing::warn!(%error, "cannot publish this machine's SSH host keys"),
                }
            }
            if let Some(settings) = self.settings.get() {
                machines = self.current_addresses(&settings.configuration, &machines);
                // `/etc/hosts` has a line for each listed machine, and most boots change nothing in it.
                let inputs = Some((settings.id, self.configured.get(), machines.clone()));
                match self.write_files(&settings.configuration, &machines, inputs != named).await {
                    Ok(()) => named = inputs,
                    Err(error) => tracing::warn!("{error:#}"),
                }
            }
            let Self { options, nodes, settings, configured, heads, host_keys, .. } = self;
            tokio::select! {
                () = any_change([nodes, settings, configured, heads]) => {}
                () = any_change([host_keys]), if options.private => {}
                () = keys_differ(&own) => {}
            }
            tokio::time::sleep(COLLECT).await;
        }
    }
}

impl Hosts {
    /// Returns the other machines that do not run on a fixed address. `before` is the previous result.
    fn current_addresses(&self, configuration: &Configuration, before: &Addresses) -> Addresses {
        let options = &self.options;
        let claims = claims(&self.nodes.get(), options, &self.swarm, configuration);
        let claims = claims.into_iter().map(|claim| (claim.name, claim.address)).collect();
        let mut accepted = accept(claims, configuration, Some(options.address), before);
        // The configuration has written this machine's own line.
        if let Some(own) = self.settings.get().and_then(|settings| settings.own_name.clone()) {
            accepted.remove(&own);
        }
        accepted
    }

    /// Writes the host keys, and `/etc/hosts` if it `has_new_names`. That needs the blocking pool, because applying a
    /// configuration holds the same lock.
    async fn write_files(
        &self,
        configuration: &Configuration,
        machines: &Addresses,
        has_new_names: bool,
    ) -> anyhow::Result<()> {
        let mut names = BTreeMap::new();
        for (name, number) in machines {
            for address in configuration.addresses_at(*number) {
                names.insert(address, configuration.host_names(name, *number));
            }
        }
        let wrong =
            has_new_names.then(|| wrong_addresses(configuration, machines, self.options.address.addr()));
        let mut keys = None;
        if self.options.private {
            let HostKeys(records) = self.host_keys.read().await;
            // A member chooses its address, and must not get its key listed for that of a server.
            let mut leased = machines.clone();
            let may_be_leased = LazyCell::new(|| configuration.may_be_leased());
            leased.retain(|_, address| may_be_leased(*address));
            let names = names_of(&self.swarm.members(), &self.options, &self.swarm, configuration);
            keys = Some(self.swarm.heads(|heads| {
                let name_of = |node| names.get(&node).map(String::as_str).or_else(|| heads.name_of(node));
                list(&records, configuration, &leased, name_of)
            }));
        }
        let write = move || {
            let name_others = |wrong| system::name_others(&Root::open(Path::new("/"))?, &names, &wrong);
            let named = wrong.map_or(Ok(()), name_others);
            if let Some(keys) = &keys {
                write_known_hosts(keys)?;
            }
            named.context("cannot add the other machines to /etc/hosts")
        };
        spawn_change(write).await?
    }
}

/// Returns the claims of the other machines among `nodes`.
fn claims(
    nodes: &[MemberInfo],
    options: &Options,
    swarm: &SwarmHandle,
    configuration: &Configuration,
) -> Vec<Claim> {
    let mut names = names_of(nodes, options, swarm, configuration);
    let others = nodes.iter().filter(|member| member.node != options.node);
    let claim = |member: &MemberInfo| {
        Some(Claim { name: names.remove(&member.node)?, address: member.address, node: member.node })
    };
    others.filter_map(claim).collect()
}

/// Returns the host names of the machines among `nodes`.
fn names_of(
    nodes: &[MemberInfo],
    options: &Options,
    swarm: &SwarmHandle,
    configuration: &Configuration,
) -> BTreeMap<NodeId, String> {
    let without_mac = LazyCell::new(|| without_mac(configuration));
    // An operator's own computer runs no image of the fabric.
    let machines = nodes.iter().filter(|member| member.release.is_some());
    swarm.heads(|heads| {
        let name = |member: &MemberInfo| {
            if !options.private || heads.voucher_of(member.node).is_some() {
                return name_by_mac(member, configuration, |name| without_mac.contains(name));
            }
            heads.name_of(member.node).map(machine_name).filter(|name| is_host_name(name)).map(str::to_owned)
        };
        machines.filter_map(|member| Some((member.node, name(member)?))).collect()
    })
}

/// Waits until this machine's keys are other ones than `known`: the SSH server may make them after the node has started.
async fn keys_differ(known: &[NewRecord]) {
    loop {
        let watch = DirectoryWatch::new(Path::new(KEYS)).ok();
        if own_keys(Path::new(KEYS)) != known {
            return;
        }
        let has_changed = match watch {
            Some(watch) => watch.changed().await.is_ok(),
            None => false,
        };
        if !has_changed {
            tokio::time::sleep(KEYS_INTERVAL).await;
        }
    }
}

/// Returns the configured machines that are not identified by a MAC address.
fn without_mac(configuration: &Configuration) -> BTreeSet<&str> {
    let mut names: BTreeSet<&str> = configuration.names().collect();
    for (_, name) in configuration.by_hardware() {
        names.remove(name);
    }
    names
}

/// Returns a name from the configuration, or `node-MAC`. Any other name could override that of a server in DNS.
fn name_by_mac(
    member: &MemberInfo,
    configuration: &Configuration,
    lacks_mac: impl Fn(&str) -> bool,
) -> Option<String> {
    let mac = member.mac?;
    let configured = configuration.name_of(Some(ClientKey::ethernet(mac)), None);
    match configured.or_else(|| Some(member.name.as_str()).filter(|name| lacks_mac(name))) {
        Some(name) => Some(name.to_owned()),
        None => configuration.allows_strangers().then(|| format!("node-{}", hex::encode(mac))),
    }
}

/// Accepts the claims to free addresses in the cluster's networks. A machine that runs on a fixed address of its own keeps
/// that and its name. In other conflicts the earlier holder wins.
fn accept(
    claims: Vec<(String, Ipv4Addr)>,
    configuration: &Configuration,
    own: Option<Ipv4Net>,
    before: &Addresses,
) -> Addresses {
    let (fixed, mut claims): (Vec<_>, Vec<_>) =
        claims.into_iter().partition(|(name, address)| configuration.addresses_of(name).contains(address));
    let (settled, mut taken): (BTreeSet<String>, BTreeSet<Ipv4Addr>) = fixed.into_iter().unzip();
    taken.extend(own.map(|own| own.addr()));
    claims.sort_by_key(|(name, address)| before.get(name) != Some(address));
    let mut accepted = Addresses::new();
    for (name, address) in claims {
        let is_local =
            configuration.subnet_of(address).is_some() || own.is_some_and(|own| own.contains(&address));
        let is_listed = accepted.contains_key(&name) || settled.contains(&name);
        if is_local && !is_listed && taken.insert(address) {
            accepted.insert(name, address);
        }
    }
    accepted
}

/// Returns the configured fixed addresses whose lines in `/etc/hosts` would be wrong.
///
/// `machines` are those that do not run on a fixed address. A line is wrong if it names one of them, or if one of them uses
/// its address. The line of this machine's `own` address is always right.
fn wrong_addresses(configuration: &Configuration, machines: &Addresses, own: Ipv4Addr) -> BTreeSet<IpAddr> {
    let in_use: HashSet<&Ipv4Addr> = machines.values().collect();
    let listed =
        configuration.names().filter_map(|name| Some((name, *configuration.addresses_of(name).first()?)));
    let mut wrong = BTreeSet::new();
    for (name, address) in listed.chain(configuration.devices()) {
        if address != own && (machines.contains_key(name) || in_use.contains(&address)) {
            wrong.extend(configuration.addresses_at(address));
        }
    }
    wrong
}

/// Reads the public keys of this machine's SSH server.
fn own_keys(directory: &Path) -> Vec<NewRecord> {
    let read = |kind: &&str| {
        let text = std::fs::read_to_string(directory.join(format!("ssh_host_{kind}_key.pub"))).ok()?;
        let mut words = text.split_whitespace();
        let key = format!("{} {}", words.next()?, words.next()?);
        Some(topic::record(HOST_KEYS, kind.as_bytes().to_vec(), key.into_bytes()))
    };
    KINDS.iter().filter_map(read).collect()
}

/// Returns the type and the key in a `record`, if they are two printable words. That prevents injected lines.
fn public_key(record: &Record) -> Option<&str> {
    let key = std::str::from_utf8(&record.value).ok()?;
    let is_printable = key.bytes().all(|byte| byte == b' ' || byte.is_ascii_graphic());
    (is_printable && key.split(' ').count() == 2).then_some(key)
}

/// Returns the text of a list of known hosts (sshd(8)). `others` are the machines that do not run on a fixed address.
/// `name_of` returns the name of a node's machine.
fn list<'a>(
    records: &[Record],
    configuration: &Configuration,
    others: &Addresses,
    name_of: impl Fn(NodeId) -> Option<&'a str>,
) -> String {
    let mut lines = BTreeMap::new();
    for record in records {
        let (Some(name), Some(key)) = (name_of(record.author).map(machine_name), public_key(record)) else {
            continue;
        };
        let addresses: Vec<_> = configuration.addresses_of(name).iter().chain(others.get(name)).collect();
        let domain = configuration.domain(addresses.first().map(|address| **address));
        let mut names = vec![name.to_owned()];
        names.extend(domain.map(|domain| format!("{name}.{domain}")));
        for number in addresses {
            names.extend(configuration.addresses_at(*number).iter().map(ToString::to_string));
        }
        lines.insert((name, record.key.clone(), record.author), format!("{} {key}\n", names.join(",")));
    }
    std::iter::once(NOTE.to_owned()).chain(lines.into_values()).collect()
}

/// Writes the list, if the image has SSH.
fn write_known_hosts(text: &str) -> anyhow::Result<()> {
    if !Path::new("/etc/ssh").is_dir() {
        return Ok(());
    }
    write_first_own(&FILES, text)
}

/// Writes the first of the `files` that is missing or that a node has written. The image's own list stays.
fn write_first_own(files: &[&str], text: &str) -> anyhow::Result<()> {
    for &path in files {
        match std::fs::read(path) {
            Ok(found) if found == text.as_bytes() => return Ok(()),
            Ok(found) if !found.starts_with(NOTE.as_bytes()) => continue,
            Ok(_) => {}
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(error).with_context(|| format!("cannot read {path}")),
        }
        whole_file::replace(Path::new(path), text.as_bytes(), 0o644)
            .with_context(|| format!("cannot write {path}"))?;
        let root = RootDir::open_labelling(Path::new("/"))?;
        return root.label(path).with_context(|| format!("cannot give {path} its SELinux label"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use config::configuration::one_text;
    use fabric::id::Hash;
    use fabric::trust::Settings;

    use super::*;

    #[test]
    fn a_host_key_is_bound_to_the_operator_assigned_name_of_its_author() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("ssh_host_ed25519_key.pub"), "ssh-ed25519 AAAA root@n1\n")
            .unwrap();
        let keys = own_keys(directory.path());
        assert_eq!(keys.len(), 1);
        let record = |author: &[u8], value: &[u8]| Record {
            topic: HOST_KEYS,
            key: keys[0].key.clone(),
            author: NodeId(Hash::of(author)),
            value: value.to_vec(),
            age: Duration::ZERO,
        };
        let records = [
            record(b"n1", &keys[0].value),
            record(b"stranger", b"ssh-ed25519 EVIL"),
            record(b"n2", b"x\nn1 ssh-ed25519 EVIL"),
            record(b"n2", b"ssh-ed25519 BBBB"),
        ];
        let text = "subnet.'10.77.0.0/22'.domain = 'a.b'\nnode.n1 = {mac = '52:54:00:00:00:01', address = '10.77.0.9'}\n";
        let settings = Settings::default_for_bare_switch("test");
        let configuration = Configuration::read(&one_text(text), &settings).unwrap();
        let name_of = |node: NodeId| match node.0 {
            id if id == Hash::of(b"n1") => Some("n1"),
            id if id == Hash::of(b"n2") => Some("n2.listed"),
            _ => None,
        };
        let others = BTreeMap::from([("n2".to_owned(), Ipv4Addr::new(10, 77, 1, 5))]);
        let text = list(&records, &configuration, &others, name_of);
        assert_eq!(
            text,
            format!("{NOTE}n1,n1.a.b,10.77.0.9 ssh-ed25519 AAAA\nn2,n2.a.b,10.77.1.5 ssh-ed25519 BBBB\n")
        );
        for (has_ipv4, line) in [(true, "n1,10.77.0.9,fd09::a4d:9 "), (false, "n1,fd09::a4d:9 ")] {
            let configuration =
                cluster(&format!("ipv4 = {has_ipv4}\nsubnet.'10.77.0.0/22'.ipv6 = 'fd09::/64'"));
            let text = list(&records, &configuration, &others, name_of);
            assert!(text.starts_with(&format!("{NOTE}{line}")), "{text}");
        }
    }

    #[test]
    fn a_list_of_the_image_stays_even_if_it_is_not_utf_8() {
        let directory = tempfile::tempdir().unwrap();
        let first = directory.path().join("first");
        let second = directory.path().join("second");
        std::fs::write(&first, b"# R\xe9seau\n").unwrap();
        write_first_own(&[first.to_str().unwrap(), second.to_str().unwrap()], NOTE).unwrap();
        assert_eq!(std::fs::read(&first).unwrap(), b"# R\xe9seau\n");
        assert_eq!(std::fs::read_to_string(&second).unwrap(), NOTE);
    }

    fn cluster(more: &str) -> Configuration {
        let text = format!(
            "{more}\n[node]\nn1 = {{mac = '52:54:00:00:00:01', address = '10.77.0.9'}}\nn2.mac = '52:54:00:00:00:02'\n\
             n3.uuid = '6f2a7c11-52c0-4f63-9f0b-1f3bb2f5a001'\n"
        );
        Configuration::read(&one_text(&text), &Settings::default_for_bare_switch("test")).unwrap()
    }

    #[test]
    fn a_peer_cannot_choose_its_name_in_etc_hosts() {
        let name = |configuration: &Configuration, claim: &str, last: u8| {
            let mac = Some([0x52, 0x54, 0, 0, 0, last]);
            let member = MemberInfo { mac, ..MemberInfo::new(claim, Ipv4Addr::UNSPECIFIED) };
            name_by_mac(&member, configuration, |name| without_mac(configuration).contains(name))
        };
        let open = cluster("");
        assert_eq!(name(&open, "other", 2).unwrap(), "n2");
        assert_eq!(name(&open, "n3", 3).unwrap(), "n3");
        for claim in ["ldap", "n2", "N1", "LOCALHOST", "x y"] {
            assert_eq!(name(&open, claim, 9).unwrap(), "node-525400000009");
        }
        assert_eq!(name(&cluster("strangers = 'no'"), "ldap", 9), None);
    }

    #[test]
    fn a_peer_cannot_claim_the_address_of_another_machine() {
        let claim = |name: &str, address: &str| (name.to_owned(), address.parse().unwrap());
        let earlier = claim("n2", "10.77.1.2");
        let new = claim("n3", "10.77.1.3");
        let claims = vec![
            claim("thief", "10.77.1.2"),
            claim("reserved", "10.77.0.9"),
            claim("ours", "10.77.1.1"),
            claim("outside", "203.0.113.9"),
            claim("n1", "10.77.1.7"),
            claim("n1", "10.77.0.9"),
            claim("n2", "10.77.1.8"),
            earlier.clone(),
            new.clone(),
        ];
        let accepted = accept(claims, &cluster(""), "10.77.1.1/22".parse().ok(), &[earlier.clone()].into());
        assert_eq!(accepted, [earlier, new].into());
    }

    #[test]
    fn both_lines_of_a_machine_that_has_moved_are_wrong() {
        let configuration = cluster("subnet.'10.77.0.0/22'.ipv6 = 'fd09::/64'");
        let machines = Addresses::from([("n1".to_owned(), Ipv4Addr::new(10, 77, 1, 5))]);
        let wrong = wrong_addresses(&configuration, &machines, Ipv4Addr::new(10, 77, 1, 1));
        assert_eq!(format!("{wrong:?}"), "{10.77.0.9, fd09::a4d:9}");
    }
}
