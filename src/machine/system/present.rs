//! Maintains the lines of `/etc/hosts` for machines whose current address is not a fixed one from the configuration.
//!
//! These lines come last and end with a marker. A line of the configuration that contradicts one becomes a comment. The
//! node changes both whenever an address changes, and [`apply_with`](super::apply_with) preserves them.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::net::IpAddr;

/// Path of the file.
pub(super) const HOSTS: &str = "/etc/hosts";
/// The marker.
const MARK: &str = "\t# current address, set by bootfabric";
/// The prefix that comments out a line of the configuration while its address is wrong.
const DISABLED: &str = "# not current, see `bootfabric status`: ";

fn is_marked(line: &str) -> bool {
    line.trim_end().ends_with(MARK)
}

/// Returns address and names of a line.
fn words(line: &str) -> impl Iterator<Item = &str> {
    line.split('#').next().unwrap_or_default().split_whitespace()
}

fn address_of(line: &str) -> Option<IpAddr> {
    words(line).next()?.parse().ok()
}

/// Returns `text` without the marked lines, and with the disabled ones restored.
pub(super) fn without(text: &str) -> String {
    let lines = text.split_inclusive('\n').filter(|line| !is_marked(line));
    lines.map(|line| line.trim_prefix(DISABLED)).collect()
}

/// Carries this module's edits over from the current file `found` into the new `text`.
/// Disables the same lines, and appends the marked lines, except those whose address or name `text` already has.
pub(super) fn keep(text: String, found: &str) -> String {
    let disabled: HashSet<&str> = found.lines().filter_map(|line| line.strip_prefix(DISABLED)).collect();
    let text = if disabled.is_empty() { text } else { disable(&text, |line| disabled.contains(line)) };
    append(text, marked(found))
}

/// Updates the marked lines from `now`, which maps addresses to names, and disables the lines of the `wrong` addresses.
/// An offline machine keeps its line until another machine gets its address, or its fixed address counts again.
pub(super) fn renew(text: &str, now: &BTreeMap<IpAddr, Vec<String>>, wrong: &BTreeSet<IpAddr>) -> String {
    let is_wrong =
        |line: &str| !wrong.is_empty() && address_of(line).is_some_and(|address| wrong.contains(&address));
    let plain = without(text);
    // The aliases on a machine's disabled line move to the line with its current address.
    let mut disabled = HashMap::new();
    for line in plain.lines().filter(|line| is_wrong(line)) {
        disabled.extend(words(line).map(|name| (name, line)));
    }
    let lines = now.iter().map(|(address, names)| {
        let earlier = names.last().and_then(|name| disabled.get(name.as_str())).copied().unwrap_or_default();
        let others = words(earlier).skip(1).filter(|other| !names.iter().any(|name| name == other));
        let names: Vec<&str> = names.iter().map(String::as_str).chain(others).collect();
        format!("{address}\t{}{MARK}", names.join(" "))
    });
    let current = append(disable(&plain, is_wrong), lines);
    append(current, marked(text))
}

fn marked(text: &str) -> impl Iterator<Item = String> {
    text.lines().filter(|line| is_marked(line)).map(str::to_owned)
}

fn disable(text: &str, is_wrong: impl Fn(&str) -> bool) -> String {
    let prefix = |line: &str| if is_wrong(line.trim_end_matches('\n')) { DISABLED } else { "" };
    text.split_inclusive('\n').flat_map(|line| [prefix(line), line]).collect()
}

