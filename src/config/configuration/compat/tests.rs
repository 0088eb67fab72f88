use proptest::prelude::*;
use toml::Value;

use super::*;
use crate::configuration::one_text;

/// Returns what a node of the first edition gets of `text`, and the fields that it lacks.
fn reduced(text: &str) -> (Table, Vec<String>) {
    let Signable { files, left_out } = signable(&one_text(text), 1).unwrap();
    assert_eq!(*as_written(&files), one_text(text));
    let generated = std::str::from_utf8(&files[GENERATED]).unwrap();
    (generated.parse().unwrap(), left_out.iter().map(LeftOut::field).collect())
}

#[test]
fn a_configuration_of_the_first_edition_is_signed_as_it_is() {
    let files = one_text(
        "# a comment\nstrangers = false\nall.vars.any.depth.here = 1\nall.sysctl.'vm.swappiness' = 1\n\
         subnet.'10.77.0.0/22'.options.mtu = 9000\nos.debian.units.cron = 'masked'\n\
         group.g.network.a = {ports = 'boot', rings.rx = 1, routes.default = '10.0.0.1'}\n\
         node.'n[1-2,4]' = {address = '10.77.0.2 - 10.77.0.4', loaders.bios = 'none'}\n\
         node.n1.mac = '52-54-0-0-0-1'\n",
    );
    let signed = signable(&files, 1).unwrap();
    assert_eq!((signed.files, signed.left_out), (files, Vec::new()));
}

#[test]
fn later_fields_are_left_out_and_all_others_stay() {
    let (table, left_out) = reduced(
        "later = 1\nall.later = {a = 1}\nall.users.ann = {uid = 1001, later = 'x'}\n\
         group.g.later = 1\nos.debian.rack = 'r1'\nsubnet.'10.77.0.0/22' = {later = 1, dns = '10.77.0.1'}\n\
         node.n1 = {mac = '52:54:00:00:00:01', mounts.'/dev/shm'.type = 'tmpfs', mounts.'/devel'.type = 'nfs'}\n",
    );
    let expected = "all.users.ann.uid = 1001\ngroup.g = {}\nos.debian = {}\nsubnet.'10.77.0.0/22'.dns = '10.77.0.1'\n\
                    node.n1 = {mac = '52:54:00:00:00:01', mounts.'/devel'.type = 'nfs'}\n";
    assert_eq!(table, expected.parse().unwrap());
    assert_eq!(
        left_out,
        [
            "all.later",
            "all.users.ann.later",
            "group.g.later",
            "later",
            "node.n1.mounts.\"/dev/shm\"",
            "os.debian.rack",
            "subnet.\"10.77.0.0/22\".later"
        ]
    );
}

#[test]
fn an_interface_keeps_its_old_fields_unless_it_needs_infiniband() {
    let address = ["00"; 20].join(":");
    let (table, left_out) = reduced(&format!(
        "[all.network]\nbond0 = {{ports = ['boot'], bond = '802.3ad', lacp-rate = 'fast'}}\n\
         ib0.ports = '{address}'\nstorage = {{on = 'ib1', pkey = 2}}\n"
    ));
    assert_eq!(table, "all.network.bond0 = {ports = ['boot'], bond = '802.3ad'}".parse().unwrap());
    assert_eq!(left_out, ["all.network.bond0.lacp-rate", "all.network.ib0", "all.network.storage"]);
}

#[test]
fn all_texts_and_other_files_come_back() {
    let mut written = one_text("all.later = 1 # why\n");
    written.insert("more/nodes.toml".into(), b"all.timezone = 'UTC'\n".into());
    written.insert("motd".into(), b"\xffhello".into());
    let signed = signable(&written, 1).unwrap().files;
    assert_eq!(signed.keys().collect::<Vec<_>>(), ["bootfabric.edition-17", "cluster.toml", "motd"]);
    assert_eq!(*as_written(&signed), written);
    // An older program exports all files, and a newer one signs them again.
    assert_eq!(signable(&signed, 1).unwrap().files, signed);
}

