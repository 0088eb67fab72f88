//! The lines of `/etc/hosts` for machines without a fixed address.
//!
//! These lines come last and end with a marker. The node replaces them whenever an address changes, and
//! [`apply_with`](super::apply_with) preserves them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

/// Path of the file.
pub(super) const HOSTS: &str = "/etc/hosts";
/// The marker.
const MARK: &str = "\t# current address, set by bootfabric";

fn is_marked(line: &str) -> bool {
    line.trim_end().ends_with(MARK)
}

/// Returns address and names of a line.
fn words(line: &str) -> impl Iterator<Item = &str> {
    line.split('#').next().unwrap_or_default().split_whitespace()
}

/// Returns `text` without the marked lines.
pub(super) fn without(text: &str) -> String {
    text.split_inclusive('\n').filter(|line| !is_marked(line)).collect()
}

/// Appends the marked lines of `found` to `text`, except those whose address or name `text` already has.
pub(super) fn keep(text: String, found: &str) -> String {
    append(text, found.lines().filter(|line| is_marked(line)).map(str::to_owned))
}

/// Updates the marked lines from `now`, which maps addresses to names. An offline machine keeps its line until another
/// machine gets its address.
pub(super) fn renew(text: &str, now: &BTreeMap<Ipv4Addr, Vec<String>>) -> String {
    let lines = now.iter().map(|(address, names)| format!("{address}\t{}{MARK}", names.join(" ")));
    keep(append(without(text), lines), text)
}

fn append(mut text: String, lines: impl Iterator<Item = String>) -> String {
    let mut taken: BTreeSet<String> = text.lines().flat_map(words).map(str::to_owned).collect();
    for line in lines {
        if words(&line).any(|word| taken.contains(word)) {
            continue;
        }
        taken.extend(words(&line).map(str::to_owned));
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

    fn machines(list: &[(u8, &str)]) -> BTreeMap<Ipv4Addr, Vec<String>> {
        list.iter().map(|(last, name)| ([10, 77, 0, *last].into(), vec![(*name).to_owned()])).collect()
    }

    #[test]
    fn a_machine_has_one_line_with_its_newest_address() {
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
}
