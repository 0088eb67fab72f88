//! Python's methods of strings, lists and dictionaries, beyond those of `minijinja_contrib::pycompat`.

use std::collections::BTreeMap;
use std::sync::Arc;

use minijinja::value::{Enumerator, Object, ObjectRepr, Tuple, ValueKind, from_args};
use minijinja::{Error, ErrorKind, State, Value};
use parking_lot::Mutex;

use super::collections::pairs;
use super::filters::{invalid, require_all};

/// The methods that change their list or dictionary.
pub(super) const MUTATING: [&str; 6] = ["append", "extend", "insert", "pop", "update", "setdefault"];

/// Calls a method that the engine does not know.
pub(super) fn call(
    state: &mut State<'_, '_>,
    value: &Value,
    method: &str,
    args: &[Value],
) -> Result<Value, Error> {
    if method != "get" {
        require_all(state, args)?;
    }
    match (value.as_str(), value.kind(), method) {
        (Some(text), _, _) if let Some(result) = of_string(text, method, args)? => Ok(result),
        (_, ValueKind::Seq, "index") => {
            let (wanted,): (Value,) = from_args(args)?;
            let index = value.try_iter()?.position(|item| item == wanted);
            index.map(Value::from).ok_or_else(|| invalid(format!("`{wanted}` is not in the list")))
        }
        (_, ValueKind::Seq | ValueKind::Map, "copy") => mutable(value),
        (_, ValueKind::Seq | ValueKind::Map, _) if MUTATING.contains(&method) => {
            Err(invalid(format!("`{method}` cannot change this value: call it on a `.copy()`")))
        }
        _ => minijinja_contrib::pycompat::unknown_method_callback(state, value, method, args),
    }
}

fn of_string(text: &str, method: &str, args: &[Value]) -> Result<Option<Value>, Error> {
    let missing = |width: usize| width.saturating_sub(text.chars().count());
    Ok(Some(match method {
        "zfill" => {
            let (width,) = from_args(args)?;
            let (sign, digits) = text.split_at(usize::from(text.starts_with(['+', '-'])));
            format!("{sign}{}{digits}", "0".repeat(missing(width))).into()
        }
        "ljust" | "rjust" | "center" => {
            let (width, fill): (usize, Option<&str>) = from_args(args)?;
            let left = match method {
                "ljust" => 0,
                "rjust" => missing(width),
                // Python puts the odd character on the left if the width is odd.
                _ => missing(width) / 2 + (missing(width) & width & 1),
            };
            let fill = fill.unwrap_or(" ");
            format!("{}{text}{}", fill.repeat(left), fill.repeat(missing(width) - left)).into()
        }
        "removeprefix" => text.strip_prefix(from_args::<(&str,)>(args)?.0).unwrap_or(text).into(),
        "removesuffix" => text.strip_suffix(from_args::<(&str,)>(args)?.0).unwrap_or(text).into(),
        "partition" | "rpartition" => {
            let (separator,): (&str,) = from_args(args)?;
            let (found, otherwise) = match method {
                "partition" => (text.split_once(separator), [text, "", ""]),
                _ => (text.rsplit_once(separator), ["", "", text]),
            };
            let parts = found.map_or(otherwise, |(before, after)| [before, separator, after]);
            Tuple::new(parts.map(Value::from).into()).into()
        }
        "rsplit" => {
            let (separator, most): (&str, Option<i64>) = from_args(args)?;
            let parts = most.and_then(|most| usize::try_from(most).ok()).map_or(usize::MAX, |most| most + 1);
            text.rsplitn(parts, separator).collect::<Vec<_>>().into_iter().rev().collect()
        }
        "index" => {
            let (wanted,): (&str,) = from_args(args)?;
            let (before, _) =
                text.split_once(wanted).ok_or_else(|| invalid(format!("`{wanted}` is not in `{text}`")))?;
            before.chars().count().into()
        }
        _ => return Ok(None),
    }))
}

