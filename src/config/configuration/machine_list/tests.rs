//! A configuration that shares a list of machines must equal the one that is read from nothing.

use std::sync::Arc;

use fabric::trust::ConfigurationFiles;
use proptest::prelude::*;
use pxe::dhcp::ClientKey;

use crate::configuration::system::{Content, Os, SystemQuery};
use crate::configuration::tests::settings;
use crate::configuration::{Configuration, MachineList};

const NODES: &str = "\
node.n1 = {mac = '02:00:00:00:00:01', address = '10.77.0.1', group = 'a', vars = {x = 1.5, day = 2026-01-02, all = [{y = true}]}}
node.n2 = {mac = '02:00:00:00:00:02', address = '10.77.0.2', bmc = {address = '10.77.0.12', user = 'u'}, files.'/own'.source = 'own'}
node.'c[1-3]' = {address = '10.77.0.21-10.77.0.23', max-down = 1, loaders.uefi-pxe-7 = 'tftp:own.efi'}
";
const TEMPLATE: &str = "{% for name in groups['all'] %}{{ nodes[name].address }} {{ hostvars[name].b | default(0) }}{% endfor %}";
const COMMON: &str = "all.files.'/etc/list'.template = 'list'\ngroup.a.vars.a = 1\ngroup.b.nodes = 'n2,c1'\ngroup.c.nodes = 'n2'\n";
/// Lines on which the list does not depend.
const APART: [&str; 8] = [
    "all.files.'/etc/motd'.text = 'hello'",
    "all.timezone = 'UTC'",
    "all.users.ann.uid = 1001",
    "group.a.vars.b = 2",
    "group.a.drain = 'true'",
    "group.a.files.'/etc/key'.secret = 'own'",
    "group.b.sysctl.'vm.swappiness' = 1",
    "all.units.sshd = false",
];
/// Lines that change the list, or make it invalid, alone or with others.
const RELATED: [&str; 20] = [
    "all.kernel-args = 'quiet'",
    "all.image = 'base'",
    "all.bmc.port = 444",
    "all.lease = 600",
    "all.mounts.'/home' = {what = '10.77.0.40:/home', type = 'nfs'}",
    "all.syslog = '10.77.0.41:514'",
    "group.a.ntp = '10.77.0.42'",
    "group.a.rack = 'r1'",
    "group.a.network.ib = {ports = 'pci:0000:18:00.0', address = '10.81.0.0/16', name-suffix = '-ib'}",
    "group.c.sysctl.'vm.swappiness' = 2",
    "os.debian.syslog = '10.77.0.43:514'",
    "node.n1.vars.z = 3",
    "node.n1.address = '10.77.0.9'",
    "node.n3.mac = '02:00:00:00:00:03'",
    "device.leaf = {mac = '02:00:00:00:02:01', address = '10.77.0.50'}",
    "hosts.'10.77.0.60' = 'head'",
    "hosts.'10.77.0.61' = 'n1'",
    "subnet.'10.77.0.0/22'.domain = 'lab.example'",
    "all.files.'/etc/lost'.source = 'nowhere'",
    "all.timezone = 5",
];

fn files(lines: &[&str], has_own: bool) -> ConfigurationFiles {
    let mut files = ConfigurationFiles::new();
    files.insert("cluster.toml".into(), format!("all.vars.k = 0\n{COMMON}{}", lines.join("\n")).into());
    files.insert("nodes.toml".into(), NODES.into());
    files.insert("list".into(), TEMPLATE.into());
    files.extend(has_own.then(|| ("own".to_owned(), b"text".to_vec())));
    files
}

