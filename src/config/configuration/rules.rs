//! The fields that say how machines may be restarted: `drain`, `drain-timeout`, `resume`, `health`, `soak` and `max-down`.

use model::units::parse_duration;
use rollout::operator::Amount;
use serde::Deserialize;
use toml::Spanned;

use super::layer::{Entries, Entry, Layered, Shorthand, SystemLayer};
use super::words::misspelt;
use super::{Configuration, names};

/// The values of `drain` that stand for built-in commands.
pub const BUILT_IN_DRAINS: [&str; 3] = ["slurm", "kubernetes", "ceph"];

/// A shell command.
#[derive(Debug, Clone, PartialEq, Deserialize)]
pub(crate) struct Command(String);

impl Shorthand for Command {
    const FORM: &'static str = "a shell command in quotes";

    fn short(text: &str) -> Option<Self> {
        (!text.contains('\0')).then(|| Self(text.trim().to_owned()))
    }
}

impl Layered for Command {
    fn override_with(&mut self, above: &Self) {
        self.clone_from(above);
    }
}

/// A time in whole seconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(try_from = "toml::Value")]
pub struct Seconds(pub u32);

impl TryFrom<toml::Value> for Seconds {
    type Error = &'static str;

    fn try_from(value: toml::Value) -> Result<Self, Self::Error> {
        let text = text_of(value);
        let with_unit = || parse_duration(&text).filter(|time| time.subsec_nanos() == 0);
        let seconds = text.parse().ok().or_else(|| with_unit()?.as_secs().try_into().ok());
        seconds.map(Self).ok_or("use whole seconds, or a time such as \"90s\", \"5m\" or \"2h\"")
    }
}

/// How many machines may be down at once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(try_from = "toml::Value")]
pub struct MaxDown(pub Amount);

impl TryFrom<toml::Value> for MaxDown {
    type Error = &'static str;

    fn try_from(value: toml::Value) -> Result<Self, Self::Error> {
        text_of(value).parse().map(Self).map_err(|_| "use a count of at least 1, or \"1%\" to \"100%\"")
    }
}

/// Converts a TOML integer or string to text, as on a command line. Any other value gives an empty string.
fn text_of(value: toml::Value) -> String {
    match value {
        toml::Value::String(text) => text.trim().to_owned(),
        toml::Value::Integer(number) => number.to_string(),
        _ => String::new(),
    }
}

/// The commands and the soak time that the configuration gives a machine. An empty command is not set.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct MachineRules<'a> {
    /// Takes the machine out of service, or names a built-in drain.
    pub drain: &'a str,
    /// How long that may take, in seconds.
    pub drain_timeout: Option<u32>,
    /// Returns the machine to service.
    pub resume: &'a str,
    /// Checks the machine's health.
    pub health: &'a str,
    /// How long it must stay healthy, in seconds.
    pub soak: u32,
}

/// The `max-down` of a `[group]` or `[node]` section.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SectionLimit<'a> {
    /// The name of the section.
    pub name: &'a str,
    /// The section's machines.
    pub machines: Vec<String>,
    /// How many of them may be down at once.
    pub max_down: Amount,
}

/// Returns the command of a field that is set; empty for `false`.
pub(super) fn command(entry: &Entry<Command>) -> &str {
    match entry {
        Entry::Is(Command(text)) => text,
        Entry::Removed => "",
    }
}

/// Says what is wrong with a `drain` that is nearly the name of a built-in one.
pub fn check_drain(drain: &str) -> Result<(), String> {
    let abbreviated = ["k8s", "k3s", "kube"].contains(&drain).then_some("kubernetes");
    match abbreviated.or(misspelt(drain, BUILT_IN_DRAINS.into_iter())).filter(|meant| *meant != drain) {
        Some(meant) => {
            Err(format!("machines would run `{drain}` as a shell command: did you mean `{meant}`?"))
        }
        None => Ok(()),
    }
}

