//! The variables of templates: `node`, `nodes`, `groups` and `os`, and the same under Ansible's names.
//!
//! Values are computed when a template reads them. A [`View`] records what was read about its machine.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use minijinja::Value;
use minijinja::value::{Enumerator, Object, ObjectRepr};
use parking_lot::Mutex;

use super::cluster::{Cluster, Data, Distribution, Host, Subject};

/// Functions of the engine, which an entry of `vars` must not hide.
const FUNCTIONS: [&str; 4] = ["range", "dict", "namespace", "debug"];

/// A [`Cluster`] with indexes.
#[derive(Debug)]
pub(super) struct IndexedCluster {
    cluster: Cluster,
    /// The values of [`Cluster::vars`].
    vars: Vec<BTreeMap<String, Value>>,
    /// The index of each machine.
    hosts: BTreeMap<String, usize>,
    names: Vec<Value>,
    groups: Value,
}

impl IndexedCluster {
    pub(super) fn new(cluster: Cluster) -> Self {
        let hosts =
            cluster.hosts.iter().enumerate().map(|(n, host)| (host.subject.name.clone(), n)).collect();
        let names: Vec<Value> = cluster.hosts.iter().map(|host| host.subject.name.as_str().into()).collect();
        let mut members: BTreeMap<&str, Vec<Value>> = BTreeMap::new();
        let mut ungrouped = Vec::new();
        for (host, name) in cluster.hosts.iter().zip(&names) {
            for group in BTreeSet::from_iter(&host.groups) {
                members.entry(group).or_default().push(name.clone());
            }
            ungrouped.extend(host.groups.is_empty().then(|| name.clone()));
        }
        let listed = members.keys().map(|name| Value::from(*name)).collect();
        members.entry("all").or_insert_with(|| names.clone());
        members.entry("ungrouped").or_insert(ungrouped);
        for group in &cluster.groups {
            members.entry(group).or_default();
        }
        let members =
            members.into_iter().map(|(name, all)| (name.to_owned(), Value::from_object(Members(all))));
        let groups = Value::from_object(Groups { members: members.collect(), listed });
        Self { vars: cluster.vars.iter().map(Data::values).collect(), cluster, hosts, names, groups }
    }

    /// Returns the text of a file, or `None` if there is none.
    ///
    /// # Errors
    /// If it cannot be a template.
    pub(super) fn template(&self, name: &str) -> Result<Option<&str>, String> {
        self.cluster.files.get(name).map(|text| text.as_deref().map_err(String::clone)).transpose()
    }
}

/// Something about a machine that a template can read.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Input {
    Name,
    Address,
    Domain,
    Groups,
    Image,
    Rack,
    /// The distribution.
    Os,
    /// One entry of `vars`.
    Var(String),
    /// The names in `vars`.
    VarNames,
}

/// One machine as a template sees it.
#[derive(Debug)]
pub(super) struct View {
    world: Arc<IndexedCluster>,
    /// The machine's index in the cluster.
    host: Option<usize>,
    /// Set for the machine that the template is rendered for.
    own: Option<RenderState>,
}

#[derive(Debug)]
struct RenderState {
    subject: Subject,
    os: Distribution,
    /// What a template has read.
    inputs: Mutex<BTreeMap<Input, Value>>,
    /// Whether the template has looked at other machines.
    reads_others: AtomicBool,
}

impl View {
    pub(super) fn of_subject(world: &Arc<IndexedCluster>, subject: Subject, os: &Distribution) -> Arc<Self> {
        let host = subject.machine.as_ref().and_then(|name| world.hosts.get(name)).copied();
        let own = RenderState {
            subject,
            os: os.clone(),
            inputs: Mutex::default(),
            reads_others: AtomicBool::new(false),
        };
        Arc::new(Self { world: Arc::clone(world), host, own: Some(own) })
    }

    /// Returns what a template has read about this machine.
    pub(super) fn inputs(&self) -> BTreeSet<Input> {
        self.own.as_ref().map_or_default(|own| own.inputs.lock().keys().cloned().collect())
    }

    /// Whether a template has read `nodes`, `hostvars` or `groups`.
    pub(super) fn reads_others(&self) -> bool {
        self.own.as_ref().is_some_and(|own| own.reads_others.load(Ordering::Relaxed))
    }

    /// Returns the whole cluster, and records that the template has read other machines.
    fn others(&self) -> &Arc<IndexedCluster> {
        if let Some(own) = &self.own {
            own.reads_others.store(true, Ordering::Relaxed);
        }
        &self.world
    }

    fn host(&self) -> &Host {
        let cluster = &self.world.cluster;
        self.host.and_then(|index| cluster.hosts.get(index)).unwrap_or(&cluster.stranger)
    }

