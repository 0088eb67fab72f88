//! Explains values of the wrong type, for which the parser's own message gives no remedy.

use super::modes::BondMode;
use super::saved::without_type_names;
use super::text::{Mistake, Texts};
use crate::vocabulary::{self, Table, WITH_ENTRIES};

/// Returns the explanation of a mistake.
pub(super) fn explain(texts: &Texts<'_>, mistake: &Mistake) -> String {
    let Mistake { at, field, why } = mistake;
    let (before, rest) = texts.around(at.start);
    let value = rest.get(..at.len()).unwrap_or_default();
    let bare = value.trim_matches(['"', '\'']);
    let is_digits = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let is_bond_mode = || serde_json::from_value::<BondMode>(bare.into()).is_ok();
    let name = match field.rsplit_once('.') {
        Some((_, name)) => name,
        None if !field.is_empty() => field,
        // A syntax error has no field.
        None => {
            let key = before.trim_end().strip_suffix('=').unwrap_or_default().trim_end();
            key.rsplit([' ', '\t', '\n', '.', '{', ',']).next().unwrap_or_default()
        }
    };
    let digits =
        rest.trim_start_matches("0o").split(|c: char| !c.is_ascii_digit()).next().unwrap_or_default();
    match name {
        _ if field.contains(".bmc.pass") => {
            "all nodes can read the configuration: remove this field, and store the \
                                             password with `bootfabric bmc password`"
                .to_owned()
        }
        _ if field.starts_with("hosts.") && why.starts_with("invalid type: map") => {
            "write the address in quotes, like \"10.77.0.5\" = \"head\"".to_owned()
        }
        "http-port" | "ipv4" | "strangers" | "admit" if why.starts_with("unknown field") => {
            "this is a setting of the whole fabric: move it to the top of the file, before the first section"
                .to_owned()
        }
        "ipv6" | "dns6" | "dhcp" if why.starts_with("unknown field") => {
            "this is a setting of a subnet: move it to the section of your subnet, like [subnet.\"10.77.0.0/22\"]".to_owned()
        }
        _ if let Some(advice) = table_of_unknown(mistake).and_then(|table| vocabulary::for_field(table, name)) => {
            format!("unknown field: {advice}")
        }
        "dhcp" if field.starts_with("subnet.") && value == "false" => {
            "if another server gives the addresses, write dhcp = \"site\"".to_owned()
        }
        "syslog" if bare.starts_with("udp:") => {
            format!("machines forward their journal only over TCP: write \"{}\"", bare.replacen("udp:", "tcp:", 1))
        }
        "kernel-args" if why.starts_with("invalid type: sequence") => {
            "write one string with spaces, like \"quiet console=ttyS0\"".to_owned()
        }
        "options" if field.contains(".mounts.") && why.starts_with("invalid type: sequence") => {
            "write one string with commas, like \"ro,nofail\"".to_owned()
        }
        "modules" if why.starts_with("invalid type: sequence") => {
            "write one entry for each module, like modules.nvidia = true".to_owned()
        }
        "may-differ" if why.starts_with("invalid type") => {
            "write one entry for each name, like may-differ.\"/etc/motd\" = true".to_owned()
        }
        "groups"
            if field.starts_with("node.")
                && field.matches('.').count() == 2
                && why.contains("expected a map") =>
        {
            format!("`groups` defines groups of users: write group = {value}")
        }
        "packages" if why.starts_with("invalid type: sequence") => {
            "packages of a distribution belong in the image; this field has entries like tools.unpack = \"tools.tar\""
                .to_owned()
        }
        "mode" if field.contains(".network.") && is_bond_mode() => {
            format!("`mode` is for InfiniBand: write bond = \"{bare}\"")
        }
        "mode" if !field.contains(".network.") && (3..=4).contains(&digits.len()) => {
            format!("write permissions as an octal string: mode = \"{digits:0>4}\"")
        }
        "bond" if bare.eq_ignore_ascii_case("lacp") || bare == "4" => "write bond = \"802.3ad\"".to_owned(),
        "pkey" if why.starts_with("invalid type: string") => {
            let key = u16::from_str_radix(bare.trim_start_matches("0x"), 16).unwrap_or(0x8001);
            format!("a partition key is a hexadecimal number without quotes: write pkey = {key:#06x}")
        }
        _ if is_digits(bare) && why.starts_with("invalid type: string") && why.contains("expected u") => {
            format!("a number has no quotes: write {name} = {bare}")
        }
        _ => without_type_names(why),
    }
}

/// Returns the kind of table in which a `mistake` has found an unknown field; `None` for other mistakes.
fn table_of_unknown(Mistake { field, why, .. }: &Mistake) -> Option<Table> {
    // serde reports unknown fields of entries, with a backtick. The module `file` reports unknown fields of sections.
    if why.starts_with("unknown field `") {
        let kind =
            WITH_ENTRIES.into_iter().filter_map(|kind| Some((field.find(&format!(".{kind}."))?, kind)));
        return kind.min().map(|(_, kind)| Table::Entry(kind));
    }
    match field.split('.').next() {
        _ if !why.starts_with("unknown field") => None,
        Some("subnet") => Some(Table::Subnet),
        Some("device") => None,
        _ => Some(Table::Layer),
    }
}
