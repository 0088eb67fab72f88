//! Lists of host names as Slurm and ClusterShell print them, `login1,n[01-32]`, and their natural order.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use super::options;

/// Maximum number of names that a list expands to.
const MAX_NAMES: usize = 65_536;
/// Maximum length of a name (RFC 1035 section 2.3.4).
const MAX_LENGTH: usize = 253;

/// The numbers `FIRST-LAST/STEP`, padded with zeros to the width of the first.
struct Numbers {
    first: u32,
    last: u32,
    step: usize,
    width: usize,
}

impl Numbers {
    fn parse(text: &str) -> Option<Self> {
        let (range, step) = text.trim().split_once('/').unwrap_or((text.trim(), "1"));
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let number = |text: &str| text.parse::<u32>().ok().filter(|_| !text.starts_with('+'));
        let width = first.len();
        let step = number(step)? as usize;
        let numbers = Self { first: number(first)?, last: number(last)?, step, width };
        (numbers.first <= numbers.last && step > 0).then_some(numbers)
    }

    fn count(&self) -> usize {
        (self.last - self.first) as usize / self.step + 1
    }
}

/// One entry of a list: texts that are each followed by numbers in brackets, and a last text.
struct Pattern<'a> {
    parts: Vec<(&'a str, Vec<Numbers>)>,
    end: &'a str,
}

impl<'a> Pattern<'a> {
    fn parse(mut text: &'a str) -> Option<Self> {
        let mut parts = Vec::new();
        let mut length = 0;
        while let Some((before, rest)) = text.split_once('[') {
            let (inside, after) = rest.split_once(']').filter(|_| !before.contains(']'))?;
            let numbers: Vec<Numbers> = inside.split(',').map(Numbers::parse).collect::<Option<_>>()?;
            length += before.len() + numbers.iter().map(|numbers| numbers.width).max()?;
            parts.push((before, numbers));
            text = after;
        }
        // A plain name of any length is passed on, so that the error can say what a name is.
        (parts.is_empty() || length + text.len() <= MAX_LENGTH).then_some(Self { parts, end: text })
    }

    fn count(&self) -> usize {
        let counts = self.parts.iter().map(|(_, all)| all.iter().map(Numbers::count).sum());
        counts.fold(1, usize::saturating_mul)
    }

    fn names(&self) -> impl Iterator<Item = String> {
        let mut names = vec![String::new()];
        for (text, all) in &self.parts {
            let numbers = all.iter().flat_map(|&Numbers { first, last, step, width }| {
                (first..=last).step_by(step).map(move |number| format!("{text}{number:0width$}"))
            });
            let numbers: Vec<String> = numbers.collect();
            names = names
                .iter()
                .flat_map(|name| numbers.iter().map(move |more| format!("{name}{more}")))
                .collect();
        }
        names.into_iter().map(|name| name + self.end)
    }
}

/// Splits a list at the commas outside of brackets. Also returns the number of its names.
fn patterns(list: &str) -> Result<(Vec<Pattern<'_>>, usize), String> {
    let mut is_inside = false;
    let entries = list.split(|c| {
        is_inside = c == '[' || is_inside && c != ']';
        c == ',' && !is_inside
    });
    let patterns: Option<Vec<_>> = entries.map(|entry| Pattern::parse(entry.trim())).collect();
    let patterns = patterns
        .ok_or_else(|| format!("`{list}` is not a list of names, like n[01-32] or login1,n[1-4,7]"))?;
    match patterns.iter().map(Pattern::count).fold(0, usize::saturating_add) {
        count @ ..=MAX_NAMES => Ok((patterns, count)),
        _ => Err(format!("`{list}` expands to more than {MAX_NAMES} names")),
    }
}

/// Expands a `list` into names, in the order written. A plain name expands to itself.
///
/// # Errors
/// If the list is malformed or expands to too many names.
pub fn expand(list: &str) -> Result<Vec<String>, String> {
    Ok(patterns(list)?.0.iter().flat_map(Pattern::names).collect())
}

