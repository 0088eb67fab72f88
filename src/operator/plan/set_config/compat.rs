//! Signs a configuration for the oldest program of the fabric, and names the nodes that are too old for a part of it.

use std::collections::{BTreeMap, BTreeSet};

use config::configuration::compat::{self, LeftOut, NoRoomForCopies, Signable};
use config::configuration::{Configuration, LaterTemplate};
use derive_more::Display;
use fabric::trust::{ConfigurationFiles, Release};
use model::{builds, families, foreign, version};

use crate::foreign::is_assigned;
use crate::ipv6;
use crate::plan::{Names, Planner, list};
use crate::publish::Fabric;
use crate::view::{LocalNode, Node, Sight, View};

/// A note about old nodes.
#[derive(Debug, Clone, Display)]
#[expect(missing_docs, reason = "the text of each note describes it")]
pub enum Note {
    #[display(
        "Note: machines with an older bootfabric ignore these fields and apply the rest: {}\n\
         Run this command beside a running node to see which machines that concerns.",
        list(_0.iter().cloned())
    )]
    MayIgnoreFields(Vec<String>),
    #[display(
        "Warning: bootfabric on these machines is too old for a part of the configuration: {}\n\
         They apply the rest, and ignore these fields until you upgrade them: {}",
        escaped(nodes),
        list(fields.iter().cloned())
    )]
    IgnoreFields { nodes: Vec<String>, fields: Vec<String> },
    #[display(
        "Warning: bootfabric on these machines is too old for {needs} in the template {template}: {}\n\
         Their file stays as it is, or is wrong, until you upgrade them.",
        escaped(nodes)
    )]
    CannotRender { nodes: Vec<String>, template: String, needs: String },
    #[display(
        "Warning: these nodes are too old for foreign images: {_0}\n\
         They send a machine on to other nodes. A machine with `local-disk` waits until you upgrade them."
    )]
    KnowNoForeignImages(Names),
}

fn escaped(nodes: &[String]) -> String {
    list(nodes.iter().map(|name| name.escape_debug().to_string()))
}

/// A program that has to read the configuration.
struct Reader {
    /// The edition that it reads at least.
    edition: u32,
    /// The node or the version that has it.
    name: String,
}

/// Returns the programs of the versions in `fabric`. `edition_of` looks into a first stage, if the store has it.
fn versions(fabric: &Fabric, edition_of: &dyn Fn(&Release) -> Option<u32>) -> Vec<Reader> {
    let with_ipv6: BTreeSet<_> = ipv6::capable(&fabric.heads).collect();
    let mut known = BTreeMap::new();
    let mut readers = Vec::new();
    for (head, id, version) in builds::below(&fabric.heads, "version/") {
        let Some((image, ..)) = model::names::version_of(&head.head) else { continue };
        if foreign::is_image(&fabric.heads, image) {
            continue;
        }
        let release = fabric.release(id).ok().flatten();
        let found = release.and_then(|release| {
            *known.entry(release.first_stage.blob).or_insert_with(|| edition_of(&release))
        });
        let at_least = if with_ipv6.contains(&id) { families::FIRST_EDITION } else { version::FIRST_EDITION };
        let name = match found {
            Some(_) => format!("{image}@{version}"),
            None => format!("{image}@{version} (not in this store)"),
        };
        readers.push(Reader { edition: found.unwrap_or(at_least), name });
    }
    readers
}

/// Returns the files to sign so that all `readers` can read the `written` ones.
fn signable_for(written: &ConfigurationFiles, readers: &[Reader]) -> anyhow::Result<Signable> {
    let oldest = readers.iter().map(|reader| reader.edition).min().unwrap_or(version::EDITION);
    compat::signable(written, oldest).map_err(|error| {
        if !error.is::<NoRoomForCopies>() {
            return error;
        }
        let old = readers.iter().filter(|reader| reader.edition < version::EDITION);
        let names: BTreeSet<&str> = old.map(|reader| reader.name.as_str()).collect();
        anyhow::anyhow!(
            "{error}. These nodes and versions may have an older bootfabric: {}. Upgrade the nodes and remove the versions \
             with `bootfabric image rm`, or move large files into the image",
            list(names.iter().map(|name| name.escape_debug().to_string()))
        )
    })
}

/// Checks that the `written` files fit into a configuration, with the copies that the versions in `fabric` need.
///
/// # Errors
/// If they do not.
pub fn check_size(
    written: &ConfigurationFiles,
    fabric: &Fabric,
    edition_of: &dyn Fn(&Release) -> Option<u32>,
) -> anyhow::Result<()> {
    signable_for(written, &versions(fabric, edition_of)).map(drop)
}

/// Whether this computer knows which nodes run. Otherwise one of any edition may.
pub(super) fn sees_nodes(view: &View<'_>) -> bool {
    matches!(view.sight, Sight::Current | Sight::NoMachines)
}

/// Returns the files to sign, with a copy of the texts for each older edition that a version or a running node may have.
pub(super) fn signable(view: &View<'_>, written: &ConfigurationFiles) -> anyhow::Result<Signable> {
    if !sees_nodes(view)
        && let Ok(for_all) = compat::signable(written, version::FIRST_EDITION)
    {
        return Ok(for_all);
    }
    let mut readers = versions(view.fabric, &|release| view.lookups.edition(release));
    let nodes = view.node.iter().flat_map(LocalNode::all);
    readers.extend(nodes.map(|node| Reader { edition: node.edition, name: node.name.clone() }));
    signable_for(written, &readers)
}

