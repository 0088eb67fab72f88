//! `config set --waves`, as `docs/06-operations/03-waves.md` describes it. `team/waves.rs` has a second operator and old nodes.

use std::fs;

use anyhow::{Context, ensure};
use serde_json::{Value, json};

use crate::repository::manual::block_with;
use testkit::built_root::{Machine, Site};
use testkit::operator::each;
use testkit::{TIMEOUT, eventually};

/// slurmd fails while its file has a typing error. Each restart is logged. A file makes another unit fail.
const SYSTEMCTL: &str = r#"#!/bin/sh
state=active; ! grep -qs typo /etc/slurm.conf || state=failed
case "$*" in
    reboot | kexec) : >/run/shutdown ;;
    *restart*slurmd*) echo >>/run/restarts ;;
    is-active*) [ $state = active ] ;;
    is-system-running) echo degraded; exit 1 ;;
    list-units*) echo "user@$$.service loaded failed failed User Manager"; [ ! -e /run/failed ] || echo 'logrotate.service loaded failed failed Rotate log files' ;;
    show*) shift 3; for unit; do echo ActiveState=$state; echo; done ;;
esac
"#;
const MACHINES: &str = "node.n1.mac = '52:54:00:00:00:11'\nnode.n2.mac = '52:54:00:00:00:12'\nnode.n3.mac = '52:54:00:00:00:13'\n";
const COMMANDS: &str = "--drain 'echo drain $BOOTFABRIC_NODE >>/cluster/log' --resume 'echo resume $BOOTFABRIC_NODE >>/cluster/log'";

fn slurm(text: &str) -> String {
    format!("{MACHINES}all.files.'/etc/slurm.conf' = {{text = '{text}', restart = 'slurmd'}}\n")
}

fn boot(name: &'static str, configuration: &str) -> anyhow::Result<Option<(Site, Vec<Machine>)>> {
    let Some(mut site) = Site::new(name, "")? else { return Ok(None) };
    site.configures_first = true;
    site.put("bin/systemctl", SYSTEMCTL)?;
    site.put("usr/lib/systemd/system/slurmd.service", "[Service]\nExecStart=/bin/sh\n")?;
    site.build("node")?;
    site.configure(configuration)?;
    site.up()?;
    let mut machines = Vec::new();
    for number in 1..=3 {
        machines.push(site.boot(&format!("n{number}"), 10 + number)?);
    }
    site.run("config status --wait --timeout 60")?;
    Ok(Some((site, machines)))
}

/// Returns the words of a command that the guide shows.
fn command_of_guide(words: &str) -> String {
    let block = block_with("docs/06-operations/03-waves.md", words);
    let line = block.lines().find(|line| line.contains(words)).unwrap();
    line.trim_start_matches("sudo bootfabric ").replace(" cluster ", " configuration --yes ")
}

fn read(machine: &Machine, path: &str) -> String {
    fs::read_to_string(machine.root.join(path)).unwrap_or_default().trim_end_matches(' ').to_owned()
}

fn restarts(machine: &Machine) -> usize {
    read(machine, "run/restarts").len()
}

fn log(site: &Site) -> String {
    fs::read_to_string(site.cluster("log")).unwrap_or_default()
}

fn states(status: &Value) -> Value {
    each(&status["machines"]).map(|machine| machine["state"].clone()).collect()
}

