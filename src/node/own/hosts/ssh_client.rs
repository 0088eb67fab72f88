//! Tells `ssh` on an operator's computer the addresses and host keys of the machines.
//!
//! The node writes two files that every user can read into its state directory, and the operator includes one of them in
//! the settings of `ssh`. So `ssh` starts no program and waits for no node, and it skips a file that is missing.
//! The files use only keywords that every OpenSSH with `Include` knows, because an unknown one fails all connections.
//!
//! Of what other nodes send, only host names, parsed addresses and keys of two printable words reach these files.
//!
//! [`SshClient`] reads `settings`, `heads`, the topic of host keys, and the swarm's members. It writes no subject.

use std::collections::{BTreeMap, HashSet};
use std::fmt::Write;
use std::mem::DropGuard;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, ensure};
use config::configuration::{Authority, Configuration};
use fabric::id::NodeId;
use fabric::swarm::{MemberInfo, Record, SwarmHandle};
use fabric::whole_file;
use ipnet::Ipv4Net;
use model::names::is_host_name;

use super::{Addresses, COLLECT, Claim, HostKeys, accept, claims, public_key};
use crate::subjects::{ActiveSettings, Options, Reader, Revision, Shared, any_change};
use crate::supervisor::{OnFailure, Stops, Task};
use crate::tables::Topic;

/// First line of the settings.
const NOTE: &str = "# Written by the bootfabric node from the addresses of all machines.\n";

/// The files for `ssh`. They are empty or missing while no node runs.
#[derive(Debug)]
pub struct SshFiles {
    /// The settings for each machine (ssh_config(5)).
    pub config: PathBuf,
    /// The host keys (sshd(8)).
    pub known_hosts: PathBuf,
}

impl SshFiles {
    /// Returns the files of the node with the state directory `state`.
    ///
    /// # Errors
    /// If the settings of `ssh` cannot name that directory.
    pub fn of(state: &Path) -> anyhow::Result<Self> {
        let state = std::path::absolute(state).context("cannot find the node's state directory")?;
        // `ssh` expands patterns, tokens and variables even between quotes.
        let is_literal = |c: char| !c.is_control() && !"\"\\*?[%$".contains(c);
        ensure!(
            state.to_str().is_some_and(|text| text.chars().all(is_literal)),
            "ssh cannot read files in {}: use a --state without quotes, backslashes and `*?[%$`",
            state.display()
        );
        Ok(Self { config: state.join("ssh_config"), known_hosts: state.join("ssh_known_hosts") })
    }

    /// Returns the settings that make `ssh` read the files. They work at the end of other settings too.
    #[must_use]
    pub fn include(&self) -> String {
        format!(
            "# The running bootfabric node lists its machines and their host keys.\nMatch all\nInclude \"{}\"",
            self.config.display()
        )
    }

    /// Replaces the files. Blocks, but does not wait for a disk.
    fn write(&self, texts: &Texts) -> anyhow::Result<()> {
        for (path, text) in [(&self.known_hosts, &texts.known_hosts), (&self.config, &texts.config)] {
            whole_file::replace_readable_unsynced(path, text.as_bytes())
                .with_context(|| format!("cannot write {}", path.display()))?;
        }
        Ok(())
    }
}

/// The contents of the [`SshFiles`].
#[derive(Debug, Default, PartialEq, Eq)]
struct Texts {
    config: String,
    known_hosts: String,
}

/// The host keys of each node.
type Keys<'a> = BTreeMap<NodeId, Vec<&'a str>>;

/// A machine as `ssh` should know it.
#[derive(Debug, PartialEq, Eq)]
struct Machine<'a> {
    number: Ipv4Addr,
    /// The host keys; empty if the machine's node is too old to publish them, or has not done so yet.
    keys: Vec<&'a str>,
}

pub(crate) struct SshClient {
    pub(crate) options: Arc<Options>,
    pub(crate) swarm: SwarmHandle,
    /// All nodes, this one included.
    pub(crate) nodes: Reader<Arc<[MemberInfo]>>,
    pub(crate) settings: Reader<Option<Shared<ActiveSettings>>>,
    pub(crate) heads: Reader<Revision>,
    pub(crate) host_keys: Topic<HostKeys>,
}

impl Task for SshClient {
    const NAME: &'static str = "ssh-client";
    const ON_FAILURE: OnFailure = OnFailure::Restart;
    // A successor must not find its files emptied.
    const STOPS: Stops = Stops::First;

