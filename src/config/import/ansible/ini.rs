//! Reads an inventory in Ansible's INI notation. An error never repeats a line, which may have a password.

use std::collections::{BTreeMap, HashSet};

use super::{BUILT_IN, Inventory, Written};
use crate::import::draft::{Draft, Unreadable};
use crate::import::list::Choice;

/// Returns the lines that are neither empty nor comments, each with its number.
fn lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let all = (1..).zip(text.lines().map(str::trim));
    all.filter(|(_, line)| !line.is_empty() && !line.starts_with(['#', ';']))
}

fn without_comment(line: &str) -> &str {
    line.split('#').next().unwrap_or(line).trim()
}

/// Returns the group and the kind of a line like `[gpu]` or `[gpu:vars]`.
fn section(line: &str) -> Option<(&str, &str)> {
    let inside = without_comment(line).strip_prefix('[')?.strip_suffix(']')?;
    Some(inside.split_once(':').unwrap_or((inside, "hosts")))
}

/// Tells whether `text` is an inventory: it sets an `ansible_*` variable, has a section, or begins with a range of hosts.
/// Only the variable counts if `has_header` says that a line could be the header row of a table, such as a CSV file.
pub(in crate::import) fn is_ini(text: &str, has_header: bool) -> bool {
    let is_var = |word: &str| word.starts_with("ansible_") && word.contains('=');
    let is_range = |word: &str| word.contains('[') && super::pattern::expand(word, super::MAX_NAMES).is_ok();
    let begins_with_range =
        lines(text).next().and_then(|(_, line)| line.split_whitespace().next()).is_some_and(is_range);
    lines(text).any(|(_, line)| line.split_whitespace().any(is_var) || !has_header && section(line).is_some())
        || !has_header && begins_with_range
}

/// Returns a value without the quotes that make it a string of Python.
fn unquoted(value: &str) -> String {
    let inside =
        ['"', '\''].into_iter().find_map(|quote| Some(value.strip_prefix(quote)?.split_once(quote)?.0));
    inside.unwrap_or(value).to_owned()
}

fn assignment(line: usize, text: &str) -> Result<Written, Unreadable> {
    let why = "a variable of an Ansible inventory is written NAME=VALUE: correct it, or put quotes around a value with spaces";
    let (name, value) = text.split_once('=').ok_or_else(|| (line, why.to_owned()))?;
    Ok((line, name.trim().to_owned(), Some(vec![unquoted(value.trim())])))
}

/// Parses the groups, hosts and variables of `text`, and adds remarks about them to `draft`.
pub(in crate::import) fn read(
    text: &str,
    choices: &[Choice],
    draft: &mut Draft,
) -> Result<Inventory, Unreadable> {
    let mut inventory = Inventory::new(choices);
    // The groups that exist: the built-in ones, and those with a section [GROUP] or [GROUP:children].
    let mut declared = HashSet::from(BUILT_IN);
    // The groups that a section or a list of children names, each with the first such line. All must be declared by the end.
    let mut named = BTreeMap::new();
    let mut group = "ungrouped";
    let mut kind = "hosts";
    for (line, content) in lines(text) {
        if let Some(next) = section(content) {
            (group, kind) = next;
            if !matches!(kind, "hosts" | "children" | "vars")
                || group.is_empty()
                || group.contains(char::is_whitespace)
            {
                return Err((
                    line,
                    "a section of an Ansible inventory is [GROUP], [GROUP:children] or [GROUP:vars]".into(),
                ));
            }
            inventory.group(line, group)?;
            named.entry(group).or_insert(line);
            declared.extend((kind != "vars").then_some(group));
        } else if kind == "vars" {
            inventory.set(group, assignment(line, content)?, &mut draft.remarks)?;
        } else if kind == "children" {
            let child = without_comment(content);
            if child.contains(char::is_whitespace) {
                return Err((
                    line,
                    format!("[{group}:children] lists only the names of groups: correct this line"),
                ));
            }
            inventory.group(line, child)?.parents.insert(group.to_owned());
            named.entry(child).or_insert(line);
        } else {
            let words = shlex::split(&content.replace(char::is_whitespace, " "))
                .ok_or_else(|| (line, "a quote is never closed: close it".to_owned()))?;
            let Some((pattern, variables)) = words.split_first() else { continue };
            let variables = variables.iter().map(|word| assignment(line, word)).collect::<Result<_, _>>()?;
            inventory.add(line, pattern, group, variables, &mut draft.remarks)?;
        }
    }
    match named.into_iter().find(|(name, _)| !declared.contains(name)) {
        Some((name, line)) => {
            Err((line, format!("there is no group `{name}`: correct the name, or add a section [{name}]")))
        }
        None => Ok(inventory),
    }
}
