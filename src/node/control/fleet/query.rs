//! The questions about the fabric, and their form in a URL.

use fleet::feed::Cursor;
use linux::mac::Mac;
use pxe::files::boot_file_name;
use pxe::http::target;
use serde::{Deserialize, Serialize};

/// Longest wait for a change, in seconds: shorter than the timeouts of proxies.
pub const LONGEST_WAIT: u64 = 25;
/// Longest name of a machine, in bytes (RFC 1035 section 2.3.4).
const MAX_NAME: usize = 253;

/// A question about the fabric.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Query {
    /// The [changes](fleet::feed::Changes) since a cursor; without one, everything.
    Changes {
        /// The cursor of the previous answer.
        since: Option<Cursor>,
        /// Seconds to wait for a change.
        wait: u64,
    },
    /// The [explanation](fleet::explain::Explanation) of one machine.
    Machine {
        /// The machine's name, MAC address or IP address.
        name: String,
    },
    /// The hardware of one machine, which the node asks that machine for.
    Hardware {
        /// The machine's MAC address.
        mac: Mac,
    },
    /// All [machines](operator::machines::Machine), as the plans of commands read them.
    Machines,
    /// The summary as text.
    Text,
}

impl Query {
    /// Parses the query of `/fleet.json`.
    pub(crate) fn parse(query: &str) -> Result<Self, String> {
        let mut since = None;
        let mut wait = None;
        let mut machine = None;
        let mut hardware = None;
        let fields = target::fields(query);
        for (key, value) in &fields {
            let place = match key.as_str() {
                "since" => &mut since,
                "wait" => &mut wait,
                "machine" => &mut machine,
                "hardware" => &mut hardware,
                _ => {
                    return Err(
                        "the query may have `since` and `wait`, or `machine`, or `hardware`".to_owned()
                    );
                }
            };
            if place.replace(value.as_str()).is_some() {
                return Err(format!("the query has `{key}` twice"));
            }
        }
        if machine.or(hardware).is_some() && fields.len() > 1 {
            return Err("`machine` and `hardware` must stand alone".to_owned());
        }
        if let Some(machine) = machine {
            let name = boot_file_name(machine.as_bytes()).ok().filter(|name| is_name(name));
            return Ok(Self::Machine { name: name.ok_or("`machine` must be a name or an address")? });
        }
        if let Some(hardware) = hardware {
            let mac = hardware.parse().map_err(|_| "`hardware` must be a MAC address")?;
            return Ok(Self::Hardware { mac });
        }
        let wait = wait.map_or(Some(0), |wait| wait.parse().ok()).filter(|wait| *wait <= LONGEST_WAIT);
        Ok(Self::Changes {
            // A script begins with an empty cursor.
            since: since.filter(|since| !since.is_empty()).map(str::parse::<Cursor>).transpose()?,
            wait: wait.ok_or_else(|| format!("`wait` must be 0 to {LONGEST_WAIT} seconds"))?,
        })
    }
}

/// Whether a decoded value may name a machine. Bad escapes and invalid UTF-8 leave their marks in it.
fn is_name(value: &str) -> bool {
    (1..=MAX_NAME).contains(&value.len()) && !value.contains(['%', char::REPLACEMENT_CHARACTER])
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn queries_are_parsed_strictly() {
        assert_eq!(Query::parse("since="), Ok(Query::Changes { since: None, wait: 0 }));
        assert_eq!(
            Query::parse("wait=25&since=a-7"),
            Ok(Query::Changes { since: "a-7".parse().ok(), wait: 25 })
        );
        assert_eq!(Query::parse("machine=52%3A54:00"), Ok(Query::Machine { name: "52:54:00".into() }));
        for (query, names) in [
            ("since=7", "cursor"),
            ("since=a-99999999999999999999", "cursor"),
            ("wait=26", "0 to 25"),
            ("wait=-1", "0 to 25"),
            ("wait", "0 to 25"),
            ("wait=1&wait=1", "twice"),
            ("machine=", "a name"),
            ("machine=%0a", "a name"),
            ("machine=%", "a name"),
            ("machine=%ff", "a name"),
            ("machine=n1&wait=1", "alone"),
            ("hardware=n1", "MAC address"),
            ("Since=a-1", "may have"),
        ] {
            assert!(Query::parse(query).unwrap_err().contains(names), "{query}");
        }
    }

    proptest! {
        #[test]
        fn no_query_panics(query in "((since|wait|machine)=\\PC{0,8}&?){0,3}") {
            let _ = Query::parse(&query);
        }
    }
}
