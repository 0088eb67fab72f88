//! Templates: files whose content depends on the machine, in Jinja syntax.
//!
//! A template sees `node` (the machine that gets the file), `nodes` (all, by name), `groups` (`groups.G.nodes` are
//! names) and `os`. A name that does not exist is an error.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::BufMut;
use minijinja::syntax::SyntaxConfig;
use minijinja::value::{Enumerator, Object};
use minijinja::{AutoEscape, Environment, Error, ErrorKind, UndefinedBehavior, Value};

use super::system::Os;
use super::{Configuration, Problem};

/// Step limit for a template. Listing ten thousand machines with a hundred values each uses a tenth of it.
const MAX_STEPS: u64 = 50_000_000;
/// Maximum output size in bytes.
const MAX_RESULT: usize = 16 << 20;

/// Checks the template syntax of `content`.
pub(super) fn check(name: &str, content: &[u8]) -> Result<(), Problem> {
    let text = text(name, content)?;
    environment().template_from_named_str(name, text).map(drop).map_err(|error| problem(name, &error))
}

fn text<'a>(name: &str, content: &'a [u8]) -> Result<&'a str, Problem> {
    std::str::from_utf8(content).map_err(|_| {
        let why = "a template must be UTF-8: copy other files with `source`";
        Problem::of_file(name, 1, why.to_owned())
    })
}

fn environment<'a>() -> Environment<'a> {
    let mut environment = Environment::new();
    environment.set_undefined_behavior(UndefinedBehavior::SemiStrict);
    environment.set_auto_escape_callback(|_| AutoEscape::None);
    environment.set_fuel(Some(MAX_STEPS));
    // Treat whitespace as Ansible does.
    if let Ok(syntax) = SyntaxConfig::builder().trim_blocks(true).keep_trailing_newline(true).build() {
        environment.set_syntax(syntax);
    }
    environment
}

fn problem(name: &str, error: &Error) -> Problem {
    let file = error.name().unwrap_or(name);
    let detail = error.detail().map(|detail| format!(": {detail}")).unwrap_or_default();
    let why = match error.kind() {
        ErrorKind::OutOfFuel => "the template exceeds the step limit: check its loops".to_owned(),
        ErrorKind::WriteFailure => {
            format!("the output exceeds {MAX_RESULT} bytes: check the template's loops")
        }
        ErrorKind::UndefinedError => {
            format!("undefined value{detail}: correct the name, or add `| default(…)`")
        }
        kind => format!("{kind}{detail}"),
    };
    Problem::of_file(file, error.line().unwrap_or(1), why)
}

/// Renders templates for one machine.
pub(super) struct Templates {
    environment: Environment<'static>,
    context: BTreeMap<&'static str, Value>,
}

impl Templates {
    /// Creates the context for a machine with the template variables `node` and the distribution `os`.
    pub(super) fn new(configuration: &Arc<Configuration>, node: Value, os: &Os) -> Self {
        let mut environment = environment();
        let (files, secrets) = (Arc::clone(&configuration.files), configuration.secrets.clone());
        environment.set_loader(move |name| {
            if secrets.contains(name) {
                let why = format!("`{name}` is a secret: a template would show it to everybody");
                return Err(Error::new(ErrorKind::InvalidOperation, why));
            }
            Ok(files.get(name).and_then(|content| String::from_utf8(content.clone()).ok()))
        });
        let os = BTreeMap::from([
            ("id", Value::from(os.id.as_str())),
            ("version", Value::from(os.version.as_str())),
            ("like", Value::from(os.like.clone())),
        ]);
        let context = BTreeMap::from([
            ("node", node),
            ("nodes", Value::from_object(Nodes(Arc::clone(configuration)))),
            ("groups", Value::from_object(Groups(Arc::clone(configuration)))),
            ("os", Value::from(os)),
        ]);
        Self { environment, context }
    }

    /// Renders the file `name`.
    pub(super) fn render(&self, name: &str) -> Result<Vec<u8>, Problem> {
        let template = self.environment.get_template(name).map_err(|error| problem(name, &error))?;
        let mut output = Vec::new().limit(MAX_RESULT).writer();
        template
            .render_captured_to(Value::from(&self.context), &mut output)
            .map_err(|error| problem(name, &error))?;
        Ok(output.into_inner().into_inner())
    }
}

/// The machines by name. Their values are computed on demand.
#[derive(Debug)]
struct Nodes(Arc<Configuration>);

impl Object for Nodes {
    fn get_value(self: &Arc<Self>, name: &Value) -> Option<Value> {
        let name = name.as_str()?;
        self.0.machines.contains_key(name).then(|| self.0.describe(Some(name), name, None))
    }

    fn enumerate(self: &Arc<Self>) -> Enumerator {
        names(self.0.names())
    }
}

/// The groups by name.
#[derive(Debug)]
struct Groups(Arc<Configuration>);

impl Object for Groups {
    fn get_value(self: &Arc<Self>, name: &Value) -> Option<Value> {
        let name = name.as_str()?;
        if !self.0.group_names().contains(name) && !self.0.groups.contains_key(name) {
            return None;
        }
        let nodes: Vec<Value> = self.0.members(name).into_iter().map(Value::from).collect();
        Some(Value::from(BTreeMap::from([("nodes", Value::from(nodes))])))
    }

    fn enumerate(self: &Arc<Self>) -> Enumerator {
        names(self.0.group_names().into_iter())
    }
}

fn names<'a>(names: impl Iterator<Item = &'a str>) -> Enumerator {
    let names: Vec<_> = names.map(Value::from).collect();
    Enumerator::Iter(Box::new(names.into_iter()))
}

/// Makes a value of the configuration available to templates.
pub(super) fn value(value: &toml::Value) -> Value {
    match value {
        toml::Value::String(text) => Value::from(text.as_str()),
        toml::Value::Integer(number) => Value::from(*number),
        toml::Value::Float(number) => Value::from(*number),
        toml::Value::Boolean(is) => Value::from(*is),
        toml::Value::Datetime(time) => Value::from(time.to_string()),
        toml::Value::Array(all) => Value::from(all.iter().map(self::value).collect::<Vec<_>>()),
        toml::Value::Table(table) => self::table(table),
    }
}

/// Makes a table available to templates.
pub(super) fn table(table: &toml::Table) -> Value {
    Value::from(
        table.iter().map(|(name, value)| (name.clone(), self::value(value))).collect::<BTreeMap<_, _>>(),
    )
}
