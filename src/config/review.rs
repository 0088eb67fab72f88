//! Checks a configuration before an operator signs it.
//!
//! A *layer* is the settings of one section: `[all]`, `[os]`, `[group]` or `[node]`. A machine gets its layers merged.
//! Machines with the same layers and image form a *kind*, so most checks run once per kind and not once per machine.
//!
//! | module | checks |
//! |---|---|
//! | this one | images that do not exist, kernel arguments without effect, entries without content |
//! | `secrets` | private keys that everybody could read |
//! | `public` | passwords on kernel command lines |
//! | `encrypted` | secrets of some machines that all could read |
//! | `machines`, `network` | the templates, IDs and interfaces of every machine |
//! | `foreign` | foreign images that their machines cannot boot |
//! | `subnets` | subnets without a router |
//! | `families` | subnets without a prefix, and settings that need IPv4 |
//! | [`restarts`] | the units that a change restarts |
//! | `faults`, [`image`] | entries that machines could not apply |
//! | `no_effect` | removals that remove nothing, and groups without machines |
//! | `user_data` | what cloud-init would ignore, or repeat at each boot |
//! | `accounts`, `infiniband`, `kernel_args`, `modules`, `mounts`, [`ssh_keys`], `sysctl`, `units` | such entries of one kind each |
//!
//! Nodes run none of these checks. So a signed configuration keeps applying when images come and go, and when checks are added.

mod accounts;
pub mod boot;
mod encrypted;
mod families;
pub mod faults;
mod foreign;
pub mod image;
mod infiniband;
mod kept_data;
mod kernel_args;
mod machines;
mod modules;
mod mounts;
mod network;
mod no_effect;
mod places;
mod public;
pub mod restarts;
mod secrets;
pub mod ssh_keys;
mod subnets;
mod sysctl;
mod units;
mod user_data;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::net::Ipv4Addr;
use std::sync::Arc;

use fabric::trust::{Arch, ConfigurationFiles, Settings};
use model::kernel_cmdline;
use toml::Spanned;

use crate::configuration::admission::Admit;
use crate::configuration::file::{Written, field};
use crate::configuration::layer::{Entries, Entry, SystemLayer};
use crate::configuration::system::Os;
use crate::configuration::text::Texts;
use crate::configuration::words::misspelt;
use crate::configuration::{Configuration, Problem, Problems, names};
pub use faults::{Faults, faults};
pub use foreign::foreign_images;
pub use kept_data::undecided_scratch;
pub use kernel_args::Signed;
use machines::Trials;
use places::Places;
pub use public::public_secrets;
pub use units::NO_INSTALL;

/// Maximum number of names in all `[node]` sections.
const MAX_MACHINES: usize = 100_000;

/// What a configuration is checked against.
pub struct Checks<'a> {
    /// The settings of the fabric.
    pub settings: &'a Settings,
    /// Checks that an image exists.
    pub image: &'a dyn Fn(&str) -> Result<(), String>,
    /// Whether members vouch for machines if the field `admit` is not set.
    pub members_vouch: bool,
    /// Whether files that anybody on the switch could get may have private keys.
    pub allows_private_keys: bool,
    /// Whether to render each template for every machine. Otherwise a costly template is tried for fewer.
    pub is_thorough: bool,
}

/// What a check found.
#[derive(Debug, Default)]
pub struct Findings {
    /// What the operator has to change.
    pub problems: Vec<Problem>,
    /// What the operator should know, but need not change.
    pub notes: Vec<Problem>,
}

/// What a check says about a field.
#[derive(Debug)]
enum Remark {
    /// The field does not work.
    Fault(String),
    /// The field may not work.
    Note(String),
}

