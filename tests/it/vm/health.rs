//! A real kernel panics, with a real systemd, UEFI variables and a wrong clock.

use std::path::Path;

use anyhow::ensure;
use serde_json::{Value, json};

use super::roots::build_debian;
use testkit::cluster::assets::RootKind;
use testkit::cluster::debian::Debian;
use testkit::cluster::{Boot, Cluster, MachineNode};
use testkit::operator::is_only_error;
use testkit::site::DEADLINE;
use testkit::{eventually, this_program};

/// A check that passes once systemd has started everything, unless there is a file `/run/sick`.
const CONFIGURATION: &str = r#"
[all]
image = 'trixie'
health-checks = 10
files.'/etc/bootfabric/health.d/10-test' = {mode = '0755', text = '''#!/bin/sh
systemctl is-active multi-user.target || touch /run/too-early
cat /proc/self/cgroup; [ ! -e /run/sick ]'''}
"#;

/// Waits until the explanation of a machine is as `wanted`.
fn explained(lab: &Debian, mac: &str, what: &str, wanted: impl Fn(&Value) -> bool) -> anyhow::Result<Value> {
    let found = eventually(what, DEADLINE, || {
        let found = serde_json::from_slice(&lab.origin.ask(&["explain", mac, "--json"]).output()?.stdout)?;
        ensure!(!is_only_error(&found) && wanted(&found), "{found}");
        Ok(found)
    })?;
    lab.log(what);
    Ok(found)
}

#[test]
#[ignore = "soak: installs Debian 13, and boots it twice"]
fn a_wrong_clock_a_failed_check_and_a_kernel_panic_are_explained() -> anyhow::Result<()> {
    let program = Path::new(this_program());
    let Some(cluster) = Cluster::in_test(program, "panic", RootKind::Busybox, Boot::Uefi)? else {
        return Ok(());
    };
    let home = cluster.make_home("origin")?;
    build_debian(&cluster, &home, "trixie", "trixie", r#""systemd-sysv""#)?;
    let lab = Debian { origin: cluster.start_host("origin", home, &[])?, cluster };
    lab.origin.configure(CONFIGURATION)?;
    // It takes three clocks to name one.
    let _second = lab.cluster.start_host("second", lab.cluster.make_home("second")?, &[])?;

    let mut spec = lab.cluster.spec("a").memory_mib(1024).reboots();
    // By default a panic on the console ends every wait.
    spec.failures.clear();
    let machine = lab.cluster.power_on_as(&spec)?;
    machine.booted(RootKind::Debian)?;
    lab.sound(&machine)?;
    let mac = lab.ssh(&machine, "cat /sys/class/net/e*/address")?;
    let has_faults = |faults: Value| move |explanation: &Value| explanation["machine"]["faults"] == faults;
    ensure!(explained(&lab, &mac, "it is healthy", has_faults(Value::Null))?["log"].is_null());

    lab.ssh(&machine, "date -s '+3 hours 10 minutes'")?;
    let found = explained(&lab, &mac, "its clock is wrong", has_faults(json!(["clock"])))?;
    ensure!(found["machine"]["detail"] == "its clock is 3 h ahead of those of most nodes", "{found}");
    lab.ssh(&machine, "date -s '-3 hours -10 minutes' && touch /run/sick && test ! -e /run/too-early")?;
    let found = explained(&lab, &mac, "only its check fails", has_faults(json!(["health-check"])))?;
    ensure!(found["machine"]["detail"] == "10-test: 0::/system.slice/bootfabric-health.service", "{found}");

    panic(&lab, &machine)?;
    let found = explained(&lab, &mac, "it has crashed", |explanation| explanation["log"]["crash"] == true)?;
    let age = found["now"].as_i64().zip(found["log"]["at"].as_i64()).map(|(now, at)| now - at);
    ensure!(
        age.is_some_and(|age| (0..=lab.cluster.lab().elapsed().as_secs().cast_signed()).contains(&age)),
        "{found}"
    );
    let text = String::from_utf8(lab.origin.ask(&["explain", &mac]).output()?.stdout)?;
    println!("{text}");
    ensure!(text.contains("Kernel panic - not syncing: sysrq triggered crash"), "{text}");
    let log = String::from_utf8(lab.origin.ask(&["explain", &mac, "--log"]).output()?.stdout)?;
    ensure!(log.contains("Kernel panic"), "{log}");
    let whole: Value = serde_json::from_str(&lab.ssh(&machine, "cat /run/bootfabric/crash.json")?)?;
    let lines = whole["lines"].as_array().into_iter().flatten().filter_map(Value::as_str);
    let stamps = lines.filter_map(|line| line.strip_prefix('[')?.split_once(']')?.0.trim().parse().ok());
    let stamps: Vec<f64> = stamps.collect();
    ensure!(stamps.len() > 100 && stamps.is_sorted(), "{log}");

    // systemd has still found the records, and has erased them, so the next boot finds none.
    lab.sound(&machine)?;
    let left = lab.ssh(&machine, "grep -rq sysrq /var/lib/systemd/pstore && ls /sys/fs/pstore")?;
    ensure!(left.is_empty(), "{left}");
    Ok(())
}

/// Makes the kernel panic, and waits until the machine has booted again.
fn panic(lab: &Debian, machine: &MachineNode) -> anyhow::Result<()> {
    let events = machine.later_events();
    lab.ssh(machine, "sysctl kernel.panic=1; systemd-run --on-active=1 --timer-property=AccuracySec=1 sh -c 'echo c >/proc/sysrq-trigger'")?;
    machine.booted_in(&events, RootKind::Debian).map(drop)
}
