//! The policies of the guides as forced commands of a real sshd, and a computer without a key that connects to it.

use std::fs;
use std::os::unix::fs::symlink;
use std::process::{Command, Output, Stdio};

use anyhow::ensure;
use netlab::{Host, Process};
use serde_json::Value;

use super::pipeline::{DEPLOY, PASS, write_program};
use super::text;
use crate::repository::manual::block_with;
use testkit::built_root::Site;
use testkit::operator::{ORIGIN, PARTS, each};
use testkit::parts::run;
use testkit::{TIMEOUT, eventually, this_program};

const DEPLOY_PAGE: &str = "docs/07-security/07-ci.md";
const PROPOSALS_PAGE: &str = "docs/07-security/08-proposals.md";
const CLUSTER: &str = "group.gpu.image = 'gpu'\ngroup.compute = {}\n\
    node.n1 = {mac = '52:54:00:00:00:11', group = ['gpu', 'compute']}\nnode.login.mac = '52:54:00:00:00:12'\n";
/// Gives the program in its arguments the directory `etc` as `/etc`, and a `/run` of its own.
const WITH_OWN_ETC: &str = "mount --bind etc /etc; mount -t tmpfs tmpfs /run; mkdir /run/sshd; exec \"$@\"";

/// A computer that can reach the operator's only through SSH.
struct Proposer<'a> {
    site: &'a Site,
    host: Host,
    sshd: Process,
}

impl<'a> Proposer<'a> {
    /// Follows a `page` of the guide, whose policy has this file name.
    fn new(site: &'a Site, page: &str, policy: &str) -> anyhow::Result<Self> {
        let at = |name: &str| site.operator.path(name);
        for directory in ["bin", "etc/bootfabric", "runner/bin"] {
            fs::create_dir_all(at(directory))?;
        }
        symlink(this_program(), at("bin/bootfabric"))?;
        symlink(this_program(), at("runner/bin/bootfabric"))?;
        write_program(&at("bin/pass"), PASS)?;
        for key in ["host-key", "runner/key"] {
            run(Command::new("ssh-keygen").args(["-q", "-t", "ed25519", "-N", "", "-f"]).arg(at(key)));
        }
        fs::write(at("etc/bootfabric").join(policy), block_with(page, "changes = "))?;
        let line = block_with(page, "restrict,command=");
        let public = fs::read_to_string(at("runner/key.pub"))?;
        fs::write(at("authorized_keys"), line.replace("ssh-ed25519 AAAA…", public.trim()))?;
        let top = site.operator.directory.display();
        fs::write(at("etc/passwd"), format!("root:*:0:0::{top}:/bin/sh\nsshd:*:100:0::/:/bin/sh\n"))?;
        let settings = format!(
            "HostKey {top}/host-key\nAuthorizedKeysFile {top}/authorized_keys\nStrictModes no\nPidFile none\n\
             SetEnv PATH={top}/bin:/usr/bin:/bin BOOTFABRIC_DIR=home BOOTFABRIC_STATE=state\n"
        );
        fs::write(at("etc/sshd_config"), settings)?;
        let mut command = site.computer.command("unshare");
        command.args([
            "--mount",
            "sh",
            "-ec",
            WITH_OWN_ETC,
            "sh",
            "sshd",
            "-D",
            "-e",
            "-f",
            "/etc/sshd_config",
        ]);
        let sshd = site.computer.spawn("sshd", command.current_dir(&site.operator.directory))?;

        let known = format!("{ORIGIN} {}", fs::read_to_string(at("host-key.pub"))?);
        fs::write(at("runner/known_hosts"), known)?;
        let options =
            format!("-o HostName={ORIGIN} -o UserKnownHostsFile={top}/runner/known_hosts -o BatchMode=yes");
        let ssh = format!("#!/bin/sh\nexec /usr/bin/ssh -F none -i {top}/runner/key {options} \"$@\"\n");
        write_program(&at("runner/bin/ssh"), &ssh)?;
        let proposer = Self { site, host: site.link.host("runner", "10.77.0.3/21")?, sshd };
        // The client's own command is ignored.
        eventually("sshd answers", TIMEOUT, || proposer.refused("ssh root@head id", "is empty").ok())
            .map_err(|error| {
                anyhow::anyhow!("{error}: {:?} {}", proposer.job("ssh root@head"), proposer.sshd.describe())
            })?;
        Ok(proposer)
    }

    fn job(&self, line: &str) -> Output {
        let directory = self.site.operator.path("runner");
        let path = format!("{}/bin:{}", directory.display(), std::env::var("PATH").unwrap());
        let mut shell = self.host.command("sh");
        shell.args(["-ec", line]).current_dir(&directory).stdin(Stdio::null()).env("PATH", path);
        shell.env("BOOTFABRIC_DIR", "none").env("BOOTFABRIC_STATE", "none").output().unwrap()
    }