/// Appends the `lines` whose address and names `text` lacks. Among them, a name may have one line for each family.
fn append(mut text: String, lines: impl Iterator<Item = String>) -> String {
    let mut lines = lines.peekable();
    if lines.peek().is_none() {
        return text;
    }
    let taken: HashSet<String> = text.lines().flat_map(words).map(str::to_owned).collect();
    let mut added: HashSet<(String, bool)> = HashSet::new();
    for line in lines {
        let is_ipv6 = address_of(&line).is_some_and(|address| address.is_ipv6());
        let key = |word: &str| (word.to_owned(), is_ipv6);
        if words(&line).any(|word| taken.contains(word) || added.contains(&key(word))) {
            continue;
        }
        added.extend(words(&line).map(key));
        if !text.is_empty() && !text.ends_with('\n') {
            text.push('\n');
        }
        text.push_str(&line);
        text.push('\n');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn machines(list: &[(u8, &str)]) -> BTreeMap<IpAddr, Vec<String>> {
        list.iter().map(|(last, name)| ([10, 77, 0, *last].into(), vec![(*name).to_owned()])).collect()
    }

    #[test]
    fn a_wrong_line_of_the_configuration_gives_way_and_returns() {
        let configured = "10.77.0.1\tn1 login\n10.77.0.2\tpdu\n";
        let wrong = [1, 2].map(|last| IpAddr::from([10, 77, 0, last])).into();
        let moved = renew(configured, &machines(&[(5, "n1"), (2, "n2")]), &wrong);
        let lines: Vec<_> = moved.lines().map(|line| words(line).collect::<Vec<_>>().join(" ")).collect();
        assert_eq!(lines, ["", "", "10.77.0.2 n2", "10.77.0.5 n1 login"]);
        assert_eq!(without(&moved), configured);
        assert_eq!(keep(configured.into(), &moved), moved);
        assert_eq!(renew(&moved, &machines(&[]), &BTreeSet::new()), configured);
    }

    #[test]
    fn a_machine_has_one_line_with_its_newest_address() {
        let renew = |text: &str, now: &BTreeMap<_, _>| renew(text, now, &BTreeSet::new());
        let first = renew("127.0.0.1 localhost n9", &machines(&[(5, "n1"), (6, "n2"), (7, "n9")]));
        assert_eq!(
            first,
            format!("127.0.0.1 localhost n9\n10.77.0.5\tn1{MARK}\n10.77.0.6\tn2{MARK}\n"),
            "a name already in the file takes precedence"
        );
        let second = renew(&first, &machines(&[(6, "n1"), (8, "n3")]));
        assert!(second.ends_with(&format!("n9\n10.77.0.6\tn1{MARK}\n10.77.0.8\tn3{MARK}\n")), "{second}");
        let off = renew(&second, &machines(&[(5, "n3")]));
        assert!(off.ends_with(&format!("n9\n10.77.0.5\tn3{MARK}\n10.77.0.6\tn1{MARK}\n")), "{off}");
        assert_eq!(renew(&off, &machines(&[(5, "n3")])), off);
        assert_eq!(without(&off), "127.0.0.1 localhost n9\n");
        assert_eq!(keep("10.77.0.5 n7\n".into(), &off), format!("10.77.0.5 n7\n10.77.0.6\tn1{MARK}\n"));
    }

    #[test]
    fn a_machine_has_one_line_for_each_family_that_it_has_now() {
        let parsed =
            |all: &[&str]| -> BTreeSet<IpAddr> { all.iter().map(|text| text.parse().unwrap()).collect() };
        let n1 = |all: &[&str]| -> BTreeMap<IpAddr, Vec<String>> {
            parsed(all).into_iter().map(|address| (address, vec!["n1".to_owned()])).collect()
        };
        let lines = |text: &str| -> Vec<String> {
            text.lines().map(|line| words(line).collect::<Vec<_>>().join(" ")).collect()
        };
        let configured = "10.9.0.1\tn1 login\nfd09::a09:1\tn1 login\n";
        let wrong = parsed(&["10.9.0.1", "fd09::a09:1"]);
        let both = renew(configured, &n1(&["10.9.0.5", "fd09::a09:5"]), &wrong);
        assert_eq!(lines(&both), ["", "", "10.9.0.5 n1 login", "fd09::a09:5 n1 login"]);
        assert_eq!(keep(configured.into(), &both), both);
        assert_eq!(renew(&both, &n1(&[]), &wrong), both, "it is offline");
        assert_eq!(lines(&renew(&both, &n1(&["fd09::a09:6"]), &wrong)), ["", "", "fd09::a09:6 n1 login"]);
    }
}