impl Findings {
    /// Merges the findings of two checks: one against the releases for x86-64, and one against those for arm64.
    ///
    /// The configuration does not say which architecture a machine has. So a fault on only one of them becomes a note.
    pub fn of_both(x86: Self, arm: Self) -> Self {
        let has = |all: &[Problem], one: &Problem| {
            all.iter()
                .any(|other| (&other.file, other.line, &other.field) == (&one.file, one.line, &one.field))
        };
        let (problems, on_x86): (Vec<_>, Vec<_>) =
            x86.problems.into_iter().partition(|problem| has(&arm.problems, problem));
        let on_arm = arm.problems.into_iter().filter(|problem| !has(&problems, problem));
        let only = |arch: Arch| {
            move |problem: Problem| Problem { why: format!("fails on {arch}: {}", problem.why), ..problem }
        };
        let mut notes: Vec<_> = on_x86.into_iter().map(only(Arch::X86_64)).collect();
        notes.extend(on_arm.map(only(Arch::Aarch64)));
        notes.extend(arm.notes.into_iter().filter(|note| !has(&x86.notes, note)));
        notes.extend(x86.notes);
        Self { problems, notes }
    }

    /// Adds a remark. `place` turns its text into a problem.
    fn add(&mut self, remark: Remark, place: impl FnOnce(String) -> Problem) {
        match remark {
            Remark::Fault(why) => self.problems.push(place(why)),
            Remark::Note(why) => self.notes.push(place(why)),
        }
    }
}

/// Machines that get the same system settings, apart from their `vars` and their network.
#[derive(Debug, Clone)]
struct Kind<'a> {
    /// The machines' names. `None` stands for unlisted machines.
    machines: Vec<Option<&'a str>>,
}