impl SystemLayer {
    /// Returns the names of the rollout fields that this layer sets.
    pub(super) fn rollout_fields(&self) -> impl Iterator<Item = &'static str> {
        let fields = [
            ("restart", self.restart.is_some()),
            ("drain", self.drain.is_some()),
            ("drain-timeout", self.drain_timeout.is_some()),
            ("resume", self.resume.is_some()),
            ("health", self.health.is_some()),
            ("soak", self.soak.is_some()),
            ("max-down", self.max_down.is_some()),
        ];
        fields.into_iter().filter_map(|(name, is_set)| is_set.then_some(name))
    }

    /// Returns its shell commands, each with the name of its field.
    pub(crate) fn commands(&self) -> impl Iterator<Item = (&'static str, &str)> {
        let drain = self.drain.as_ref().map(Spanned::get_ref);
        let fields = [("drain", drain), ("resume", self.resume.as_ref()), ("health", self.health.as_ref())];
        fields.into_iter().filter_map(|(name, entry)| Some((name, command(entry?))))
    }
}

impl Configuration {
    /// Returns the rollout rules of a machine.
    /// A layer that sets `drain` drops the `resume` of lower layers, because that command undoes a different drain.
    pub fn rules(&self, machine: Option<&str>) -> MachineRules<'_> {
        let mut rules = MachineRules::default();
        for layer in self.layers_of(machine) {
            if let Some(drain) = &layer.drain {
                rules.drain = command(drain.get_ref());
                rules.resume = "";
            }
            rules.drain_timeout = layer.drain_timeout.map(|time| time.0.max(1)).or(rules.drain_timeout);
            rules.resume = layer.resume.as_ref().map_or(rules.resume, command);
            rules.health = layer.health.as_ref().map_or(rules.health, command);
            rules.soak = layer.soak.map_or(rules.soak, |soak| soak.0);
        }
        rules
    }

    /// Returns the groups of a machine that have a field for rollouts.
    pub fn groups_with_rules(&self, machine: &str) -> Vec<String> {
        let has_rules = |group: &&String| {
            self.groups.get(*group).is_some_and(|layer| layer.rollout_fields().next().is_some())
        };
        self.groups_of(Some(machine)).iter().filter(has_rules).cloned().collect()
    }

    /// Returns the limits of all groups and `[node]` sections. Each of them holds, also where they overlap.
    pub fn section_limits(&self) -> Vec<SectionLimit<'_>> {
        let mut limits = Vec::new();
        for (name, layer) in &self.groups {
            if let Some(MaxDown(max_down)) = layer.max_down {
                let machines = self.list.members.get(name).cloned().unwrap_or_default();
                limits.push(SectionLimit { name, machines, max_down });
            }
        }
        for super::machine_list::Section { name, layer, .. } in &self.list.sections {
            if let Some(MaxDown(max_down)) = layer.max_down {
                limits.push(SectionLimit {
                    name,
                    machines: names::expand(name).unwrap_or_default(),
                    max_down,
                });
            }
        }
        limits
    }

    /// Returns the `max-down` of `[all]`, which limits the machines that no other section limits.
    pub fn common_max_down(&self) -> Option<Amount> {
        Some(self.system.as_ref()?.max_down?.0)
    }

    /// Returns the shell commands of all sections, each with the names of its section and its field.
    pub fn commands(&self) -> impl Iterator<Item = (&str, &'static str, &str)> {
        self.named_layers().flat_map(|(section, layer)| {
            let section = if section.is_empty() { rollout::ALL } else { section };
            layer.commands().map(move |(field, command)| (section, field, command))
        })
    }

    /// Whether all machines have the same rules and limits as in `other`.
    pub(super) fn has_same_rules(&self, other: &Self) -> bool {
        let mut machines = self.names().map(Some).chain([None]);
        machines.all(|machine| self.rules(machine) == other.rules(machine))
            && self.common_max_down() == other.common_max_down()
            && self.section_limits() == other.section_limits()
    }

    /// Whether `machine` may need a reboot for `next`, or lose something that its jobs use. Restarts of units do not count.
    pub fn is_disturbed_by(&self, next: &Self, machine: Option<&str>) -> bool {
        let name = machine.unwrap_or_default();
        let lasting = |side: &Self| {
            let mut merged = SystemLayer::default();
            for layer in side.layers_of(machine).map(|layer| &**layer).chain(side.systems.values()) {
                merged.mounts.override_with(&layer.mounts);
                merged.swap.override_with(&layer.swap);
                merged.scratch.override_with(&layer.scratch);
                merged.modules.override_with(&layer.modules);
                merged.packages.override_with(&layer.packages);
                merged.user_data.override_with(&layer.user_data);
            }
            merged
        };
        let [before, after] = [self, next].map(lasting);
        let user_data = before.user_data.as_ref().map(toml::Spanned::get_ref);
        self.kernel_args(machine) != next.kernel_args(machine)
            || user_data.is_some_and(|name| self.files.get(name) != next.files.get(name))
            || self.lists(name) != next.lists(name)
            || self.addresses_of(name) != next.addresses_of(name)
            || self.changes_leased_network(next, machine)
            || !before.stays_in(&after)
    }
}

