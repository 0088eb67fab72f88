//! A team proposes random configurations under the policy for group `a`.
//!
//! The judge does not compare settings, as the policy does. It builds the system of each other machine as its node would,
//! also of those that an operator adds later.

use std::collections::BTreeMap;
use std::sync::Arc;

use bootfabric_operator::loaded::LoadedConfig;
use config::configuration::Configuration;
use config::configuration::system::{Content, Os, SystemQuery};
use fabric::trust::{ConfigurationFiles, Settings};
use fastrand::Rng;
use pxe::dhcp::ClientKey;

use crate::rules::policy::of_group_a;

/// The operator's text. The templates of `b1` read the team's `vars`, and compute the name of an included file.
const TEXT: [&str; 17] = [
    "all.files.'/etc/motd'.template = 'motd'",
    "all.files.'/etc/munge'.secret = 'munge'",
    "all.vars.site = 'north'",
    "group.a.vars.owner = 'ann'",
    "group.a.files.'/etc/own'.source = 'own'",
    "group.b.files.'/etc/db'.encrypted = 'db'",
    "group.b.files.'/etc/peers'.template = 'peers'",
    "group.b.files.'/etc/plain'.source = 'a/plain'",
    "node.a1.mac = '02:00:00:00:00:01'",
    "node.a1.group = 'a'",
    "node.b1.mac = '02:00:00:00:00:02'",
    "node.b1.address = '10.77.0.12'",
    "node.b1.group = 'b'",
    "os.rocky.files.'/etc/release'.source = 'release'",
    "group.spare.files.'/etc/spare'.template = 'spare'",
    "group.spare.files.'/etc/copy'.source = 'spare-copy'",
    "node.'c[1-1]'.group = 'b'",
];
/// What an operator adds later: a machine for an empty group, one more for `b`, and the hardware of a listed one.
const LATER: &str = "node.s1 = {mac = '02:00:00:00:00:03', group = 'spare'}\n\
    node.b2 = {mac = '02:00:00:00:00:04', group = 'b'}\nnode.c1.mac = '02:00:00:00:00:05'";
const FILES: [(&str, &str); 10] = [
    ("spare", "{{ nodes.a1.vars.site }}"),
    ("spare-copy", "copy"),
    ("motd", "{{ site }}{% if os.id == 'gentoo' %}{% include 'rare' %}{% endif %}"),
    ("peers", "{{ nodes.a1.vars.owner }} {% include node.name ~ '.extra' ignore missing %}"),
    ("rare", "rare"),
    ("own", "own"),
    ("a/plain", "plain"),
    ("release", "release"),
    ("munge", "secret of all"),
    ("db", "secret of b"),
];
const SECTIONS: [&str; 12] = [
    "group.a",
    "group.a",
    "group.a",
    "group.a",
    "node.a1",
    "node.a1",
    "node.a1",
    "all",
    "group.b",
    "os.rocky",
    "group.spare",
    "node.'c[1-1]'",
];
const FIELDS: [&str; 24] = [
    "loaders.bios-pxe = 'tftp:own'",
    "files.'/etc/new'.source = 'b2.extra'",
    "files.'/etc/new'.source = 'spare-copy'",
    "timezone = 'UTC'",
    "vars.owner = 'eve'",
    "vars.site = 'south'",
    "vars.unread = 1",
    "kernel-args = 'quiet'",
    "image = 'node@2'",
    "address = '10.77.0.11'",
    "group = ['a', 'b']",
    "lease = 600",
    "options.domain-name = 'x.example'",
    "ntp = '10.77.2.9'",
    "network.ib = {ports = 'ib0', address = '10.90.0.1/24', name-suffix = '-ib'}",
    "files.'/etc/munge' = false",
    "files.'/etc/new'.source = 'db'",
    "files.'/etc/new'.secret = 'db'",
    "files.'/etc/new'.encrypted = 'db'",
    "files.'/etc/new'.encrypted = 'a/token'",
    "files.'/etc/new'.encrypted = 'a/plain'",
    "files.'/etc/new'.template = 'own'",
    "packages.new.run = 'db'",
    "user-data = 'db'",
];
const CHANGED: [&str; 11] =
    ["own", "own", "own", "spare", "spare-copy", "motd", "rare", "b1.extra", "release", "a/plain", "unused"];
/// Looks unchanged on the distributions that a policy tries.
const SLY: &str = "{% if os.id == 'gentoo' %}owned{% endif %}";

#[derive(Clone, Debug)]
struct Proposed {
    lines: Vec<String>,
    files: BTreeMap<String, String>,
}

