//! Templates: files whose content depends on the machine, in Jinja syntax.
//!
//! A template sees `node` (the machine that gets the file), `nodes` (all, by name), `groups` (`groups.G.nodes` are
//! names) and `os`. A name that does not exist is an error.

pub(super) mod worker;

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;

use bytes::BufMut;
use minijinja::syntax::SyntaxConfig;
use minijinja::value::{Enumerator, Object};
use minijinja::{AutoEscape, Environment, Error, ErrorKind, UndefinedBehavior, Value};

use super::layer::Layered;
use super::system::SystemQuery;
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
    /// Creates the context for a machine.
    pub(super) fn new(configuration: &Arc<Configuration>, query: SystemQuery<'_>) -> Self {
        let (node, os) = (configuration.describe(query.machine, query.name, query.address), query.os);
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

impl Configuration {
    /// Returns a machine's template variables.
    fn describe(&self, machine: Option<&str>, name: &str, address: Option<Ipv4Addr>) -> Value {
        let known = machine.and_then(|name| self.machines.get(name));
        let mut vars = toml::Table::new();
        let groups = known.map_or(&[][..], |machine| &machine.groups);
        let layers = self.system.iter().chain(groups.iter().filter_map(|group| self.groups.get(group)));
        layers
            .chain(known.iter().flat_map(|machine| &machine.systems))
            .for_each(|layer| vars.override_with(&layer.vars));
        let address = address.or(known.and_then(|machine| machine.addresses.first().copied()));
        let domain = self.domain(address);
        let mut values = BTreeMap::from([
            ("name", Value::from(name)),
            ("groups", Value::from(groups.to_vec())),
            ("vars", table(&vars)),
        ]);
        // Unknown values are left undefined, so a template that uses them fails.
        values.extend(address.map(|address| ("address", Value::from(address.to_string()))));
        values.extend(self.image_of(machine).map(|image| ("image", Value::from(image))));
        values.extend(domain.map(|domain| ("domain", Value::from(domain))));
        Value::from(values)
    }

    /// Returns the machines of a group, in the order of their names.
    pub(crate) fn members(&self, group: &str) -> Vec<&str> {
        let is_member = |machine: &super::Machine| machine.groups.iter().any(|own| own == group);
        let members = self.machines.iter().filter(|(_, machine)| is_member(machine));
        members.map(|(name, _)| name.as_str()).collect()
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
