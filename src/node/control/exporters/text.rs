//! Checks metrics in the text format of Prometheus, and writes them in the one spelling that all its parsers accept.

use std::collections::HashSet;

/// The types of a metric.
const TYPES: [&str; 5] = ["counter", "gauge", "histogram", "summary", "untyped"];
const BLANKS: [char; 2] = [' ', '\t'];

/// Returns the text without plain comments, Windows line ends and extra blanks; `None` if a line is malformed.
pub(super) fn clean(text: &str) -> Option<String> {
    let mut cleaned = String::with_capacity(text.len());
    for line in text.trim_start_matches('\u{feff}').lines().map(str::trim_ascii) {
        let line = match line.strip_prefix('#') {
            _ if line.contains('\0') => return None,
            _ if line.is_empty() => continue,
            Some(text) => comment(text)?,
            None => sample(line)?,
        };
        cleaned.push_str(&line);
    }
    Some(cleaned)
}

/// Drops the metrics whose names begin with `prefix`. `text` is clean.
pub(super) fn without_prefix(text: &str, prefix: &str) -> String {
    let is_other = |line: &&str| {
        let named = ["# HELP ", "# TYPE "].iter().find_map(|start| line.strip_prefix(start));
        !named.unwrap_or(line).starts_with(prefix)
    };
    text.split_inclusive('\n').filter(is_other).collect()
}

/// Drops each help text and type that is not the first of its metric, or follows its samples. `text` is clean.
pub(super) fn without_repeats(text: &str) -> String {
    let mut sampled = HashSet::new();
    let mut described = HashSet::new();
    let mut kept = String::with_capacity(text.len());
    for line in text.split_inclusive('\n') {
        let mut words = line.split([' ', '{']);
        let first = words.next().unwrap_or_default();
        if first == "#" {
            let keyword = words.next().unwrap_or_default();
            let name = words.next().unwrap_or_default();
            let is_first = described.insert((keyword, name));
            if !is_first || sampled.contains(name) {
                continue;
            }
        } else {
            sampled.insert(first);
        }
        kept.push_str(line);
    }
    kept
}

/// Doubles each backslash that none of the `known` characters follows. Prometheus takes it literally, and `promtool`
/// refuses it.
fn escaped(text: &str, known: &[char]) -> String {
    let mut result = String::with_capacity(text.len());
    let mut characters = text.chars().peekable();
    while let Some(character) = characters.next() {
        result.push(character);
        if character == '\\' {
            result.push(characters.next_if(|next| known.contains(next)).unwrap_or('\\'));
        }
    }
    result
}

/// Returns the line for a comment, which is empty unless it gives the help text or the type of a metric.
fn comment(text: &str) -> Option<String> {
    let Some((keyword @ ("HELP" | "TYPE"), rest)) = text.trim_start_matches(BLANKS).split_once(BLANKS) else {
        return Some(String::new());
    };
    let (name, rest) = name(rest, true)?;
    let value = rest.trim_start_matches(BLANKS);
    if keyword == "HELP" && rest.is_empty() {
        return Some(String::new());
    }
    let text = if keyword == "HELP" { escaped(value, &['\\', 'n']) } else { value.to_ascii_lowercase() };
    let is_valid = value != rest && (keyword == "HELP" || TYPES.contains(&text.as_str()));
    is_valid.then(|| format!("# {keyword} {name} {text}\n"))
}

/// Returns the line for a sample: a name, perhaps labels, a number, and perhaps a time.
fn sample(line: &str) -> Option<String> {
    let (before, rest) = match bare_name(line, true) {
        Some((name, rest)) => (Some(name.to_owned()), rest),
        None => (None, line),
    };
    let (series, rest) = match symbol(rest, '{') {
        Some(rest) => series(before, rest)?,
        None => (before?, rest.strip_prefix(BLANKS)?),
    };
    let mut words = rest.split(BLANKS).filter(|word| !word.is_empty());
    let value = words.next().filter(|word| is_number(word))?;
    let time = words.next();
    let is_time = |time: &str| time.starts_with(|c: char| c.is_ascii_digit()) && time.parse::<i64>().is_ok();
    let is_valid = time.is_none_or(is_time) && words.next().is_none();
    let time = time.map_or_default(|time| format!(" {time}"));
    is_valid.then(|| format!("{series} {value}{time}\n"))
}

/// Reads the labels after an opening brace. The name of the `metric` may be among them, in quotes. Returns that name with
/// the labels, and the rest of the text.
fn series(mut metric: Option<String>, mut text: &str) -> Option<(String, &str)> {
    let mut names = HashSet::from(["__name__".to_owned()]);
    let mut labels = Vec::new();
    loop {
        if let Some(rest) = symbol(text, '}') {
            return Some((format!("{}{{{}}}", metric?, labels.join(",")), rest));
        }
        let (label, mut rest) = name(text, false)?;
        if let Some(value) = symbol(rest, '=') {
            let (value, after) = quoted(symbol(value, '"')?)?;
            labels.push(format!("{label}=\"{}\"", escaped(value, &['\\', 'n', '"'])));
            names.insert(label).then_some(())?;
            rest = after;
        } else if metric.is_none() && symbol(text, '"').is_some() {
            metric = Some(name(text, true)?.0);
        } else {
            return None;
        }
        // Only the last label needs no comma.
        text = if symbol(rest, '}').is_some() { rest } else { symbol(rest, ',')? };
    }
}

/// Splits a text at the quote that ends a label's value.
fn quoted(text: &str) -> Option<(&str, &str)> {
    let mut characters = text.char_indices();
    loop {
        match characters.next()? {
            (index, '"') => return Some((text.get(..index)?, text.get(index + 1..)?)),
            (_, '\\') => {
                characters.next()?;
            }
            _ => {}
        }
    }
}

/// Splits a text after the name at its start. A name in quotes may have any character, and gets underscores for those that
/// older scrapers refuse.
fn name(text: &str, is_metric: bool) -> Option<(String, &str)> {
    let Some(inside) = symbol(text, '"') else {
        return bare_name(text, is_metric).map(|(name, rest)| (name.to_owned(), rest));
    };
    let (written, rest) = quoted(inside).filter(|(written, _)| !written.is_empty())?;
    let spelt = written.chars().enumerate().map(|(index, c)| {
        let is_allowed = c.is_ascii_alphabetic() || index > 0 && c.is_ascii_digit() || is_metric && c == ':';
        if is_allowed { c } else { '_' }
    });
    Some((spelt.collect(), rest))
}

/// Splits a text after the name without quotes at its start. Only the name of a metric may have colons.
fn bare_name(text: &str, is_metric: bool) -> Option<(&str, &str)> {
    let text = text.trim_start_matches(BLANKS);
    let rest =
        text.trim_start_matches(|c: char| c.is_ascii_alphanumeric() || c == '_' || is_metric && c == ':');
    let name = text.strip_suffix(rest)?;
    name.starts_with(|c: char| !c.is_ascii_digit()).then_some((name, rest))
}

/// Returns the text after a symbol at its start.
fn symbol(text: &str, symbol: char) -> Option<&str> {
    text.trim_start_matches(BLANKS).strip_prefix(symbol)
}

/// Whether Go reads this number. It refuses `-nan`, which C prints, and numbers that are too large.
fn is_number(word: &str) -> bool {
    word.parse::<f64>().is_ok_and(|number| {
        number.is_finite() || word.eq_ignore_ascii_case("nan") || word.to_ascii_lowercase().contains("inf")
    })
}