impl SystemLayer {
    /// Whether `next` keeps all settings that a running machine cannot give up.
    /// `next` may add mounts, swap and packages. Modules, scratch entries and user data must be equal.
    fn stays_in(&self, next: &Self) -> bool {
        fn keeps<K: Ord, V: PartialEq>(old: &Entries<K, V>, new: &Entries<K, V>) -> bool {
            old.iter().all(|(key, entry)| *entry == Entry::Removed || new.get(key) == Some(entry))
        }
        keeps(&self.mounts, &next.mounts)
            && keeps(&self.swap, &next.swap)
            && keeps(&self.packages, &next.packages)
            && self.modules == next.modules
            && self.scratch == next.scratch
            && self.user_data == next.user_data
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::configuration::one_text;
    use crate::configuration::tests::settings;

    fn read(text: &str) -> anyhow::Result<Configuration> {
        Configuration::read(&one_text(&format!("node.'n[1-3]' = {{}}\n{text}")), &settings())
    }

    #[test]
    fn a_drain_replaces_the_resume_command_of_lower_layers() {
        let text = "all = {drain = 'stop', resume = 'start', health = 'ok', soak = '5m'}\n\
                    group.a = {nodes = 'n[1-2]', drain = 'slurm', soak = 0}\nnode.n2 = {drain = false, health = false}";
        let configuration = read(text).unwrap();
        let rules =
            |drain, resume, health, soak| MachineRules { drain, drain_timeout: None, resume, health, soak };
        assert_eq!(configuration.rules(Some("n1")), rules("slurm", "", "ok", 0));
        assert_eq!(configuration.rules(Some("n2")), rules("", "", "", 0));
        assert_eq!(configuration.rules(Some("n3")), rules("stop", "start", "ok", 300));
    }

    #[test]
    fn a_wrong_rule_is_named_with_its_remedy() {
        for (text, wanted) in [
            ("all.drain = 'slrum'", "all.drain: machines would run `slrum`"),
            ("all.drain = 'k8s'", "did you mean `kubernetes`?"),
            ("all.max-down = 0", "all.max-down: use a count of at least 1"),
            ("all.soak = 'soon'", "all.soak: use whole seconds"),
            ("os.debian.max-down = 2", "os.debian.max-down: a rollout does not know the distributions"),
        ] {
            let error = format!("{:#}", read(text).unwrap_err());
            assert!(error.contains(wanted), "{error}");
        }
    }

    #[test]
    fn only_what_may_need_a_reboot_disturbs_a_machine() {
        let mount = "all.mounts.'/data' = {what = 'nfs:/data', type = 'nfs'}";
        for (old, new, is_disturbed) in [
            ("", "all.files.'/etc/motd'.text = 'new'", false),
            ("", mount, false),
            (mount, "", true),
            ("", "all.kernel-args = 'nosmt'", true),
            ("", "node.n2.kernel-args = 'nosmt'", false),
        ] {
            let [before, after] = [old, new].map(|text| read(text).unwrap());
            assert_eq!(before.is_disturbed_by(&after, Some("n1")), is_disturbed, "{old} to {new}");
        }
    }
}
