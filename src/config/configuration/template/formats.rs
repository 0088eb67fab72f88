//! Ansible's filters for JSON and YAML, with the layout of Python's libraries.

#![expect(clippy::needless_pass_by_value, reason = "the engine passes these arguments by value")]

use std::collections::BTreeMap;

use minijinja::value::{Kwargs, ValueKind};
use minijinja::{Environment, Error, ErrorKind, Value};

use super::collections::{is_list, items, pairs};
use super::filters::{add_filters, argument, invalid};

pub(super) fn register(environment: &mut Environment<'static>) {
    add_filters(
        environment,
        [
            (
                "to_json",
                Value::from_function(|value: &Value, options: Kwargs| to_json(value, None, &options)),
            ),
            ("to_nice_json", Value::from_function(to_nice_json)),
            ("from_json", Value::from_function(from_json)),
            (
                "to_yaml",
                Value::from_function(|value: &Value, options: Kwargs| to_yaml(value, 2, true, &options)),
            ),
            ("to_nice_yaml", Value::from_function(to_nice_yaml)),
        ],
    );
}

/// A value in a list, or in a dictionary with its key.
type Child = (Option<Value>, Value);

/// Returns the entries of a dictionary with their keys, or the items of a list. `None` for any other value.
fn children(value: &Value) -> Result<Option<Vec<Child>>, Error> {
    Ok(match value.kind() {
        ValueKind::Undefined => return Err(Error::new(ErrorKind::UndefinedError, "an entry is undefined")),
        ValueKind::Map => Some(pairs(value)?.into_iter().map(|(key, value)| (Some(key), value)).collect()),
        _ if is_list(value) => Some(items(value)?.into_iter().map(|item| (None, item)).collect()),
        _ => None,
    })
}

fn brackets(value: &Value) -> (char, char) {
    if is_list(value) { ('[', ']') } else { ('{', '}') }
}

fn to_nice_json(value: &Value, indent: Option<usize>, options: Kwargs) -> Result<String, Error> {
    to_json(value, Some(indent.unwrap_or(4)), &options)
}

fn to_json(value: &Value, indent: Option<usize>, options: &Kwargs) -> Result<String, Error> {
    let indent = argument(None, options, "indent")?.or(indent);
    let is_ascii = options.get::<Option<bool>>("ensure_ascii")?.unwrap_or(true);
    // Keys are always sorted.
    options.get::<Option<bool>>("sort_keys")?;
    options.assert_all_used()?;
    let text = json(value, indent, 0)?;
    let escaped = |c: char| match c {
        _ if c.is_ascii() || !is_ascii => c.to_string(),
        _ => c.encode_utf16(&mut [0; 2]).iter().map(|unit| format!("\\u{unit:04x}")).collect(),
    };
    Ok(if text.is_ascii() { text } else { text.chars().map(escaped).collect() })
}

fn json(value: &Value, indent: Option<usize>, depth: usize) -> Result<String, Error> {
    let Some(children) = children(value)? else {
        return Ok(match value.kind() {
            ValueKind::None => "null".to_owned(),
            ValueKind::Bool => value.is_true().to_string(),
            ValueKind::Number => value.to_string(),
            _ => quoted(value),
        });
    };
    let (open, close) = brackets(value);
    let entry = |(key, value): &Child| {
        let key = key.as_ref().map_or_default(|key| quoted(key) + ": ");
        Ok(key + &json(value, indent, depth + 1)?)
    };
    let entries = children.iter().map(entry).collect::<Result<Vec<_>, Error>>()?;
    Ok(match indent.filter(|_| !entries.is_empty()) {
        None => format!("{open}{}{close}", entries.join(", ")),
        Some(indent) => {
            let line = |depth: usize| format!("\n{}", " ".repeat(indent.saturating_mul(depth)));
            let inner = line(depth + 1);
            format!("{open}{inner}{}{}{close}", entries.join(&format!(",{inner}")), line(depth))
        }
    })
}

/// Returns a value as a string of JSON, which is also one of YAML.
fn quoted(value: &Value) -> String {
    serde_json::Value::from(value.to_string()).to_string()
}