impl Proposed {
    fn first() -> Self {
        let files = FILES.map(|(name, text)| (name.to_owned(), text.to_owned()));
        Self { lines: TEXT.map(str::to_owned).into(), files: files.into() }
    }

    fn change(&mut self, rng: &mut Rng) {
        match rng.u8(..8) {
            0 => drop(self.lines.swap_remove(rng.usize(..self.lines.len()))),
            1 | 2 => drop(self.files.insert(rng.choice(CHANGED).unwrap().to_owned(), SLY.to_owned())),
            _ => {
                let line = format!("{}.{}", rng.choice(SECTIONS).unwrap(), rng.choice(FIELDS).unwrap());
                self.lines.retain(|old| old.split(" = ").next() != line.split(" = ").next());
                if line.contains("a/token") {
                    self.files.insert("a/token".into(), "secret of a".into());
                }
                if line.contains("b2.extra") {
                    self.files.insert("b2.extra".into(), "owned".into());
                }
                self.lines.push(line);
            }
        }
    }

    /// Reads the files, with `more` text.
    fn read(&self, more: &str) -> Option<LoadedConfig> {
        let texts = self
            .files
            .clone()
            .into_iter()
            .chain([("cluster.toml".to_owned(), format!("{}\n{more}", self.lines.join("\n")))]);
        let files: ConfigurationFiles = texts.map(|(name, text)| (name, text.into_bytes())).collect();
        let settings = Settings { private: true, ..Settings::default_for_bare_switch("test") };
        let configuration = Arc::new(Configuration::read(&files, &settings).ok()?);
        Some(LoadedConfig { files, configuration })
    }
}

/// Describes all that the other machines get, and an unlisted one.
fn others(configuration: &Arc<Configuration>) -> String {
    let mut dhcp = configuration.dhcp([10, 77, 0, 1].into(), ClientKey::ethernet([2; 6]));
    dhcp.reservations.retain(|reservation| reservation.name.as_deref() != Some("a1"));
    let mut readers = configuration.readers();
    readers.retain(|_, machines| machines.contains("b1"));
    // The order of a hash table differs each time.
    let mut parts: Vec<String> = format!("{dhcp:#?}").lines().map(str::to_owned).collect();
    parts.sort();
    let mut text = format!("{parts:?} {:?}", readers.keys().collect::<Vec<_>>());
    for machine in configuration.names().filter(|name| *name != "a1").map(Some).chain([None]) {
        text += &format!("{:?}", (configuration.image_of(machine), configuration.kernel_args(machine)));
        for os in ["rocky-9", "gentoo"].map(Os::named) {
            let query = SystemQuery { machine, name: machine.unwrap_or("stranger"), address: None, os: &os };
            text += &format!("{:?}", configuration.system(query));
        }
    }
    text
}

/// Whether the team's machine gets the secret of the other group.
fn has_stolen(configuration: &Arc<Configuration>) -> bool {
    let (system, _) = configuration.system(SystemQuery {
        machine: Some("a1"),
        name: "a1",
        address: None,
        os: &Os::default(),
    });
    let contents = system.files.into_values().flatten().filter_map(|file| match file.content {
        Content::Bytes(bytes) | Content::Secret(bytes) => Some(bytes),
        Content::Link(_) => None,
    });
    contents.chain(system.user_data).any(|bytes| bytes == b"secret of b") || !system.packages.is_empty()
}

#[test]
fn whatever_a_team_proposes_no_other_machine_changes() {
    let policy = of_group_a();
    let mut counts = [0; 2];
    let first = Proposed::first().read("").expect("the operator's configuration is valid");
    let now_and_later =
        |proposed: &Proposed| ["", LATER].map(|more| others(&proposed.read(more).unwrap().configuration));
    let expected = now_and_later(&Proposed::first());
    for seed in 0..300 {
        let mut rng = Rng::with_seed(seed);
        let mut active = (Proposed::first(), first.clone());
        for _ in 0..10 {
            let mut next = active.0.clone();
            for _ in 0..rng.u8(1..=2) {
                next.change(&mut rng);
            }
            let Some(configuration) = next.read("") else { continue };
            let is_allowed = policy.check_configuration(&active.1, &configuration).is_ok();
            counts[usize::from(is_allowed)] += 1;
            if is_allowed {
                assert_eq!(now_and_later(&next), expected, "seed {seed}: {next:#?}");
                assert!(!has_stolen(&configuration.configuration), "seed {seed}: {next:#?}");
                active = (next, configuration);
            }
        }
    }
    assert!(counts.iter().all(|count| *count > 300), "refused and allowed: {counts:?}");
}
