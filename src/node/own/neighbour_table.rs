//! Warns if the kernel's neighbour table of an operator's computer is too small for the fabric. The node does not change
//! that computer's settings; booted machines get a larger table from their first stage.
//!
//! [`NeighbourTable`] reads `settings`. It writes no subject.

use std::path::Path;

use config::configuration::Configuration;
use linux::neighbour_table::{DIRECTORY, IPV6_DIRECTORY, Shortage, shortage};
use pxe::dhcp::pool::Pool;

use crate::subjects::{ActiveSettings, Reader, Shared, any_change};
use crate::supervisor::{OnFailure, Stops, Task};

pub(crate) struct NeighbourTable {
    pub(crate) settings: Reader<Option<Shared<ActiveSettings>>>,
}

impl Task for NeighbourTable {
    const NAME: &'static str = "neighbour-table";
    const ON_FAILURE: OnFailure = OnFailure::Restart;
    const STOPS: Stops = Stops::First;

    async fn run(&mut self) -> anyhow::Result<()> {
        let mut reported: Vec<Shortage> = Vec::new();
        loop {
            let active = self.settings.get();
            let machines = active.as_ref().map_or(0, |active| most_machines(&active.configuration));
            let tables = active.map_or_default(|active| tables(&active.configuration));
            let found: Vec<_> =
                tables.into_iter().filter_map(|table| shortage(Path::new(table), machines)).collect();
            for Shortage { size, settings } in found.iter().filter(|shortage| !reported.contains(shortage)) {
                tracing::warn!(
                    "this computer's neighbour table holds {size} addresses, but the fabric has room for {machines} \
                     machines on its subnet. If more than {size} boot at once, some cannot reach this node. Run `sysctl \
                     -w {settings}`, and put these settings into /etc/sysctl.d to keep them"
                );
            }
            reported = found;
            any_change([&mut self.settings]).await;
        }
    }
}

/// Returns the directories of the tables that the machines of the fabric's own subnet fill. Each family has its own.
fn tables(configuration: &Configuration) -> Vec<&'static str> {
    let ipv4 = configuration.has_ipv4().then_some(DIRECTORY);
    let ipv6 = configuration.link().ipv6.map(|_| IPV6_DIRECTORY);
    ipv4.into_iter().chain(ipv6).collect()
}

/// Returns how many machines the fabric's own subnet can have. Those behind a router need no entry.
fn most_machines(configuration: &Configuration) -> u32 {
    let link = configuration.link();
    let pool = Pool::new(configuration.link());
    let mut fixed = 0;
    let mut pooled = 0;
    for name in configuration.names() {
        match configuration.addresses_of(name).first() {
            Some(address) if pool.contains(*address) => pooled += 1,
            Some(address) => fixed += u32::from(link.network.contains(*address)),
            None => pooled += 1,
        }
    }
    fixed + if configuration.allows_strangers() { pool.size() } else { pool.size().min(pooled) }
}

#[cfg(test)]
mod tests {
    use config::configuration::one_text;
    use fabric::trust::Settings;

    use super::*;

    #[test]
    fn the_pool_counts_only_as_far_as_machines_may_use_it() {
        let most = |text: &str| {
            let settings = Settings::default_for_bare_switch("test");
            most_machines(&Configuration::read(&one_text(text), &settings).unwrap())
        };
        let nodes =
            "node.a = {mac = '52:54:00:00:00:01', address = '10.77.0.9'}\nnode.b.mac = '52:54:00:00:00:02'\n";
        assert!((500..1024).contains(&most(nodes)), "the kernel's default is enough for the default subnet");
        assert_eq!(most(&format!("strangers = 'no'\n{nodes}")), 2);
    }

    #[test]
    fn each_family_has_its_table() {
        let of = |text: &str| {
            tables(&Configuration::read(&one_text(text), &Settings::default_for_bare_switch("test")).unwrap())
        };
        let prefix = "subnet.'10.77.0.0/22'.ipv6 = 'fd09::/64'";
        assert_eq!(of(""), [DIRECTORY]);
        assert_eq!(of(prefix), [DIRECTORY, IPV6_DIRECTORY]);
        assert_eq!(of(&format!("{prefix}\nipv4 = false")), [IPV6_DIRECTORY]);
    }
}
