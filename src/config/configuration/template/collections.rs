//! Ansible's filters and tests for lists and dictionaries.

#![expect(clippy::needless_pass_by_value, reason = "the engine passes these arguments by value")]

use std::collections::{BTreeMap, BTreeSet, HashSet};

use minijinja::value::{Kwargs, Rest, Tuple, ValueKind, ValueOrKwargs, from_args};
use minijinja::{Environment, Error, ErrorKind, State, Value};

use super::filters::{add_filters, add_tests, argument, invalid};

pub(super) fn register(environment: &mut Environment<'static>) {
    add_filters(
        environment,
        [
            ("combine", Value::from_function(combine)),
            ("dict2items", Value::from_function(dict_to_items)),
            ("items2dict", Value::from_function(items_to_dict)),
            ("extract", Value::from_function(extract)),
            ("flatten", Value::from_function(flatten)),
            ("product", Value::from_function(product)),
            ("union", Value::from_function(|a: &Value, b: &Value| select(a, b, |_, _| true))),
            ("intersect", Value::from_function(|a: &Value, b: &Value| select(a, b, |a, b| a && b))),
            ("difference", Value::from_function(|a: &Value, b: &Value| select(a, b, |a, b| a && !b))),
            (
                "symmetric_difference",
                Value::from_function(|a: &Value, b: &Value| select(a, b, |a, b| a != b)),
            ),
        ],
    );
    add_tests(
        environment,
        [
            ("subset", Value::from_function(is_subset)),
            ("superset", Value::from_function(|a: &Value, b: &Value| is_subset(b, a))),
            ("contains", Value::from_function(contains)),
            (
                "any",
                Value::from_function(|all: &Value| Ok::<_, Error>(items(all)?.iter().any(Value::is_true))),
            ),
            (
                "all",
                Value::from_function(|all: &Value| Ok::<_, Error>(items(all)?.iter().all(Value::is_true))),
            ),
        ],
    );
}

/// Returns the items of a list, which must all be defined.
pub(super) fn items(list: &Value) -> Result<Vec<Value>, Error> {
    let items: Vec<Value> = list.try_iter()?.collect();
    if items.iter().any(Value::is_undefined) {
        return Err(Error::new(ErrorKind::UndefinedError, "an item of the list is undefined"));
    }
    Ok(items)
}

/// Returns the keys and values of a dictionary.
pub(super) fn pairs(dictionary: &Value) -> Result<Vec<(Value, Value)>, Error> {
    if dictionary.kind() != ValueKind::Map {
        return Err(invalid(format!("a dictionary is needed, not a {}", dictionary.kind())));
    }
    dictionary.try_iter()?.map(|key| dictionary.get_item(&key).map(|value| (key, value))).collect()
}

/// Whether a value is a list, or the lazy result of a filter.
pub(super) fn is_list(value: &Value) -> bool {
    matches!(value.kind(), ValueKind::Seq | ValueKind::Iterable)
}

/// The engine's `join`, but an undefined item is an error and not an empty string.
pub(super) fn strict_join(state: &mut State<'_, '_>, args: Rest<ValueOrKwargs>) -> Result<Value, Error> {
    let mut args = args.into_values();
    if let Some(list) = args.first_mut().filter(|list| is_list(list)) {
        *list = items(list)?.into();
    }
    Value::from_function(minijinja::filters::join).call(state, &args)
}

fn combine(args: Rest<ValueOrKwargs>) -> Result<Value, Error> {
    let args = args.into_values();
    let (dictionaries, options): (&[Value], Kwargs) = from_args(&args)?;
    let is_recursive = options.get::<Option<bool>>("recursive")?.unwrap_or(false);
    let lists = options.get::<Option<&str>>("list_merge")?.unwrap_or("replace");
    options.assert_all_used()?;
    let mut all = Vec::new();
    flatten_into(dictionaries.to_vec(), 1, &mut all)?;
    let nothing = Value::from(BTreeMap::<Value, Value>::new());
    all.iter().try_fold(nothing, |below, above| merge(&below, above, is_recursive, lists))
}

fn merge(below: &Value, above: &Value, is_recursive: bool, lists: &str) -> Result<Value, Error> {
    let mut merged: BTreeMap<Value, Value> = pairs(below)?.into_iter().collect();
    for (key, new) in pairs(above)? {
        let value = match merged.get(&key) {
            Some(old) if is_recursive && old.kind() == ValueKind::Map && new.kind() == ValueKind::Map => {
                merge(old, &new, is_recursive, lists)?
            }
            Some(old) if is_list(old) && is_list(&new) => match lists {
                "replace" => new,
                "keep" => old.clone(),
                "append" => [items(old)?, items(&new)?].concat().into(),
                "prepend" => [items(&new)?, items(old)?].concat().into(),
                other => return Err(invalid(format!("`{other}` is not replace, keep, append or prepend"))),
            },
            _ => new,
        };
        merged.insert(key, value);
    }
    Ok(merged.into())
}

