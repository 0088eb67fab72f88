//! Templates: files whose content depends on the machine, in Jinja syntax as Ansible reads it.
//!
//! | module | owns |
//! |---|---|
//! | [`worker`] | the child process in which templates run, and its limits |
//! | [`engine`] | compiling and rendering; the errors |
//! | [`trial`] | trying one template for many machines |
//! | [`outputs`] | hashing its output for many machines |
//! | [`reach`] | the files that templates can read |
//! | [`cluster`] | the data that the worker gets |
//! | [`variables`] | what a template sees |
//! | [`source`] | the first line `#jinja2:`, and expressions that the engine lacks |
//! | [`filters`], [`collections`], [`patterns`], [`formats`] | Ansible's filters and tests |
//! | [`methods`] | Python's methods |
//! | [`later`] | what nodes of the first edition cannot render |
//!
//! `docs/guide/templates.md` describes the language.

mod cluster;
mod collections;
mod engine;
mod filters;
mod formats;
mod later;
mod methods;
mod outputs;
mod patterns;
mod reach;
mod source;
mod trial;
mod variables;
pub(super) mod worker;

use std::cell::RefCell;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::system::{Os, SystemQuery};
use super::{Configuration, Problem};
pub(crate) use cluster::Subject;
use cluster::{Cluster, Distribution};
pub use later::LaterTemplate;
pub(super) use outputs::Output;
pub(super) use reach::Reach;
pub(super) use trial::Trial;
use worker::{Request, Worker};

/// The limits of one rendering that depend on who renders. A node accepts all that an earlier version did.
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
        Cluster::of(self.configuration) == Cluster::of(other.configuration)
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
    ) -> Result<Trial, Problem> {
        self.ask(name, &Request::Try { name: name.to_owned(), subjects, os: os.into(), is_thorough })
    }

    /// Hashes the output of the template `name` for each of the `subjects`. Unless `is_thorough`, a costly one has gaps.
    ///
    /// # Errors
    /// If the template exceeds a limit.
    pub(super) fn outputs(
        &mut self,
        name: &str,
        subjects: Vec<Subject>,
        os: &Os,
        is_thorough: bool,
    ) -> Result<Vec<Option<Output>>, Problem> {
        self.ask(name, &Request::Outputs { name: name.to_owned(), subjects, os: os.into(), is_thorough })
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

/// Renders templates for one machine.
pub(super) struct Templates {
    configuration: Arc<Configuration>,
    subject: Subject,
    os: Distribution,
    worker: RefCell<Option<Worker>>,
}

impl Templates {
    pub(super) fn new(configuration: &Arc<Configuration>, query: SystemQuery<'_>) -> Self {
        let subject = Subject::of(configuration, query.machine, query.name, query.address);
        Self {
            configuration: Arc::clone(configuration),
            subject,
            os: query.os.into(),
            worker: RefCell::default(),
        }
    }

    /// Renders the file `name`.
    pub(super) fn render(&self, name: &str) -> Result<Vec<u8>, Problem> {
        let Self { configuration, subject, os, worker } = self;
        let mut renderer = Renderer { configuration, limits: Limits::OF_NODES, worker: worker.take() };
        let request = Request::Render { name: name.to_owned(), subject: subject.clone(), os: os.clone() };
        let output = renderer.ask(name, &request);
        worker.replace(renderer.worker);
        output
    }
}