/// Warns about the nodes that will not apply all of `configuration`.
pub(super) fn warn(planner: &mut Planner<'_>, configuration: &Configuration, left_out: &[LeftOut]) {
    let view = planner.view;
    let Some(local) = &view.node else {
        // A new fabric has no old nodes.
        if !left_out.is_empty() && view.sight != Sight::NoMachines {
            planner.note(Note::MayIgnoreFields(left_out.iter().map(LeftOut::field).collect()));
        }
        return;
    };
    let nodes: Vec<&Node> = local.all().collect();
    planner.note_all(ignored_fields(left_out, configuration, &nodes));
    planner.note_all(unknown_functions(configuration, &nodes));
    if let Some(old) = local.older_than(foreign::FIRST_EDITION) {
        let mut machines = configuration.names().map(Some).chain([None]);
        if machines.any(|name| is_assigned(view.fabric, configuration, name)) {
            planner.note(Note::KnowNoForeignImages(old));
        }
    }
}

/// Says which of the `running` nodes ignore which fields.
fn ignored_fields(left_out: &[LeftOut], configuration: &Configuration, running: &[&Node]) -> Option<Note> {
    let editions: BTreeSet<u32> = left_out.iter().map(|field| field.edition).collect();
    let mut older_than = BTreeMap::new();
    for edition in editions {
        let old = running.iter().filter(|node| node.edition < edition);
        older_than.insert(edition, old.map(|node| node.name.as_str()).collect::<BTreeSet<_>>());
    }
    let mut fields = Vec::new();
    let mut nodes = BTreeSet::new();
    for field in left_out {
        let Some(old) = older_than.get(&field.edition).filter(|old| !old.is_empty()) else { continue };
        let concerned: Vec<&str> = match field.machines(configuration) {
            Some(machines) => machines.iter().filter_map(|name| old.get(name.as_str()).copied()).collect(),
            None => old.iter().copied().collect(),
        };
        if !concerned.is_empty() {
            fields.push(field.field());
        }
        nodes.extend(concerned);
    }
    let nodes: Vec<String> = nodes.into_iter().map(str::to_owned).collect();
    (!nodes.is_empty()).then_some(Note::IgnoreFields { nodes, fields })
}

/// Names the nodes that cannot render a template of theirs. The first edition knows only the first functions.
fn unknown_functions(configuration: &Configuration, running: &[&Node]) -> Vec<Note> {
    let mut notes = Vec::new();
    for LaterTemplate { name, needs } in configuration.later_templates() {
        let old = running.iter().filter(|node| node.edition == version::FIRST_EDITION);
        let old = old.filter(|node| configuration.uses_template(&node.name, &name));
        let nodes: Vec<String> = old.map(|node| node.name.clone()).collect();
        if !nodes.is_empty() {
            notes.push(Note::CannotRender { nodes, template: name, needs });
        }
    }
    notes
}

#[cfg(test)]
mod tests {
    use config::configuration::one_text;
    use fabric::trust::Settings;

    use super::*;

    fn node((name, edition): (&str, u32)) -> Node {
        Node { name: name.into(), edition, ..Node::default() }
    }

    fn read(files: &ConfigurationFiles) -> Configuration {
        Configuration::read(files, &Settings::default_for_bare_switch("test")).unwrap()
    }

    #[test]
    fn only_old_nodes_that_a_new_field_applies_to_are_named() {
        let configuration =
            read(&one_text("group.gpu = {}\nnode.'n[1-2]'.group = 'gpu'\nnode.'m[1-2]' = {}"));
        let own = version::Version::own().edition;
        let nodes = [("laptop", own), ("n1", 1), ("n2", own), ("m1", 2), ("m2", own)].map(node);
        let warning_for = |text| {
            let left_out = compat::signable(&one_text(text), 1).unwrap().left_out;
            ignored_fields(&left_out, &configuration, &nodes.each_ref()).map(|note| note.to_string())
        };
        for (text, machines, fields) in [
            ("all.later = 1", "m1, n1", "all.later"),
            ("all.users.ann.group = 'hpc'", "n1", "all.users.ann.group"),
            ("group.gpu.later = 1\nnode.m2.later = 1", "n1", "group.gpu.later"),
            ("node.'m[1-2]'.later = 1", "m1", "node.\"m[1-2]\".later"),
        ] {
            let warning = warning_for(text).unwrap();
            let named: Vec<_> = warning.lines().filter_map(|line| Some(line.rsplit_once(": ")?.1)).collect();
            assert_eq!(named, [machines, fields], "{warning}");
        }
        assert_eq!(warning_for("node.n2.later = 1"), None);
    }

    #[test]
    fn only_old_nodes_that_render_the_template_are_named() {
        let text =
            "group.gpu.files.'/a'.template = 't'\n[node]\n'n[1-3]'.group = 'gpu'\nn3.files.'/a'.text = ''";
        let mut files = one_text(text);
        files.insert("t".into(), b"{{ node.name | basename }}".into());
        let nodes = [("laptop", 2), ("n1", 1), ("n2", 2), ("n3", 1), ("m1", 1)].map(node);
        let notes = unknown_functions(&read(&files), &nodes.each_ref());
        assert_eq!(notes.len(), 1);
        assert!(notes[0].to_string().contains("the filter `basename` in the template t: n1\n"), "{notes:?}");
    }
}