impl<'a> Kind<'a> {
    /// Returns the machine that represents this kind in the checks; `None` for unlisted machines.
    fn first(&self) -> Option<&'a str> {
        self.machines.first().copied().flatten()
    }

    /// Returns the names of the first machine's layers, for [`Places::problem`]. The empty name stands for `[all]`.
    fn layers(&self, configuration: &'a Configuration) -> Vec<&'a str> {
        let groups = configuration.groups_of(self.first()).iter().map(String::as_str);
        std::iter::once("").chain(groups).chain(self.first()).collect()
    }

    /// Groups the machines by their kernel arguments, which may differ within a kind.
    fn by_kernel_args(&self, configuration: &'a Configuration) -> BTreeMap<&'a str, Self> {
        let mut sorted = BTreeMap::new();
        for machine in &self.machines {
            let kind = sorted.entry(configuration.kernel_args(*machine));
            kind.or_insert(Self { machines: Vec::new() }).machines.push(*machine);
        }
        sorted
    }

    /// Describes an error that these machines have in the field `path`.
    fn problem(
        &self,
        configuration: &'a Configuration,
        places: &Places<'_>,
        path: &str,
        why: String,
    ) -> Problem {
        let problem = places.problem(path, &self.layers(configuration), why);
        for_machines(problem, self.machines.iter().copied())
    }

    /// Describes an error in the kernel argument that contains `word`.
    fn argument_problem(
        &self,
        configuration: &'a Configuration,
        places: &Places<'_>,
        word: &str,
        why: String,
    ) -> Problem {
        let problem = places.problem_at_word("kernel-args", &self.layers(configuration), word, why);
        for_machines(problem, self.machines.iter().copied())
    }
}

impl Configuration {
    /// Reads a configuration for the operator who is about to set it. Also returns notes.
    ///
    /// # Errors
    /// [`Problems`], including those that would stop individual machines from booting or being fully configured.
    pub fn review(
        files: &ConfigurationFiles,
        checks: &Checks<'_>,
    ) -> anyhow::Result<(Arc<Self>, Vec<Problem>)> {
        let texts = Texts::of(files).map_err(|problem| Problems(vec![problem]))?;
        let (written, mistakes) = Written::read(&texts);
        check_size(&texts, &written).map_err(|problem| Problems(vec![problem]))?;
        let of_fields = of_fields(&texts, &written, checks);
        let (configuration, mut problems) =
            Self::valid_part(files, &texts, (written, mistakes), checks.settings)?;
        let places = Places::new(&texts);
        let kinds = configuration.kinds();
        let Findings { problems: mut of_machines, mut notes } =
            Trials::new(&configuration, &places, checks.is_thorough).on_any_system(&kinds);
        for kind in &kinds {
            for (path, why) in configuration.dropped_directories(kind.first()) {
                notes.push(kind.problem(&configuration, &places, &path, why));
            }
        }
        of_machines.extend(configuration.try_networks(&places));
        of_machines.extend(configuration.without_content(&places));
        for (name, layer) in configuration.named_layers() {
            let refusal = configuration.check_time_group(layer).err();
            of_machines.extend(refusal.map(|why| places.problem("ntp", &[name], why)));
            notes.extend(configuration.group_as_server(layer).map(|why| places.problem("ntp", &[name], why)));
        }
        of_machines.extend(configuration.toml_as_content(&texts));
        drop_consequences(&mut of_machines, &problems);
        problems.extend(of_machines);
        problems.extend(of_fields);
        problems.extend(encrypted::problems(&configuration, files));
        let members_vouch =
            configuration.admit().map_or(checks.members_vouch, |admit| admit == Admit::Members);
        let may_have_key = |name: &str| {
            checks.allows_private_keys
                || checks.settings.private && (!members_vouch || configuration.is_secret(name))
        };
        problems.extend(secrets::problems(files, may_have_key));
        if problems.is_empty() {
            return Ok((Arc::new(configuration), notes));
        }
        problems.sort();
        Err(Problems(problems).into())
    }

    /// Reviews a configuration with the usual checks, for a fabric with these `heads`.
    #[cfg(test)]
    pub(crate) fn read_for_operator(
        files: &ConfigurationFiles,
        settings: &Settings,
        heads: &fabric::heads::Heads,
    ) -> anyhow::Result<Arc<Self>> {
        let image = &|image: &str| has_image(heads, image);
        Ok(Self::review(
            files,
            &Checks { settings, image, members_vouch: false, allows_private_keys: false, is_thorough: false },
        )?
        .0)
    }

    /// Groups all machines that may boot into kinds: by their layers, their image, and whether they serve time to others.
    fn kinds(&self) -> Vec<Kind<'_>> {
        let mut has_more: BTreeMap<*const SystemLayer, bool> = BTreeMap::new();
        let mut has_more = |layer: &&Arc<SystemLayer>| {
            *has_more.entry(Arc::as_ptr(layer)).or_insert_with(|| layer.has_more_than_vars_and_network())
        };
        let mut kinds = Vec::new();
        let mut indexes = HashMap::new();
        let time_serving_machines = self.time_serving_machines();
        for machine in
            self.names_in_order().into_iter().map(Some).chain(self.allows_strangers().then_some(None))
        {
            let layers: Vec<_> = self.layers_of(machine).filter(&mut has_more).map(Arc::as_ptr).collect();
            let keeps_time = machine.is_some_and(|name| time_serving_machines.contains(&name));
            let index = *indexes.entry((layers, self.image_of(machine), keeps_time)).or_insert(kinds.len());
            match kinds.get_mut(index) {
                Some(Kind { machines }) => machines.push(machine),
                None => kinds.push(Kind { machines: vec![machine] }),
            }
        }
        kinds
    }

    /// Returns the fixed address of a machine, or one that it could get by DHCP.
    fn likely_address(&self, machine: Option<&str>) -> Ipv4Addr {
        let fixed = machine.and_then(|name| self.addresses_of(name).first().copied());
        fixed.unwrap_or(self.link.network.hosts().0)
    }

    /// Finds files and packages that have no content in any layer.
    fn without_content(&self, places: &Places<'_>) -> Vec<Problem> {
        const FILES: (&str, &str) =
            ("files", "`text`, `template`, `source`, `secret`, `encrypted` or `link`");
        const PACKAGES: (&str, &str) = ("packages", "`run`, `unpack` or `container`");
        let mut has_content = BTreeMap::<_, bool>::new();
        for layer in self.layers() {
            for (path, file) in &layer.files {
                let Entry::Is(file) = file else { continue };
                *has_content.entry((FILES, &path.0)).or_default() |= file.contents().next().is_some();
            }
            for (name, package) in &layer.packages {
                let Entry::Is(package) = package else { continue };
                *has_content.entry((PACKAGES, &name.0)).or_default() |= package.kinds().next().is_some();
            }
        }
        has_content.retain(|_, has| !*has);
        let problems = has_content.into_keys().map(|((kind, fields), name)| {
            places.problem(&field(kind, name), &[], format!("it has no content: set {fields}"))
        });
        problems.collect()
    }

    /// Finds fields that name a TOML file. Such a file is a part of the configuration, and machines get none of its content.
    fn toml_as_content(&self, texts: &Texts<'_>) -> Vec<Problem> {
        let mut named = Vec::new();
        for layer in self.layers() {
            named.push(("user-data".to_owned(), vec![&layer.user_data]));
            for (path, file) in &layer.files {
                let Entry::Is(file) = file else { continue };
                named.push((
                    field("files", path),
                    vec![&file.template, &file.source, &file.secret, &file.encrypted],
                ));
            }
            for (name, package) in &layer.packages {
                let Entry::Is(package) = package else { continue };
                named.push((field("packages", name), vec![&package.run, &package.unpack]));
            }
        }
        let mut problems = BTreeMap::new();
        for (field, names) in named {
            for name in
                names.into_iter().flatten().filter(|name| crate::configuration::text::is_text(name.get_ref()))
            {
                let why = format!(
                    "`{0}` is read as a part of the configuration: rename it to `{0}.in`",
                    name.get_ref()
                );
                problems.insert(name.span().start, Problem::new(texts, &name.span(), field.clone(), why));
            }
        }
        problems.into_values().collect()
    }
}