/// Expands a `list` from a command line, where empty entries mean nothing.
///
/// # Errors
/// As [`expand`], and if the list has no name.
pub fn typed(list: &str) -> Result<Vec<String>, String> {
    let mut names = expand(list)?;
    names.retain(|name| !name.is_empty());
    if names.is_empty() {
        Err("the list of machines is empty: name at least one".to_owned())
    } else {
        Ok(names)
    }
}

/// Returns the number of names that [`expand`] would return.
pub(crate) fn count(list: &str) -> Result<usize, String> {
    Ok(patterns(list)?.1)
}

/// Returns a sort key for natural order, which compares numbers by value: `n2` comes before `n10`.
pub(crate) fn natural(name: &str) -> (Vec<u8>, &str) {
    let mut key = Vec::with_capacity(2 * name.len() + 4);
    for run in name.as_bytes().chunk_by(|a, b| a.is_ascii_digit() == b.is_ascii_digit()) {
        if run.first().is_some_and(u8::is_ascii_digit) {
            // Without leading zeros, a longer number is larger. So the key has the length before the digits.
            let (_, digits) = run.split_at(run.iter().take_while(|digit| **digit == b'0').count());
            key.extend_from_slice(&[0, u8::try_from(digits.len()).unwrap_or(u8::MAX)]);
            key.extend_from_slice(digits);
        } else {
            key.extend_from_slice(run);
        }
    }
    (key, name)
}

/// Returns `names` in natural order.
pub fn sorted<'a>(names: impl Iterator<Item = &'a str>) -> Vec<&'a str> {
    let mut keys: Vec<_> = names.map(natural).collect();
    keys.sort();
    keys.into_iter().map(|(_, name)| name).collect()
}

/// Folds `names` into a list such as `login1,n[01-03,07]`, which [`expand`] reads back. Each name counts once.
pub fn fold<'a>(names: impl IntoIterator<Item = &'a str>) -> String {
    fold_any(&mut names.into_iter())
}

/// Folds `names`, and appends the `others` as they are. Shortens the result to about `length` bytes.
///
/// It first replaces each long list of ranges by its count and its ends, so that such a list hides no other kind of name.
#[must_use]
pub fn fold_within(names: &[&str], others: &[&str], length: usize) -> String {
    let whole = fold(names.iter().copied());
    let all: Vec<&str> =
        [whole.as_str()].into_iter().chain(others.iter().copied()).filter(|part| !part.is_empty()).collect();
    let all = all.join(",");
    if all.len() <= length {
        return all;
    }
    let mut families = BTreeMap::<_, Vec<&str>>::new();
    for name in sorted(names.iter().copied()) {
        let family = around_number(name).map_or((name, None), |(before, _, after)| (before, Some(after)));
        families.entry(family).or_default().push(name);
    }
    let mut shown = Vec::new();
    let mut used = 0;
    let mut left_out = 0;
    for members in families.into_values().chain(others.iter().map(|other| vec![*other])) {
        let part = match members.as_slice() {
            [first, .., last] => {
                let ends = format!("{} of {first} to {last}", members.len());
                std::cmp::min_by_key(fold(members.iter().copied()), ends, String::len)
            }
            one => one.concat(),
        };
        used += part.len() + 1;
        if used <= length || shown.is_empty() {
            shown.push(part);
        } else {
            left_out += members.len();
        }
    }
    let more = if left_out == 0 { String::new() } else { format!(" and {left_out} more") };
    shown.join(", ") + &more
}

/// Implements `fold`. This function is not generic, so that the binary contains only one copy of it.
fn fold_any(names: &mut dyn Iterator<Item = &str>) -> String {
    // The last number of each name, by the texts around it. Shorter numbers come first.
    let mut families = BTreeMap::<_, BTreeSet<(usize, &str)>>::new();
    let mut entries = BTreeSet::new();
    for name in names {
        match around_number(name) {
            Some((before, number, after)) => {
                families.entry((before, after)).or_default().insert((number.len(), number));
            }
            None => {
                entries.insert((natural(name).0, name.to_owned()));
            }
        }
    }
    for ((before, after), numbers) in families {
        let mut runs: Vec<(&str, &str)> = Vec::new();
        for &(_, number) in &numbers {
            let next =
                |first: &str, last: &str| Some(format!("{:01$}", last.parse::<u32>().ok()? + 1, first.len()));
            match runs.last_mut() {
                Some((first, last)) if next(first, last).as_deref() == Some(number) => *last = number,
                _ => runs.push((number, number)),
            }
        }
        let first = format!("{before}{}{after}", runs.first().map_or("", |(first, _)| first));
        let runs = runs
            .iter()
            .map(|&(first, last)| if first == last { first.to_owned() } else { format!("{first}-{last}") });
        let list = format!("{before}[{}]{after}", runs.collect::<Vec<_>>().join(","));
        entries.insert((natural(&first).0, if numbers.len() == 1 { first } else { list }));
    }
    entries.into_iter().map(|(_, entry)| entry).collect::<Vec<_>>().join(",")
}