    async fn run(&mut self) -> anyhow::Result<()> {
        // `inventory --ssh-config` reports such a directory to those who need the files.
        let Ok(files) = SshFiles::of(&self.options.state) else { return Ok(()) };
        // Without a node, the keys would go out of date. The files are emptied and not removed, because `ssh` fails if a
        // file disappears between its search and its opening.
        let files = DropGuard::new(files, |files| {
            if let Err(error) = files.write(&Texts::default()) {
                tracing::warn!("{error:#}");
            }
        });
        let mut written = Texts::default();
        let mut before = Addresses::new();
        // A machine whose node has crashed or is restarting still runs sshd, so it stays while its keys are known.
        let mut seen: Vec<MemberInfo> = Vec::new();
        loop {
            let HostKeys(records) = self.host_keys.read().await;
            let keys = keys_by_node(&records);
            let live = self.nodes.get();
            let online: HashSet<NodeId> = live.iter().map(|member| member.node).collect();
            seen.retain(|member| !online.contains(&member.node) && keys.contains_key(&member.node));
            if let Some(settings) = self.settings.get() {
                let configuration = &settings.configuration;
                let claims_of = |members| claims(members, &self.options, &self.swarm, configuration);
                let claims = with_offline(claims_of(&live), claims_of(&seen));
                let machines = machines(&claims, &keys, configuration, self.options.address, &before);
                let texts = texts(&machines, configuration, &files.known_hosts);
                before =
                    machines.iter().map(|(name, machine)| ((*name).to_owned(), machine.number)).collect();
                if texts != written {
                    match files.write(&texts) {
                        Ok(()) => written = texts,
                        Err(error) => tracing::warn!("{error:#}"),
                    }
                }
            }
            seen.extend(live.iter().cloned());
            // Pauses first, so that a single change is written at once.
            tokio::time::sleep(COLLECT).await;
            let Self { nodes, settings, heads, host_keys, .. } = self;
            any_change([nodes, settings, heads, host_keys]).await;
        }
    }
}

fn keys_by_node(records: &[Record]) -> Keys<'_> {
    let mut keys = Keys::new();
    for record in records {
        if let Some(key) = public_key(record) {
            keys.entry(record.author).or_default().push(key);
        }
    }
    keys
}

/// Adds the claims of `offline` nodes whose name and address no live node claims.
fn with_offline(mut live: Vec<Claim>, mut offline: Vec<Claim>) -> Vec<Claim> {
    let names: HashSet<&str> = live.iter().map(|claim| claim.name.as_str()).collect();
    let addresses: HashSet<Ipv4Addr> = live.iter().map(|claim| claim.address).collect();
    offline.retain(|claim| !names.contains(claim.name.as_str()) && !addresses.contains(&claim.address));
    live.append(&mut offline);
    live
}

/// Maps each name to its address, by the rules for `/etc/hosts`, and to its host keys.
///
/// The keys are those of all nodes that claim that name and address. After a quick reboot two nodes do, until the old one
/// counts as dead.
fn machines<'a>(
    claims: &'a [Claim],
    keys: &Keys<'a>,
    configuration: &Configuration,
    own: Ipv4Net,
    before: &Addresses,
) -> BTreeMap<&'a str, Machine<'a>> {
    let pairs = claims.iter().map(|claim| (claim.name.clone(), claim.address)).collect();
    let leased = accept(pairs, configuration, Some(own), before);
    let mut machines = BTreeMap::new();
    for Claim { name, address, node } in claims {
        if configuration.addresses_of(name).contains(address) || leased.get(name) == Some(address) {
            let new = Machine { number: *address, keys: Vec::new() };
            let machine = machines.entry(name.as_str()).or_insert(new);
            if machine.number == *address {
                machine.keys.extend(keys.get(node).into_iter().flatten());
            }
        }
    }
    machines
}

