//! Hashes the output of one template for many machines, the *subjects*.
//!
//! The *inputs* are the values that the template reads about a machine. Machines with equal inputs share one rendering.

use fabric::id::Hash;
use serde::{Deserialize, Serialize};

use crate::configuration::Problem;
use crate::configuration::template::cluster::{Distribution, Subject};
use crate::configuration::template::engine::Engine;
use crate::configuration::template::test_render::{ByInputs, FAILURE};
use crate::configuration::template::variables::Input;

/// The result of a template for one machine.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Output {
    /// The hash of the output, or of the error.
    pub(crate) hash: [u8; 32],
    /// Whether the template has read the machine's distribution.
    pub(crate) reads_os: bool,
    /// Whether the template has read the machine's address or domain.
    pub(crate) reads_address: bool,
    /// Whether the template has read the machine's name.
    pub(crate) reads_name: bool,
}

/// Returns the output of the template `name` for each of the `subjects`. Calls `before` ahead of each rendering.
///
/// It stops rendering when the `budget` of steps is spent. Machines with new inputs then get `None`.
///
/// # Errors
/// If the template exceeds a limit.
pub(super) fn run(
    engine: &mut Engine,
    name: &str,
    subjects: Vec<Subject>,
    os: &Distribution,
    budget: u64,
    before: impl Fn(),
) -> Result<Vec<Option<Output>>, Problem> {
    let mut known = ByInputs::new();
    let mut spent = 0;
    let mut outputs = Vec::new();
    for subject in subjects {
        let view = engine.view(subject, os);
        let found = known.get(&view);
        if found.is_some() || spent > budget {
            outputs.push(found);
            continue;
        }
        before();
        let (steps, hash) = match engine.render(name, &view) {
            Ok(rendered) => (rendered.steps, Hash::of(&rendered.output)),
            Err(failure) if failure.is_over_limit => return Err(failure.problem),
            // Output is UTF-8 and never contains 0xff, so the hash of an error differs from the hash of any output.
            Err(failure) => (FAILURE, Hash::of(&[&[0xff], failure.problem.why.as_bytes()].concat())),
        };
        spent += steps;
        let inputs = view.inputs();
        let output = Output {
            hash: *hash.as_bytes(),
            reads_os: inputs.contains(&Input::Os),
            reads_address: inputs.contains(&Input::Address) || inputs.contains(&Input::Domain),
            reads_name: inputs.contains(&Input::Name),
        };
        known.insert(&view, output);
        outputs.push(Some(output));
    }
    Ok(outputs)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use fabric::trust::Settings;

    use super::*;
    use crate::configuration::system::Os;
    use crate::configuration::template::Limits;
    use crate::configuration::template::cluster::Cluster;
    use crate::configuration::{Configuration, one_text};

    #[test]
    fn a_template_is_rendered_once_for_each_distinct_input() {
        let text = "all.vars.x = 1\ngroup.gpu.vars.x = 2\nnode.'g[1-50]'.group = 'gpu'\nnode.'n[1-50]' = {}";
        for (template, expected) in [("{{ nodes | length }}", 1), ("{{ x }}", 2), ("{{ node.name }}", 100)] {
            let mut files = one_text(text);
            files.insert("t".into(), template.into());
            let configuration =
                Configuration::read(&files, &Settings::default_for_bare_switch("test")).unwrap();
            let subjects =
                configuration.names().map(|name| Subject::of(&configuration, Some(name), name, None));
            let mut engine = Engine::new(Cluster::of(&configuration), Limits::OF_NODES);
            let renderings = Cell::new(0);
            let count = || renderings.set(renderings.get() + 1);
            let outputs =
                run(&mut engine, "t", subjects.collect(), &(&Os::default()).into(), u64::MAX, count).unwrap();
            assert_eq!((outputs.iter().flatten().count(), renderings.get()), (100, expected), "{template}");
        }
    }
}
