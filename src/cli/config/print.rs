//! What the commands of `bootfabric config` print.

use std::collections::{BTreeMap, VecDeque};
use std::io::Write;

use config::configuration::compare::{Difference, FieldChange, FileChange, printable};
use config::configuration::explain::Explained;
use config::configuration::folder::secret_names;
use fabric::id::ObjectId;
use fabric::trust::{ConfigurationFiles, Settings, Verified};
use model::text::{Printable, Table};
use operator::plan::set_config::{MAX_LISTED, shown_value as value};
use operator::publish::Fabric;

use crate::cli::output::{print_json, print_line, print_table};
use crate::cli::target::TargetArgs;

/// Folds the names of machines into ranges that fit a few lines.
fn names(all: &[String]) -> String {
    const LENGTH: usize = 200;
    config::configuration::names::fold_within(&Vec::from_iter(all.iter().map(String::as_str)), &[], LENGTH)
}

/// Whether a field's full path lies in the `scratch` table of a section such as `[all]`, `[group.NAME]` or `[node.NAME]`.
fn is_scratch(field: &str) -> bool {
    let Some((layer, _)) = field.split_once(".scratch.") else { return false };
    match layer.split_once('.') {
        None => layer == "all",
        Some(("all", _)) => false,
        Some((_, name)) => !name.contains('.') || name.starts_with('"') && name.ends_with('"'),
    }
}

/// Prints what changes.
pub(super) fn difference(difference: &Difference, mut to: impl Write) -> anyhow::Result<()> {
    let Difference { fields, files, .. } = difference;
    if fields.is_empty() && files.is_empty() {
        writeln!(to, "nothing changes")?;
        return Ok(());
    }
    for FieldChange { field, old, new } in fields.iter().take(MAX_LISTED) {
        match (old, new) {
            (None, Some(new)) => writeln!(to, "+ {field} = {}", value(new))?,
            (Some(old), None) => writeln!(to, "- {field} = {}", value(old))?,
            (Some(old), Some(new)) => writeln!(to, "~ {field} = {} (was {})", value(new), value(old))?,
            (None, None) => {}
        }
    }
    if fields.len() > MAX_LISTED {
        writeln!(to, "  and {} more fields", fields.len() - MAX_LISTED)?;
    }
    for FileChange { name, old, new } in files.iter().take(MAX_LISTED) {
        let sign = if !old {
            '+'
        } else if *new {
            '~'
        } else {
            '-'
        };
        writeln!(to, "{sign} {name}")?;
    }
    reach(difference, to)
}

/// Prints the whole difference between the `old` and the `new` files, except for secrets.
/// Nothing is shortened, because the reader reviews files that someone else wrote.
pub(super) fn in_full(
    difference: &Difference,
    old: &ConfigurationFiles,
    new: &ConfigurationFiles,
    mut to: impl Write,
) -> anyhow::Result<()> {
    for FieldChange { field, old, new } in &difference.fields {
        for (sign, value) in [('-', old), ('+', new)] {
            if let Some(value) = value {
                writeln!(to, "{sign} {field} = {}", Printable::line(&serde_json::to_string(value)?))?;
            }
        }
    }
    let secrets = &secret_names(old) | &secret_names(new);
    for FileChange { name, .. } in &difference.files {
        let text =
            |files: &ConfigurationFiles| String::from_utf8(files.get(name).cloned().unwrap_or_default());
        match (text(old), text(new)) {
            _ if !new.contains_key(name) => writeln!(to, "- {name}")?,
            _ if secrets.contains(name) => writeln!(to, "~ {name}: a secret")?,
            (Ok(before), Ok(after)) => {
                writeln!(to, "~ {name}:")?;
                for (sign, line) in changed_lines(&before, &after) {
                    writeln!(to, "    {sign} {}", Printable::line(line))?;
                }
            }
            _ => writeln!(to, "~ {name}: no text, so it is not shown")?,
        }
    }
    reach(difference, to)
}

/// Returns the lines of both texts from the first to the last that differs, each with its sign.
fn changed_lines<'a>(old: &'a str, new: &'a str) -> Vec<(char, &'a str)> {
    let [mut old, mut new] = [old, new].map(|text| text.lines().collect::<VecDeque<_>>());
    while !old.is_empty() && old.front() == new.front() {
        old.pop_front();
        new.pop_front();
    }
    while !old.is_empty() && old.back() == new.back() {
        old.pop_back();
        new.pop_back();
    }
    old.into_iter().map(|line| ('-', line)).chain(new.into_iter().map(|line| ('+', line))).collect()
}

