//! The first evening: the guide's lab on somebody else's network, with a small image.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::ensure;
use serde_json::Value;
use tempfile::TempDir;

use testkit::cluster::assets::{Assets, RootKind};
use testkit::this_program;

const LAB: &str = include_str!("../../../docs/examples/lab/site.toml");
const STEPS: &str = include_str!("../../../docs/examples/lab/site.steps");
/// The line of the guide's lab that names its image.
const RECIPE: &str = "source = \"base.toml\"";
/// One more machine, for whose NIC the image has no driver. Its fixed version keeps it out of the rollout.
const ODD: &str =
    "\n[machine.odd]\nswitch = 'office'\nserial = false\ncard = 'e1000e'\nimage = 'base@1'\non = false\n";

/// What a machine has from its lease: the netmask, the router, and a name server with search domains.
const FROM_LEASE: &str = "set -x; ip -4 address; ip route; cat /etc/resolv.conf; \
    ip -4 address | grep 'inet 172.20.*/20 ' && ! ip -4 address | grep '/22 ' && busybox ping -c 1 -w 20 203.0.113.1 && \
    grep '^nameserver 172.20.0.253' /etc/resolv.conf && grep '^search.* campus.example' /etc/resolv.conf";

/// A directory with a lab, which ends when this is dropped.
struct SiteLab(TempDir);

impl SiteLab {
    fn command(&self, words: &[&str]) -> Command {
        let mut command = Command::new(this_program());
        command.arg("lab").args(words).current_dir(self.0.path()).env("TMPDIR", self.0.path());
        command
    }

    /// Runs a lab command that must succeed. Its messages go to the test's own, at once.
    fn run(&self, words: &[&str]) -> anyhow::Result<()> {
        ensure!(self.command(words).status()?.success(), "`lab {}` has failed: see above", words.join(" "));
        Ok(())
    }

    /// Returns what a lab command prints. It must succeed.
    fn read(&self, words: &[&str]) -> anyhow::Result<String> {
        let output = self.command(words).output()?;
        let text = String::from_utf8(output.stdout)?;
        let why = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "`lab {}` has failed: {why}{text}", words.join(" "));
        Ok(text)
    }

    /// Prints all that may explain a failure.
    fn describe(&self) {
        for words in [
            &["inspect"][..],
            &["site"],
            &["screen", "a1", "--scrollback"],
            &["screen", "a2", "--scrollback"],
            &["console", "origin"],
            &["exec", "origin", "--", "bootfabric", "status"],
            &["exec", "a1", "--", "tail", "-n", "40", "/run/bootfabric/agent.log"],
            &["exec", "a2", "--", "tail", "-n", "40", "/run/bootfabric/agent.log"],
        ] {
            eprintln!(
                "--- lab {}\n{}",
                words.join(" "),
                self.read(words).unwrap_or_else(|error| error.to_string())
            );
        }
        let server = self.read(&["console", "site-server"]).unwrap_or_default();
        // Without the other computers.
        let lines: Vec<&str> = server.lines().filter(|line| !line.contains("02:73:69:74:65")).collect();
        eprintln!("--- the site's server\n{}", lines.join("\n"));
    }
}

impl Drop for SiteLab {
    fn drop(&mut self) {
        // The lab may not have started.
        let _ = self.command(&["destroy"]).output();
    }
}

#[test]
#[ignore = "verify: only a machine has a screen, and keeps a lease from firmware to system"]
fn machines_without_a_serial_console_boot_renew_and_roll_out_in_a_site() -> anyhow::Result<()> {
    if !netlab::ready_or_skip()? {
        return Ok(());
    }
    let assets = Assets::find(Path::new(this_program()))?;
    let image = format!(
        "source = '{}'\noptions = ['--kernel', '{}', '--modules', 'virtio', '--no-root-modules', '--fast']",
        assets.root(RootKind::Busybox)?.display(),
        assets.kernel()?.display()
    );
    ensure!(LAB.contains(RECIPE), "the guide's lab has another image");
    let evening = SiteLab(tempfile::tempdir_in("/tmp")?);
    fs::write(evening.0.path().join("site.toml"), LAB.replace(RECIPE, &image) + ODD)?;
    fs::write(evening.0.path().join("site.steps"), STEPS)?;
    evening.run(&["validate", "site.toml", "site.steps"])?;
    evening.run(&["deploy", "site.toml"])?;

    // One part that fails does not hide the others.
    let failure = odd_machine_shows_its_failure(&evening);
    let guide = evening.run(&["run", "site.steps"]);
    let mut results = vec![failure];
    if guide.is_ok() {
        results.push(site_has_seen_renewals(&evening));
        for machine in ["a1", "a2"] {
            results.push(screen_shows_the_phases(&evening, machine));
            results.push(evening.read(&["exec", machine, "--", "sh", "-c", FROM_LEASE]).map(drop));
        }
    }
    results.push(guide);
    let errors: Vec<String> =
        results.into_iter().filter_map(Result::err).map(|error| format!("{error:#}")).collect();
    if !errors.is_empty() {
        evening.describe();
    }
    ensure!(errors.is_empty(), "{}", errors.join("\n\n"));
    Ok(())
}

/// Checks that the failure and its remedy are on the screen at the same time, without scrolling.
fn odd_machine_shows_its_failure(evening: &SiteLab) -> anyhow::Result<()> {
    evening.run(&["power", "on", "odd"])?;
    let screen = evening.read(&["screen", "odd", "--until", "what to do:", "--within", "6m"]);
    evening.run(&["power", "off", "odd"])?;
    let screen = screen?;
    ensure!(screen.contains("[fail] link"), "the screen of odd names no failed phase:\n{screen}");
    // The vendor and device of the NIC. The screen wraps long lines.
    ensure!(
        screen.replace('\n', "").contains("8086:10d3"),
        "the screen of odd does not name its NIC:\n{screen}"
    );
    Ok(())
}

/// Checks the screen of a machine that the rollout has rebooted.
fn screen_shows_the_phases(evening: &SiteLab, machine: &str) -> anyhow::Result<()> {
    let screen = evening.read(&["screen", machine, "--scrollback"])?;
    for phase in ["link", "address", "release", "root"] {
        ensure!(
            screen.contains(&format!("[ ok ] {phase} ")),
            "the screen of {machine} lacks `{phase}`:\n{screen}"
        );
    }
    Ok(())
}

/// Checks that the site's verdict rests on observations.
fn site_has_seen_renewals(evening: &SiteLab) -> anyhow::Result<()> {
    let report: Value = serde_json::from_str(&evening.read(&["site", "--json"])?)?;
    let has_renewed = |machine: &&Value| machine["kept"] == true && machine["renewals"].as_u64() >= Some(3);
    let renewed = report["machines"].as_array().into_iter().flatten().filter(has_renewed).count();
    ensure!(renewed == 2, "two machines must have renewed three times: {report:#}");
    ensure!(report["other_leases"].as_u64() > Some(100), "few other computers have asked: {report:#}");
    Ok(())
}
