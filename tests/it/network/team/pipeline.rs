//! A job with a key, from a git checkout to a finished rollout, and a replacement that gets its secret.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;
use std::process::{Output, Stdio};

use anyhow::ensure;

use super::text;
use testkit::built_root::{Machine, Site};
use testkit::operator::{PARTS, each};
use testkit::{TIMEOUT, eventually, this_program};

const CLUSTER: &str = "[node.n1]\nmac = '52:54:00:00:00:11'\nfiles.'/etc/token'.encrypted = 'token'\n";
const SECRET: &str = "the secret cluster/token\n";
/// What the guide lets the job run.
pub(super) const DEPLOY: &str = "flock --close deploy.lock ./deploy";
/// Imitates the password store.
pub(super) const PASS: &str = "#!/bin/sh\n[ \"$1\" = show ] && echo \"the secret $2\"\n";

pub(super) fn write_program(path: &Path, text: &str) -> anyhow::Result<()> {
    fs::write(path, text)?;
    Ok(fs::set_permissions(path, fs::Permissions::from_mode(0o755))?)
}

/// Returns a private fabric whose machine `n1` runs `node@1`, and a checkout with its configuration.
fn site(name: &'static str) -> anyhow::Result<Option<(Site, Machine)>> {
    let Some(site) = Site::new(name, "--private")? else { return Ok(None) };
    site.build("node")?;
    site.configure("node.n1.mac = '52:54:00:00:00:11'\n")?;
    site.up()?;
    let machine = site.boot("n1", 11)?;
    let operator = &site.operator;
    fs::create_dir(operator.path("bin"))?;
    symlink(this_program(), operator.path("bin/bootfabric"))?;
    write_program(&operator.path("bin/pass"), PASS)?;
    fs::create_dir(operator.path("cluster"))?;
    fs::write(operator.path("cluster/cluster.toml"), CLUSTER)?;
    Ok(Some((site, machine)))
}

/// Adds the machine `n2`, which has run, and is now off and marked as in repair.
fn add_machine_in_repair(site: &Site) -> anyhow::Result<()> {
    let section = "node.n2.mac = '52:54:00:00:00:12'\n";
    site.write("spare.toml", section)?;
    site.run("config set --yes configuration")?;
    fs::write(site.operator.path("cluster/spare.toml"), section)?;
    let machine = site.boot("n2", 12)?;
    site.run("mark repair n2")?;
    machine.power_off()?;
    site.explains("n2", |machine| machine["up"] != true).map(drop)
}

/// Runs a shell command as a CI job does: without a terminal.
fn job(site: &Site, line: &str) -> Output {
    let path = format!("{}:{}", site.operator.path("bin").display(), std::env::var("PATH").unwrap());
    site.operator.other("sh").args(["-c", line]).stdin(Stdio::null()).env("PATH", path).output().unwrap()
}

/// Runs a shell command that must succeed, and returns its output.
fn shell(site: &Site, line: &str) -> anyhow::Result<String> {
    let output = job(site, line);
    ensure!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?.trim().to_owned())
}

/// Saves the script, and makes the operator's directory a checkout of a new repository.
fn check_out(site: &Site) -> anyhow::Result<()> {
    write_program(&site.operator.path("deploy"), include_str!("deploy-with-key.sh"))?;
    let line = "git init -q --bare origin.git && git init -q && git remote add origin origin.git";
    shell(site, line).map(drop)
}

/// Commits the configuration, and pushes it. Returns the commit.
fn push(site: &Site, subject: &str) -> anyhow::Result<String> {
    let commit = format!("git -c user.name=ci -c user.email=ci@example.org commit -qm '{subject}'");
    shell(site, &format!("git add cluster deploy && {commit} && git push -q origin HEAD:refs/heads/main"))?;
    shell(site, "git rev-parse --short HEAD")
}

fn wait_for_secret(machine: &Machine) -> anyhow::Result<()> {
    let read = || fs::read_to_string(machine.root.join("etc/token")).ok().filter(|text| text == SECRET);
    eventually("the secret is on the machine", TIMEOUT, read).map(drop)
}