    /// Returns a small value that is equal for two machines only if their values of `input` are equal.
    /// For an entry of `vars`, that is the list of the layers that define the entry.
    pub(super) fn fingerprint(&self, input: &Input) -> Value {
        let Input::Var(name) = input else { return self.peek(input) };
        let defines = |index: &usize| self.world.vars.get(*index).is_some_and(|vars| vars.contains_key(name));
        self.host().layers.iter().copied().filter(defines).collect()
    }

    /// Returns the value of `input` without recording the read. An unknown value is undefined, so printing it fails.
    pub(super) fn peek(&self, input: &Input) -> Value {
        let host = self.host();
        let subject = self.own.as_ref().map_or(&host.subject, |own| &own.subject);
        let layers = host.layers.iter().filter_map(|index| self.world.vars.get(*index));
        let value = match input {
            Input::Name => Some(Value::from(subject.name.as_str())),
            Input::Address => subject.address.map(|address| Value::from(address.to_string())),
            Input::Domain => subject.domain.as_deref().map(Value::from),
            Input::Groups => Some(Value::from(host.groups.clone())),
            Input::Image => host.image.as_deref().map(Value::from),
            Input::Rack => host.rack.as_deref().map(Value::from),
            Input::Os => self.own.as_ref().map(|own| Value::from(own.os.id.as_str())),
            Input::Var(name) => layers
                .filter_map(|vars| vars.get(name).cloned())
                .reduce(|below, above| merged(&below, &above)),
            Input::VarNames => {
                let names: BTreeSet<&str> = layers.flat_map(BTreeMap::keys).map(String::as_str).collect();
                Some(names.into_iter().collect())
            }
        };
        value.unwrap_or(Value::UNDEFINED)
    }

    fn read(&self, input: Input) -> Option<Value> {
        let value = match &self.own {
            Some(own) => own.inputs.lock().entry(input).or_insert_with_key(|input| self.peek(input)).clone(),
            None => self.peek(&input),
        };
        Some(value).filter(|value| !value.is_undefined())
    }

    /// Returns the distribution, and records that the template has read it.
    fn os(&self) -> Option<&Distribution> {
        self.read(Input::Os)?;
        Some(&self.own.as_ref()?.os)
    }

    fn var_names(&self) -> impl Iterator<Item = Value> {
        self.read(Input::VarNames).and_then(|names| names.try_iter().ok()).into_iter().flatten()
    }

    /// Returns an entry of `vars`, or a variable that Ansible has for each host.
    fn host_variable(&self, name: &str) -> Option<Value> {
        self.read(Input::Var(name.to_owned())).or_else(|| match name {
            "inventory_hostname" | "inventory_hostname_short" | "ansible_hostname" => self.read(Input::Name),
            "ansible_host" => self.read(Input::Address),
            "ansible_domain" => self.read(Input::Domain),
            "ansible_fqdn" => {
                let name = self.read(Input::Name)?;
                Some(self.read(Input::Domain).map(|domain| format!("{name}.{domain}").into()).unwrap_or(name))
            }
            "ansible_default_ipv4" => Some(BTreeMap::from([("address", self.read(Input::Address)?)]).into()),
            "group_names" => {
                let names: BTreeSet<Value> = self.read(Input::Groups)?.try_iter().ok()?.collect();
                Some(if names.is_empty() { vec!["ungrouped"].into() } else { names.into_iter().collect() })
            }
            _ => None,
        })
    }
}

/// Returns the value of a higher layer, merged by key into that of a lower one if both are tables.
fn merged(below: &Value, above: &Value) -> Value {
    let (Some(below), Some(more)) = (as_table(below), as_table(above)) else { return above.clone() };
    let mut all = below.clone();
    for (name, value) in more {
        let value = all.get(name).map_or_else(|| value.clone(), |known| merged(known, value));
        all.insert(name.clone(), value);
    }
    all.into()
}

fn as_table(value: &Value) -> Option<&BTreeMap<String, Value>> {
    value.downcast_object_ref()
}

/// The variables at the top of a template.
#[derive(Debug)]
pub(super) struct Context(pub(super) Arc<View>);