/// Checks that `heads` have a release of `image`.
pub fn has_image(heads: &fabric::heads::Heads, image: &str) -> Result<(), String> {
    if model::foreign::is_local_disk(heads, image) {
        return Ok(());
    }
    crate::release::find_release(heads, image, None).map(drop).map_err(|why| why.to_string())
}

/// Returns the host name of a machine, or an example for an unlisted one.
fn host_name(machine: Option<&str>) -> &str {
    machine.unwrap_or("node-525400000001")
}

/// Adds to a problem which machines have it.
fn for_machines<'a>(problem: Problem, machines: impl IntoIterator<Item = Option<&'a str>>) -> Problem {
    let listed: Vec<&str> = machines.into_iter().flatten().collect();
    let who = match (listed.iter().min_by_key(|name| names::natural(name)), listed.len()) {
        (None, _) => "unlisted machines".to_owned(),
        (Some(only), 1) => (*only).to_owned(),
        (Some(first), count) => format!("{first} and {} more", count - 1),
    };
    Problem { why: format!("{} (for {who})", problem.why), ..problem }
}

/// Returns the entries, without those that are set to `false` to remove an inherited one.
fn present<K, T>(entries: &Entries<K, T>) -> impl Iterator<Item = (&K, &T)> {
    entries.iter().filter_map(|(name, entry)| match entry {
        Entry::Is(entry) => Some((name, entry)),
        Entry::Removed => None,
    })
}

/// Refuses `files` that list too many machines, before anything expands their names.
///
/// # Errors
/// Also if a text cannot be read.
pub fn check_size_of(files: &ConfigurationFiles) -> Result<(), Problems> {
    let checked = Texts::of(files).and_then(|texts| check_size(&texts, &Written::read(&texts).0));
    checked.map_err(|problem| Problems(vec![problem]))
}

/// Counts the machines without expanding their names.
fn check_size(texts: &Texts<'_>, written: &Written) -> Result<(), Problem> {
    let mut count = 0;
    for (pattern, _) in &written.nodes {
        count += names::count(pattern.get_ref()).unwrap_or(0);
        if count > MAX_MACHINES {
            let why = format!("a configuration is limited to {MAX_MACHINES} names of machines");
            return Err(Problem::new(texts, &pattern.span(), field("node", pattern.get_ref()), why));
        }
    }
    Ok(())
}