/// Prints which machines a change reaches.
fn reach(difference: &Difference, mut to: impl Write) -> anyhow::Result<()> {
    let Difference { fields, boots_others, hosts, machines, unrendered, reboot, .. } = difference;
    if !unrendered.is_empty() {
        writeln!(to, "up to {} machines change: {}", machines.len(), names(machines))?;
        writeln!(
            to,
            "{} of them may stay as they are: a template is too slow to render for each",
            unrendered.len()
        )?;
    } else if machines.is_empty() {
        writeln!(to, "0 machines change")?;
    } else if machines.len() == 1 {
        writeln!(to, "1 machine changes: {}", names(machines))?;
    } else {
        writeln!(to, "{} machines change: {}", machines.len(), names(machines))?;
    }
    if *boots_others {
        writeln!(to, "unlisted machines also change")?;
    }
    if *hosts {
        writeln!(to, "/etc/hosts changes on all machines")?;
    }
    if !reboot.is_empty() {
        writeln!(to, "{} of them need a reboot: {}", reboot.len(), names(reboot))?;
    }
    if fields.iter().any(|change| is_scratch(&change.field)) {
        writeln!(
            to,
            "Warning: a new `scratch` entry formats its empty disks at once, and at each boot unless it has `keep = true`.\n\
             A changed one takes effect at the next boot. A kept one with another name or type is not mounted then."
        )?;
    }
    Ok(())
}

/// Prints the text of a configuration. Secrets are not for a terminal: `config get` writes them.
pub(super) fn files(target: &TargetArgs, generation: u64, files: &ConfigurationFiles) -> anyhow::Result<()> {
    let printable = printable(files);
    let text = |name: &String, content: &[u8]| {
        printable.contains(name).then(|| String::from_utf8_lossy(content).into_owned())
    };
    let texts: BTreeMap<&str, Option<String>> =
        files.iter().map(|(name, content)| (name.as_str(), text(name, content))).collect();
    if target.common.json {
        return print_json(&serde_json::json!({ "generation": generation, "files": texts }));
    }
    for (name, text) in &texts {
        if texts.len() > 1 {
            print_line(&format!("# {name}"))?;
        }
        print_line(text.as_deref().unwrap_or("(not shown: `config get` exports it)").trim_end())?;
    }
    Ok(())
}

/// Prints the values of one machine.
pub(super) fn explained(target: &TargetArgs, all: &[Explained], why: bool) -> anyhow::Result<()> {
    if target.common.json {
        return print_json(&all);
    }
    let mut table = Table::default();
    for Explained { field, value, places } in all {
        let value = self::value(value);
        if why {
            let places = places.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
            table.row(&[field, &value, &places]);
        } else {
            table.row(&[field, &value]);
        }
    }
    print_table(&table)
}

/// Prints the latest settings, the newest first.
/// `in_force` lists the active settings and their predecessors. All others count as lost.
pub(super) fn log(
    target: &TargetArgs,
    fabric: &Fabric,
    all: &[(ObjectId, Verified<Settings>)],
    in_force: &[ObjectId],
) -> anyhow::Result<()> {
    let entries = all.iter().map(|(id, known)| {
        let is_lost = !in_force.contains(id);
        (id, known.statement.generation, fabric.signature(*id, known), is_lost)
    });
    if target.common.json {
        let entries = entries.map(|(id, generation, signature, is_lost)| {
            serde_json::json!({
                "id": id, "generation": generation, "lost": is_lost, "operator": signature.operator,
                "key": signature.key, "revoked": signature.revoked, "signed_at": signature.signed_at,
            })
        });
        return print_json(&entries.collect::<Vec<_>>());
    }
    for (id, generation, signature, is_lost) in entries {
        let note = if is_lost && signature.revoked {
            "  not in force"
        } else if is_lost {
            "  lost: superseded by a concurrent change (`config get --at` recovers it)"
        } else {
            ""
        };
        let id: String = id.to_string().chars().take(12).collect();
        print_line(&format!("{generation:>6}  {id}  {signature}{note}"))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::{Difference, FileChange};

    #[test]
    fn a_change_for_no_listed_machine_ends_without_a_colon() {
        let file = FileChange { name: "motd".into(), old: true, new: true };
        let difference = Difference { files: vec![file], ..Difference::default() };
        let mut text = Vec::new();
        super::difference(&difference, &mut text).unwrap();
        assert_eq!(String::from_utf8(text).unwrap(), "~ motd\n0 machines change\n");
    }

    #[test]
    fn machines_that_were_not_rendered_are_not_said_to_change() {
        let file = FileChange { name: "hosts.j2".into(), old: true, new: true };
        let machines = ["n1", "n2", "n3"].map(str::to_owned).to_vec();
        let unrendered = machines[1..].to_vec();
        let difference = Difference { files: vec![file], machines, unrendered, ..Difference::default() };
        let mut text = Vec::new();
        super::difference(&difference, &mut text).unwrap();
        let text = String::from_utf8(text).unwrap();
        assert!(text.contains("\nup to 3 machines change: n[1-3]\n2 of them may stay as they are"), "{text}");
    }

    #[test]
    fn only_fields_of_scratch_cause_its_warning() {
        let of_scratch = ["all.scratch.a.disks", "group.g.scratch.a.keep", "os.\"rocky-9.4\".scratch.a.type"];
        assert!(of_scratch.into_iter().all(super::is_scratch));
        let others = ["group.scratch.timezone", "all.vars.scratch.x", "node.n1.users.scratch.uid"];
        assert!(!others.into_iter().any(super::is_scratch));
    }
}
