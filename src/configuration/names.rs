//! Host name ranges: `n[01-32]`, as in Slurm and ClusterShell.

use std::net::Ipv4Addr;

use super::options;

/// Maximum number of names that a pattern expands to.
const MAX_NAMES: usize = 65_536;
/// Maximum number of bracket pairs in a pattern. Each adds a character, and a host name has at most 253.
const MAX_RANGES: usize = 253;

/// Expands `pattern` into names, in order. A name without brackets expands to itself.
///
/// # Errors
/// If the pattern is malformed or expands to too many names.
pub(crate) fn expand(pattern: &str) -> Result<Vec<String>, String> {
    let bad = || format!("`{pattern}` is not a list of names, like n[01-32] or n[1-4,7]");
    let Some((before, rest)) = pattern.split_once('[') else { return Ok(vec![pattern.to_owned()]) };
    let (numbers, after) = rest.split_once(']').ok_or_else(bad)?;
    if before.contains(']') || after.matches('[').count() >= MAX_RANGES {
        return Err(bad());
    }
    let mut middle = Vec::new();
    for part in numbers.split(',') {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        let number = |text: &str| {
            let is_number = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
            is_number.then(|| text.parse::<u32>().ok()).flatten().ok_or_else(bad)
        };
        let (from, to) = (number(first)?, number(last)?);
        if from > to || middle.len() + (to - from) as usize >= MAX_NAMES {
            return Err(bad());
        }
        middle.extend((from..=to).map(|n| format!("{n:0width$}", width = first.len())));
    }
    let ends = expand(after)?;
    if middle.len().saturating_mul(ends.len()) > MAX_NAMES {
        return Err(format!("`{pattern}` expands to more than {MAX_NAMES} names"));
    }
    let names = middle.iter().flat_map(|n| ends.iter().map(move |end| format!("{before}{n}{end}")));
    Ok(names.collect())
}

/// Returns the addresses of `count` machines: a range `FIRST-LAST`, or a list, with one for each.
pub(super) fn addresses(written: &[String], count: usize) -> Result<Vec<Ipv4Addr>, String> {
    let all = match written {
        [range] if range.contains('-') => {
            let (first, last) = range.split_once('-').unwrap_or_default();
            let (first, last) = (options::address(first.trim())?, options::address(last.trim())?);
            let length = last.to_bits().checked_sub(first.to_bits()).map(|more| more as usize + 1);
            if length != Some(count) {
                let found = length.map_or("no addresses".to_owned(), |length| format!("{length} addresses"));
                return Err(format!("`{range}` has {found} for {count} machines: each needs one"));
            }
            (first.to_bits()..=last.to_bits()).map(Ipv4Addr::from_bits).collect()
        }
        list => list.iter().map(|text| options::address(text)).collect::<Result<Vec<_>, _>>()?,
    };
    if all.len() == count {
        return Ok(all);
    }
    Err(format!(
        "{} address(es) for {count} machines: write FIRST-LAST, or a list with one for each",
        all.len()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_expand_to_names_in_order() {
        for (pattern, names) in [
            ("n1", &["n1"][..]),
            ("n[08-10]", &["n08", "n09", "n10"]),
            ("n[1,3-4]-ib", &["n1-ib", "n3-ib", "n4-ib"]),
            ("r[1-2]n[1-2]", &["r1n1", "r1n2", "r2n1", "r2n2"]),
        ] {
            assert_eq!(expand(pattern).unwrap(), names, "{pattern}");
        }
    }

    #[test]
    fn invalid_patterns_are_refused() {
        for pattern in
            ["n[", "n]1[", "n[]", "n[a-b]", "n[2-1]", "n[1-", "n[0-99999]", "n[1-999]x[1-999]", "n[+1]"]
        {
            assert!(expand(pattern).is_err(), "{pattern}");
        }
        assert!(expand(&"[1]".repeat(100_000)).is_err());
    }

    #[test]
    fn each_machine_gets_the_next_address() {
        let of = |written: &[&str], count| {
            let written: Vec<_> = written.iter().map(|text| (*text).to_owned()).collect();
            addresses(&written, count).map(|all| all.iter().map(|ip| ip.octets()[3]).collect::<Vec<_>>())
        };
        assert_eq!(of(&["10.0.0.254-10.0.1.1"], 4), Ok(vec![254, 255, 0, 1]));
        assert_eq!(of(&["10.0.0.9", "10.0.0.7"], 2), Ok(vec![9, 7]));
        for (written, count) in
            [(&["10.0.0.1-10.0.0.2"][..], 3), (&["10.0.0.1"], 2), (&["10.0.0.2-10.0.0.1"], 2)]
        {
            assert!(of(written, count).unwrap_err().contains("machines"), "{written:?}");
        }
    }
}