/// Removes the problems that machines may have only because the invalid fields in `causes` were left out.
fn drop_consequences(problems: &mut Vec<Problem>, causes: &[Problem]) {
    // A syntax error has no field and can hide anything.
    let hides_all = causes.iter().any(|cause| cause.field.is_empty());
    let invalid: HashSet<&str> = causes.iter().flat_map(|cause| cause.field.split('.').skip(1)).collect();
    problems.retain(|problem| {
        // `inputs` are the fields whose absence could cause this problem.
        let inputs: &[&str] = match problem.field.split_once('.') {
            Some(("network", _)) => &["network", "address", "group"],
            Some((table, _)) => &[table, "group"],
            None if problem.why.starts_with("syntax error") => return true,
            None => &["vars", "address", "group", "domain", "image"],
        };
        !hides_all && !inputs.iter().any(|input| invalid.contains(input))
    });
}

/// Checks the fields of each section by themselves, before the layers are merged.
fn of_fields(texts: &Texts<'_>, written: &Written, checks: &Checks<'_>) -> Vec<Problem> {
    let Written { all, groups, nodes, systems, .. } = written;
    let mut problems = Vec::new();
    if let Some(admit) = written.admit.as_ref().filter(|admit| *admit.get_ref() != Admit::Operator)
        && !checks.settings.private
    {
        let why = "this fabric is open, and admits every machine: close it with `bootfabric upgrade` first";
        problems.push(Problem::new(texts, &admit.span(), "admit".into(), why.into()));
    }
    for (name, system) in systems {
        let SystemLayer { admin_group, time_sources, unit_names, .. } = system;
        let is_described = admin_group.is_some() || time_sources.is_some() || !unit_names.is_empty();
        if !is_described && !Os::named(name.get_ref()).is_known() {
            let why = "this distribution is not known: use the `ID` or an `ID_LIKE` entry from its /etc/os-release, or \
                       set its `admin-group`";
            problems.push(Problem::new(texts, &name.span(), field("os", name.get_ref()), why.into()));
        }
    }
    let groups = groups.iter().map(|(name, layer)| ("group", name, Some(&layer.boot), &layer.system));
    let nodes = nodes.iter().map(|(name, node)| ("node", name, Some(&node.layer.boot), &node.layer.system));
    let systems = systems.iter().map(|(name, system)| ("os", name, None, system));
    let named = systems
        .chain(groups)
        .chain(nodes)
        .map(|(kind, name, boot, system)| (kind, &**name.get_ref(), boot, system));
    for (kind, section, boot, system) in
        std::iter::once(("", "all", Some(&all.boot), &all.system)).chain(named)
    {
        let mut check =
            |written: &Option<Spanned<String>>, name: &str, check: &dyn Fn(&str) -> Result<(), String>| {
                if let Some(written) = written
                    && let Err(why) = check(written.get_ref())
                {
                    let path = format!("{}.{name}", field(kind, section));
                    problems.push(Problem::new(texts, &written.span(), path, why));
                }
            };
        if let Some(boot) = boot {
            check(&boot.image, "image", checks.image);
            check(&boot.kernel_args, "kernel-args", &kernel_cmdline::check_values);
        }
        for (path, file) in present(&system.files) {
            check(&file.encrypted, &field(&field("files", path), "encrypted"), &|_| match kind {
                _ if !checks.settings.private => {
                    Err("an open fabric has no known keys: close it with `bootfabric upgrade` first"
                        .to_owned())
                }
                "os" => Err("the machines of a distribution are not known in advance: use [group] or [node]"
                    .to_owned()),
                _ => Ok(()),
            });
        }
        for (path, file) in present(&system.files).filter(|_| !checks.settings.private) {
            check(&file.secret, &field(&field("files", path), "secret"), &|_| {
                Err("everybody on the switch can read the configuration of an open fabric: close it with \
                     `bootfabric upgrade` first"
                    .to_owned())
            });
        }
    }
    problems
}
