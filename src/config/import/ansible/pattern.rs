//! Expands Ansible's host patterns: `n[01:32]`, `n[1:9:2]`, `rack[a:c]`.

/// The letters in the order of a range.
const LETTERS: &str = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";
/// Longest pattern, which bounds the length of its names (RFC 1035 section 2.3.4).
const MAX_LENGTH: usize = 253;

/// Splits `n1:2222` into the host and its SSH port.
pub(super) fn split_port(pattern: &str) -> (&str, Option<u16>) {
    let Some((host, port)) = pattern.rsplit_once(':') else { return (pattern, None) };
    let is_ipv6 = host.contains(':') && !host.contains('[');
    match port.parse() {
        Ok(port) if !is_ipv6 => (host, Some(port)),
        _ => (pattern, None),
    }
}

/// Expands a pattern into host names. Fails if it is malformed, or has more than `most` names.
pub(super) fn expand(pattern: &str, most: usize) -> Result<Vec<String>, String> {
    let too_many = || "the inventory has too many hosts: import a part of it".to_owned();
    let malformed = || format!("`{pattern}` is not a range of hosts, like n[01:32] or rack[a:c]");
    if pattern.len() > MAX_LENGTH {
        return Err("this host name is too long: shorten it".into());
    }
    let mut names = vec![String::new()];
    let mut rest = pattern;
    while let Some((before, inside)) = rest.split_once('[') {
        let (range, after) = inside.split_once(']').ok_or_else(malformed)?;
        let values = values(range, most + 1).ok_or_else(malformed)?;
        if names.len().saturating_mul(values.len()) > most {
            return Err(too_many());
        }
        names = names
            .iter()
            .flat_map(|name| values.iter().map(move |value| format!("{name}{before}{value}")))
            .collect();
        rest = after;
    }
    if names.len() > most {
        return Err(too_many());
    }
    Ok(names.into_iter().map(|name| name + rest).collect())
}

/// Returns the values of `FIRST:LAST` or `FIRST:LAST:STEP`. A range of numbers is cut off after `most` values.
fn values(range: &str, most: usize) -> Option<Vec<String>> {
    let (first, last, step) = match *range.split(':').collect::<Vec<_>>() {
        [first, last] => (first, last, 1),
        [first, last, step] => (first, last, step.parse::<usize>().ok().filter(|step| *step > 0)?),
        _ => return None,
    };
    let letter = |text: &str| LETTERS.find(text).filter(|_| text.len() == 1);
    let all: Vec<String> = if let Some((first, last)) = letter(first).zip(letter(last)) {
        LETTERS.get(first..=last)?.chars().step_by(step).map(String::from).collect()
    } else {
        let width = if first.starts_with('0') { first.len() } else { 0 };
        if width > 1 && width != last.len() {
            return None;
        }
        let first: u32 = if first.is_empty() { 0 } else { first.parse().ok()? };
        let numbers = (first..=last.parse().ok()?).step_by(step).take(most);
        numbers.map(|number| format!("{number:0width$}")).collect()
    };
    Some(all).filter(|all| !all.is_empty())
}
