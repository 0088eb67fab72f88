//! `docs/03-configuration/06-time.md`, with three machines whose clocks differ by years.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::process::Stdio;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, ensure};
use netlab::MachineSpec;

use super::guide::{Guide, root_with};
use testkit::cluster::MachineNode;
use testkit::eventually;

const PAGE: &str = include_str!("../../../docs/03-configuration/06-time.md");
/// An ordinary service that records when it starts.
const SERVICE: &str = r#"all.units.first.text = """
[Service]
Type=oneshot
ExecStart=/bin/sh -c 'date +%%s >/run/started'
[Install]
WantedBy=multi-user.target
"""
"#;
const HOUR: f64 = 3600.0;

fn now() -> f64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs_f64()
}

/// Returns the least and the most seconds by which the clock of a machine can be ahead of this computer's.
fn lead(guide: &Guide, machine: &MachineNode) -> anyhow::Result<(f64, f64)> {
    let mut ssh = guide.lab.ssh_command(machine)?;
    let mut ssh = ssh
        .arg("while read -r _; do echo $EPOCHREALTIME; done")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()?;
    let mut questions = ssh.stdin.take().context("no input")?;
    let mut answers = BufReader::new(ssh.stdout.take().context("no output")?).lines();
    let mut least = f64::MIN;
    let mut most = f64::MAX;
    for _ in 0..10 {
        let before = now();
        writeln!(questions)?;
        let time: f64 = answers.next().context("no answer")??.parse()?;
        least = least.max(time - now());
        most = most.min(time - before);
    }
    drop(questions);
    ssh.wait()?;
    Ok((least, most))
}

/// Waits until all clocks are within a second. Returns their lead.
fn agreement(guide: &Guide, machines: &[&MachineNode]) -> anyhow::Result<f64> {
    eventually("the clocks to agree", crate::vm::guide::TIMEOUT, || {
        let leads =
            machines.iter().map(|machine| lead(guide, machine)).collect::<anyhow::Result<Vec<_>>>()?;
        let least = leads.iter().map(|(least, _)| *least).fold(f64::MAX, f64::min);
        let most = leads.iter().map(|(_, most)| *most).fold(f64::MIN, f64::max);
        ensure!((most - least).abs() < 1.0 && leads.iter().all(|(least, most)| least <= most), "{leads:?}");
        guide.lab.log(&format!("{} clocks are within {:.3} s", machines.len(), most - least));
        Ok(least)
    })
}

/// Checks that the services of a machine have started with about this `lead`.
fn check_start(guide: &Guide, machine: &MachineNode, lead: f64) -> anyhow::Result<()> {
    guide.wait_for_boot(machine)?;
    let started: f64 = guide.lab.ssh(machine, "cat /run/started")?.parse()?;
    guide.lab.log(
        &guide
            .lab
            .ssh(machine, "journalctl -o cat -u bootfabric-clock; systemd-analyze blame | grep -e -clock")?,
    );
    ensure!(
        (started - now() - lead).abs() < HOUR,
        "{}: its services have started at {started}",
        machine.name
    );
    Ok(())
}

#[test]
#[ignore = "soak: five boots of a Debian"]
fn clocks_agree_without_a_server_and_after_the_leader_is_off() -> anyhow::Result<()> {
    let Some(guide) = Guide::new("time", PAGE, None, |_| root_with("debian-chrony", "chrony"))? else {
        return Ok(());
    };
    fs::write(guide.directory.join("more.toml"), SERVICE)?;
    guide.set()?;
    let power_on = |name: &str, number: u8, year: u32| {
        let spec = MachineSpec { clock: Some(format!("{year}-06-01T00:00:00")), ..guide.spec(name, number)? };
        guide.power_on(&spec, &[])
    };

    let t1 = power_on("t1", 11, 2001)?;
    // No time server runs yet, so it takes the time of the node that boots it.
    check_start(&guide, &t1, 0.0)?;
    guide.lab.ssh(&t1, "systemctl stop chrony; date --set '+2 years'")?;
    let t2 = power_on("t2", 12, 2033)?;
    let t3 = power_on("t3", 13, 2036)?;
    guide.wait_for_boot(&t2)?;
    guide.wait_for_boot(&t3)?;
    guide.lab.ssh(&t1, "systemctl start chrony")?;
    let lead = agreement(&guide, &[&t1, &t2, &t3])?;
    ensure!((lead / (24.0 * HOUR) - 730.5).abs() < 1.0, "they do not follow t1: {lead}");

    t1.machine.kill()?;
    t3.machine.kill()?;
    let t3 = power_on("t3-again", 13, 2001)?;
    check_start(&guide, &t3, lead)?;
    agreement(&guide, &[&t2, &t3])?;

    // The leader returns with a wrong clock, and must not pass that on.
    let t1 = power_on("t1-again", 11, 2040)?;
    check_start(&guide, &t1, lead)?;
    let later = agreement(&guide, &[&t1, &t2, &t3])?;
    ensure!((later - lead).abs() < HOUR, "the time has jumped from {lead} to {later}");
    Ok(())
}