/// Returns the contents of the files. `known_hosts` is the path of the one with the keys.
fn texts(machines: &BTreeMap<&str, Machine<'_>>, configuration: &Configuration, known_hosts: &Path) -> Texts {
    let may_be_leased = configuration.may_be_leased();
    let mut texts = Texts { config: NOTE.to_owned(), known_hosts: String::new() };
    for (name, Machine { number, keys }) in machines {
        let mut names = configuration.host_names(name, *number);
        if !names.iter().flat_map(|name| name.split('.')).all(is_host_name) {
            continue;
        }
        // A node chooses its address, and must not get its key accepted for another host of the site.
        let is_of_pool = configuration.is_in_pool(*number)
            && configuration.authority_at(*number) != Some(Authority::Site)
            && may_be_leased(*number);
        if !keys.is_empty() && (is_of_pool || configuration.addresses_of(name).contains(number)) {
            names.extend(configuration.addresses_at(*number).iter().map(ToString::to_string));
        }
        let names = names.join(",");
        // Unlike `Host`, this does not match a name to which the user's own settings give another `HostName`.
        let _ = writeln!(
            texts.config,
            "Match host {names}\nHostName {}\nHostKeyAlias {name}\n\
             GlobalKnownHostsFile \"{}\" /etc/ssh/ssh_known_hosts /etc/ssh/ssh_known_hosts2",
            configuration.main_address(*number),
            known_hosts.display()
        );
        for key in keys {
            let _ = writeln!(texts.known_hosts, "{names} {key}");
        }
    }
    texts
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use config::configuration::one_text;
    use fabric::id::Hash;
    use fabric::trust::Settings;

    use super::*;
    use crate::topic::HOST_KEYS;

    const N1: &str = "node.n1 = {mac = '52:54:00:00:00:01', address = '10.77.0.9'}";

    fn node(seed: &str) -> NodeId {
        NodeId(Hash::of(seed.as_bytes()))
    }

    /// Returns a claim of the node whose key is `ssh-ed25519 SEED`.
    fn claim(seed: &str, name: &str, address: &str) -> Claim {
        Claim { name: name.to_owned(), address: address.parse().unwrap(), node: node(seed) }
    }

    fn record(seed: &str, value: &str) -> Record {
        let key = b"ed25519".to_vec();
        Record { topic: HOST_KEYS, key, author: node(seed), value: value.into(), age: Duration::ZERO }
    }

    fn written(configuration: &str, own: &str, claims: &[Claim], records: &[Record]) -> Texts {
        let settings = Settings::default_for_bare_switch("test");
        let configuration = Configuration::read(&one_text(configuration), &settings).unwrap();
        let keys = keys_by_node(records);
        let machines = machines(claims, &keys, &configuration, own.parse().unwrap(), &Addresses::new());
        texts(&machines, &configuration, Path::new("/keys"))
    }

    fn known_hosts(configuration: &str, own: &str, claims: &[Claim]) -> String {
        let records = ["A", "B", "C"].map(|seed| record(seed, &format!("ssh-ed25519 {seed}")));
        written(configuration, own, claims, &records).known_hosts
    }

    #[test]
    fn a_name_has_the_keys_of_the_nodes_at_its_address() {
        let claims =
            [claim("A", "n1", "10.77.1.7"), claim("B", "n1", "10.77.0.9"), claim("C", "n1", "10.77.0.9")];
        assert_eq!(
            known_hosts(N1, "10.77.1.1/22", &claims),
            "n1,10.77.0.9 ssh-ed25519 B\nn1,10.77.0.9 ssh-ed25519 C\n"
        );
    }

    #[test]
    fn a_key_counts_for_no_address_that_another_host_may_have() {
        let listed =
            |configuration, own, address| known_hosts(configuration, own, &[claim("A", "x", address)]);
        assert_eq!(listed(N1, "10.77.1.1/22", "10.77.1.7"), "x,10.77.1.7 ssh-ed25519 A\n");
        assert_eq!(listed(N1, "10.77.1.1/22", "10.77.0.9"), "x ssh-ed25519 A\n");
        assert_eq!(listed(N1, "192.168.1.2/24", "192.168.1.1"), "x ssh-ed25519 A\n");
        assert_eq!(
            listed("subnet.'10.77.0.0/22'.dhcp = 'site'", "10.77.1.1/22", "10.77.1.7"),
            "x ssh-ed25519 A\n"
        );
        assert_eq!(listed(N1, "10.77.1.1/22", "203.0.113.9"), "");
    }

    #[test]
    fn a_peer_adds_no_line_to_the_files_of_ssh() {
        let claims = [claim("A", "x", "10.77.1.7"), claim("B", "y\nProxyCommand id", "10.77.1.8")];
        let records = [
            record("A", "ssh-ed25519 A\n* EVIL"),
            record("A", "ssh-ed25519 A\rEVIL"),
            record("A", "* ssh-ed25519 EVIL"),
            record("B", "ssh-ed25519 B"),
        ];
        let texts = written(N1, "10.77.1.1/22", &claims, &records);
        assert_eq!(texts.known_hosts, "");
        let lines: Vec<_> = texts.config.lines().skip(1).collect();
        assert_eq!(lines[..3], ["Match host x", "HostName 10.77.1.7", "HostKeyAlias x"]);
        assert_eq!(lines.len(), 4);
    }

    #[test]
    fn an_offline_machine_gives_up_its_name_and_its_address() {
        let offline = vec![
            claim("A", "moved", "10.77.1.7"),
            claim("B", "replaced", "10.77.1.8"),
            claim("C", "crashed", "10.77.1.9"),
        ];
        let claims = with_offline(vec![claim("D", "moved", "10.77.1.8")], offline);
        assert_eq!(claims.iter().map(|claim| claim.node).collect::<Vec<_>>(), [node("D"), node("C")]);
    }

    #[test]
    fn a_directory_that_ssh_would_expand_is_refused() {
        assert!(SshFiles::of(Path::new("/run/a b")).is_ok());
        for path in ["/run/a\nb", "/run/\"", "/run/%h", "/run/*"] {
            assert!(SshFiles::of(Path::new(path)).is_err(), "{path}");
        }
    }
}