    fn done(&self, line: &str) -> anyhow::Result<String> {
        let output = self.job(line);
        ensure!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(String::from_utf8(output.stdout)?.trim().to_owned())
    }

    /// Checks that a line fails with these `words`, and signs nothing.
    fn refused(&self, line: &str, words: &str) -> anyhow::Result<()> {
        let log = self.site.operator.json("log")?;
        let output = self.job(line);
        let messages = String::from_utf8(output.stderr)?;
        ensure!(output.status.code() == Some(1) && messages.contains(words), "{line}: {messages}");
        ensure!(self.site.operator.json("log")? == log, "it has signed something: {messages}");
        Ok(())
    }

    /// Commits and pushes this configuration, and returns the commit.
    fn push(&self, text: &str, subject: &str) -> anyhow::Result<String> {
        fs::write(self.site.operator.path("runner/cluster/cluster.toml"), text)?;
        let commit = format!("git -c user.name=ci -c user.email=ci@example.org commit -qm '{subject}'");
        self.done(&format!("git add cluster; {commit}; git push -q origin HEAD:refs/heads/main"))?;
        self.done("git rev-parse --short HEAD")
    }
}

fn site(name: &'static str) -> anyhow::Result<Option<Site>> {
    let Some(site) = Site::new(name, "--private")? else { return Ok(None) };
    site.build("node")?;
    site.build("gpu")?;
    site.run("image release gpu")?;
    site.configure(CLUSTER)?;
    site.up()?;
    Ok(Some(site))
}

#[test]
fn the_script_of_the_guide_deploys_through_sshd_without_a_key() -> anyhow::Result<()> {
    let Some(site) = site("keyless")? else { return Ok(()) };
    let machine = site.boot("n1", 11)?;
    let job = Proposer::new(&site, DEPLOY_PAGE, "ci.toml")?;
    write_program(&site.operator.path("runner/deploy"), &block_with(DEPLOY_PAGE, "rollout start"))?;
    job.done(
        "mkdir cluster; cp ../home/fabric.toml .bootfabric.toml; git init -q --bare origin.git; git init -q",
    )?;
    job.done(
        "git remote add origin origin.git; for it in ../*; do [ -d $it/keys ] || ln -sn $it . || :; done",
    )?;
    let deploy = format!("{DEPLOY} --fast {PARTS}");

    let older = job.push(&format!("{CLUSTER}group.gpu.units.missing = 'enabled'\n"), "Enable a unit")?;
    job.refused(&deploy, "the image has no such unit")?;
    job.push(&format!("{CLUSTER}all.timezone = 'UTC'\n"), "Change all machines")?;
    job.refused(&deploy, "the policy does not allow this")?;
    job.refused(&format!("git checkout -q {older}; {deploy}"), "not the newest commit")?;
    job.done("git checkout -q -")?;
    let closed_pipe = "mkfifo pipe; exec 3<>pipe 4>pipe 3<&-; rm pipe";
    job.refused(&format!("{closed_pipe}; bootfabric config set cluster --propose - >&4"), "after the pipe")?;

    // A person's reboot stays in its head after its end.
    let machine = std::thread::scope(|scope| {
        scope.spawn(|| site.run("reboot n1 --yes --no-wait"));
        site.reboot_when_asked(machine)
    })?;
    site.operator.wait("rollout status", |rollouts| {
        each(rollouts).all(|rollout| rollout["machines"][0]["state"] == "healthy")
    })?;

    let with_token = format!("{CLUSTER}group.gpu.files.'/etc/token'.encrypted = 'gpu/token'\n");
    let commit = job.push(&with_token, "Add a token")?;
    let (output, machine) = std::thread::scope(|scope| {
        let deploy = scope.spawn(|| job.job(&deploy));
        eventually("a shutdown", 3 * TIMEOUT, || {
            (machine.is_shutting_down() || deploy.is_finished()).then_some(())
        })
        .ok();
        let machine = if machine.is_shutting_down() { site.reboot(machine) } else { Ok(machine) };
        if machine.is_err() {
            site.operator.run("rollout hold");
        }
        (deploy.join().unwrap(), machine)
    });
    ensure!(output.status.success(), "{}\n{:?}", String::from_utf8_lossy(&output.stderr), machine.err());
    let machine = machine?;
    assert_eq!(machine.version, format!("gpu@{commit}"));
    assert_eq!(fs::read_to_string(machine.root.join("etc/token"))?, "the secret cluster/gpu/token\n");
    assert_eq!(site.operator.json("rollout status --group gpu")?[0]["rollout"]["action"], "finished");
    let log = site.operator.json("log")?;
    let of_job = each(&log)
        .filter(|entry| entry["proposer"] == "ci" && entry["message"] == format!("{commit} Add a token"));
    let commands: Vec<String> = of_job.map(|entry| text(&entry["command"])).collect();
    assert_eq!(commands, ["rollout start", "rollout start", "image build", "config set", "config set"]);

    // The job may take its own change back. The approver ends the waves although the connection is lost.
    job.push(CLUSTER, "Revert")?;
    job.done(
        "bootfabric config set cluster --propose revert; ssh -T root@head <revert 2>said & \
         until grep -q interrupt said; do kill -0 $!; sleep 0.05; done; kill $!",
    )?;
    let has_ended = |log: &Value| each(log).filter(|entry| entry["proposer"] == "ci").count() == 7;
    eventually("the end of the waves", 3 * TIMEOUT, || site.operator.json("log").ok().filter(has_ended))?;
    eventually("the token is gone", TIMEOUT, || (!machine.root.join("etc/token").exists()).then_some(()))?;
    Ok(())
}

