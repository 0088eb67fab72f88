//! Ansible's filters and tests with regular expressions, whose replacements are written as in Python.

#![expect(clippy::needless_pass_by_value, reason = "the engine passes these arguments by value")]

use minijinja::value::{Kwargs, Rest, Tuple, ValueOrKwargs, from_args};
use minijinja::{Environment, Error, State, Value};
use regex_lite::{Captures, Regex, RegexBuilder};

use super::filters::{add_filters, add_tests, invalid};

/// The steps (engine fuel) that each use of a pattern costs: about the work of compiling and running a short one.
const STEPS: u64 = 100;

pub(super) fn register(environment: &mut Environment<'static>) {
    add_filters(
        environment,
        [
            ("regex_replace", Value::from_function(replace)),
            ("regex_search", Value::from_function(search)),
            ("regex_findall", Value::from_function(find_all)),
            ("regex_escape", Value::from_function(escape)),
        ],
    );
    add_tests(
        environment,
        [
            ("match", Value::from_function(is_at_start)),
            ("search", Value::from_function(is_anywhere)),
            ("regex", Value::from_function(is_anywhere)),
        ],
    );
}

fn compile(state: &State<'_, '_>, pattern: &str, options: &Kwargs) -> Result<Regex, Error> {
    state.consume_fuel(STEPS)?;
    let flag = |name| Ok::<_, Error>(options.get::<Option<Value>>(name)?.is_some_and(|flag| flag.is_true()));
    let mut builder = RegexBuilder::new(pattern);
    builder.case_insensitive(flag("ignorecase")?).multi_line(flag("multiline")?);
    options.assert_all_used()?;
    builder.build().map_err(|error| invalid(format!("cannot use the pattern `{pattern}`: {error}")))
}

/// Splits a reference to a group, `1` or `g<name>`, from the `text` behind a backslash. Returns the group's match.
fn reference<'t, 'h>(
    text: &'t str,
    regex: &Regex,
    found: &Captures<'h>,
) -> Result<(Option<&'h str>, &'t str), Error> {
    let digits = text.bytes().take(2).take_while(u8::is_ascii_digit).count();
    let (name, rest) =
        text.strip_prefix("g<").and_then(|rest| rest.split_once('>')).unwrap_or(text.split_at(digits));
    let index = name.parse().ok().or_else(|| regex.capture_names().position(|known| known == Some(name)));
    let index = index.filter(|index| *index < regex.captures_len());
    let index = index.ok_or_else(|| invalid(format!("`\\{text}` names no group of the pattern")))?;
    Ok((found.get(index).map(|group| group.as_str()), rest))
}

/// Appends `replacement` with its references and escapes resolved.
fn expand(
    mut replacement: &str,
    regex: &Regex,
    found: &Captures<'_>,
    result: &mut String,
) -> Result<(), Error> {
    while let Some((plain, rest)) = replacement.split_once('\\') {
        result.push_str(plain);
        let mut letters = rest.chars();
        let (text, rest) = match letters.next() {
            Some('n') => ("\n", letters.as_str()),
            Some('t') => ("\t", letters.as_str()),
            Some('r') => ("\r", letters.as_str()),
            Some('\\') => ("\\", letters.as_str()),
            Some(letter) if letter.is_ascii_alphanumeric() => {
                let (group, rest) = reference(rest, regex, found)?;
                (group.unwrap_or_default(), rest)
            }
            _ => ("\\", rest),
        };
        result.push_str(text);
        replacement = rest;
    }
    result.push_str(replacement);
    Ok(())
}

/// Returns all matches. As in Python, an empty match may directly follow one that is not empty.
fn matches<'h>(regex: &Regex, text: &'h str) -> impl Iterator<Item = Captures<'h>> {
    let mut next = Some(0);
    std::iter::from_fn(move || {
        let found = regex.captures_at(text, next?)?;
        let whole = found.get(0)?;
        let following = text.get(whole.end()..).and_then(|rest| rest.chars().next());
        next =
            if whole.is_empty() { following.map(|c| whole.end() + c.len_utf8()) } else { Some(whole.end()) };
        Some(found)
    })
}

fn replace(
    state: &State<'_, '_>,
    text: String,
    pattern: &str,
    replacement: Option<String>,
    options: Kwargs,
) -> Result<String, Error> {
    let count = options.get::<Option<usize>>("count")?.filter(|count| *count > 0).unwrap_or(usize::MAX);
    let regex = compile(state, pattern, &options)?;
    let mut result = String::new();
    let mut done = 0;
    for found in matches(&regex, &text).take(count) {
        let whole = found.get(0).map_or_default(|whole| whole.range());
        result.push_str(text.get(done..whole.start).unwrap_or_default());
        expand(replacement.as_deref().unwrap_or_default(), &regex, &found, &mut result)?;
        done = whole.end;
    }
    Ok(result + text.get(done..).unwrap_or_default())
}

/// Returns the first match, or the list of its groups that the further arguments name, or `None`.
fn search(
    state: &State<'_, '_>,
    text: String,
    pattern: &str,
    args: Rest<ValueOrKwargs>,
) -> Result<Value, Error> {
    let args = args.into_values();
    let (groups, options): (&[Value], Kwargs) = from_args(&args)?;
    let regex = compile(state, pattern, &options)?;
    let Some(found) = regex.captures(&text) else { return Ok(Value::from(())) };
    if groups.is_empty() {
        return Ok(found.get(0).map(|whole| whole.as_str()).into());
    }
    let group =
        |name: &Value| Ok(reference(name.to_string().trim_start_matches('\\'), &regex, &found)?.0.into());
    Ok(groups.iter().map(group).collect::<Result<Vec<Value>, Error>>()?.into())
}

/// Returns all matches, or their groups if the pattern has any.
fn find_all(state: &State<'_, '_>, text: String, pattern: &str, options: Kwargs) -> Result<Value, Error> {
    let regex = compile(state, pattern, &options)?;
    let item = |found: Captures<'_>| {
        let group = |index| Value::from(found.get(index).map_or("", |group| group.as_str()));
        match found.len() {
            1 | 2 => group(found.len() - 1),
            count => Tuple::new((1..count).map(group).collect()).into(),
        }
    };
    Ok(matches(&regex, &text).map(item).collect())
}

/// Escapes the characters that Python's `re.escape` does.
fn escape(text: &str) -> String {
    let is_special = |c: char| c.is_ascii_whitespace() || "()[]{}?*+-|^$\\.&~#".contains(c);
    text.chars().flat_map(|c| is_special(c).then_some('\\').into_iter().chain([c])).collect()
}

fn is_at_start(state: &State<'_, '_>, text: &str, pattern: &str, options: Kwargs) -> Result<bool, Error> {
    Ok(compile(state, pattern, &options)?.find(text).is_some_and(|found| found.start() == 0))
}

fn is_anywhere(state: &State<'_, '_>, text: &str, pattern: &str, options: Kwargs) -> Result<bool, Error> {
    Ok(compile(state, pattern, &options)?.is_match(text))
}
