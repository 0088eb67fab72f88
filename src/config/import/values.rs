//! Reads single values that several formats have, and keeps secrets out of the configuration.

use std::net::Ipv4Addr;

use ipnet::Ipv4Net;
use linux::mac::Mac;
use model::names::{HOST_NAME_RULE, is_host_name};

use super::draft::{Entry, Remarks};

/// What people write instead of the address of a BMC. Each would pass for a host name.
const NO_HOSTS: [&str; 9] = ["dhcp", "static", "yes", "no", "true", "false", "none", "tbd", "x"];
/// What to do about a value with bytes that could not be decoded.
pub(super) const NOT_UTF8: &str = "is not UTF-8: save the file as UTF-8, in a spreadsheet as \"CSV UTF-8\"";
/// What to do about a password.
pub(super) const PASSWORD: &str =
    "all nodes can read the configuration: store a BMC's password with `bootfabric bmc password all`";
/// Why another secret is left out.
pub(super) const SECRET: &str = "it may be a secret, and all nodes can read the configuration";
/// What to do about a host that the DHCP server refuses.
pub(super) const REFUSED: &str = "the server refuses such hosts, so they are no machines: with `strangers = \"no\"` the fabric refuses them too";
/// What to do about the settings of a DHCP server.
pub(super) const POOLS: &str = "set `pools` in [subnet] when the nodes take over DHCP";
pub(super) const OPTIONS: &str =
    "set `routers`, `dns` and `domain` in [subnet], and other DHCP options in `options`";
pub(super) const LEASES: &str = "set `lease` in [all], in seconds";
pub(super) const BOOT_FILES: &str = "the fabric serves its own boot files";
pub(super) const CONDITIONS: &str =
    "conditions are not needed: nodes choose the loader for each firmware, and groups do the rest";
pub(super) const NO_SETTING: &str = "bootfabric has no such setting";

/// Returns a setting's name for a remark. A `word` that does not look like a name may be a secret, and becomes `line`.
pub(super) fn keyword(word: &str) -> String {
    let is_name = word.starts_with(char::is_alphabetic)
        && word.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
    if is_name { word.to_ascii_lowercase() } else { "line".to_owned() }
}

/// Whether a value with this name may be a secret.
pub(super) fn is_secret(name: &str) -> bool {
    let name = name.to_lowercase();
    ["passw", "passphrase", "pwd", "secret", "token", "credential"].iter().any(|word| name.contains(word))
        || ["pass", "pw", "key"].iter().any(|word| name.ends_with(word))
}

/// Whether a value has the form `USER:PASSWORD@HOST`, as in a URL.
pub(super) fn has_login(value: &str) -> bool {
    // `crashkernel=1G-:256M@16M` and `video=DP-1:800x600@60` name no host.
    let is_number =
        |text: &str| text.starts_with(char::is_numeric) && text.chars().all(char::is_alphanumeric);
    value
        .replace("://", "")
        .rsplit_once('@')
        .is_some_and(|(login, host)| login.contains(':') && !is_number(host))
}

/// Splits a host name from its domain, which may be empty.
pub(super) fn read_name(given: &str) -> Result<(&str, &str), String> {
    let (name, domain) = given.split_once('.').unwrap_or((given, ""));
    // `10.77.0.300` and `1.5` are no names with a domain.
    let is_number = !domain.is_empty() && !given.contains(char::is_alphabetic);
    if is_host_name(name) && !is_number && !domain.contains(|c: char| c.is_whitespace() || "+,;/".contains(c))
    {
        return Ok((name, domain));
    }
    Err(format!("`{given}` is not a host name: use {HOST_NAME_RULE}"))
}

pub(super) fn read_mac(text: &str) -> Result<Option<Mac>, String> {
    // Word processors and PDF files have other hyphens.
    match text.replace(['‐', '‑', '–'], "-").parse::<Mac>() {
        _ if text.is_empty() => Ok(None),
        Ok(mac) if mac.is_unicast() => Ok(Some(mac)),
        Ok(mac) => Err(format!("no NIC can have the address {mac}: check it")),
        Err(_) if text.replace(',', ".").parse::<f64>().is_ok() => Err(format!(
            "`{text}` has lost digits, as in a spreadsheet's number: format the column as text, and enter it again"
        )),
        Err(_) => Err(format!("`{text}` is not one MAC address, like 52:54:00:12:34:56")),
    }
}

/// Parses an address, and its prefix length if it has one.
pub(super) fn read_address(text: &str) -> Result<(Option<Ipv4Addr>, Option<u8>), String> {
    match (text.parse::<Ipv4Addr>(), text.parse::<Ipv4Net>()) {
        _ if text.is_empty() => Ok((None, None)),
        (Ok(address), _) => Ok((Some(address), None)),
        (_, Ok(network)) => Ok((Some(network.addr()), Some(network.prefix_len()))),
        _ => Err(format!("`{text}` is not an IPv4 address, like 10.77.0.10")),
    }
}

/// Splits kernel arguments as the kernel does, and also at the other kinds of space that spreadsheets have.
pub(super) fn kernel_words(text: &str) -> Vec<String> {
    model::kernel_cmdline::words(&text.replace(char::is_whitespace, " ")).map(str::to_owned).collect()
}

/// Returns the entry for kernel arguments, without those that may be secrets.
pub(super) fn kernel_args(
    words: &[String],
    line: usize,
    owner: &str,
    remarks: &mut Remarks,
) -> Option<Entry> {
    let mut kept = Vec::new();
    for word in words {
        match word.split_once('=') {
            Some((key, value)) if is_secret(key) || has_login(value) => {
                remarks.note(line, key, owner, SECRET);
            }
            _ => kept.push(word.as_str()),
        }
    }
    (!kept.is_empty()).then(|| Entry::text("kernel-args", &kept.join(" "), line))
}

/// Returns the entry for the address of a BMC. Without a user it is a comment.
pub(super) fn bmc_address(
    address: &str,
    has_user: bool,
    line: usize,
    owner: &str,
    remarks: &mut Remarks,
) -> Option<Entry> {
    if address.contains('@') {
        remarks.error(line, "bmc.address", owner, "it may contain a password: write only the address");
        return None;
    }
    let host = address.trim_start_matches("https://").trim_start_matches("http://");
    let host = host.split('/').next().unwrap_or(host);
    let is_mistyped = host.split('.').count() == 4
        && host.split('.').filter(|octet| octet.parse::<u8>().is_ok()).count() == 3;
    let is_other =
        is_mistyped || host.parse::<Mac>().is_ok() || NO_HOSTS.contains(&host.to_lowercase().as_str());
    // Let `HOST:PORT` through: `config check` explains where the port belongs.
    if is_other && host.matches(':').count() != 1 {
        remarks.error(line, "bmc.address", owner, "it is neither an IP address nor a host name: correct it");
        return None;
    }
    let entry = Entry::text("bmc.address", host, line);
    if !has_user {
        remarks.note(
            line,
            "bmc.address",
            owner,
            "a BMC needs a user: add --bmc-user. It is written as a comment",
        );
    }
    Some(if has_user { entry } else { entry.commented() })
}

/// Returns the entry for the MAC address of a BMC.
pub(super) fn bmc_mac(mac: &str, line: usize, owner: &str, remarks: &mut Remarks) -> Option<Entry> {
    let mac = read_mac(mac).map_err(|why| remarks.error(line, "bmc.mac", owner, &why)).ok()??;
    Some(Entry::text("bmc.mac", &mac.to_string(), line))
}
