//! Templates: files whose content depends on the machine, in Jinja syntax as Ansible reads it.
//!
//! | module | owns |
//! |---|---|
//! | [`worker`] | the child process in which templates run, and its limits |
//! | [`engine`] | compiling and rendering; the errors |
//! | [`test_render`] | trying one template for many machines |
//! | [`outputs`] | hashing its output for many machines |
//! | [`reach`] | the files that templates can read |
//! | [`cluster`] | the data that the worker gets |
//! | [`variables`] | what a template sees |
//! | [`source`] | the first line `#jinja2:`, and expressions that the engine lacks |
//! | [`filters`], [`collections`], [`patterns`], [`formats`] | Ansible's filters and tests |
//! | [`methods`] | Python's methods |
//!
//! The *engine* is minijinja, and a *step* is one unit of its fuel. A *subject* is the machine that a template is rendered for.
//! `docs/03-configuration/07-templates.md` describes the language.

mod cluster;
mod collections;
mod engine;
mod filters;
mod formats;
mod methods;
mod outputs;
mod patterns;
mod reach;
mod source;
mod test_render;
mod variables;
pub(super) mod worker;

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::sync::Arc;

use fabric::id::Hash;
use serde::{Deserialize, Serialize};

use super::system::{Os, SystemQuery};
use super::{Configuration, Problem};
pub(crate) use cluster::Subject;
use cluster::{Cluster, Distribution};
pub(super) use outputs::Output;
pub(super) use reach::{Reach, includes};
pub(super) use test_render::TestRendering;
use worker::{Request, Worker};

/// The limits of one rendering, which differ between nodes and an operator's checks.
/// A node accepts every template that an earlier version accepted.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
struct Limits {
    steps: u64,
    /// Processor time, for work that the engine does not count in steps.
    seconds: u64,
    /// Whether undefined items of lists and unknown options in the first line are errors.
    is_strict: bool,
}

impl Limits {
    /// Listing ten thousand machines with a hundred values each uses a tenth of these steps. A node may be slow.
    const OF_NODES: Self = Self { steps: 50_000_000, seconds: 120, is_strict: false };

    /// Returns the limits of a check, which gives up early on an endless loop in a small cluster.
    fn of_checks(machines: usize) -> Self {
        Self {
            steps: (machines as u64 * 40_000).clamp(10_000_000, Self::OF_NODES.steps),
            seconds: 10,
            is_strict: true,
        }
    }
}

/// Renders the templates of a configuration. Starts a worker for the first one, and again after a crash.
pub(crate) struct Renderer<'a> {
    configuration: &'a Configuration,
    limits: Limits,
    worker: Option<Worker>,
}

impl<'a> Renderer<'a> {
    /// Returns a renderer for an operator who checks the configuration.
    pub(crate) fn for_checks(configuration: &'a Configuration) -> Self {
        Self { configuration, limits: Limits::of_checks(configuration.len()), worker: None }
    }

    /// Checks the syntax of the template `name`.
    pub(crate) fn compile(&mut self, name: &str) -> Result<(), Problem> {
        self.ask(name, &Request::Compile(name.to_owned()))
    }

    /// Whether templates read the same data here as with `other`.
    pub(crate) fn reads_same_as(&self, other: &Self) -> bool {
        let files = |side| Cluster::with_machines(side, Vec::new()).files;
        files(self.configuration) == files(other.configuration)
            && self.configuration.has_same_data_as(other.configuration)
    }

    /// Renders the template `name` for one machine.
    pub(crate) fn render(&mut self, name: &str, subject: Subject, os: &Os) -> Result<Vec<u8>, Problem> {
        self.ask(name, &Request::Render { name: name.to_owned(), subject, os: os.into() })
    }

    /// Renders the template `name` for all `subjects`. Unless `is_thorough`, a costly one is tried for fewer.
    ///
    /// # Errors
    /// If the template exceeds a limit.
    pub(crate) fn try_for(
        &mut self,
        name: &str,
        subjects: Vec<Subject>,
        os: &Os,
        is_thorough: bool,
    ) -> Result<TestRendering, Problem> {
        self.ask(name, &Request::Try { name: name.to_owned(), subjects, os: os.into(), is_thorough })
    }

    /// Hashes the output of the template `name` for each of the `subjects`.
    /// Once the `budget` of steps is spent, a subject that needs its own rendering gets `None`.
    ///
    /// # Errors
    /// If the template exceeds a limit.
    pub(super) fn outputs(
        &mut self,
        name: &str,
        subjects: Vec<Subject>,
        os: &Os,
        budget: u64,
    ) -> Result<Vec<Option<Output>>, Problem> {
        self.ask(name, &Request::Outputs { name: name.to_owned(), subjects, os: os.into(), budget })
    }

    fn ask<T: serde::de::DeserializeOwned>(&mut self, name: &str, request: &Request) -> Result<T, Problem> {
        let problem = |why| Problem::of_file(name, 1, why);
        let worker = match self.worker.take() {
            Some(worker) => worker,
            None => Worker::start(&Cluster::of(self.configuration), self.limits).map_err(problem)?,
        };
        let (worker, answer) = worker.ask::<Result<T, Problem>>(request).map_err(problem)?;
        self.worker = Some(worker);
        answer
    }
}

