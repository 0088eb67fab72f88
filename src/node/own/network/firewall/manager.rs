//! Finds out what sets the rules of an operator's firewall, so that the remedy can be a command.

use std::fs;
use std::time::Duration;

use config::network::fault::Manager;
use linux::command::output;
use serde::Deserialize;

/// How long nft may take.
const TIMEOUT: Duration = Duration::from_secs(2);

/// The output of `nft --json list chains` (libnftables-json(5)).
#[derive(Deserialize)]
struct Listing {
    nftables: Vec<Entry>,
}

#[derive(Deserialize)]
struct Entry {
    chain: Option<Chain>,
}

#[derive(Deserialize)]
struct Chain {
    family: String,
    table: String,
    name: String,
    hook: Option<String>,
    #[serde(rename = "type")]
    kind: Option<String>,
    policy: Option<String>,
}

impl Chain {
    fn filters_input(&self) -> bool {
        matches!(self.family.as_str(), "ip" | "inet")
            && self.hook.as_deref() == Some("input")
            && self.kind.as_deref() == Some("filter")
    }

    fn drops_by_default(&self) -> bool {
        self.policy.as_deref() == Some("drop")
    }
}

async fn list_chains() -> String {
    output(&["nft", "--json", "list", "chains"], TIMEOUT).await.unwrap_or_default()
}

fn legacy_tables() -> String {
    fs::read_to_string("/proc/net/ip_tables_names").unwrap_or_default()
}

fn chains(listing: &str) -> Vec<Chain> {
    let entries = serde_json::from_str(listing).map_or_else(|_| Vec::new(), |all: Listing| all.nftables);
    entries.into_iter().filter_map(|entry| entry.chain).collect()
}

/// Whether incoming packets meet any chain of netfilter.
pub(in crate::own::network) async fn has_rules() -> bool {
    let is_incoming =
        |chain: &Chain| matches!(chain.hook.as_deref(), Some("ingress" | "prerouting" | "input"));
    chains(&list_chains().await).iter().any(is_incoming) || !legacy_tables().is_empty()
}

pub(super) async fn find() -> Manager {
    let ufw = fs::read_to_string("/etc/ufw/ufw.conf").unwrap_or_default();
    let has_ufw = ufw.lines().any(|line| line.trim() == "ENABLED=yes");
    let listing = list_chains().await;
    match choose(&listing, legacy_tables().lines().any(|table| table == "filter")) {
        // ufw sets the rules of iptables, and needs no nft.
        Manager::Iptables if has_ufw => Manager::Ufw,
        Manager::Unknown if has_ufw && listing.is_empty() => Manager::Ufw,
        manager => manager,
    }
}

/// Returns the owner of the chain that drops packets. Each chain of a hook can drop them, so several leave it unknown.
fn choose(listing: &str, has_legacy_filter: bool) -> Manager {
    let mut chains = chains(listing);
    // With its backend for iptables, firewalld has no table of its own.
    if chains.iter().any(|chain| chain.name == "INPUT_ZONES") {
        return Manager::Firewalld;
    }
    chains.retain(Chain::filters_input);
    if chains.iter().any(Chain::drops_by_default) {
        chains.retain(Chain::drops_by_default);
    }
    match chains.as_slice() {
        all if all.iter().any(|chain| chain.table == "firewalld") => Manager::Firewalld,
        [] if has_legacy_filter => Manager::Iptables,
        // iptables refuses to work on its table after nft has changed it.
        [only] if (only.table.as_str(), only.name.as_str()) == ("filter", "INPUT") && only.family == "ip" => {
            Manager::Iptables
        }
        [only] => Manager::nftables(&only.family, &only.table, &only.name),
        _ => Manager::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn manager_of(chains: &[(&str, &str)]) -> Manager {
        let entry = |(name, policy): &(&str, &str)| {
            let words: Vec<&str> = name.split(' ').collect();
            json!({"chain": {
                "family": words[0], "table": words[1], "name": words[2], "hook": "input", "type": "filter", "policy": policy,
            }})
        };
        choose(&json!({"nftables": chains.iter().map(entry).collect::<Vec<_>>()}).to_string(), false)
    }

    #[test]
    fn a_chain_is_named_only_if_no_other_is_as_likely_to_drop() {
        let docker = ("ip filter INPUT", "accept");
        assert_eq!(
            manager_of(&[docker, ("inet own in", "drop")]),
            Manager::Nftables("inet own in".to_owned())
        );
        assert_eq!(manager_of(&[docker, ("inet own in", "accept")]), Manager::Unknown);
        assert_eq!(manager_of(&[docker, ("inet firewalld filter_INPUT", "accept")]), Manager::Firewalld);
        assert_eq!(manager_of(&[docker, ("ip6 filter INPUT", "drop")]), Manager::Iptables);
        assert_eq!(manager_of(&[("inet own $(id)", "drop")]), Manager::Unknown);
        assert_eq!(manager_of(&[docker, ("ip filter INPUT_ZONES", "accept")]), Manager::Firewalld);
        assert_eq!(choose("", true), Manager::Iptables);
        assert_eq!(choose("", false), Manager::Unknown);
    }
}
