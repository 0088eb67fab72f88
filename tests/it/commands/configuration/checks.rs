//! `config check` says no whenever `config set` or a machine would.

use std::fmt::Write;

use insta::assert_snapshot;
use testkit::operator::Operator;
use testkit::parts::has;

use super::{CHECK, N1, SET};

#[test]
fn set_warns_if_it_cannot_compare_files_with_the_active_secrets() {
    let operator = Operator::with_fabric("--private");
    let warnings = || String::from_utf8(operator.run(SET).stderr).unwrap();
    operator.write("cluster/cluster.toml", "all.files.'/etc/motd'.text = 'soon-lost'\n");
    operator.done(SET).unwrap();
    assert!(!warnings().contains("cannot compare"));

    for entry in std::fs::read_dir(operator.path("home/store/objects")).unwrap() {
        let path = entry.unwrap().path();
        if String::from_utf8_lossy(&std::fs::read(&path).unwrap()).contains("soon-lost") {
            std::fs::remove_file(path).unwrap();
        }
    }
    has(&warnings(), &["cannot compare your files with the encrypted files", "the store has lost"]);
}

#[test]
fn entries_of_different_layers_conflict_without_an_image() {
    let operator = Operator::with_fabric("");
    let all = "[all]\nfiles.'/a'.text = ''\nmounts.'/home'.type = 'nfs'\n";
    operator.write(
        "cluster/cluster.toml",
        format!("{all}{N1}files = {{ '/a/b'.text = '', '/home/x'.text = '' }}"),
    );
    assert_snapshot!(operator.transcript(CHECK));
}

#[test]
fn entries_that_a_machine_would_refuse_or_ignore_fail_the_check_and_are_not_signed() {
    // A right entry, and how to spoil it.
    let ib = "{ports = 'pci:0000:5e:00.0', mtu = 65520, mode = 'connected'}";
    let guids = "ports = ['0c:42:a1:03:00:11:22:33', '0c:42:a1:03:00:11:22:34']";
    let timer = "[Timer]\\nOnCalendar=daily\\n[Install]\\nWantedBy=timers.target";
    let cases = [
        ("mounts.'/a' = {what = 'nas:/home', type = 'nfs'}".to_owned(), ":", ""),
        ("mounts.'/b' = {what = '[fd00::1]:/home', type = 'nfs4'}".into(), "[fd00::1]", "fd00::1"),
        ("mounts.'/c'.what = '10.77.0.21:/home'".into(), ":", ""),
        ("mounts.'/d' = {what = '//nas/home', type = 'cifs'}".into(), "//", ""),
        ("mounts.'/e' = {what = '/a/e', options = 'bind'}".into(), "'/a", "'a"),
        ("mounts.'/f' = {what = 'LABEL=f', type = 'xfs'}".into(), "xfs", "XFS"),
        ("swap.'/swapfile' = true".into(), "true", "'8G'"),
        ("swap.'/dev/sdb' = 'pri=5,discard=once,x-systemd.makefs'".into(), "pri", "priority"),
        (format!("network.ib = {ib}"), ", mode = 'connected'", ""),
        ("network.p = {on = 'ib', pkey = 0x8001}".into(), "0x", ""),
        ("network.q = {on = 'ib', pkey = 0x1f42, mtu = 4092}".into(), "4092", "9000"),
        ("network.r = {on = 'ib', pkey = 3}".into(), "pkey", "vlan"),
        (format!("network.s = {{{guids}, bond = 'active-backup'}}"), "active-backup", "802.3ad"),
        (format!("units.'a.timer' = {{state = 'enabled', text = \"{timer}\"}}"), "[Install]\\n", "#"),
        (format!("units.'b.timer'.text = \"{timer}\""), "dar=", "der="),
        (
            "files.'/etc/systemd/system/c.service.d/a.conf'.text = \"[Service]\\nNice=1\"".into(),
            "Service",
            "Unit",
        ),
        ("users.ann.group = 'physics'".into(), "ys", "sy"),
    ];
    let operator = Operator::with_fabric("");
    let write = |lines: Vec<String>| {
        let text = format!("[all]\n{}\ngroups.physics = {{}}\nmodules.ib_ipoib = true\n", lines.join("\n"));
        operator.write("cluster/cluster.toml", text);
    };
    write(cases.iter().map(|(right, ..)| right.clone()).collect());
    assert_eq!(operator.done(CHECK).unwrap(), "");
    write(cases.iter().map(|(entry, right, wrong)| entry.replacen(right, wrong, 1)).collect());
    assert_snapshot!(operator.transcript(CHECK));
    has(&operator.refused(SET).unwrap(), &["cluster.toml:2: "]);
}

#[test]
fn what_may_not_work_is_only_noted() {
    let operator = Operator::with_fabric("");
    let text = "[all]\nusers.ann = {group = 'slurm', groups = 'vidoe'}\nunits.'a.timer'.text = \"[Timer]\\nOnFullMoon=yes\"\n\
                network.ib = {ports = 'pci:0000:5e:00.0', mode = 'connected'}";
    operator.write("cluster/cluster.toml", text);
    assert_snapshot!(operator.transcript(CHECK));
}