/// Returns all that machines and commands get from a configuration, or its errors.
fn effects(read: anyhow::Result<Configuration>) -> String {
    let read = match read {
        Ok(read) => Arc::new(read),
        Err(error) => return error.to_string(),
    };
    let dhcp = read.dhcp([10, 77, 0, 250].into(), ClientKey::ethernet([0; 6]));
    let mut text =
        format!("{:?} {:?} {:?} {:?}", dhcp.reservations, dhcp.taken, read.secrets(), read.section_limits());
    for machine in read.names().map(Some).chain([None]) {
        let name = machine.unwrap_or("other");
        let system = read.system(SystemQuery { machine, name, address: None, os: &Os::named("debian") });
        let boot =
            (read.kernel_args(machine), read.image_of(machine), read.groups_of(machine), read.bmc(name));
        text += &format!("\n{system:?} {boot:?} {:?} {:?}", read.vars_of(machine), read.rules(machine));
    }
    text
}

/// Returns the list of `files` as the next command gets it.
fn list_of(files: &ConfigurationFiles) -> Option<Arc<MachineList>> {
    let bytes = Configuration::read(files, &settings()).ok()?.machine_list().encode().unwrap();
    Some(Arc::new(MachineList::decode(&bytes).unwrap()))
}

fn is_shared(known: &Arc<MachineList>, files: &ConfigurationFiles) -> bool {
    let read = Configuration::read_with(files, &settings(), Some(known));
    read.is_ok_and(|read| Arc::ptr_eq(read.machine_list(), known))
}

#[test]
fn only_a_change_that_concerns_the_list_reads_it_again() {
    let known = list_of(&files(&[], true)).unwrap();
    assert!(is_shared(&known, &files(&APART, true)));
    assert!(!is_shared(&known, &files(&[], false)));
    for line in RELATED {
        assert!(!is_shared(&known, &files(&[APART[6], line], true)), "{line}");
    }
    let mut twice = files(&[], true);
    twice.insert("copy.toml".into(), NODES.into());
    assert!(!is_shared(&known, &twice));

    let mut other = settings();
    other.lease_s += 1;
    let read = Configuration::read_with(&files(&[], true), &other, Some(&known)).unwrap();
    assert!(!Arc::ptr_eq(read.machine_list(), &known));
}

#[test]
fn a_template_that_lists_machines_is_rendered_again_only_if_it_can_read_a_change() {
    let known = list_of(&files(&[], true)).unwrap();
    let is_rendered = |files: &ConfigurationFiles| {
        known.rendered.lock().values_mut().for_each(|(_, output)| *output = b"kept".to_vec());
        let read = Arc::new(Configuration::read_with(files, &settings(), Some(&known)).unwrap());
        let (system, problems) =
            read.system(SystemQuery { machine: Some("n1"), name: "n1", address: None, os: &Os::default() });
        assert_eq!(problems, []);
        system.files["/etc/list"].as_ref().unwrap().content != Content::Bytes(b"kept".to_vec())
    };
    assert!(is_rendered(&files(&[], true)));
    assert!(!is_rendered(&files(&["all.files.'/etc/motd'.text = 'hello'", "group.a.vars.unread = 1"], true)));
    let mut changed = files(&["group.a.vars.b = 2"], true);
    assert!(is_rendered(&changed));
    changed.insert("list".into(), format!("{TEMPLATE}!").into());
    assert!(is_rendered(&changed));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn a_known_list_changes_no_result(
        both in proptest::sample::subsequence(&RELATED[..], 0..4),
        before in proptest::sample::subsequence(&APART[..], 0..4),
        after in proptest::sample::subsequence([&APART[..], &RELATED[..]].concat(), 0..3),
        has_own in proptest::bool::weighted(0.9),
    ) {
        let first = files(&[&both[..], &before[..]].concat(), true);
        let Some(known) = list_of(&first) else { return Ok(()) };
        // The list remembers the hosts and the output of the template for the machine that comes first.
        let read = Arc::new(Configuration::read_with(&first, &settings(), Some(&known)).unwrap());
        read.system(SystemQuery { machine: Some("c1"), name: "c1", address: None, os: &Os::named("debian") });
        let next = files(&[both, after].concat(), has_own);
        prop_assert_eq!(
            effects(Configuration::read_with(&next, &settings(), Some(&known))),
            effects(Configuration::read(&next, &settings()))
        );
    }
}