#[test]
fn a_failing_change_stops_at_one_machine_and_its_correction_reaches_all() -> anyhow::Result<()> {
    let Some((site, mut machines)) = boot("waves", &slurm("old"))? else { return Ok(()) };
    let active = site.operator.json("config status")?["generation"].clone();
    site.write("cluster.toml", &slurm("typo"))?;
    ensure!(site.run("config diff configuration")?.contains("config set --waves"));
    let output =
        site.operator.run(&format!("{} {COMMANDS}", command_of_guide("--patience").replace("2m", "10s")));
    let messages = testkit::parts::refused(&output);
    ensure!(messages.contains(&format!("FAILED, back on configuration {active}")), "{messages}");
    ensure!(messages.contains("slurmd.service has failed"), "{messages}");
    assert_eq!(log(&site), "drain n1\nresume n1\n");
    assert_eq!(machines.iter().map(restarts).collect::<Vec<_>>(), [2, 0, 0]);
    site.operator.wait("config status", |status| status["done"] == 3 && status["generation"] == active)?;
    ensure!(site.run("status")?.contains("@config  configuration"));

    site.write("cluster.toml", &slurm("new"))?;
    // A unit that has failed before is no fault of the change.
    fs::write(machines[1].root.join("run/failed"), "")?;
    let at_once = site.operator.refused("config set configuration")?;
    ensure!(at_once.contains("has failed on n1"), "{at_once}");
    let messages = site.operator.done(&format!("{} {COMMANDS}", command_of_guide("--no-wait")))?;
    ensure!(messages.contains("had --health, and these have none"), "{messages}");
    let has_new = |machine: &Machine| read(machine, "etc/slurm.conf").starts_with("new");
    eventually("the canary has the change", TIMEOUT, || has_new(&machines[0]).then_some(()))?;
    // The canary is on trial for a minute.
    machines[0].restart_node()?;
    ensure!(!has_new(&machines[1]) && !has_new(&machines[2]));
    ensure!(site.operator.refused("config status --wait")?.contains("goes in waves"));
    site.run(&command_of_guide("--follow"))?;
    assert_eq!(
        log(&site),
        "drain n1\nresume n1\ndrain n1\nresume n1\ndrain n2\nresume n2\ndrain n3\nresume n3\n"
    );
    ensure!(machines.iter().all(has_new));
    ensure!(site.run("status")?.contains("until you run `bootfabric rollout finish`"));

    let rebooted = site.reset(machines.pop().context("no machine")?)?;
    ensure!(read(&rebooted, "etc/slurm.conf").starts_with("old"), "it boots with what is not active");
    site.operator
        .wait("config status", |status| states(status) == json!(["in-waves", "in-waves", "done"]))?;
    site.operator.wait_for_output("rollout status", 2, &["it has rebooted"])?;
    ensure!(site.operator.refused(&command_of_guide("finish"))?.contains("only 2 of 3"));
    site.run(&format!("{} --yes", command_of_guide("finish")))?;
    site.run("config status --wait --timeout 60")?;
    ensure!(has_new(&rebooted));
    assert_eq!(machines.iter().map(restarts).collect::<Vec<_>>(), [3, 1], "a unit has restarted for nothing");
    site.operator.wait("status --check", |_| true).map(drop)
}

#[test]
fn a_machine_reboots_in_its_turn_and_again_if_it_fails() -> anyhow::Result<()> {
    let of_two = |arguments: &str| format!("{MACHINES}node.'n[1-2]'.kernel-args = '{arguments}'\n");
    let Some((site, mut machines)) = boot("waves-reboot", MACHINES)? else { return Ok(()) };
    let other = machines.pop().context("no machine")?;
    let set = format!(
        "config set configuration --yes --patience 10s --health '! grep bad /proc/cmdline' {COMMANDS}"
    );

    site.write("cluster.toml", &of_two("test.good"))?;
    let (result, rebooted) = std::thread::scope(|scope| {
        let set = scope.spawn(|| site.run(&set));
        let rebooted: Vec<_> = machines.into_iter().map(|machine| site.reboot_when_asked(machine)).collect();
        (set.join().unwrap(), rebooted)
    });
    let rebooted = rebooted.into_iter().collect::<anyhow::Result<Vec<_>>>();
    let mut machines = rebooted.with_context(|| format!("`config set` ended with {result:?}"))?;
    ensure!(result?.contains("is active"));
    assert_eq!(log(&site), "drain n1\nresume n1\ndrain n2\nresume n2\n");
    ensure!(machines.iter().all(|machine| read(machine, "run/cmdline").contains("test.good")));
    site.operator.wait("config status", |status| status["done"] == 3)?;

    site.run("boot once local-disk n2 --yes")?;
    site.write("cluster.toml", &of_two("test.bad"))?;
    let messages = site.operator.done(&format!("{set} --no-wait"))?;
    ensure!(
        messages.contains("decides the next boot of n2") && messages.contains("waves on n1:"),
        "{messages}"
    );
    let canary = site.reboot_when_asked(machines.remove(0))?;
    ensure!(read(&canary, "run/cmdline").contains("test.bad"));
    let canary = site.reboot_when_asked(canary)?;
    ensure!(read(&canary, "run/cmdline").contains("test.good"));
    assert_eq!(site.operator.run("rollout status --follow").status.code(), Some(2));
    ensure!(log(&site).ends_with("resume n2\ndrain n1\nresume n1\n"), "{}", log(&site));
    ensure!([&canary, &machines[0], &other].iter().all(|machine| !machine.is_shutting_down()));
    site.operator.wait("config status", |status| status["done"] == 3).map(drop)
}
