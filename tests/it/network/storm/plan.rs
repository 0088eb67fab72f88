//! The seed, length, size and network of a storm, which environment variables can change.

use std::time::Duration;

use anyhow::{Context, bail};

use super::actions::{ACTIONS, Action};
use super::checks::{CHECKS, Check};
use testkit::network::Network;
use testkit::random::number;

/// More agents than a node has neighbours.
const AGENTS: u64 = 48;
/// One seed in this many has a private fabric.
const PRIVATE_SEEDS: u64 = 3;
/// The rows that need a DHCPv4 server of somebody else. A storm without IPv4 has none, and so no guest rack either.
const NEED_IPV4: [&str; 3] = ["wrong-cable", "vpn", "leases"];

pub(super) struct Plan {
    pub(super) seed: u64,
    /// No round begins after this time.
    pub(super) duration: Duration,
    /// The least number of machines that are on during the checks.
    pub(super) agents: usize,
    pub(super) network: Network,
    pub(super) actions: Vec<&'static Action>,
    pub(super) checks: Vec<&'static Check>,
}

impl Plan {
    pub(super) fn new(seed: u64, minutes: u64, network: Network) -> anyhow::Result<Self> {
        let network = match std::env::var("NETWORK").as_deref() {
            Err(_) => network,
            Ok("ipv4") => Network::Ipv4,
            Ok("both") => Network::Both,
            Ok("ipv6") => Network::Ipv6,
            Ok(other) => bail!("NETWORK is `{other}`: choose ipv4, both or ipv6"),
        };
        let mut plan = Self {
            seed: number("SEED")?.unwrap_or(seed),
            duration: Duration::from_secs(60 * number("MINUTES")?.unwrap_or(minutes)),
            agents: number("AGENTS")?.unwrap_or(AGENTS).try_into()?,
            network,
            actions: rows("ACTIONS", ACTIONS, |action| action.name)?,
            checks: rows("CHECKS", CHECKS, |check| check.name)?,
        };
        if !network.has_ipv4() {
            plan.actions.retain(|action| !NEED_IPV4.contains(&action.name));
            plan.checks.retain(|check| !NEED_IPV4.contains(&check.name));
        }
        Ok(plan)
    }

    pub(super) fn is_private(&self) -> bool {
        (self.seed + 1).is_multiple_of(PRIVATE_SEEDS)
    }
}

/// Returns the rows of `table` that the environment variable names; all if it is not set.
fn rows<T>(variable: &str, table: &'static [T], name: fn(&T) -> &str) -> anyhow::Result<Vec<&'static T>> {
    let Ok(names) = std::env::var(variable) else { return Ok(table.iter().collect()) };
    let find = |wanted: &str| {
        table
            .iter()
            .find(|row| name(row) == wanted)
            .with_context(|| format!("{variable} has no row `{wanted}`"))
    };
    names.split(',').map(find).collect()
}
