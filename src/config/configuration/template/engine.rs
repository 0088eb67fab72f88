//! Compiles and renders templates, and formats their errors.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::BufMut;
use minijinja::value::ValueKind;
use minijinja::{AutoEscape, Environment, Error, ErrorKind, UndefinedBehavior, Value};

use super::cluster::{Cluster, Distribution, Subject};
use super::source::{self, Whitespace};
use super::variables::{Context, IndexedCluster, View};
use super::{Limits, collections, filters, formats, methods, patterns};
use crate::configuration::Problem;

/// Maximum output size in MiB.
const MAX_OUTPUT: usize = 16;
/// Maximum length of an explanation in characters. It may quote a value of any size.
const MAX_WHY: usize = 300;

/// The output of a template.
pub(super) struct Rendered {
    pub(super) output: Vec<u8>,
    /// The steps (units of minijinja's fuel) that the rendering used.
    pub(super) steps: u64,
}

/// Why a template has no output.
pub(super) struct Failure {
    pub(super) problem: Problem,
    /// Whether the template exceeds a limit, so that another attempt would take long.
    pub(super) is_over_limit: bool,
}

/// Renders the templates of one configuration.
pub(super) struct Engine {
    world: Arc<IndexedCluster>,
    limits: Limits,
    /// One for each treatment of white space that a template asks for.
    environments: BTreeMap<Whitespace, Environment<'static>>,
}

impl Engine {
    pub(super) fn new(cluster: Cluster, limits: Limits) -> Self {
        Self { world: Arc::new(IndexedCluster::new(cluster)), limits, environments: BTreeMap::new() }
    }

    /// Returns the variables of a machine that runs the distribution `os`.
    pub(super) fn view(&self, subject: Subject, os: &Distribution) -> Arc<View> {
        View::of_subject(&self.world, subject, os)
    }

    /// Checks the syntax of the template `name`.
    pub(super) fn compile(&mut self, name: &str) -> Result<(), Problem> {
        let compiled = self.environment(name)?.get_template(name).map(drop);
        compiled.map_err(|error| self.failure(name, &error).problem)
    }

    /// Renders the template `name`.
    pub(super) fn render(&mut self, name: &str, view: &Arc<View>) -> Result<Rendered, Failure> {
        let environment =
            self.environment(name).map_err(|problem| Failure { problem, is_over_limit: false })?;
        let mut output = Vec::new().limit(MAX_OUTPUT << 20).writer();
        let steps = environment.get_template(name).and_then(|template| {
            let context = Value::from_object(Context(Arc::clone(view)));
            let captured = template.render_captured_to(context, &mut output)?;
            Ok(captured.state().fuel_levels().map_or(0, |(used, _)| used))
        });
        let steps = steps.map_err(|error| self.failure(name, &error))?;
        Ok(Rendered { output: output.into_inner().into_inner(), steps })
    }

    /// Returns the environment that the first line of the template `name` asks for.
    fn environment(&mut self, name: &str) -> Result<&Environment<'static>, Problem> {
        let problem = |why| Problem::of_file(name, 1, why);
        let (whitespace, unknown) =
            source::whitespace(self.world.template(name).map_err(problem)?.unwrap_or_default());
        if let Some(option) = unknown.filter(|_| self.limits.is_strict) {
            return Err(problem(format!(
                "`{option}` is not supported: set `trim_blocks` or `lstrip_blocks` to True or False"
            )));
        }
        let world = &self.world;
        let limits = self.limits;
        Ok(self.environments.entry(whitespace).or_insert_with(|| environment(world, whitespace, limits)))
    }

    fn failure(&self, name: &str, error: &Error) -> Failure {
        // An error in an included template is the source of the outer one.
        let chain =
            std::iter::successors(Some(error), |error| std::error::Error::source(*error)?.downcast_ref());
        let error = chain.filter(|error| error.line().is_some()).last().unwrap_or(error);
        let detail = error.detail().map_or_default(|detail| format!(": {detail}"));
        let detail: String = detail.chars().take(MAX_WHY).collect();
        let why = match error.kind() {
            ErrorKind::OutOfFuel => {
                format!("the template exceeds the step limit of {}: check its loops", self.limits.steps)
            }
            ErrorKind::WriteFailure => {
                format!("the output exceeds the limit of {MAX_OUTPUT} MiB: check the template's loops")
            }
            ErrorKind::UndefinedError => {
                format!("undefined value{detail}: correct the name, or add `| default(…)`")
            }
            kind @ (ErrorKind::UnknownFilter
            | ErrorKind::UnknownTest
            | ErrorKind::UnknownFunction
            | ErrorKind::UnknownMethod) => {
                format!("{kind}{detail}: docs/03-configuration/07-templates.md lists what exists")
            }
            kind => format!("{kind}{detail}"),
        };
        let file = error.name().unwrap_or(name);
        // The engine does not see a first line `#jinja2:`, so its line numbers are then one too low.
        let has_header = matches!(self.world.template(file), Ok(Some(text)) if source::has_header(text));
        let line = error.line().map_or(1, |line| line + usize::from(has_header));
        let is_over_limit = matches!(error.kind(), ErrorKind::OutOfFuel | ErrorKind::WriteFailure);
        Failure { problem: Problem::of_file(file, line, why), is_over_limit }
    }
}

fn environment(world: &Arc<IndexedCluster>, whitespace: Whitespace, limits: Limits) -> Environment<'static> {
    let mut environment = Environment::new();
    environment.set_undefined_behavior(UndefinedBehavior::SemiStrict);
    // Errors then name the undefined value.
    environment.set_debug(true);
    environment.set_auto_escape_callback(|_| AutoEscape::None);
    environment.set_fuel(Some(limits.steps));
    environment.set_syntax(whitespace.syntax());
    // Ansible prints nothing for `None`, such as the result of a search without a match.
    environment.set_formatter(move |output, state, value| {
        if limits.is_strict && value.kind() == ValueKind::Seq {
            collections::items(value)?;
        }
        if value.is_none() { Ok(()) } else { minijinja::escape_formatter(output, state, value) }
    });
    if limits.is_strict {
        environment.add_filter("join", collections::strict_join);
    }
    environment.set_unknown_method_callback(methods::call);
    let world = Arc::clone(world);
    environment.set_loader(move |name| {
        let text = world.template(name.trim_start_matches("./")).map_err(filters::invalid)?;
        Ok(text.map(|text| source::prepare(text, whitespace)))
    });
    for register in
        [source::register, filters::register, collections::register, patterns::register, formats::register]
    {
        register(&mut environment);
    }
    environment
}
