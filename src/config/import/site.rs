//! Adds settings to an import from a DHCP server's file, so that this server keeps assigning the addresses.

use fabric::trust::ConfigurationFiles;
use ipnet::Ipv4Net;
use toml::{Table, Value};

use crate::configuration::text::is_text;
use crate::import::draft::{Draft, Entry};

/// The first line of such an import.
pub(super) const HEADING: &str = "# Imported from a DHCP server, which goes on giving the addresses.";

impl Draft {
    /// Adds `dhcp = "site"` and `strangers = "no"` (refuse unknown hosts), if the file is a DHCP server's.
    ///
    /// Two files must not set the same field, so this leaves out what the operator has written in the `active` files.
    /// The values of an earlier import do not count, because this one may replace it.
    pub fn leave_addresses_to_server(&mut self, active: &ConfigurationFiles, subnet: Ipv4Net) {
        if !self.is_of_dhcp_server {
            return;
        }
        let network = subnet.to_string();
        let mut sets_strangers = false;
        let mut sets_authority = false;
        for (name, text) in active.iter().filter(|(name, _)| is_text(name)) {
            let text = String::from_utf8_lossy(text);
            let Ok(table) = text.parse::<Table>() else { continue };
            let is_import = text.contains(HEADING);
            let is_own = |value: &Value, imported: &str| !is_import || value.as_str() != Some(imported);
            let authority = table.get("subnet").and_then(|subnets| subnets.get(&network)?.get("dhcp"));
            sets_strangers |= table.get("strangers").is_some_and(|value| is_own(value, "no"));
            sets_authority |= authority.is_some_and(|value| is_own(value, "site"));
            if is_import {
                self.notes.push(format!(
                    "{name} is an import too. If you keep both, keep `strangers` and `dhcp` only in one"
                ));
            }
        }
        if !sets_strangers {
            self.top.push(Entry::text("strangers", "no", 1));
        }
        if !sets_authority {
            self.subnet.insert(0, Entry::text("dhcp", "site", 1));
        }
    }
}
