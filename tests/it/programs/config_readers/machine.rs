//! A booted machine in namespaces, whose root is a directory that the judges can read.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use anyhow::{Context, ensure};
use fabric::trust::KeyDir;
use model::node_options::NodeConfig;
use netlab::{Host, Process};
use serde_json::Value;

use testkit::TIMEOUT;
use testkit::first_stage::carry_voucher;
use testkit::first_stage::{kernel_cmdline, with_line};
use testkit::link::*;
use testkit::{eventually, this_program};

/// Starts the program `$1` in the root `$0`, with its events in the file `$2`. It may not reboot this computer.
const START: &str = r#"cd "$0" && mkdir -p proc sys dev && : >dev/null && : >bootfabric && : >events && : >>"$2"
mount -t proc proc proc && mount -t sysfs -o ro sysfs sys && mount --bind /dev/null dev/null
mount --bind "$1" bootfabric && mount --bind "$2" events && mount --bind cmdline proc/cmdline
echo 'enter /' | PATH=$PATH:/bin setpriv --bounding-set=-sys_boot chroot . /bootfabric agent --first-stage /node.json"#;
/// Stands in for a running systemd. It logs its arguments, and files in `/run` say how each unit behaves.
const SYSTEMCTL: &str = r#"#!/bin/sh
echo "$*" >>/run/calls
for unit; do :; done
case "$*" in
    *is-active*) test -e "/run/$unit.active" ;;
    'show --property=UnitFileState '*) echo UnitFileState=disabled ;;
    show*) shift 3; for unit; do cat "/run/$unit.shown" || echo ActiveState=active; echo; done ;;
    start*) while [ -e "/run/$unit.hangs" ]; do sleep 0.2; done; ! [ -e "/run/$unit.fails" ] ;;
    *reboot) ! [ -e /run/reboot.fails ] ;;
esac
"#;
/// The files of every image.
pub(super) const IMAGE: [(&str, &str); 9] = [
    ("/etc/os-release", "ID=debian\n"),
    ("/etc/passwd", "root:x:0:0::/root:/bin/sh\nsshd:x:100:0::/:/bin/sh\n"),
    ("/etc/shadow", "root:*:19000:0:99999:7:::\nsshd:!:19000::::::\n"),
    ("/etc/group", "root:x:0:\nsudo:x:27:\n"),
    ("/etc/gshadow", "root:*::\nsudo:*::\n"),
    ("/etc/.pwd.lock", ""),
    ("/usr/lib/systemd/systemd", ""),
    ("/run/systemd/system/.keep", ""),
    ("/bin/systemctl", SYSTEMCTL),
];

/// Writes files below a root. A text that starts with `-> ` makes a link, and one that starts with `#!` a program.
pub(super) fn put(root: &Path, files: &[(impl AsRef<str>, impl AsRef<str>)]) -> anyhow::Result<()> {
    for (path, text) in files {
        let path = root.join(path.as_ref().trim_start_matches('/'));
        let text = text.as_ref();
        fs::create_dir_all(path.parent().context("no directory")?)?;
        if let Some(target) = text.strip_prefix("-> ") {
            symlink(target, path)?;
            continue;
        }
        fs::write(&path, text)?;
        fs::set_permissions(
            path,
            fs::Permissions::from_mode(if text.starts_with("#!") { 0o755 } else { 0o644 }),
        )?;
    }
    Ok(())
}

/// Returns the output of a command, which must succeed.
pub(super) fn printed(command: &mut Command) -> anyhow::Result<String> {
    let Output { status, stdout, stderr } = command.output().with_context(|| format!("{command:?}"))?;
    let text = String::from_utf8(stdout)? + &String::from_utf8(stderr)?;
    ensure!(status.success(), "{command:?}: {status}: {text}");
    Ok(text)
}

/// The machine, and the operator's node.
pub(super) struct Machine {
    pub(super) root: PathBuf,
    pub(super) host: Host,
    pub(super) agent: Process,
    origin: Node,
    link: Link,
}

impl Machine {
    /// Starts a machine whose image has these files. Returns `None` where labs cannot run.
    pub(super) fn boot(
        name: &'static str,
        files: &[(impl AsRef<str>, impl AsRef<str>)],
    ) -> anyhow::Result<Option<Self>> {
        let Some(link) = Link::new(name)? else { return Ok(None) };
        let home = link.make_home(name, POOL)?;
        Self::boot_in(link, &home, files).map(Some)
    }

    /// Starts a machine as [`Self::boot`] does, in the fabric whose operator has the directory `home`.
    pub(super) fn boot_in(
        link: Link,
        home: &Path,
        files: &[(impl AsRef<str>, impl AsRef<str>)],
    ) -> anyhow::Result<Self> {
        let origin = link.start("origin", 1, home, &[])?;
        let host = link.host("n1", "10.77.0.2/22")?;
        let root = link.lab.directory().join("root");
        put(&root, &IMAGE)?;
        put(
            &root,
            &["sh", "cat", "sleep", "mount", "umount"].map(|name| (format!("/bin/{name}"), "-> busybox")),
        )?;
        put(&root, files)?;
        fs::copy("/bin/busybox", root.join("bin/busybox"))?;
        let line = kernel_cmdline(&host, origin.address)?;
        fs::write(root.join("cmdline"), &line)?;
        let trust_root = KeyDir::new(home.join("keys")).trust_root()?;
        let defaults = NodeConfig::booted(host.name(), host.interface(), host.mac().to_string(), trust_root);
        let config = NodeConfig { events: Some("/events".into()), ..with_line(defaults, &line) };
        carry_voucher(home, &root.join("run/bootfabric"), &config.mac)?;
        config.write(&root.join("node.json"))?;
        let machine = Self { agent: start(&host, &root)?, root, host, origin, link };
        machine.wait_for("done", "")?;
        Ok(machine)
    }