#[test]
fn each_edition_gets_all_that_it_knows() {
    let second = "all.users.ann.group = 'hpc'\nall.swap.'LABEL=swap' = true\nall.mounts.'/dev/shm'.what = 'tmpfs'\n\
                  group.g.network.ib.on = 'ib0'\ngroup.g.network.ib.pkey = 2\nnode.'a,n[1-2]'.timezone = 'UTC'\n";
    let signed = signable(&one_text(second), 1).unwrap();
    assert_eq!(signed.files.keys().collect::<Vec<_>>(), ["bootfabric.edition-2", "cluster.toml"]);
    assert!(signed.left_out.iter().all(|field| field.edition == 2));

    let third = format!(
        "{second}admit = 'listed'\ngroup.g.scratch.a.disks = 'nvme'\nnode.b.bmc.address = '10.1.0.1'\n"
    );
    let names = signable(&one_text(&third), 1).unwrap().files.into_keys().collect::<Vec<_>>();
    assert_eq!(names, ["bootfabric.edition-2", "bootfabric.edition-3", "cluster.toml"]);

    let fourth = format!("{third}all.agent.cpus = '0'\n");
    let written = one_text(&format!("{fourth}group.g.network.ib.later = 1\n"));
    let Signable { mut files, left_out } = signable(&written, 1).unwrap();
    assert_eq!(*as_written(&files), written);
    let of = |edition| left_out.iter().filter(move |field| field.edition == edition).map(LeftOut::field);
    assert_eq!(of(3).collect::<Vec<_>>(), ["admit", "group.g.scratch", "node.b"]);
    assert_eq!(of(4).collect::<Vec<_>>(), ["all.agent"]);
    assert_eq!(of(EDITION).collect::<Vec<_>>(), ["group.g.network.ib.later"]);
    assert_eq!(left_out.len(), signed.left_out.len() + 5);
    assert_eq!(files[GENERATED], signed.files[GENERATED]);
    // A program of an earlier edition skips these files.
    for (skipped, text) in [(EDITION, fourth.as_str()), (4, third.as_str()), (3, second)] {
        files.remove(&format!("{LATER}{skipped}")).unwrap();
        assert_eq!(merged(&as_written(&files)).unwrap(), text.parse().unwrap());
    }
}

#[test]
fn earlier_editions_get_no_port_no_directories_and_no_time_group() {
    let text = "http-port = 7780\nall.ntp = '10.0.0.1'\ngroup.g.ntp = ['@g', '10.0.0.1']\n\
                all.scratch.a = {disks = 'nvme', directories = '/srv'}\ndevice.d = {mac = 'm', options.a = 1}\n";
    let left_out = signable(&one_text(text), 1).unwrap().left_out;
    let of = |edition| left_out.iter().filter(move |field| field.edition == edition).map(LeftOut::field);
    assert_eq!(of(11).collect::<Vec<_>>(), ["all.scratch.a.directories", "group.g.ntp", "http-port"]);
    assert_eq!(of(10).collect::<Vec<_>>(), ["device"]);
}

#[test]
fn an_edit_with_an_older_program_counts() {
    let mut signed = signable(&one_text("all.later = 1\n"), 1).unwrap().files;
    signed.extend(one_text("all.timezone = 'UTC'\n"));
    assert_eq!(*as_written(&signed), one_text("all.timezone = 'UTC'\n"));
}

#[test]
fn the_texts_of_a_later_edition_are_skipped() {
    let written = one_text("all.later = 1\n");
    let mut signed = signable(&written, 1).unwrap().files;
    assert!(!is_too_new(&signed));
    signed.insert(format!("{LATER}{}", EDITION + 1), b"another form".into());
    assert!(is_too_new(&signed));
    assert_eq!(*as_written(&signed), written);
}

fn any_value() -> impl Strategy<Value = Value> {
    let text = || prop::collection::vec(any::<char>(), 0..6).prop_map(String::from_iter);
    let leaf = prop_oneof![
        text().prop_map(Value::String),
        any::<i64>().prop_map(Value::Integer),
        any::<f64>().prop_map(Value::Float),
        any::<bool>().prop_map(Value::Boolean),
        Just(Value::Float(f64::NEG_INFINITY)),
        Just(Value::Datetime("1979-05-27T07:32:00Z".parse().unwrap())),
    ];
    leaf.prop_recursive(3, 16, 4, move |inner| {
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..4).prop_map(Value::Array),
            prop::collection::vec((text(), inner), 0..4)
                .prop_map(|all| Value::Table(all.into_iter().collect())),
        ]
    })
}

proptest! {
    #[test]
    fn written_tables_are_read_back(value in any_value()) {
        let table = Table::from_iter([("key".to_owned(), value)]);
        prop_assert_eq!(write::document(&table).parse::<Table>().unwrap(), table);
    }
}

#[test]
fn the_fifth_edition_gets_all_but_the_further_host_names() {
    let text = "hosts.'10.0.0.1' = 'head'\nall.agent.open-ports = true\nall.network.a = {ports = 'boot', name-suffix = '-a'}";
    let Signable { files, left_out } = signable(&one_text(text), 1).unwrap();
    let editions: Vec<_> = left_out.iter().filter(|it| it.edition == 6).map(LeftOut::field).collect();
    assert_eq!(editions, ["all.network.a.name-suffix", "hosts"]);
    let fifth = String::from_utf8_lossy(&files[&format!("{LATER}5")]).into_owned();
    assert!(fifth.contains("open-ports") && !fifth.contains("head") && !fifth.contains("suffix"), "{fifth}");
    assert_eq!(*as_written(&files), one_text(text));
}