fn from_json(text: &str) -> Result<Value, Error> {
    fn convert(json: serde_json::Value) -> Value {
        match json {
            serde_json::Value::Null => ().into(),
            serde_json::Value::Bool(is) => is.into(),
            serde_json::Value::Number(number) => number.as_i128().map_or(number.as_f64().into(), Value::from),
            serde_json::Value::String(text) => text.into(),
            serde_json::Value::Array(all) => all.into_iter().map(convert).collect(),
            serde_json::Value::Object(all) => {
                all.into_iter().map(|(key, value)| (key, convert(value))).collect::<BTreeMap<_, _>>().into()
            }
        }
    }
    serde_json::from_str(text).map(convert).map_err(|error| invalid(format!("this is not JSON: {error}")))
}

fn to_nice_yaml(value: &Value, indent: Option<usize>, options: Kwargs) -> Result<String, Error> {
    to_yaml(value, indent.unwrap_or(4), false, &options)
}

/// With `is_compact`, a list or dictionary that has no other inside takes one line.
fn to_yaml(value: &Value, indent: usize, is_compact: bool, options: &Kwargs) -> Result<String, Error> {
    let indent = argument(None, options, "indent")?.unwrap_or(indent).clamp(2, 9);
    // Keys are always sorted, and lines are never folded.
    options.get::<Option<bool>>("sort_keys")?;
    options.get::<Option<usize>>("width")?;
    options.assert_all_used()?;
    Ok(match yaml(value, indent, is_compact)? {
        Yaml::Inline(line) => line + "\n",
        Yaml::Block(lines) => lines.join("\n") + "\n",
    })
}

enum Yaml {
    Inline(String),
    Block(Vec<String>),
}

fn yaml(value: &Value, indent: usize, is_compact: bool) -> Result<Yaml, Error> {
    let Some(entries) = children(value)? else { return Ok(Yaml::Inline(yaml_scalar(value, false))) };
    let is_scalar = |value: &Value| value.as_object().is_none() && !value.is_undefined();
    if entries.is_empty() || is_compact && entries.iter().all(|(_, value)| is_scalar(value)) {
        let entry = |(key, value): &Child| {
            key.as_ref().map_or_default(|key| yaml_scalar(key, true) + ": ") + &yaml_scalar(value, true)
        };
        let (open, close) = brackets(value);
        return Ok(Yaml::Inline(format!(
            "{open}{}{close}",
            entries.iter().map(entry).collect::<Vec<_>>().join(", ")
        )));
    }
    let mut lines = Vec::new();
    for (key, value) in entries {
        let head = key.as_ref().map_or("-".to_owned(), |key| yaml_scalar(key, false) + ":");
        match yaml(&value, indent, is_compact)? {
            Yaml::Inline(text) => lines.push(format!("{head} {text}")),
            Yaml::Block(block) if key.is_none() => {
                let heads = std::iter::once("-").chain(std::iter::repeat(""));
                lines.extend(heads.zip(block).map(|(head, line)| format!("{head:indent$}{line}")));
            }
            Yaml::Block(block) => {
                let indent = if is_list(&value) { 0 } else { indent };
                lines.push(head);
                lines.extend(block.iter().map(|line| format!("{:indent$}{line}", "")));
            }
        }
    }
    Ok(Yaml::Block(lines))
}

/// Writes a string without quotes only if YAML 1.1 reads it back as that string.
fn yaml_scalar(value: &Value, is_in_brackets: bool) -> String {
    const WORDS: [&str; 7] = ["yes", "no", "on", "off", "true", "false", "null"];
    let Some(text) = value.as_str() else { return json(value, None, 0).unwrap_or_default() };
    if text.contains(|c: char| c.is_control() || matches!(c, '\u{2028}' | '\u{2029}' | '\u{feff}')) {
        return quoted(value);
    }
    // Numbers in any base, times and dates begin with a digit. An address has more dots than they do.
    let may_be_number = text.starts_with(|c: char| c.is_ascii_digit())
        && text.matches('.').count() < 2
        && text.chars().all(|c| c.is_ascii_hexdigit() || "xoTtZ_.:+- ".contains(c));
    let is_plain = text.starts_with(|c: char| c.is_alphanumeric() || "/_$(".contains(c))
        && !may_be_number
        && !WORDS.iter().any(|word| text.eq_ignore_ascii_case(word))
        && !text.ends_with([' ', ':'])
        && !text.contains(": ")
        && !text.contains(" #")
        && !(is_in_brackets && text.contains([',', '[', ']', '{', '}', ':', '?']));
    if is_plain { text.to_owned() } else { format!("'{}'", text.replace('\'', "''")) }
}