    /// Starts the machine's node again, after it was killed.
    pub(super) fn restart(&mut self) -> anyhow::Result<()> {
        self.agent = start(&self.host, &self.root)?;
        Ok(())
    }

    /// Returns the operator's `bootfabric config` with these arguments.
    pub(super) fn config(&self, arguments: &[&str]) -> Command {
        self.operator(&[&["config"], arguments].concat())
    }

    /// Returns a command of the operator.
    pub(super) fn operator(&self, arguments: &[&str]) -> Command {
        let mut command = self.ask(arguments);
        command.arg("--fabric").arg(self.link.lab.directory().join("origin.own"));
        command
    }

    /// Returns a command that only asks the operator's node.
    pub(super) fn ask(&self, arguments: &[&str]) -> Command {
        let mut command = self.origin.host.command(this_program());
        command.args(arguments).arg("--state").arg(self.link.lab.directory().join("origin.own/state"));
        command
    }

    /// Signs a configuration with this section `[all]`. Returns its generation.
    pub(super) fn set(&self, all: &str) -> anyhow::Result<u64> {
        let file = self.link.lab.directory().join("cluster.toml");
        fs::write(&file, format!("[all]\n{all}"))?;
        let output = self.config(&["set", "--yes", "--json"]).arg(file).output()?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        serde_json::from_slice::<Value>(&output.stdout)?["generation"].as_u64().context("no generation")
    }

    /// Signs a configuration and waits until the machine has applied it. Returns the machine's problems.
    pub(super) fn apply(&self, all: &str) -> anyhow::Result<Vec<String>> {
        let generation = self.set(all)?;
        let is_it =
            |event: &netlab::Event| event.is("configured") && event.number("generation") == Some(generation);
        let event = self.host.events().wait_for("configured", TIMEOUT, is_it);
        match testkit::cluster::parse(&event.with_context(|| self.agent.describe())?)? {
            model::event::Event::Configured { problems, .. } => Ok(problems),
            other => anyhow::bail!("{other:?}"),
        }
    }

    /// Waits until `config status` shows the machine in a state, with a problem that contains `words`.
    pub(super) fn wait_for(&self, state: &str, words: &str) -> anyhow::Result<()> {
        let shown = || {
            let output = self.config(&["status", "--json"]).output().map(|output| output.stdout);
            serde_json::from_slice::<Value>(&output.unwrap_or_default()).unwrap_or_default()["machines"][0]
                .clone()
        };
        let is_it = |machine: Value| {
            machine["state"] == state
                && machine["problem"].as_str().is_some_and(|problem| problem.contains(words))
        };
        eventually(state, TIMEOUT, || is_it(shown()).then_some(()))
            .with_context(|| format!("{words:?} in {}: {}", shown(), self.agent.describe()))
    }

    pub(super) fn path(&self, path: &str) -> PathBuf {
        self.root.join(path.trim_start_matches('/'))
    }

    /// Returns the path by which this process reaches a file, also below what the machine has mounted.
    pub(super) fn mounted(&self, path: &str) -> PathBuf {
        format!("/proc/{}/root{}", self.agent.pid(), self.path(path).display()).into()
    }

    /// Returns a command of this computer in the machine's mount namespace.
    pub(super) fn with_mounts(&self, program: &str) -> Command {
        let mut command = self.host.command("nsenter");
        command.args(["--mount", "--target", &self.agent.pid().to_string(), program]);
        command
    }

    /// Waits until the operator's node lists the machine as running.
    pub(super) fn wait_until_running(&self) -> anyhow::Result<()> {
        let runs = |machine: &Value| {
            machine["name"] == "n1" && machine["stage"] == "running" && machine["online"] == true
        };
        eventually("the machine runs", TIMEOUT, || {
            status(&self.origin).ok()?["machines"].as_array()?.iter().any(runs).then_some(())
        })
    }

    /// Reads a file; empty if there is none.
    pub(super) fn read(&self, path: &str) -> String {
        fs::read_to_string(self.path(path)).unwrap_or_default()
    }

    /// Returns the jobs that the machine has given systemd since the last call, sorted.
    pub(super) fn jobs(&self) -> anyhow::Result<Vec<String>> {
        let calls = self.read("/run/calls").replace("--no-block ", "").replace("-- ", "");
        fs::write(self.path("/run/calls"), "")?;
        let is_job = |line: &&str| {
            ["start", "stop", "restart", "try-restart"].iter().any(|verb| line.starts_with(verb))
        };
        let mut jobs: Vec<String> = calls.lines().filter(is_job).map(str::to_owned).collect();
        jobs.sort();
        Ok(jobs)
    }

    /// Returns a command of this computer that sees the machine's network, `/etc` and `/run`.
    pub(super) fn judge(&self, words: &[&str]) -> Command {
        judge(&self.host, &self.root, words)
    }
}

/// Returns a command of this computer that sees the network of `host`, and `/etc` and `/run` of `root`.
pub(super) fn judge(host: &Host, root: &Path, words: &[&str]) -> Command {
    const ENTER: &str = r#"mount --bind "$0/run" /run && mount --bind "$0/etc" /etc && exec "$@""#;
    let mut command = host.command("unshare");
    command.args(["--mount", "sh", "-c", ENTER]).arg(root).args(words);
    command
}

fn start(host: &Host, root: &Path) -> anyhow::Result<Process> {
    let mut unshare = host.command("unshare");
    unshare
        .args(["--mount", "--uts", "sh", "-ec", START])
        .arg(root)
        .arg(this_program())
        .arg(host.events_path());
    Ok(host.spawn("agent", &mut unshare)?)
}
