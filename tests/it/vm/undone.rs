//! Three machines with systemd undo the changes that cut them off, and take others in waves.

use std::fs;

use anyhow::ensure;
use serde_json::Value;

use super::guide::{Guide, root_with};
use testkit::cluster::{BOOT_DEADLINE, MachineNode};
use testkit::eventually;
use testkit::operator::each;

const MACHINES: &str = "node.n1.mac = '52:54:00:00:00:11'
node.n2.mac = '52:54:00:00:00:12'
node.n3.mac = '52:54:00:00:00:13'
all.units.nftables = 'enabled'
";
const ONLY_SSH: &str = "all.files.'/etc/nftables.conf'.restart = 'nftables'
all.files.'/etc/nftables.conf'.text = '''
flush ruleset
table inet filter {
    chain input { type filter hook input priority 0; policy drop; tcp dport 22 accept; }
}
'''
";
/// Leaves no port for a connection. The second entry makes the kernel set `vm.dirty_ratio` to 0.
const NO_PORTS: &str = "all.sysctl.'net.ipv4.ip_local_reserved_ports' = '1024-65535'
all.sysctl.'vm.dirty_bytes' = 100000000";
const FAILING_UNIT: &str = "all.units.broken.text = '''
[Service]
ExecStart=/bin/sh -c 'touch /run/tried; exit 1'
[Install]
WantedBy=multi-user.target
'''
";
const GOOD: &str = "all.files.'/etc/motd'.text = \"in waves\\n\"\nall.kernel-args = 'lab.waves=1'\n";

fn set(guide: &Guide, entries: &str) -> anyhow::Result<()> {
    fs::write(guide.directory.join("cluster.toml"), format!("{MACHINES}{entries}"))?;
    guide.set()
}

fn power_on(guide: &Guide, time: &str) -> anyhow::Result<Vec<MachineNode>> {
    (1..=3)
        .map(|number| guide.power_on(&guide.spec(&format!("n{number}-{time}"), 10 + number)?, &[]))
        .collect()
}

/// Waits until all machines say that they have undone the `entry`.
fn wait_until_undone(guide: &Guide, entry: &str) -> anyhow::Result<()> {
    eventually(&format!("all machines to undo {entry}"), crate::vm::guide::TIMEOUT, || {
        let output = guide.lab.origin.command(&["config", "status", "--json"]).output()?;
        let status: Value = serde_json::from_slice(&output.stdout)?;
        let problems = each(&status["machines"]).filter_map(|machine| machine["problem"].as_str());
        let undone = problems.filter(|problem| problem.contains("was undone") && problem.contains(entry));
        ensure!(undone.count() == 3, "{status}");
        Ok(())
    })
}

#[test]
#[ignore = "soak: three machines with a Debian, which undo two changes and a boot, and reboot in waves"]
fn machines_with_systemd_survive_harmful_changes_and_take_a_good_one_in_waves() -> anyhow::Result<()> {
    let Some(guide) = Guide::new("undone", "", None, |_| root_with("debian-nftables", "nftables"))? else {
        return Ok(());
    };
    set(&guide, "")?;
    let mut machines = power_on(&guide, "first")?;
    machines.iter().try_for_each(|machine| guide.wait_for_boot(machine))?;
    guide.lab.origin.operate(&["config", "status", "--wait"])?;

    for (entries, name, script, as_before) in [
        (
            ONLY_SSH,
            "nftables.conf",
            "nft list chain inet filter input | grep -o 'policy [a-z]*'",
            "policy accept",
        ),
        (
            NO_PORTS,
            "ip_local_reserved_ports",
            "cat /proc/sys/net/ipv4/ip_local_reserved_ports /proc/sys/vm/dirty_ratio",
            "20",
        ),
    ] {
        set(&guide, entries)?;
        wait_until_undone(&guide, name)?;
        for machine in &machines {
            eventually("the earlier setting", crate::vm::guide::TIMEOUT, || {
                guide.expect(machine, script, as_before)
            })?;
            guide.lab.sound(machine)?;
        }
        if entries == ONLY_SSH {
            machines.iter().try_for_each(|machine| machine.machine.kill())?;
            machines = power_on(&guide, "again")?;
            for machine in &machines {
                machine.events().wait_for_name("config-undone", BOOT_DEADLINE)?;
            }
            wait_until_undone(&guide, name)?;
        }
        guide.lab.origin.operate(&["config", "undo", "--yes"])?;
        guide.lab.origin.operate(&["config", "status", "--wait"])?;
    }

    // A file that makes its unit fail cuts nobody off. The unit must run again with the earlier file.
    let has_state = |state| {
        let script = "systemctl show --property=ActiveState --value nftables";
        eventually(state, crate::vm::guide::TIMEOUT, || {
            machines.iter().try_for_each(|machine| guide.expect(machine, script, state))
        })
    };
    set(&guide, &ONLY_SSH.replace("policy drop", "polcy drop"))?;
    has_state("failed")?;
    guide.lab.origin.operate(&["config", "undo", "--yes"])?;
    has_state("active")?;

    stop_at_a_failing_unit(&guide, &machines)?;
    count_only_new_failures(&guide, &machines[0])?;
    reboot_without_the_operator(&guide, &machines)
}

/// Signs waves with these entries and `options`. Returns whether the command succeeds.
fn set_in_waves(guide: &Guide, entries: &str, options: &[&str]) -> anyhow::Result<bool> {
    fs::write(guide.directory.join("cluster.toml"), format!("{MACHINES}{entries}"))?;
    let mut command = guide.lab.origin.command(&["config", "set", "--yes", "--waves"]);
    let output = command.args(options).arg(&guide.directory).output()?;
    guide.lab.log(&String::from_utf8_lossy(&output.stderr));
    Ok(output.status.success())
}

fn stop_at_a_failing_unit(guide: &Guide, machines: &[MachineNode]) -> anyhow::Result<()> {
    ensure!(!set_in_waves(guide, FAILING_UNIT, &["--patience", "45s"])?, "the waves succeed");
    for (machine, has_tried) in machines.iter().zip(["yes", "no", "no"]) {
        guide.lab.sound(machine)?;
        guide.expect(
            machine,
            "! systemctl cat broken; test -e /run/tried && echo yes || echo no",
            has_tried,
        )?;
    }
    Ok(())
}

/// Checks a unit that the configuration does not name. It fails in one turn, and has failed before the next.
fn count_only_new_failures(guide: &Guide, canary: &MachineNode) -> anyhow::Result<()> {
    let change = "node.n1.groups.waves.gid = 2000";
    let fail = "systemd-run --unit=other --wait false; true";
    ensure!(
        !set_in_waves(guide, change, &["--patience", "20s", "--health", fail])?,
        "the failure is overlooked"
    );
    ensure!(set_in_waves(guide, change, &["--patience", "60s"])?, "the old failure counts");
    guide.expect(canary, "systemctl reset-failed other; getent group waves", "waves:x:2000:")
}

fn reboot_without_the_operator(guide: &Guide, machines: &[MachineNode]) -> anyhow::Result<()> {
    let origin = &guide.lab.origin;
    ensure!(set_in_waves(guide, GOOD, &["--no-wait", "--max-down", "2"])?, "the waves do not start");
    eventually("the canary to begin", crate::vm::guide::TIMEOUT, || {
        let log: Value = serde_json::from_str(&origin.operate(&["rollout", "log", "--json"])?)?;
        ensure!(log[0]["machines"][0]["state"] == "checking", "{log}");
        Ok(())
    })?;
    origin.process.kill()?;
    for machine in machines {
        let script = "cat /etc/motd; grep -o 'lab.waves=[0-9]' /proc/cmdline";
        eventually("the change and its reboot", crate::vm::guide::TIMEOUT, || {
            guide.expect(machine, script, "in waves\nlab.waves=1")
        })?;
    }
    eventually("the waves to be done", crate::vm::guide::TIMEOUT, || {
        guide.lab.ssh(&machines[0], "/run/bootfabric/bin/bootfabric rollout status")
    })?;

    let returned = guide.lab.cluster.start_host("returned", origin.home.clone(), &[])?;
    eventually("the operator to finish them", crate::vm::guide::TIMEOUT, || {
        returned.operate(&["rollout", "finish"])
    })?;
    let status = returned.operate(&["config", "status", "--wait"])?;
    ensure!(status.starts_with("3 of 3 machines"), "{status}");
    machines.iter().try_for_each(|machine| guide.lab.sound(machine))
}
