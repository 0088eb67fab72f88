//! Finds the machines for which a template's output differs between two configurations, the old and the new *side*.

use std::cell::OnceCell;
use std::collections::BTreeSet;

use crate::configuration::Configuration;
use crate::configuration::changes::{Cause, Name};
use crate::configuration::system::Os;
use crate::configuration::template::{Output, Reach, Renderer, Subject};

/// A template that reads the distribution is rendered for these, and for those that have a section.
const DISTRIBUTIONS: [&str; 4] = ["debian-13", "ubuntu-24.04", "rocky-9", "sles-15"];

pub(super) struct Comparer<'a> {
    sides: [&'a Configuration; 2],
    renderers: [Renderer<'a>; 2],
    changed_files: &'a BTreeSet<String>,
    /// The result of [`Configuration::changed_variables`], once it is needed.
    changed_variables: OnceCell<Option<BTreeSet<String>>>,
    budget: u64,
}

impl<'a> Comparer<'a> {
    pub(super) fn new(
        sides: [&'a Configuration; 2],
        changed_files: &'a BTreeSet<String>,
        budget: u64,
    ) -> Self {
        Self {
            sides,
            renderers: sides.map(Renderer::for_checks),
            changed_files,
            changed_variables: OnceCell::new(),
            budget,
        }
    }

    /// Returns the `machines` for which `template` has another output, or may have.
    pub(super) fn changed<'b>(
        &mut self,
        template: &String,
        mut machines: Vec<Name<'b>>,
    ) -> Vec<(Name<'b>, Cause)> {
        let [old, new] = self.sides;
        let reach = Reach::of(old, [template]);
        let has_other_text = self.changed_files.iter().any(|file| reach.has(file));
        // With the same files, only a changed variable that the template reads can change the output.
        if !has_other_text
            && let Some(names) = self.changed_variables.get_or_init(|| old.changed_variables(new))
        {
            if !names.iter().any(|name| reach.variables.has(name)) {
                return Vec::new();
            }
            if !names.iter().any(|name| reach.variables.has_of_others(name)) {
                machines.retain(|machine| !vars(old, *machine).eq(vars(new, *machine)));
            }
        }
        let may_change_all =
            has_other_text || reach.reads_other_machines || reach.reads_groups && !has_same_groups(old, new);
        let mut changed = Vec::new();
        for os in DISTRIBUTIONS.into_iter().chain(old.systems.keys().map(String::as_str)).map(Os::named) {
            if machines.is_empty() {
                break;
            }
            let [before, after] = self.outputs(template, &machines, &os);
            // Machines whose output is unchanged, but depends on the distribution: try them with the next one.
            let mut undecided = Vec::new();
            for (machine, (before, after)) in machines.into_iter().zip(before.into_iter().zip(after)) {
                let Some((before, after)) = before.zip(after) else {
                    changed.push((machine, Cause::Unrendered(template.clone())));
                    continue;
                };
                // The real machine may take another branch than the one that was rendered.
                let is_guess = is_assumed(old, machine, before) || is_assumed(new, machine, after);
                if before.hash != after.hash
                    || is_guess && (may_change_all || !vars(old, machine).eq(vars(new, machine)))
                {
                    changed.push((machine, Cause::Template(template.clone())));
                } else if before.reads_os || after.reads_os {
                    undecided.push(machine);
                }
            }
            machines = undecided;
        }
        changed
    }

    /// Returns the old and the new output for each machine; `None` where it is not known.
    fn outputs(&mut self, template: &str, machines: &[Name<'_>], os: &Os) -> [Vec<Option<Output>>; 2] {
        let [old, new] = self.sides;
        // Assume the same pool address on both sides, because a machine keeps its lease when the pool changes.
        let leased = old.link.ranges.first().map(|(first, _)| *first);
        let [before, after] = &mut self.renderers;
        [(old, before), (new, after)].map(|(side, renderer)| {
            let subject = |machine: &Name<'_>| {
                let fixed = side.addresses_of(machine.unwrap_or_default()).first().copied();
                Subject::of(side, *machine, machine.unwrap_or("unlisted"), fixed.or(leased))
            };
            let outputs = renderer.outputs(template, machines.iter().map(subject).collect(), os, self.budget);
            outputs.unwrap_or_else(|_| vec![None; machines.len()])
        })
    }
}

/// Whether `output` depends on something that the configuration does not say about `machine`.
fn is_assumed(configuration: &Configuration, machine: Name<'_>, output: Output) -> bool {
    let has_fixed_address = !configuration.addresses_of(machine.unwrap_or_default()).is_empty();
    output.reads_os || output.reads_address && !has_fixed_address || output.reads_name && machine.is_none()
}

fn has_same_groups(old: &Configuration, new: &Configuration) -> bool {
    let [before, after] =
        [old, new].map(|side| side.list.machines.iter().map(|(name, known)| (name, &known.groups)));
    before.eq(after) && old.group_names().into_iter().eq(new.group_names())
}

fn vars<'a>(configuration: &'a Configuration, machine: Name<'a>) -> impl Iterator<Item = &'a toml::Table> {
    configuration.layers_of(machine).map(|layer| &layer.vars).filter(|vars| !vars.is_empty())
}
