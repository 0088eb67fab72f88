//! Three machines with systemd undo the changes that cut them off.

use std::fs;

use anyhow::ensure;
use serde_json::Value;

use super::guide::{Guide, eventually, root_with};
use crate::released::operator::each;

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

fn set(guide: &Guide, entries: &str) -> anyhow::Result<()> {
    fs::write(guide.directory.join("cluster.toml"), format!("{MACHINES}{entries}"))?;
    guide.set()
}

/// Waits until all machines say that they have undone the `entry`.
fn wait_until_undone(guide: &Guide, entry: &str) -> anyhow::Result<()> {
    eventually(&format!("all machines to undo {entry}"), || {
        let output = guide.lab.origin.command(&["config", "status", "--json"]).output()?;
        let status: Value = serde_json::from_slice(&output.stdout)?;
        let problems = each(&status["machines"]).filter_map(|machine| machine["problem"].as_str());
        let undone = problems.filter(|problem| problem.contains("was undone") && problem.contains(entry));
        ensure!(undone.count() == 3, "{status}");
        Ok(())
    })
}

#[test]
#[ignore = "soak: three machines with a Debian, which wait twice until they undo a change"]
fn machines_with_systemd_undo_a_firewall_and_a_sysctl() -> anyhow::Result<()> {
    let Some(guide) = Guide::new("undone", "", None, |_| root_with("debian-nftables", "nftables"))? else {
        return Ok(());
    };
    set(&guide, "")?;
    let mut machines = Vec::new();
    for number in 1..=3 {
        machines.push(guide.power_on(&guide.spec(&format!("n{number}"), 10 + number)?, &[])?);
    }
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
            eventually("the earlier setting", || guide.expect(machine, script, as_before))?;
            guide.lab.sound(machine)?;
        }
        guide.lab.origin.operate(&["config", "undo", "--yes"])?;
        guide.lab.origin.operate(&["config", "status", "--wait"])?;
    }

    // A file that makes its unit fail cuts nobody off. The unit must run again with the earlier file.
    let has_state = |state| {
        let script = "systemctl show --property=ActiveState --value nftables";
        eventually(state, || machines.iter().try_for_each(|machine| guide.expect(machine, script, state)))
    };
    set(&guide, &ONLY_SSH.replace("policy drop", "polcy drop"))?;
    has_state("failed")?;
    guide.lab.origin.operate(&["config", "undo", "--yes"])?;
    has_state("active")
}