impl Object for Context {
    fn get_value(self: &Arc<Self>, name: &Value) -> Option<Value> {
        let view = &self.0;
        let hosts = |present| Value::from_object(Hosts { world: Arc::clone(view.others()), present });
        match name.as_str()? {
            "node" => Some(Value::from_object(Node(Arc::clone(view)))),
            "nodes" => Some(hosts(|view| Value::from_object(Node(view)))),
            "hostvars" => Some(hosts(|view| Value::from_object(HostVars(view)))),
            "groups" => Some(view.others().groups.clone()),
            "os" => view.os().map(|os| {
                Value::from(BTreeMap::from([
                    ("id", Value::from(os.id.as_str())),
                    ("version", Value::from(os.version.as_str())),
                    ("like", Value::from(os.like.clone())),
                ]))
            }),
            name if FUNCTIONS.contains(&name) => None,
            name => view.host_variable(name).or_else(|| match name {
                "ansible_managed" => Some("Managed by bootfabric".into()),
                "ansible_os_family" => view.os()?.family.as_deref().map(Value::from),
                "ansible_distribution_major_version" => {
                    view.os()?.version.split('.').next().filter(|major| !major.is_empty()).map(Value::from)
                }
                _ => None,
            }),
        }
    }
}

/// `node`, or an entry of `nodes`.
#[derive(Debug)]
struct Node(Arc<View>);

impl Object for Node {
    fn get_value(self: &Arc<Self>, name: &Value) -> Option<Value> {
        self.0.read(match name.as_str()? {
            "name" => Input::Name,
            "address" => Input::Address,
            "domain" => Input::Domain,
            "groups" => Input::Groups,
            "image" => Input::Image,
            "rack" => Input::Rack,
            "vars" => return Some(Value::from_object(Vars(Arc::clone(&self.0)))),
            _ => return None,
        })
    }

    fn enumerate(self: &Arc<Self>) -> Enumerator {
        let names = ["address", "domain", "groups", "image", "name", "rack", "vars"].map(Value::from);
        Enumerator::Values(names.into_iter().filter(|name| self.get_value(name).is_some()).collect())
    }
}

/// `node.vars`.
#[derive(Debug)]
struct Vars(Arc<View>);

impl Object for Vars {
    fn get_value(self: &Arc<Self>, name: &Value) -> Option<Value> {
        self.0.read(Input::Var(name.as_str()?.to_owned()))
    }

    fn enumerate(self: &Arc<Self>) -> Enumerator {
        Enumerator::Values(self.0.var_names().collect())
    }
}

/// An entry of `hostvars`.
#[derive(Debug)]
struct HostVars(Arc<View>);

impl Object for HostVars {
    fn get_value(self: &Arc<Self>, name: &Value) -> Option<Value> {
        self.0.host_variable(name.as_str()?)
    }

    fn enumerate(self: &Arc<Self>) -> Enumerator {
        let usual = ["ansible_host", "group_names", "inventory_hostname"].map(Value::from);
        let usual = usual.into_iter().filter(|name| self.get_value(name).is_some());
        Enumerator::Values(self.0.var_names().chain(usual).collect::<BTreeSet<_>>().into_iter().collect())
    }
}

/// `nodes` or `hostvars`: the machines by name.
#[derive(Debug)]
struct Hosts {
    world: Arc<IndexedCluster>,
    /// Wraps a machine as an entry of `nodes` or of `hostvars`.
    present: fn(Arc<View>) -> Value,
}

impl Object for Hosts {
    fn get_value(self: &Arc<Self>, name: &Value) -> Option<Value> {
        let host = *self.world.hosts.get(name.as_str()?)?;
        Some((self.present)(Arc::new(View { world: Arc::clone(&self.world), host: Some(host), own: None })))
    }

    fn enumerate(self: &Arc<Self>) -> Enumerator {
        Enumerator::Values(self.world.names.clone())
    }

    fn enumerator_len(self: &Arc<Self>) -> Option<usize> {
        Some(self.world.names.len())
    }
}

/// `groups`. A loop over it leaves out empty ones, `all` and `ungrouped`.
#[derive(Debug)]
struct Groups {
    members: BTreeMap<String, Value>,
    listed: Vec<Value>,
}

impl Object for Groups {
    fn get_value(self: &Arc<Self>, name: &Value) -> Option<Value> {
        self.members.get(name.as_str()?).cloned()
    }

    fn enumerate(self: &Arc<Self>) -> Enumerator {
        Enumerator::Values(self.listed.clone())
    }
}

/// The names of a group's machines. Its attribute `nodes` is the same list.
#[derive(Debug)]
struct Members(Vec<Value>);

impl Object for Members {
    fn repr(self: &Arc<Self>) -> ObjectRepr {
        ObjectRepr::Seq
    }

    fn get_value(self: &Arc<Self>, key: &Value) -> Option<Value> {
        match key.as_str() {
            Some("nodes") => Some(Value::from_dyn_object(Arc::clone(self))),
            _ => self.0.get(key.as_usize()?).cloned(),
        }
    }

    fn enumerate(self: &Arc<Self>) -> Enumerator {
        Enumerator::Seq(self.0.len())
    }
}