#[test]
fn a_proposer_finds_no_way_around_a_pause_or_the_waves() -> anyhow::Result<()> {
    let Some(site) = site("no-way")? else { return Ok(()) };
    site.build("gpu")?;
    let machine = site.boot("n1", 11)?;
    let job = Proposer::new(&site, PROPOSALS_PAGE, "on-call.toml")?;
    let policy = "name = 'ci'\nchanges = ['config', 'mark', 'rollout']\ngroups = 'gpu'\nimages = 'gpu'\n";
    fs::write(site.operator.path("etc/bootfabric/on-call.toml"), policy)?;
    let propose = |words: &str| format!("bootfabric {words} --propose - | ssh -T root@head");

    fs::write(
        site.operator.path("runner/cluster.toml"),
        CLUSTER.replace("image = 'gpu'", "image = 'gpu@2'"),
    )?;
    job.refused(&propose("config set cluster.toml"), "lack \"release\"")?;
    fs::write(
        site.operator.path("runner/cluster.toml"),
        CLUSTER.replace("group.gpu.image = 'gpu'", "group.gpu = {}"),
    )?;
    job.refused(&propose("config set cluster.toml"), "lack \"node\"")?;
    // The fault that the operator has signed is not the reason.
    let faulty = format!("{CLUSTER}all.units.missing = 'enabled'\n");
    site.configure(&faulty)?;
    fs::write(
        site.operator.path("runner/cluster.toml"),
        format!("{faulty}group.gpu.files.'/etc/motd'.text = 'new'\n"),
    )?;
    job.done(&propose("mark repair n1 --reason x"))?;
    job.refused(&propose("config set cluster.toml"), "none would try it first")?;
    job.done(&propose("mark clear n1"))?;

    site.start_rollout("rollout start gpu@2 --group gpu --max-down 3")?;
    job.refused(&propose("rollout back"), "allows 1 of these")?;
    job.done(&propose("rollout hold"))?;
    job.refused(&propose("rollout back"), "the paused rollout of gpu")?;
    machine.power_off().map(drop)
}

#[test]
fn the_person_on_call_of_the_guide_marks_and_reboots() -> anyhow::Result<()> {
    let Some(site) = site("on-call")? else { return Ok(()) };
    let machine = site.boot("n1", 11)?;
    let person = Proposer::new(&site, PROPOSALS_PAGE, "on-call.toml")?;
    let lines = block_with(PROPOSALS_PAGE, "mark repair");
    let (mark, reboot) = lines.trim().split_once('\n').unwrap();
    let propose = |words: &str| format!("bootfabric {words} --propose - | ssh -T root@head");

    person.refused(&mark.replace("n07", "login"), "do not have login")?;
    person.refused(&propose("reboot n1 --health 'touch /owned'"), "leave out --health")?;
    person.refused(&propose("reboot n1 --max-down 5"), "allows 4")?;
    person.refused(&propose("power off n1"), "lack \"power\"")?;
    person.refused(&propose("rollout start gpu@1"), "lack \"rollout\"")?;
    person.done(&mark.replace("n07", "n1"))?;
    // The same key, without its forced command.
    let keys = site.operator.path("authorized_keys");
    let forced = fs::read_to_string(&keys)?;
    fs::copy(site.operator.path("runner/key.pub"), &keys)?;
    person.refused(&mark.replace("n07", "n1"), "cannot ask for confirmation")?;
    let in_shell = person.job(&propose("mark clear n1 --message '`touch ran`'"));
    ensure!(in_shell.status.code() == Some(64) && !site.operator.path("ran").exists(), "{in_shell:?}");
    fs::write(&keys, forced)?;
    site.explains("n1", |machine| machine["mark"]["reason"] == "ECC errors")?;
    person.done(&propose("mark clear n1"))?;

    let (messages, machine) = std::thread::scope(|scope| {
        let reboot = scope.spawn(|| person.done(&reboot.replace("n08", "n1")));
        let machine = site.reboot_when_asked(machine);
        if machine.is_err() {
            site.operator.run("rollout hold");
        }
        (reboot.join().unwrap(), machine)
    });
    assert_eq!(messages?.lines().last(), Some("rebooted and healthy: n1"));
    ensure!(site.run("log")?.contains("for on-call"));
    machine.map(drop)
}
