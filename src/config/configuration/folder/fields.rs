//! Finds and rewrites the fields of a TOML text that name a file or a NIC.

use std::ops::Range;

use toml::de::{DeTable, DeValue};

/// What the string value of a field refers to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Kind {
    Template,
    /// A file that is copied, run or unpacked.
    Content,
    /// A health check, which may be a script without `#!`.
    Check,
    Secret {
        is_encrypted: bool,
    },
    /// A file that the folder's reader has found, with its name relative to the folder.
    Found(String),
    /// The MAC address of a machine.
    Mac,
    /// A NIC or another interface.
    Nic,
    /// The name of an interface where it is defined.
    Interface,
}

/// A string in a TOML text.
#[derive(Debug)]
pub(super) struct Field {
    pub(super) kind: Kind,
    pub(super) value: String,
    /// The string's place in the text, with its quotes.
    at: Range<usize>,
}

/// Returns the fields of `text` in their order. Skips what is malformed: the checks report it.
pub(super) fn of(text: &str) -> Vec<Field> {
    let mut fields = Vec::new();
    collect(DeTable::parse_recoverable(text).0.get_ref(), &mut Vec::new(), &mut fields);
    fields.sort_by_key(|field| field.at.start);
    fields
}

fn collect<'a>(table: &'a DeTable<'_>, path: &mut Vec<&'a str>, fields: &mut Vec<Field>) {
    for (name, value) in table {
        path.push(name.get_ref());
        let in_layer = match path.as_slice() {
            ["all", rest @ ..] | ["os" | "group" | "node", _, rest @ ..] => rest,
            _ => &[],
        };
        let kind = match in_layer {
            ["files", _, "template"] => Some(Kind::Template),
            ["files", _, "secret"] => Some(Kind::Secret { is_encrypted: false }),
            ["files", _, "encrypted"] => Some(Kind::Secret { is_encrypted: true }),
            ["files", path, "source"] if model::health_checks::must_be_executable(path) => Some(Kind::Check),
            ["files", _, "source"] | ["packages", _, "run" | "unpack"] | ["user-data"] => Some(Kind::Content),
            ["mac"] => Some(Kind::Mac),
            ["network", _, "ports" | "on" | "primary"] => Some(Kind::Nic),
            ["network", interface] => {
                fields.push(Field { kind: Kind::Interface, value: (*interface).to_owned(), at: name.span() });
                None
            }
            _ => None,
        };
        match (value.get_ref(), kind) {
            (DeValue::Table(inner), _) => collect(inner, path, fields),
            (written, Some(kind)) => {
                let values = written.as_array().map_or(std::slice::from_ref(value), |all| all);
                fields.extend(values.iter().filter_map(|one| {
                    Some(Field {
                        kind: kind.clone(),
                        value: one.get_ref().as_str()?.to_owned(),
                        at: one.span(),
                    })
                }));
            }
            _ => {}
        }
        path.pop();
    }
}

/// Returns `text` with each of its `fields` replaced by the value that `new` returns. New values must need no escapes.
pub(super) fn rewrite(text: &str, fields: &[Field], new: impl Fn(&Field) -> Option<String>) -> String {
    let mut result = String::new();
    let mut done = 0;
    for field in fields {
        // A string that lacks its quotes stays an error.
        let is_quoted =
            |old: &str| old.len() > 1 && old.starts_with(['"', '\'']) && old.ends_with(['"', '\'']);
        if let Some(value) = new(field).filter(|value| *value != field.value)
            && text.get(field.at.clone()).is_some_and(is_quoted)
        {
            result.extend([text.get(done..field.at.start).unwrap_or_default(), "\"", &value, "\""]);
            done = field.at.end;
        }
    }
    result + text.get(done..).unwrap_or_default()
}

/// Returns the names of the files that a template includes, imports or extends by a literal name.
pub(super) fn included(template: &str) -> impl Iterator<Item = &str> {
    template.split("{%").skip(1).filter_map(|statement| {
        let (word, rest) = statement.trim_start_matches(['-', '+', ' ', '\t']).split_once(['"', '\''])?;
        let (name, _) = rest.split_once(['"', '\''])?;
        ["include", "import", "from", "extends"].contains(&word.trim_end()).then_some(name)
    })
}