#[test]
fn no_earlier_edition_gets_an_entry_with_an_encrypted_file() {
    let text = "hosts.'10.0.0.1' = 'head'\nall.files.'/etc/k' = {encrypted = 'k', mode = '0400'}";
    let Signable { files, left_out } = signable(&one_text(text), 1).unwrap();
    let editions: Vec<_> = left_out.iter().map(|it| (it.field(), it.edition)).collect();
    assert_eq!(editions, [("all.files.\"/etc/k\"".to_owned(), 7), ("hosts".to_owned(), 6)]);
    let has_entry = |name: &&String| String::from_utf8_lossy(&files[*name]).contains("/etc/k");
    assert_eq!(files.keys().filter(has_entry).collect::<Vec<_>>(), ["bootfabric.edition-7"]);
}

#[test]
fn the_eighth_edition_gets_all_but_the_health_checks() {
    let text = "all.health-checks = 60\nall.files.'/etc/k' = {encrypted = 'k', mode = '0400'}";
    let Signable { files, left_out } = signable(&one_text(text), 1).unwrap();
    let editions: Vec<_> = left_out.iter().map(|it| (it.field(), it.edition)).collect();
    assert_eq!(editions, [("all.files.\"/etc/k\"".to_owned(), 7), ("all.health-checks".to_owned(), 9)]);
    let seventh = String::from_utf8_lossy(&files[&format!("{LATER}7")]).into_owned();
    assert!(
        seventh.contains("encrypted") && seventh.contains("0400") && !seventh.contains("health"),
        "{seventh}"
    );
    assert!(!files.contains_key(&format!("{LATER}8")));
    assert_eq!(*as_written(&files), one_text(text));
}

#[test]
fn the_twelfth_and_thirteenth_editions_get_address_plans_and_no_ipv6() {
    let plans = "subnet.'10.9.0.0/24'.pools = '10.9.0.10-10.9.0.20'\n\
                 node.n1 = {mac = ['02:00:00:00:00:01', '02:00:00:00:00:02'], address = '10.9.0.1'}\n";
    let written = one_text(&format!(
        "{plans}ipv4 = false\nsubnet.'10.9.0.0/24'.ipv6 = 'fd09::/64'\nsubnet.'10.9.0.0/24'.dns6 = 'fd09::53'\n"
    ));
    let Signable { mut files, left_out } = signable(&written, 1).unwrap();
    let editions: Vec<_> = left_out.iter().map(|it| format!("{} {}", it.edition, it.field())).collect();
    let expected = [
        "14 ipv4",
        "12 node.n1.mac.\"02:00:00:00:00:02\"",
        "14 subnet.\"10.9.0.0/24\".dns6",
        "14 subnet.\"10.9.0.0/24\".ipv6",
    ];
    assert_eq!(editions, expected);
    assert_eq!(
        files.keys().collect::<Vec<_>>(),
        ["bootfabric.edition-12", "bootfabric.edition-14", GENERATED]
    );
    assert_eq!(*as_written(&files), written);
    files.remove("bootfabric.edition-14").unwrap();
    assert_eq!(merged(&as_written(&files)).unwrap(), plans.parse().unwrap());
    let oldest = String::from_utf8_lossy(&files[GENERATED]).into_owned();
    assert!(["ipv", "dns6", ":02\""].iter().all(|word| !oldest.contains(word)), "{oldest}");
}

#[test]
fn only_editions_from_the_oldest_on_get_a_copy() {
    let written = one_text("all.swap.'/dev/sda' = ''\nhttp-port = 8080\nall.health-timeout = 5\n");
    let signed = |oldest| signable(&written, oldest).unwrap();
    assert_eq!(signed(EDITION).files, written);
    assert_eq!(signed(16).files, written);
    assert_eq!(signed(14).files.keys().collect::<Vec<_>>(), ["bootfabric.edition-16", GENERATED]);
    assert_eq!(signed(14).left_out.iter().map(LeftOut::field).collect::<Vec<_>>(), ["all.health-timeout"]);
    assert!(lacks_copies(&signed(14).files, &signed(8).files));
    assert!(!lacks_copies(&signed(8).files, &signed(14).files));

    // Each edition reads the same, whichever older ones have a copy too.
    let read = |oldest, edition| {
        let mut files = signed(oldest).files;
        files.retain(|name, _| edition_of(name).is_none_or(|own| own <= edition));
        merged(&as_written(&files)).unwrap()
    };
    for edition in FIRST_EDITION..=EDITION {
        for oldest in FIRST_EDITION..=edition {
            assert_eq!(read(oldest, edition), read(FIRST_EDITION, edition), "{oldest}, {edition}");
        }
    }
}

#[test]
fn copies_that_do_not_fit_are_refused_only_where_they_are_needed() {
    let written = one_text(&format!("all.health-timeout = 5\nall.vars.x = '{}'", "x".repeat(3 << 20)));
    assert_eq!(signable(&written, EDITION).unwrap().files, written);
    assert!(signable(&written, 14).unwrap_err().is::<NoRoomForCopies>());
}
