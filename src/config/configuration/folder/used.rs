//! Finds the files that templates may read. A file that nothing uses is not signed: it may hold passwords.

use std::collections::{BTreeMap, BTreeSet};

/// Returns the `templates`, and all `files` that they could include, directly or not.
pub(super) fn by_templates(
    files: &BTreeMap<String, Vec<u8>>,
    templates: BTreeSet<String>,
) -> BTreeSet<String> {
    let mut waiting = Vec::from_iter(templates.iter().cloned());
    let mut used = templates;
    while let Some(name) = waiting.pop() {
        let text = files.get(&name).map_or_default(|text| String::from_utf8_lossy(text));
        let patterns: Vec<_> = text.split("{%").skip(1).flat_map(patterns).collect();
        let matches = |name: &&String| patterns.iter().any(|pattern| pattern.matches(name));
        waiting.extend(files.keys().filter(matches).filter(|name| used.insert((*name).clone())).cloned());
    }
    used
}

/// The names that a statement may include.
enum Pattern<'a> {
    Exact(&'a str),
    Computed { beginning: &'a str, end: &'a str },
}

impl Pattern<'_> {
    fn matches(&self, name: &str) -> bool {
        match self {
            Self::Exact(exact) => name == *exact,
            Self::Computed { beginning, end } => name.starts_with(beginning) && name.ends_with(end),
        }
    }
}

/// Returns the patterns of a `statement`, which is the text after a `{%`.
fn patterns(statement: &str) -> Vec<Pattern<'_>> {
    let statement = statement.split("%}").next().unwrap_or_default().trim_matches(['-', '+']).trim();
    let mut words = ["include", "import", "from", "extends"].into_iter();
    let Some(expression) = words.find_map(|word| statement.strip_prefix(word)) else { return Vec::new() };
    // Code and strings alternate.
    let parts: Vec<&str> = expression.split(['"', '\'']).collect();
    let strings = parts.iter().skip(1).step_by(2);
    let has_code = |signs: &[char]| parts.iter().step_by(2).any(|code| code.contains(signs));
    let is_first = parts.first().is_some_and(|code| code.trim().is_empty());
    let is_list = parts.first().is_some_and(|code| code.trim() == "[");
    let is_choice = parts.iter().step_by(2).any(|code| code.contains(" if ") || code.contains(','));
    if (is_first || is_list) && !has_code(&['~', '+', '%', '|', '.']) && !has_variable_choice(&parts) {
        return strings.map(|name| Pattern::Exact(name)).collect();
    }
    let is_joined = has_code(&['~', '+']) && !has_code(&['%', '|']) && !is_choice;
    let is_last = parts.len() > 1 && parts.last().is_some_and(|code| !code.contains(['~', '+', ']', ')']));
    vec![Pattern::Computed {
        beginning: strings.clone().next().filter(|_| is_joined && is_first).unwrap_or(&""),
        end: strings.clone().next_back().filter(|_| is_joined && is_last).unwrap_or(&""),
    }]
}

/// Whether a list or a condition has a variable among its alternatives.
fn has_variable_choice(parts: &[&str]) -> bool {
    let is_list = parts.first().is_some_and(|code| code.contains('['));
    parts.iter().step_by(2).any(|code| {
        let in_list = code.split(']').next().unwrap_or_default();
        is_list && in_list.contains(char::is_alphabetic)
            || code.split_once(" else ").is_some_and(|(_, other)| !other.trim().is_empty())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_template_uses_all_that_it_could_include() {
        let all = "a.j2 bmcs.csv motd/n1 n1.conf";
        for (statement, expected) in [
            ("if 'bmcs.csv'", ""),
            ("include 'a.j2' ignore missing", "a.j2 n1.conf"),
            ("- from \"n1.conf\" import x, y -", "n1.conf"),
            ("include ['x', 'motd/n1']", "motd/n1"),
            ("include 'x' if big else 'motd/n1'", "motd/n1"),
            ("include 'motd/' ~ name", "motd/n1"),
            ("include name ~ '.conf' ignore missing", "n1.conf"),
            ("include vars.file", all),
            ("include ['x', name]", all),
            ("include 'x' if big else name", all),
            ("include '%s.conf' | format(name)", all),
        ] {
            let mut files: BTreeMap<_, _> =
                all.split(' ').map(|name| (name.to_owned(), Vec::new())).collect();
            files.insert("a.j2".into(), "{% include 'n1.conf' %}".into());
            files.insert("top".into(), format!("{{%{statement} %}}").into());
            let mut used = by_templates(&files, ["top".to_owned()].into());
            used.remove("top");
            assert_eq!(Vec::from_iter(used).join(" "), expected, "{statement}");
        }
    }
}
