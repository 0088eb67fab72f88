//! Predicts which systemd units a change of the configuration restarts, and on which machines.
//!
//! `Images::restarts` computes that for one machine. The result is reused for machines that are of the same kind (same
//! sections and image) both before and after the change, and for which the same templates render differently.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::image::system_of;
use super::machines::subject;
use super::{Kind, present};
use crate::configuration::Configuration;
use crate::configuration::system::{Os, System};
use crate::configuration::template::Renderer;

/// Time after which the remaining machines are estimated. A template that lists thousands of machines takes minutes for all.
const BUDGET: Duration = Duration::from_secs(3);

/// The images of machines, by the name in the configuration. `None` is the default image.
pub trait Images {
    /// Returns the distribution of an image; `None` if its machines apply no configuration.
    fn os(&self, image: Option<&str>) -> Option<Os>;

    /// Returns the units that its machines restart when `past` becomes `system`.
    ///
    /// # Errors
    /// If the image cannot be read.
    fn restarts(
        &self,
        image: Option<&str>,
        past: &System,
        system: &System,
    ) -> anyhow::Result<BTreeSet<String>>;
}

/// The restarts of a change.
#[derive(Debug, Default)]
pub struct Restarts<'a> {
    /// The machines by unit. `None` stands for unlisted machines.
    pub machines: BTreeMap<String, BTreeSet<Option<&'a str>>>,
    /// The number of machines that were taken to be like another of their kind, or were left out.
    pub estimated: usize,
}

/// The positions of a machine's kind in the old and in the new configuration.
type Kinds = [Option<usize>; 2];

/// Returns the restarts on the `machines` when the first of the `configurations` becomes the second.
///
/// # Errors
/// If an image cannot be read.
pub fn find<'a>(
    configurations: [&Arc<Configuration>; 2],
    machines: &[Option<&'a str>],
    images: &dyn Images,
    is_thorough: bool,
) -> anyhow::Result<Restarts<'a>> {
    let began = Instant::now();
    let [old, new] = configurations;
    let mut templates = Templates::new(configurations);
    let mut restarts = Restarts::default();
    let mut by_inputs = HashMap::new();
    let mut by_kinds = HashMap::<Kinds, BTreeSet<String>>::new();
    for (kinds, machine) in in_order(configurations, machines) {
        let image = old.image_of(machine);
        let Some(os) = images.os(image) else { continue };
        let units = if is_thorough || began.elapsed() < BUDGET {
            let names = configurations.map(|configuration| name_in(configuration, machine));
            let inputs =
                (kinds, old.resolver(machine) == new.resolver(machine), templates.changed(kinds, names, &os));
            if !by_inputs.contains_key(&inputs) {
                let past = system_of(old, &Kind { machines: vec![names[0]] }, &os);
                let system = system_of(new, &Kind { machines: vec![names[1]] }, &os);
                let units = images.restarts(image, &past, &system)?;
                by_kinds.entry(kinds).or_insert_with(|| units.clone());
                by_inputs.insert(inputs.clone(), units);
            }
            by_inputs.get(&inputs)
        } else {
            restarts.estimated += 1;
            by_kinds.get(&kinds)
        };
        for unit in units.into_iter().flatten() {
            restarts.machines.entry(unit.clone()).or_default().insert(machine);
        }
    }
    Ok(restarts)
}

/// Returns `machine` if `configuration` lists it. Otherwise it is an unlisted machine there.
fn name_in<'a>(configuration: &Configuration, machine: Option<&'a str>) -> Option<&'a str> {
    machine.filter(|name| configuration.lists(name))
}

/// Returns the `machines` that the old configuration lets boot, with their kinds.
///
/// One machine of each kind comes first, the largest kind ahead, so that most machines have an estimate when `BUDGET` ends.
fn in_order<'a>(
    configurations: [&Arc<Configuration>; 2],
    machines: &[Option<&'a str>],
) -> Vec<(Kinds, Option<&'a str>)> {
    let positions = configurations.map(|configuration| (configuration, kind_positions(configuration)));
    let mut by_kinds = BTreeMap::<Kinds, Vec<_>>::new();
    for &machine in machines {
        let kinds = positions
            .each_ref()
            .map(|(configuration, all)| all.get(&name_in(configuration, machine)).copied());
        if kinds[0].is_some() {
            by_kinds.entry(kinds).or_default().push(machine);
        }
    }
    let mut ranked = Vec::new();
    for (kinds, machines) in &by_kinds {
        for (place, machine) in machines.iter().enumerate() {
            ranked.push(((place, Reverse(machines.len())), (*kinds, *machine)));
        }
    }
    ranked.sort_by_key(|(rank, _)| *rank);
    ranked.into_iter().map(|(_, entry)| entry).collect()
}

fn kind_positions(configuration: &Configuration) -> BTreeMap<Option<&str>, usize> {
    let kinds = configuration.kinds().into_iter().enumerate();
    kinds
        .flat_map(|(position, kind)| kind.machines.into_iter().map(move |machine| (machine, position)))
        .collect()
}

/// Renders the templates of both configurations.
struct Templates<'a> {
    sides: [(&'a Configuration, Renderer<'a>); 2],
    read_same_data: bool,
    /// Caches the results of [`that_restart`] for the old and the new configuration.
    by_kinds: BTreeMap<Kinds, [BTreeMap<String, String>; 2]>,
}

impl<'a> Templates<'a> {
    fn new(configurations: [&'a Arc<Configuration>; 2]) -> Self {
        let sides =
            configurations.map(|configuration| (&**configuration, Renderer::for_checks(configuration)));
        Self { read_same_data: sides[0].1.reads_same_as(&sides[1].1), sides, by_kinds: BTreeMap::new() }
    }

    /// Returns the paths of the templates that can restart a unit, and whose output changes for a machine.
    ///
    /// `names` is the machine's name in the old and in the new configuration; `None` where it is unlisted.
    fn changed(&mut self, kinds: Kinds, names: [Option<&str>; 2], os: &Os) -> Vec<String> {
        let [old, new] = &mut self.sides;
        let find = || [that_restart(old.0, names[0], os), that_restart(new.0, names[1], os)];
        let [before, after] = &*self.by_kinds.entry(kinds).or_insert_with(find);
        if self.read_same_data && before == after {
            return Vec::new();
        }
        let render =
            |(configuration, renderer): &mut (&Configuration, Renderer<'_>), machine, name: &String| {
                renderer.render(name, subject(configuration, machine), os).ok()
            };
        let mut changed = Vec::new();
        for path in before.keys().chain(after.keys()).collect::<BTreeSet<_>>() {
            let earlier = before.get(path).map(|name| render(old, names[0], name));
            if earlier != after.get(path).map(|name| render(new, names[1], name)) {
                changed.push(path.clone());
            }
        }
        changed
    }
}

/// Returns the names of a machine's templates by path, if they have `restart` or may be units.
fn that_restart(configuration: &Configuration, machine: Option<&str>, os: &Os) -> BTreeMap<String, String> {
    let layer = configuration.system_layer(machine, os);
    let files =
        present(&layer.files).filter(|(path, file)| file.restart.is_some() || path.contains("/systemd/"));
    files
        .filter_map(|(path, file)| Some((path.0.clone(), file.template.as_ref()?.get_ref().clone())))
        .collect()
}
