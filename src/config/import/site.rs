//! Says in an import from a DHCP server's file that this server goes on giving the addresses.

use fabric::trust::ConfigurationFiles;
use ipnet::Ipv4Net;
use toml::Table;

use crate::configuration::text::is_text;
use crate::import::draft::{Draft, Entry};

/// The first line of such an import.
pub(super) const HEADING: &str = "# Imported from a DHCP server, which goes on giving the addresses.";

impl Draft {
    /// Adds `dhcp = "site"` and `strangers = "no"`, if the file is a DHCP server's.
    ///
    /// Two files must not set the same field, so this leaves out what the operator has written in the `active` files.
    /// An earlier import does not count, because this one may replace it.
    pub fn leave_addresses_to_server(&mut self, active: &ConfigurationFiles, subnet: Ipv4Net) {
        if !self.is_of_dhcp_server {
            return;
        }
        let texts =
            active.iter().filter(|(name, _)| is_text(name)).map(|(_, text)| String::from_utf8_lossy(text));
        let written: Vec<Table> =
            texts.filter(|text| !text.contains(HEADING)).filter_map(|text| text.parse().ok()).collect();
        if !written.iter().any(|table| table.contains_key("strangers")) {
            self.top.push(Entry::text("strangers", "no", 1));
        }
        let authority = |table: &Table| table.get("subnet")?.get(subnet.to_string())?.get("dhcp").cloned();
        if written.iter().all(|table| authority(table).is_none()) {
            self.subnet.insert(0, Entry::text("dhcp", "site", 1));
        }
    }
}