/// Caches the last output of each template that reads other machines, with the hash of its inputs besides the machine list.
pub(super) type Rendered = Arc<parking_lot::Mutex<HashMap<String, (Hash, Vec<u8>)>>>;

/// Renders templates for one machine. Its worker gets the other machines only when a template reads them.
pub(super) struct Templates {
    configuration: Arc<Configuration>,
    subject: Subject,
    os: Distribution,
    worker: RefCell<Option<Worker>>,
    reads_others: Cell<bool>,
}

impl Templates {
    pub(super) fn new(configuration: &Arc<Configuration>, query: SystemQuery<'_>) -> Self {
        let subject = Subject::of(configuration, query.machine, query.name, query.address);
        Self {
            configuration: Arc::clone(configuration),
            subject,
            os: query.os.into(),
            worker: RefCell::default(),
            reads_others: Cell::new(false),
        }
    }

    /// Renders the file `name`.
    pub(super) fn render(&self, name: &str) -> Result<Vec<u8>, Problem> {
        let rendered = &self.configuration.list.rendered;
        let inputs = self.inputs(name);
        if let Some((_, output)) = rendered.lock().get(name).filter(|(known, _)| *known == inputs) {
            return Ok(output.clone());
        }
        if !self.reads_others.get() {
            if let Some(output) = self.render_alone(name)? {
                return Ok(output);
            }
            self.reads_others.set(true);
            self.worker.take();
        }
        let request =
            Request::Render { name: name.to_owned(), subject: self.subject.clone(), os: self.os.clone() };
        let output: Vec<u8> = self.ask(name, &request)?;
        rendered.lock().insert(name.to_owned(), (inputs, output.clone()));
        Ok(output)
    }

    /// Returns the hash of all that the template `name` can read besides the list of machines.
    fn inputs(&self, name: &str) -> Hash {
        let Configuration { files, secrets, unlisted_groups, .. } = &*self.configuration;
        let reach = Reach::of(&self.configuration, [&name.to_owned()]);
        let mut inputs = format!("{:?} {:?} {unlisted_groups:?}", self.subject, self.os);
        for (file, content) in files.iter().filter(|(file, _)| reach.has(file)) {
            inputs += &format!("{file:?} {} {}", Hash::of(content), secrets.contains(file));
        }
        for (group, name, value) in
            self.configuration.common_vars().filter(|(_, name, _)| reach.variables.has(name))
        {
            inputs += &format!("{group:?} {name:?} {value:?}");
        }
        Hash::of(inputs.as_bytes())
    }

    /// Renders the template `name` in a worker that lacks the other machines. Returns `None` if the template reads them.
    fn render_alone(&self, name: &str) -> Result<Option<Vec<u8>>, Problem> {
        if self.worker.borrow().is_none() {
            let own = self.subject.machine.as_deref().filter(|machine| self.configuration.lists(machine));
            let cluster = Cluster::with_machines(&self.configuration, own.into_iter().collect());
            let worker =
                Worker::start(&cluster, Limits::OF_NODES).map_err(|why| Problem::of_file(name, 1, why))?;
            self.worker.replace(Some(worker));
        }
        self.ask(
            name,
            &Request::RenderAlone {
                name: name.to_owned(),
                subject: self.subject.clone(),
                os: self.os.clone(),
            },
        )
    }

    fn ask<T: serde::de::DeserializeOwned>(&self, name: &str, request: &Request) -> Result<T, Problem> {
        let mut renderer = Renderer {
            configuration: &self.configuration,
            limits: Limits::OF_NODES,
            worker: self.worker.take(),
        };
        let answer = renderer.ask(name, request);
        self.worker.replace(renderer.worker);
        answer
    }
}

#[cfg(test)]
mod tests {
    use fabric::trust::Settings;

    use super::*;
    use crate::configuration::one_text;

    #[test]
    fn a_machine_gets_the_data_of_others_only_for_a_template_that_reads_it() {
        for (template, output, reads_others) in [
            ("{{ node.name }} {{ x }} {{ group_names[0] }}", "n2 1 g", false),
            ("{% if x == 2 %}{{ nodes | length }}{% endif %}", "", false),
            ("{{ nodes | length }}", "3", true),
            ("{{ hostvars.n3.x }}", "1", true),
            ("{% macro m() %}{{ groups.g | join }}{% endmacro %}{{ m() }}", "n1n2n3", true),
        ] {
            let mut files = one_text("group.g.vars.x = 1\nnode.'n[1-3]'.group = 'g'");
            files.insert("t".into(), template.into());
            let configuration =
                Configuration::read(&files, &Settings::default_for_bare_switch("test")).unwrap();
            let query = SystemQuery { machine: Some("n2"), name: "n2", address: None, os: &Os::default() };
            let templates = Templates::new(&Arc::new(configuration), query);
            assert_eq!(templates.render("t").unwrap(), output.as_bytes(), "{template}");
            assert_eq!(templates.reads_others.get(), reads_others, "{template}");
        }
    }
}
