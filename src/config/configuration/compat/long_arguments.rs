//! Kernel arguments that are too long for the editions before the sixteenth, which would refuse the whole configuration.

use toml::{Table, Value};

use super::write;
use crate::configuration::words::SHORT_KERNEL_ARGS;
use crate::configuration::{Configuration, one_text};

/// The name of the field.
pub(super) const FIELD: &str = "kernel-args";

/// Removes the longest `kernel-args` of `whole` until every machine's are short. Returns their paths.
pub(super) fn remove(whole: &mut Table) -> Vec<Vec<String>> {
    let mut removed = Vec::new();
    // A machine gets those of all its layers.
    for limit in [SHORT_KERNEL_ARGS, SHORT_KERNEL_ARGS / 2, SHORT_KERNEL_ARGS / 4, 0] {
        for (mut path, section) in sections(whole) {
            if length(section) > limit {
                section.remove(FIELD);
                path.push(FIELD.to_owned());
                removed.push(path);
            }
        }
        if are_short(whole) {
            break;
        }
    }
    removed
}

fn length(section: &Table) -> usize {
    section.get(FIELD).and_then(Value::as_str).map_or(0, str::len)
}

fn are_short(whole: &mut Table) -> bool {
    let total: usize = sections(whole).iter().map(|(_, section)| length(section)).sum();
    // That leaves room for the rack, and saves reading a large configuration again.
    if total <= SHORT_KERNEL_ARGS / 2 {
        return true;
    }
    let Some(read) = Configuration::in_any_fabric(&one_text(&write::document(whole))) else { return true };
    read.names().all(|name| read.kernel_args(Some(name)).len() <= SHORT_KERNEL_ARGS)
}

/// Returns the sections that may have the field, with their paths.
fn sections(whole: &mut Table) -> Vec<(Vec<String>, &mut Table)> {
    let mut found = Vec::new();
    for (kind, value) in whole.iter_mut() {
        match (kind.as_str(), value) {
            ("all", Value::Table(all)) => found.push((vec![kind.clone()], all)),
            ("group" | "node", Value::Table(named)) => {
                for (name, section) in named.iter_mut() {
                    found.extend(section.as_table_mut().map(|it| (vec![kind.clone(), name.clone()], it)));
                }
            }
            _ => {}
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::configuration::compat::{GENERATED, Signable, as_written, signable};
    use crate::configuration::tests::settings;

    #[test]
    fn earlier_editions_get_all_but_the_longest_arguments() {
        for (of_group, of_node, lacks) in [(400, 100, false), (600, 10, true), (400, 200, true)] {
            let text = format!(
                "all.kernel-args = 'quiet'\ngroup.gpu.kernel-args = '{}'\n\
                 node.n1 = {{mac = '02:00:00:00:00:01', group = 'gpu', kernel-args = '{}'}}",
                "g".repeat(of_group),
                "n".repeat(of_node)
            );
            let read = Configuration::read(&one_text(&text), &settings()).unwrap();
            let Signable { files, left_out } = signable(&one_text(&text), 1).unwrap();
            assert_eq!(*as_written(&files), one_text(&text));
            let old = one_text(&String::from_utf8_lossy(&files[GENERATED]));
            let old = Configuration::read(&old, &settings()).unwrap();
            assert_eq!(old.kernel_args(Some("n1")).contains("gg"), !lacks);
            assert!(old.kernel_args(Some("n1")).ends_with("nn"));
            let named: Vec<_> =
                left_out.iter().map(|it| (it.field(), it.edition, it.machines(&read))).collect();
            assert_eq!(named, Vec::from_iter(lacks.then(|| ("group.gpu.kernel-args".to_owned(), 16, None))));
        }
    }
}