/// Returns a copy of a list or dictionary that methods can change.
pub(super) fn mutable(value: &Value) -> Result<Value, Error> {
    Ok(Value::from_object(match value.kind() {
        ValueKind::Map => Mutable::Dictionary(Mutex::new(pairs(value)?.into_iter().collect())),
        _ => Mutable::List(Mutex::new(value.try_iter()?.collect())),
    }))
}

/// A list or dictionary that a template can change.
/// Its lock is never held while other values are examined: they may contain this value, which would deadlock.
#[derive(Debug)]
enum Mutable {
    List(Mutex<Vec<Value>>),
    Dictionary(Mutex<BTreeMap<Value, Value>>),
}

impl Object for Mutable {
    fn repr(self: &Arc<Self>) -> ObjectRepr {
        match **self {
            Self::List(_) => ObjectRepr::Seq,
            Self::Dictionary(_) => ObjectRepr::Map,
        }
    }

    fn get_value(self: &Arc<Self>, key: &Value) -> Option<Value> {
        match &**self {
            Self::List(list) => list.lock().get(key.as_usize()?).cloned(),
            Self::Dictionary(entries) => entries.lock().get(&plain_key(key).ok()?).cloned(),
        }
    }

    fn enumerate(self: &Arc<Self>) -> Enumerator {
        match &**self {
            Self::List(list) => Enumerator::Seq(list.lock().len()),
            Self::Dictionary(entries) => Enumerator::Values(entries.lock().keys().cloned().collect()),
        }
    }

    fn call_method(
        self: &Arc<Self>,
        state: &mut State<'_, '_>,
        method: &str,
        args: &[Value],
    ) -> Result<Value, Error> {
        if !MUTATING.contains(&method) {
            return Err(ErrorKind::UnknownMethod.into());
        }
        require_all(state, args)?;
        match &**self {
            Self::List(list) => change_list(list, method, args),
            Self::Dictionary(entries) => change_dictionary(entries, method, args),
        }
    }
}

fn change_list(list: &Mutex<Vec<Value>>, method: &str, args: &[Value]) -> Result<Value, Error> {
    let length = list.lock().len();
    let from_either_end = |index: isize| usize::try_from(index).ok().or(length.checked_add_signed(index));
    match method {
        "append" => {
            let (item,) = from_args(args)?;
            list.lock().push(item);
        }
        "extend" => {
            let more: Vec<Value> = from_args::<(Value,)>(args)?.0.try_iter()?.collect();
            list.lock().extend(more);
        }
        "insert" => {
            let (index, item) = from_args(args)?;
            list.lock().insert(from_either_end(index).unwrap_or(0).min(length), item);
        }
        "pop" => {
            let (index,): (Option<isize>,) = from_args(args)?;
            let index = from_either_end(index.unwrap_or(-1)).filter(|index| *index < length);
            let index = index.ok_or_else(|| invalid("`pop` finds no such item in the list"))?;
            return Ok(list.lock().remove(index));
        }
        _ => return Err(ErrorKind::UnknownMethod.into()),
    }
    Ok(Value::from(()))
}

fn change_dictionary(
    entries: &Mutex<BTreeMap<Value, Value>>,
    method: &str,
    args: &[Value],
) -> Result<Value, Error> {
    let key = || plain_key(args.first().ok_or(ErrorKind::MissingArgument)?);
    let default = args.get(1).cloned();
    match method {
        "update" => {
            for more in args {
                for (key, value) in pairs(more)? {
                    entries.lock().insert(plain_key(&key)?, value);
                }
            }
            Ok(Value::from(()))
        }
        "setdefault" => {
            Ok(entries.lock().entry(key()?).or_insert(default.unwrap_or(Value::from(()))).clone())
        }
        "pop" => {
            let key = key()?;
            entries
                .lock()
                .remove(&key)
                .or(default)
                .ok_or_else(|| invalid(format!("`pop` finds no key `{key}`")))
        }
        _ => Err(ErrorKind::UnknownMethod.into()),
    }
}

/// Returns `key` if it can be compared without reading a dictionary, which may be locked.
fn plain_key(key: &Value) -> Result<Value, Error> {
    let is_plain = key.as_object().is_none();
    is_plain.then(|| key.clone()).ok_or_else(|| invalid("a key must be a string or a number"))
}
