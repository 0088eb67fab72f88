//! Tries one template for many machines without rendering it for each.
//!
//! A template has the same result for two machines if all values that it reads are the same. So only one of them is
//! rendered. A template that lists all machines and also reads the machine's own name is still too costly in a large
//! cluster: once it has used its budget, it is rendered only for machines whose values have a new shape.
//!
//! The *shape* of a value is a hash of its keys, lengths, types and truth values. A *subject* is a machine to render for.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};

use minijinja::Value;
use minijinja::value::ValueKind;
use serde::{Deserialize, Serialize};

use super::cluster::{Distribution, Subject};
use super::engine::Engine;
use super::variables::{Input, View};
use crate::configuration::Problem;

/// Steps after which only new shapes are rendered: a tenth of a second, or a short template for all machines.
const BUDGET: u64 = 3_000_000;
/// The steps that are charged for a failed rendering, for which the engine reports no count.
pub(super) const FAILURE: u64 = BUDGET / 100;

/// The result of trying a template.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct TestRendering {
    /// Each problem, with the indexes of the subjects that have it.
    pub(crate) failures: Vec<(Problem, Vec<usize>)>,
    /// Number of subjects that were only compared by shape.
    pub(crate) skipped: usize,
}

/// Caches the results of one template, by the set of inputs that it has read, and then by the fingerprints of their values.
pub(super) struct ByInputs<T>(BTreeMap<BTreeSet<Input>, BTreeMap<Vec<Value>, T>>);

impl<T: Copy> ByInputs<T> {
    pub(super) fn new() -> Self {
        Self(BTreeMap::new())
    }

    /// Returns the result of a machine that had the same inputs as that of `view`.
    pub(super) fn get(&self, view: &View) -> Option<T> {
        self.0.iter().find_map(|(inputs, results)| results.get(&fingerprints(view, inputs))).copied()
    }

    /// Remembers the `result` of a rendering with `view`.
    pub(super) fn insert(&mut self, view: &View, result: T) {
        let inputs = view.inputs();
        let values = fingerprints(view, &inputs);
        self.0.entry(inputs).or_default().insert(values, result);
    }
}

fn fingerprints(view: &View, inputs: &BTreeSet<Input>) -> Vec<Value> {
    inputs.iter().map(|input| view.fingerprint(input)).collect()
}

/// Tries the template `name` for all `subjects`. Calls `before` ahead of each rendering.
///
/// # Errors
/// If the template exceeds a limit.
pub(super) fn run(
    engine: &mut Engine,
    name: &str,
    subjects: Vec<Subject>,
    os: &Distribution,
    is_thorough: bool,
    before: impl Fn(),
) -> Result<TestRendering, Problem> {
    let mut trial = TestRendering::default();
    // Each result is the index of a failure, if there is one.
    let mut results = ByInputs::new();
    let mut tried: BTreeMap<BTreeSet<Input>, BTreeSet<Vec<u64>>> = BTreeMap::new();
    let mut spent = 0;
    let mut shapes = Shapes::default();
    for (index, subject) in subjects.into_iter().enumerate() {
        let view = engine.view(subject, os);
        let failure = match results.get(&view) {
            Some(failure) => failure,
            None if !is_thorough
                && spent > BUDGET
                && tried.iter().any(|(inputs, known)| known.contains(&shapes.of(&view, inputs))) =>
            {
                trial.skipped += 1;
                None
            }
            None => {
                before();
                let (steps, failure) = match engine.render(name, &view) {
                    Ok(rendered) => (rendered.steps, None),
                    Err(failure) if failure.is_over_limit => return Err(failure.problem),
                    Err(failure) => (FAILURE, Some(trial.index_of(failure.problem))),
                };
                spent += steps;
                let inputs = view.inputs();
                let shape = shapes.of(&view, &inputs);
                tried.entry(inputs).or_default().insert(shape);
                results.insert(&view, failure);
                failure
            }
        };
        if let Some((_, subjects)) = failure.and_then(|failure| trial.failures.get_mut(failure)) {
            subjects.push(index);
        }
    }
    Ok(trial)
}

impl TestRendering {
    /// Returns the index of the failure in the same line as `problem`, which is added if there is none.
    fn index_of(&mut self, problem: Problem) -> usize {
        let is_same = |(known, _): &(Problem, _)| (&known.file, known.line) == (&problem.file, problem.line);
        self.failures.iter().position(is_same).unwrap_or_else(|| {
            self.failures.push((problem, Vec::new()));
            self.failures.len() - 1
        })
    }
}

/// The shapes of inputs by their fingerprints. A shape is a hash of the keys, lengths, types and truth values in a value.
#[derive(Default)]
struct Shapes(BTreeMap<(Input, Value), u64>);

impl Shapes {
    fn of(&mut self, view: &View, inputs: &BTreeSet<Input>) -> Vec<u64> {
        let shape = |input: &Input| {
            *self.0.entry((input.clone(), view.fingerprint(input))).or_insert_with(|| {
                let value = view.peek(input);
                let mut hasher = DefaultHasher::new();
                // Templates branch on these names.
                if matches!(input, Input::Groups | Input::VarNames) {
                    value.to_string().hash(&mut hasher);
                }
                hash_shape(&value, &mut hasher);
                hasher.finish()
            })
        };
        inputs.iter().map(shape).collect()
    }
}

fn hash_shape(value: &Value, hasher: &mut DefaultHasher) {
    (value.kind() as u8, value.is_true()).hash(hasher);
    for item in value.as_object().and_then(|_| value.try_iter().ok()).into_iter().flatten() {
        if value.kind() == ValueKind::Map {
            item.hash(hasher);
            hash_shape(&value.get_item(&item).unwrap_or_default(), hasher);
        } else {
            hash_shape(&item, hasher);
        }
    }
}