#[test]
fn errors_say_how_to_write_a_value() {
    let operator = Operator::with_fabric("");
    let mut shown = String::new();
    for entry in [
        "network.a.ports = 'eth0'",
        "network.ib0.ports = 'ib0'",
        "network.a = {ports = ['eth0', 'eth1'], bond = '802.3ad'}",
        "network.a = {on = 'eno1', vlan = 2}",
        "files.'/a' = {text = '', mode = 0644}",
        "files.'/a'.text = ''\nfiles.'/a'.mode = 755",
        "files.'/a' = {text = '', mode = 0o600}",
        "network.a = {ports = 'boot', mode = '802.3ad'}",
        "network.a = {ports = 'boot', bond = 'LACP'}",
        "network.a = {on = 'boot', pkey = '8001'}",
        "network.a = {on = 'boot', pkey = '0x7fff'}",
        "users.ann.uid = '1001'",
        "users.ann.uid = -1",
    ] {
        operator.write("cluster/cluster.toml", format!("[all]\n{entry}\n"));
        shown += &format!("# {entry:?}\n{}", operator.transcript(CHECK));
    }
    assert_snapshot!(shown);
}

#[test]
fn the_example_in_the_guide_passes() {
    let operator = Operator::with_fabric("");
    let page = include_str!("../../../../docs/03-configuration/02-machines.md");
    for name in ["cluster/cluster.toml", "cluster/nodes.toml", "cluster/slurm.conf"] {
        let block = page.split_once(&format!("\n`{name}`")).unwrap().1.split("```").nth(1).unwrap();
        operator.write(name, block.split_once('\n').unwrap().1);
    }
    operator.write("cluster/install-driver.sh", "#!/bin/sh\n");
    operator.write("cluster/tools.tar.zst", "");
    assert_eq!(operator.done(CHECK).unwrap(), "");
}

#[test]
fn templates_are_tried_for_every_machine() {
    let operator = Operator::with_fabric("");
    let mut text = "[group.g]\nfiles.'/x'.template = 't'\n[node]\n'n[1-300]'.group = 'g'\n".to_owned();
    (1..=300).for_each(|n| writeln!(text, "n{n}.vars.bmc = 'bmc{n}'").unwrap());
    operator.write("cluster/cluster.toml", text.replace("n290.vars.bmc", "n290.vars.bcm"));
    operator.write("cluster/t", "{{ node.vars.bmc }}");
    has(&operator.refused(CHECK).unwrap(), &["`node.vars.bmc`", "(for n290)"]);

    // A slow template is rendered for fewer machines, but for each that lacks a variable.
    let slow = "{% set filler = 'x' * 4000000 %}";
    operator.write("cluster/t", format!("{slow}{{{{ node.vars.bmc }}}}"));
    has(&operator.refused(CHECK).unwrap(), &["(for n290)"]);
    operator.write("cluster/t", format!("{slow}{{{{ 1 // (290 - node.name[1:] | int) }}}}"));
    has(&String::from_utf8_lossy(&operator.run(CHECK).stderr), &["note: t:1: ", "--all-machines"]);
    has(&operator.refused(&format!("{CHECK} --all-machines")).unwrap(), &["(for n290)"]);
}

#[test]
fn equal_errors_are_folded() {
    let operator = Operator::with_fabric("");
    let line =
        |n: u32| format!("n{n} = {{ mac = '52:54:00:00:{:02x}:{:02x}', bmc = 'x' }}\n", n / 256, n % 256);
    operator.write(
        "cluster/nodes.toml",
        format!("[node]\n{}last.mac = 5\n", (1..=3000).map(line).collect::<String>()),
    );
    assert_snapshot!(operator.transcript(CHECK));
}

#[test]
fn check_and_set_name_the_same_limits() {
    let ranges: String = ('a'..='z').map(|letter| format!("[node.'{letter}[1-60000]']\n")).collect();
    let many = (0..1100).map(|n| (format!("part{n}.toml"), String::new())).collect();
    let one = |name: &str, text: String| vec![(name.to_owned(), text)];
    for (files, limit) in [
        (many, "1024 files"),
        (one("large.toml", "#".repeat(5 << 20)), "4194304 bytes"),
        (one(&format!("{}.toml", "x".repeat(220)), String::new()), "200"),
        (one("nodes.toml", ranges), "100000 names"),
        (one("nodes.toml", "[node.'n[1-999]x[1-999]']".to_owned()), "65536 names"),
        (one("deep.toml", format!("all.vars.a = {}", "[".repeat(100_000))), "deep.toml:1"),
        (one("deep.toml", format!("all.vars{} = 1", ".a".repeat(100_000))), "deep.toml:1"),
    ] {
        let operator = Operator::with_fabric("");
        operator.write("cluster/cluster.toml", N1);
        files.iter().for_each(|(name, text)| operator.write(&format!("cluster/{name}"), text));
        has(&operator.refused(CHECK).unwrap(), &[limit]);
        has(&operator.refused(SET).unwrap(), &[limit]);
    }
}

#[test]
fn show_prints_the_address_that_a_machine_derives() {
    let operator = Operator::with_fabric("");
    let network = "all.network.data = { on = 'boot', vlan = 20, address = ['10.80.0.0/22', 'fd00::/64'] }";
    operator.write("cluster/cluster.toml", format!("{network}\n{N1}address = '10.77.1.7'\n"));
    operator.done(SET).unwrap();
    let shown = operator.printed("config show n1").unwrap();
    let derived = shown.lines().find_map(|line| line.strip_prefix("network.data.derived-address"));
    assert_eq!(derived.map(str::trim), Some("10.80.1.7/22 fd00::107/64"), "{shown}");
}
