//! Checks the names of kernel parameters (sysctl.d(5)). At boot systemd skips one that does not exist.

use super::{Remark, misspelt};
use crate::configuration::interfaces::Interfaces;

/// The directories of `/proc/sys` that most kernels have. Modules can add others.
const TOPS: [&str; 10] = ["abi", "crypto", "debug", "dev", "fs", "kernel", "net", "sunrpc", "user", "vm"];

/// Splits a parameter's name into its parts. Also returns the separator: `.` or `/`, whichever comes first.
fn split(name: &str) -> (char, Vec<&str>) {
    let separator = name.chars().find(|c| ['.', '/'].contains(c)).unwrap_or('.');
    (separator, name.trim_start_matches('-').split(separator).collect())
}

/// Returns the parts of a name between `net.PROTOCOL.conf` and the last one. They name an interface.
fn interface<'a>(parts: &'a [&'a str]) -> &'a [&'a str] {
    match parts {
        ["net", "ipv4" | "ipv6" | "mpls", "conf" | "neigh", interface @ .., _] => interface,
        _ => &[],
    }
}

/// Checks the name of a parameter by itself.
pub(super) fn check(name: &str) -> Option<Remark> {
    let (separator, parts) = split(name);
    let why = match (parts.as_slice(), interface(&parts)) {
        ([net, protocol, table, .., last], interface @ [_, _, ..]) => {
            let inner = interface.join(if separator == '.' { "/" } else { "." });
            let right = [*net, *protocol, *table, &inner, *last].join(&separator.to_string());
            format!(
                "each `{separator}` begins a directory, also in the name of an interface: write \"{right}\""
            )
        }
        (["proc", "sys", rest @ ..] | ["sys", rest @ ..], _) if rest.len() > 1 => {
            format!("names begin below /proc/sys: write \"{}\"", rest.join(&separator.to_string()))
        }
        ([only], _) if !only.contains('*') => "write the whole name, like \"vm.swappiness\"".to_owned(),
        ([top, ..], _) if !TOPS.contains(top) && !top.contains('*') => {
            let known = misspelt(top, TOPS.into_iter())?;
            return Some(Remark::Note(format!(
                "only a module could provide `{top}`: did you mean `{known}`?"
            )));
        }
        _ => return None,
    };
    Some(Remark::Fault(why))
}

/// Finds a parameter that names a NIC by its entry in `network`. Without `rename`, a NIC keeps the kernel's name.
pub(super) fn check_nic(name: &str, interfaces: &Interfaces) -> Option<Remark> {
    let (_, parts) = split(name);
    let nic = interface(&parts).first()?.replace('/', ".");
    let entry = interfaces.get(&nic);
    if entry.is_some_and(|entry| entry.rename == Some(true)) {
        return None;
    }
    let is_nic = nic == "boot"
        || entry
            .is_some_and(|entry| entry.ports.is_some() && entry.bond.is_none() && entry.bridge != Some(true));
    let is_of_kernel = ["eth", "en", "ib"].iter().any(|prefix| nic.starts_with(prefix))
        && nic.contains(|c: char| c.is_ascii_digit());
    (is_nic && !is_of_kernel).then(|| {
        Remark::Note(format!(
            "the kernel does not call this NIC `{nic}`: use the name that `ip link` shows, or `*`"
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_that_no_kernel_has_is_explained() {
        for (name, words) in [
            ("net.ipv4.conf.bond0.20.rp_filter", "\"net.ipv4.conf.bond0/20.rp_filter"),
            ("-net/ipv6/neigh/bond0/20/locktime", "\"net/ipv6/neigh/bond0.20/locktime"),
            ("proc.sys.vm.swappiness", "\"vm.swappiness"),
            ("swappiness", "the whole name"),
            ("kernal.panic", "`kernel`"),
        ] {
            let Some(Remark::Fault(why) | Remark::Note(why)) = check(name) else { panic!("{name}") };
            assert!(why.contains(words), "{name}: {why}");
        }
        for name in
            ["net.ipv4.conf.*.rp_filter", "net.ipv4.conf.b/2.tag", "net/ipv4/conf/b.2/tag", "lustre.a", "*.a"]
        {
            assert!(check(name).is_none(), "{name}");
        }
    }

    #[test]
    fn every_parameter_of_this_kernel_passes() {
        let found =
            std::process::Command::new("find").args(["/proc/sys", "-type", "f", "-printf", "%P\n"]).output();
        let found = String::from_utf8(found.unwrap().stdout).unwrap();
        assert!(found.lines().count() > 100);
        assert_eq!(found.lines().find(|name| matches!(check(name), Some(Remark::Fault(_)))), None);
    }

    #[test]
    fn a_card_is_not_called_by_its_entry() {
        let text =
            "outside.ports = 'boot'\nib0.ports = 'pci:0000:5e:00.0'\nb = {ports = 'boot', bond = '802.3ad'}";
        let interfaces: Interfaces = toml::from_str(text).unwrap();
        let is_noted = |nic| check_nic(&format!("net.ipv4.conf.{nic}.tag"), &interfaces).is_some();
        assert_eq!(["outside", "boot", "ib0", "b", "all"].map(is_noted), [true, true, false, false, false]);
    }

    #[test]
    fn a_renamed_nic_is_called_by_its_entry() {
        let text = "rail1 = {ports = 'pci:0000:18:00.0', rename = true}\n\
                    rail2 = {ports = 'pci:0000:19:00.0', rename = false}";
        let interfaces: Interfaces = toml::from_str(text).unwrap();
        let is_noted = |name| check_nic(&format!("net.ipv4.conf.{name}.arp_ignore"), &interfaces).is_some();
        assert_eq!(["rail1", "rail2"].map(is_noted), [false, true]);
    }
}
