//! Previews a new configuration: which machines get another version, hardware, address or secret, and what restarts.

use std::collections::{BTreeMap, BTreeSet};

use config::configuration::Configuration;
use config::configuration::names::fold;
use fabric::heads::Heads;
use fabric::trust::Settings;
use model::arch;
use model::text::Printable;
use operator::choice::{Chooser, Cohort};
use operator::publish::Fabric;
use operator::rollouts::borrowed;
use serde::Serialize;

use super::LoadedConfig;
use super::images::Roots;
use super::restarts::{self, Restart};

/// What a configuration does to machines. Field names are an interface.
#[derive(Debug, Default, Serialize)]
pub(super) struct Effects {
    /// What machines boot next.
    versions: Vec<Effect>,
    /// The machines' MAC addresses.
    hardware: Vec<Effect>,
    /// The machines' fixed addresses.
    addresses: Vec<Effect>,
    /// The machines that get another secret, a new one, or lose one.
    secrets: Vec<String>,
    /// The units that running machines restart.
    restarts: Vec<Restart>,
}

/// Machines for which one thing changes in the same way.
#[derive(Debug, Serialize)]
struct Effect {
    machines: Vec<String>,
    /// Whether the same change applies to the machines that the configuration does not list.
    unlisted: bool,
    old: Vec<String>,
    new: Vec<String>,
}

/// One side of the comparison, old or new: a configuration, with the heads and settings that also decide what machines boot.
pub(super) struct Side<'a> {
    pub(super) heads: &'a Heads,
    pub(super) settings: &'a Settings,
    pub(super) config: &'a LoadedConfig,
}

impl Effects {
    /// Compares two configurations. A machine that only one of them lists is an unlisted machine in the other.
    pub(super) fn new(
        fabric: &Fabric,
        old: &Side<'_>,
        new: &Side<'_>,
        roots: &Roots,
        is_thorough: bool,
    ) -> Self {
        let sides = [old, new];
        let configurations = sides.map(|side| &*side.config.configuration);
        let names: BTreeSet<&str> = configurations.into_iter().flat_map(Configuration::names).collect();
        let listed = || names.iter().copied().map(Some);

        let rollouts = fabric.rollouts();
        let choosers = sides.map(|side| {
            Chooser::new(side.heads, side.settings, &side.config.configuration, borrowed(&rollouts))
        });
        let unlisted = new.config.configuration.allows_strangers().then_some(None);
        let versions = compare(listed().chain(unlisted), |machine| {
            let boots = choosers.each_ref().map(|chooser| {
                arch::ALL
                    .into_iter()
                    .flat_map(|arch| chooser.possible_boots(machine, arch))
                    .collect::<Vec<_>>()
            });
            boots.map(|all| {
                all.into_iter().map(|boot| boot.image).collect::<BTreeSet<_>>().into_iter().collect()
            })
        });

        let nics = configurations.map(nics);
        let mut hardware = compare(listed(), |name| {
            nics.each_ref().map(|all| name.and_then(|name| all.get(name)).cloned().unwrap_or_default())
        });
        hardware.retain(|effect| !effect.old.is_empty() && !effect.new.is_empty());
        let addresses = compare(listed(), |name| {
            configurations.map(|configuration| {
                configuration.addresses_of(name.unwrap_or_default()).iter().map(ToString::to_string).collect()
            })
        });
        let secrets = |side: &Side<'_>, name: &str| {
            let LoadedConfig { files, configuration } = side.config;
            let all = configuration.secrets_of(Some(name)).into_iter();
            all.map(|(path, file)| (path, files.get(&file).cloned())).collect::<Vec<_>>()
        };
        let secrets = names.iter().filter(|name| secrets(old, name) != secrets(new, name));
        let secrets = secrets.map(|name| (*name).to_owned()).collect();
        let restarts = restarts::find(fabric, old, new.config, roots, is_thorough);
        Self { versions, hardware, addresses, secrets, restarts }
    }

    /// Describes the effects, one per line. `in_waves` says that the change is applied in waves, and not at once.
    pub(super) fn lines(&self, in_waves: bool) -> Vec<String> {
        let mut lines = Vec::new();
        lines.extend(self.versions.iter().map(|effect| effect.line("next boot", "nothing")));
        lines.extend(self.hardware.iter().map(|effect| effect.line("hardware", "none")));
        let (first, changed): (Vec<_>, Vec<_>) =
            self.addresses.iter().partition(|effect| effect.old.is_empty());
        lines.extend(changed.iter().map(|effect| effect.line("fixed address", "none")));
        if let [Effect { machines, new, .. }] = first.as_slice()
            && let [name] = machines.as_slice()
        {
            lines.push(format!("{name} gets the fixed address {}", new.join(" and ")));
        } else if !first.is_empty() {
            let names = fold(first.iter().flat_map(|effect| &effect.machines).map(String::as_str));
            lines.push(format!("{names} get fixed addresses"));
        }
        if !self.secrets.is_empty() {
            lines.push(format!("secrets change for {}", fold(self.secrets.iter().map(String::as_str))));
        }
        lines.extend(self.restarts.iter().map(|restart| restart.line(in_waves)));
        if !in_waves && self.restarts.iter().any(Restart::is_of_whole_group) {
            lines.push(
                "`config set --waves` changes one machine at a time, and stops at a failure".to_owned(),
            );
        }
        lines
    }
}

impl Effect {
    /// Describes the change of `what`. `none` stands for a missing value.
    fn line(&self, what: &str, none: &str) -> String {
        let names =
            Cohort { machines: self.machines.clone(), unlisted: self.unlisted, ..Cohort::default() }.names();
        let words = |all: &[String]| if all.is_empty() { none.to_owned() } else { all.join(" or ") };
        Printable::line(&format!("{what} of {names}: {} (was {})", words(&self.new), words(&self.old)))
            .to_string()
    }
}

/// Groups the `machines` by their old and new `values`, and leaves out the unchanged ones.
/// The machine `None` stands for all machines that the configuration does not list.
fn compare<'a>(
    machines: impl Iterator<Item = Option<&'a str>>,
    values: impl Fn(Option<&str>) -> [Vec<String>; 2],
) -> Vec<Effect> {
    let mut by_values = BTreeMap::<_, Vec<Option<&str>>>::new();
    for machine in machines {
        let [old, new] = values(machine);
        if old != new {
            by_values.entry((old, new)).or_default().push(machine);
        }
    }
    let effect = |((old, new), machines): (_, Vec<Option<&str>>)| Effect {
        unlisted: machines.contains(&None),
        machines: machines.into_iter().flatten().map(str::to_owned).collect(),
        old,
        new,
    };
    by_values.into_iter().map(effect).collect()
}

/// Returns the MAC addresses of each machine.
fn nics(configuration: &Configuration) -> BTreeMap<&str, Vec<String>> {
    let mut nics = BTreeMap::<_, Vec<String>>::new();
    for (mac, name) in configuration.by_hardware() {
        nics.entry(name).or_default().push(mac.to_string());
    }
    nics.values_mut().for_each(|macs| macs.sort());
    nics
}