/// Splits a name into the text before its last number, that number, and the text after it.
/// The number has at most nine digits, so that it fits into 32 bits.
pub(super) fn around_number(name: &str) -> Option<(&str, &str, &str)> {
    let (start, after) = name.split_at(name.rfind(|c: char| c.is_ascii_digit())? + 1);
    let digits = start.bytes().rev().take_while(u8::is_ascii_digit).take(9).count();
    let (before, number) = start.split_at(start.len() - digits);
    Some((before, number, after))
}

/// Returns the addresses of `count` machines: a range `FIRST-LAST`, or a list, with one for each.
pub(super) fn addresses(written: &[String], count: usize) -> Result<Vec<Ipv4Addr>, String> {
    let all = match written {
        [range] if range.contains('-') => {
            let (first, last) = range.split_once('-').unwrap_or_default();
            let first = options::address(first.trim())?;
            let last = options::address(last.trim())?;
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
    fn a_long_list_hides_no_kind_of_name() {
        let compute: Vec<String> = (1..80).step_by(2).map(|number| format!("c{number:02}")).collect();
        let names: Vec<&str> = compute.iter().map(String::as_str).chain(["s1", "s2", "login"]).collect();
        assert_eq!(fold_within(&names, &[], 60), "40 of c01 to c79, login, s[1-2]");
        assert_eq!(
            fold_within(&names, &["02:00:00:00:00:01"], 30),
            "40 of c01 to c79, login, s[1-2] and 1 more"
        );
        assert_eq!(fold_within(&names[40..], &["x"], 60), "login,s[1-2],x");
    }

    #[test]
    fn patterns_expand_to_names_in_order() {
        for (pattern, names) in [
            ("n1", &["n1"][..]),
            ("n[08-10]", &["n08", "n09", "n10"]),
            ("n[1,3-4]-ib", &["n1-ib", "n3-ib", "n4-ib"]),
            ("login1, n[1-5/2]", &["login1", "n1", "n3", "n5"]),
            ("r[1-2]n[1-2]", &["r1n1", "r1n2", "r2n1", "r2n2"]),
        ] {
            assert_eq!(expand(pattern).unwrap(), names, "{pattern}");
        }
    }

    #[test]
    fn names_are_folded_into_ranges() {
        for list in
            ["", "n1", "login,n[01-03,07]", "n[9-11]", "n[1-2,01-02]", "n[1-2],n[1-2]-ib", "r2n[1-2],r10n1"]
        {
            let names = expand(list).unwrap();
            assert_eq!(fold(names.iter().rev().chain(&names).map(String::as_str)), list);
        }
    }

    proptest::proptest! {
        #[test]
        fn folded_names_expand_to_the_same(names in proptest::collection::btree_set("[ab][0189]{0,3}(-x)?", 1..60)) {
            let mut again = expand(&fold(names.iter().map(String::as_str))).unwrap();
            again.sort();
            proptest::prop_assert_eq!(again, Vec::from_iter(names));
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
        assert!(expand(&format!("{}[1-60000]", "n".repeat(100_000))).is_err());
        assert!(expand("a[1-60000],b[1-60000]").unwrap_err().contains("65536"));
    }

    #[test]
    fn numbers_in_names_are_ordered_by_value() {
        let names = ["gpu2", "n", "n01", "n1", "n1-ib", "n2", "n10", "r2n10", "r10n2"];
        assert_eq!(sorted(names.into_iter().rev()), names);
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
