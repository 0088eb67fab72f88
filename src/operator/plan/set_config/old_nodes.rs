//! Names the nodes whose program is too old for a part of a configuration.

use std::collections::BTreeSet;

use config::configuration::compat::{self, LeftOut, Signable};
use config::configuration::{Configuration, LaterTemplate};
use derive_more::Display;
use fabric::trust::ConfigurationFiles;
use model::{foreign, version};

use crate::foreign::is_assigned;
use crate::loaded::LoadedConfig;
use crate::plan::{Names, Planner, list};
use crate::view::{Node, Sight};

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

/// Returns the files to sign, and warns about the nodes that will not apply all of them.
pub(super) fn signable(planner: &mut Planner<'_>, next: &LoadedConfig) -> anyhow::Result<ConfigurationFiles> {
    let view = planner.view;
    let configuration = &*next.configuration;
    let Signable { files, left_out } = compat::signable(&next.files)?;
    let Some(local) = &view.node else {
        // A new fabric has no old nodes.
        if !left_out.is_empty() && view.sight != Sight::NoMachines {
            planner.note(Note::MayIgnoreFields(left_out.iter().map(LeftOut::field).collect()));
        }
        return Ok(files);
    };
    let nodes: Vec<&Node> = local.all().collect();
    planner.note_all(ignored_fields(&left_out, configuration, &nodes));
    planner.note_all(unknown_functions(configuration, &nodes));
    if let Some(old) = local.older_than(foreign::FIRST_EDITION) {
        let mut machines = configuration.names().map(Some).chain([None]);
        if machines.any(|name| is_assigned(view.fabric, configuration, name)) {
            planner.note(Note::KnowNoForeignImages(old));
        }
    }
    Ok(files)
}

/// Says which of the `running` nodes ignore which fields.
fn ignored_fields(left_out: &[LeftOut], configuration: &Configuration, running: &[&Node]) -> Option<Note> {
    let mut fields = Vec::new();
    let mut nodes = BTreeSet::new();
    for field in left_out {
        let old = running.iter().filter(|node| node.edition < field.edition);
        let old: BTreeSet<&str> = old.map(|node| node.name.as_str()).collect();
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
            let left_out = compat::signable(&one_text(text)).unwrap().left_out;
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