#[test]
fn the_script_with_a_key_deploys_a_commit() -> anyhow::Result<()> {
    let Some((site, machine)) = site("pipeline")? else { return Ok(()) };
    add_machine_in_repair(&site)?;
    check_out(&site)?;
    let commit = push(&site, "Add a token")?;

    let (output, machine) = std::thread::scope(|scope| {
        let deploy = scope.spawn(|| job(&site, &format!("{DEPLOY} --fast {PARTS} 2>&1")));
        // A node reads new steps ten times a second. Without firmware, a machine can ask for its script sooner.
        let machine = machine.wait_for_shutdown().and_then(|()| site.reboot(machine));
        if machine.is_err() {
            // Otherwise the job would follow the rollout for ten minutes.
            site.operator.run("rollout hold");
        }
        (deploy.join().unwrap(), machine)
    });
    ensure!(output.status.success(), "{}\n{:?}", String::from_utf8_lossy(&output.stdout), machine.err());
    let machine = machine?;
    assert_eq!(machine.version, format!("node@{commit}"));
    wait_for_secret(&machine)?;
    assert_eq!(site.operator.json("rollout status")?[0]["rollout"]["action"], "finished");
    let log = site.operator.json("log")?;
    let of_commit = each(&log).filter(|entry| entry["message"] == format!("{commit} Add a token"));
    let commands: Vec<String> = of_commit.map(|entry| text(&entry["command"])).collect();
    assert_eq!(commands, ["rollout finish", "rollout start", "image build", "config set", "config set"]);
    site.run("hardware")?;
    ensure!(site.run("hardware n2").is_err(), "a machine that is off has reported its hardware");
    Ok(())
}

#[test]
fn the_script_with_a_key_signs_neither_an_old_commit_nor_files_that_the_image_cannot_apply()
-> anyhow::Result<()> {
    let Some((site, _machine)) = site("stale-job")? else { return Ok(()) };
    check_out(&site)?;
    let log = site.operator.json("log")?;
    let stops = |words: &str| {
        let output = job(&site, &format!("{DEPLOY} --fast {PARTS}"));
        let messages = String::from_utf8(output.stderr)?;
        ensure!(!output.status.success() && messages.contains(words), "{messages}");
        ensure!(site.operator.json("log")? == log, "it has signed something: {messages}");
        Ok(())
    };
    let older = push(&site, "Add a token")?;
    fs::write(site.operator.path("cluster/units.toml"), "all.units.missing = 'enabled'\n")?;
    push(&site, "Enable a unit")?;
    stops("the image has no such unit")?;
    shell(&site, &format!("git checkout -q {older}"))?;
    stops("not the newest commit")
}

#[test]
fn the_secret_of_waves_that_were_taken_back_is_not_signed_in_the_clear() -> anyhow::Result<()> {
    let Some((site, _machine)) = site("waves-secret")? else { return Ok(()) };
    fs::write(site.operator.path("cluster/token"), SECRET)?;
    site.run("config set cluster --yes --no-wait --drain 'exit 75'")?;
    site.run("config undo --yes")?;
    fs::write(site.operator.path("cluster/cluster.toml"), "node.n1.mac = '52:54:00:00:00:11'\n")?;
    site.run("config set cluster --yes")?;
    site.run("config get signed")?;
    ensure!(
        site.operator.path("signed/cluster.toml").exists() && !site.operator.path("signed/token").exists()
    );
    Ok(())
}

#[test]
fn a_replacement_gets_its_encrypted_file() -> anyhow::Result<()> {
    let Some((site, old)) = site("replacement")? else { return Ok(()) };
    let options = "cluster --yes --secret-command 'pass show cluster/{name}'";
    ensure!(job(&site, &format!("bootfabric config set {options}")).status.success());
    wait_for_secret(&old)?;
    old.power_off()?;
    site.explains("n1", |machine| machine["up"] != true)?;

    let (output, new) = std::thread::scope(|scope| {
        let words = format!("bootfabric config replace n1 52:54:00:00:00:21 {options} --timeout 60");
        let site = &site;
        let replace = scope.spawn(move || job(site, &words));
        let new = site.boot_unadmitted("spare", 21);
        (replace.join().unwrap(), new)
    });
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    wait_for_secret(&new?)
}