/// Returns the names under which a list of items has keys and values.
fn item_names(options: &Kwargs) -> Result<[Value; 2], Error> {
    let key = options.get::<Option<&str>>("key_name")?.unwrap_or("key");
    let value = options.get::<Option<&str>>("value_name")?.unwrap_or("value");
    options.assert_all_used().map(|()| [key.into(), value.into()])
}

fn dict_to_items(dictionary: &Value, options: Kwargs) -> Result<Value, Error> {
    let [key_name, value_name] = item_names(&options)?;
    let item = |(key, value)| BTreeMap::from([(key_name.clone(), key), (value_name.clone(), value)]);
    Ok(pairs(dictionary)?.into_iter().map(item).map(Value::from).collect())
}

fn items_to_dict(list: &Value, options: Kwargs) -> Result<Value, Error> {
    let [key_name, value_name] = item_names(&options)?;
    let field = |item: &Value, name: &Value| {
        let value = Some(item.get_item(name)?).filter(|value| !value.is_undefined());
        value.ok_or_else(|| invalid(format!("an item has no `{name}`")))
    };
    let pair = |item: &Value| Ok((field(item, &key_name)?, field(item, &value_name)?));
    Ok(items(list)?.iter().map(pair).collect::<Result<BTreeMap<_, _>, Error>>()?.into())
}

/// Looks up `key` in `container`, and then each of `more` in the result.
fn extract(key: &Value, container: &Value, more: Option<Value>) -> Result<Value, Error> {
    let more = match more {
        Some(keys) if is_list(&keys) => items(&keys)?,
        key => Vec::from_iter(key),
    };
    let step = |value: Value, key| if value.is_undefined() { Ok(value) } else { value.get_item(key) };
    more.iter().try_fold(container.get_item(key)?, step)
}

fn flatten(list: &Value, levels: Option<usize>, options: Kwargs) -> Result<Value, Error> {
    let levels = argument(levels, &options, "levels")?.unwrap_or(usize::MAX);
    options.assert_all_used()?;
    let mut flat = Vec::new();
    flatten_into(items(list)?, levels, &mut flat)?;
    Ok(flat.into())
}

/// Adds the items of lists within `list`, down to `levels`. Leaves out `None`.
fn flatten_into(list: Vec<Value>, levels: usize, flat: &mut Vec<Value>) -> Result<(), Error> {
    for item in list.into_iter().filter(|item| !item.is_none()) {
        if levels > 0 && is_list(&item) {
            flatten_into(items(&item)?, levels - 1, flat)?;
        } else {
            flat.push(item);
        }
    }
    Ok(())
}

fn product(state: &State<'_, '_>, lists: Rest<Value>) -> Result<Value, Error> {
    let mut rows = vec![Vec::new()];
    for list in lists.iter() {
        let list = items(list)?;
        state.consume_fuel((rows.len() as u64).saturating_mul(list.len() as u64))?;
        let longer = |row: &Vec<Value>, item: &Value| row.iter().chain([item]).cloned().collect();
        rows = rows.iter().flat_map(|row| list.iter().map(move |item| longer(row, item))).collect();
    }
    Ok(rows.into_iter().map(|row| Value::from(Tuple::new(row))).collect())
}

/// Implements the set operations: returns the distinct items of both lists, in order, for which `keep(in_first, in_second)`.
fn select(first: &Value, second: &Value, keep: fn(bool, bool) -> bool) -> Result<Value, Error> {
    let first = items(first)?;
    let second = items(second)?;
    let in_first = BTreeSet::from_iter(&first);
    let in_second = BTreeSet::from_iter(&second);
    let mut seen = HashSet::new();
    let all = first.iter().chain(&second).filter(|item| seen.insert(*item));
    Ok(all.filter(|item| keep(in_first.contains(item), in_second.contains(item))).cloned().collect())
}

fn is_subset(part: &Value, whole: &Value) -> Result<bool, Error> {
    Ok(BTreeSet::from_iter(items(part)?).is_subset(&BTreeSet::from_iter(items(whole)?)))
}

fn contains(state: &mut State<'_, '_>, container: Value, item: Value) -> Result<bool, Error> {
    state.perform_test("in", &[item, container])
}
