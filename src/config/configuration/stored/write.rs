//! Writes a table as TOML, one dotted key on each line.

use toml::{Table, Value};

/// Returns the text of `table`.
pub(in crate::configuration) fn document(table: &Table) -> String {
    let mut text = String::new();
    add_lines(&mut text, "", table);
    text
}

fn add_lines(text: &mut String, prefix: &str, table: &Table) {
    for (name, content) in table {
        let path = format!("{prefix}{}", key(name));
        match content {
            Value::Table(inner) if !inner.is_empty() => add_lines(text, &format!("{path}."), inner),
            other => text.push_str(&format!("{path} = {}\n", value(other))),
        }
    }
}

fn key(name: &str) -> String {
    let is_bare = !name.is_empty() && name.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_".contains(&b));
    if is_bare { name.to_owned() } else { string(name) }
}

/// Quotes `text`. TOML has the escapes of JSON, and also needs one for DEL.
fn string(text: &str) -> String {
    serde_json::Value::from(text).to_string().replace('\x7f', "\\u007f")
}

fn value(content: &Value) -> String {
    match content {
        Value::String(text) => string(text),
        Value::Integer(number) => number.to_string(),
        Value::Float(number) => format!("{number:?}").to_lowercase(),
        Value::Boolean(is) => is.to_string(),
        Value::Datetime(time) => time.to_string(),
        Value::Array(all) => format!("[{}]", all.iter().map(value).collect::<Vec<_>>().join(", ")),
        Value::Table(table) => {
            let pairs = table.iter().map(|(name, inner)| format!("{} = {}", key(name), value(inner)));
            format!("{{{}}}", pairs.collect::<Vec<_>>().join(", "))
        }
    }
}
