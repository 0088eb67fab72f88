//! A booted machine: a set of namespaces with a root directory of its own, and the real agent in it.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::time::Duration;

use model::event::{Event, Record};
use model::node_options::NodeConfig;
use netlab::{Host, wait_until};

/// Longest time for one step of all machines.
pub(crate) const DEADLINE: Duration = Duration::from_secs(180);
/// Runs the program `$1` in the root `$0`, with its events in the file `$2` and the remaining arguments.
/// It runs from RAM, as on a booted machine: how much of a file on a disk is resident depends on the page cache.
const START: &str = r#"cd "$0" && : >>"$2"
mount -t proc proc proc && mount -t sysfs -o ro sysfs sys && mount --bind /dev/null dev/null
mount --bind cmdline proc/cmdline
mount -t tmpfs tmpfs ram && cp "$1" ram/bootfabric && mount --bind "$2" events
shift 2 && exec setpriv --bounding-set=-sys_boot,-sys_time,-sys_module chroot . /ram/bootfabric "$@""#;
/// The files of each machine's root. Its `systemctl` reports that all is well.
const IMAGE: [(&str, &str); 13] = [
    ("etc/os-release", "ID=debian\n"),
    ("etc/passwd", "root:x:0:0::/root:/bin/sh\n"),
    ("etc/shadow", "root:*:19000:0:99999:7:::\n"),
    ("etc/group", "root:x:0:\nsudo:x:27:\nusers:x:100:\n"),
    ("usr/lib/systemd/systemd", ""),
    ("run/systemd/system/.keep", ""),
    ("bin/systemctl", "#!/bin/sh\n"),
    ("proc/.keep", ""),
    ("sys/.keep", ""),
    ("dev/null", ""),
    ("ram/.keep", ""),
    ("events", ""),
    ("cmdline", "bootfabric.epoch=0\n"),
];

/// Returns the number in an environment variable.
pub(crate) fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().unwrap_or_else(|_| panic!("{name} is no number")))
}

/// Returns the program to measure.
pub(crate) fn program() -> PathBuf {
    let program =
        std::env::var_os("BOOTFABRIC_PROGRAM").unwrap_or_else(|| env!("CARGO_BIN_EXE_bootfabric").into());
    fs::canonicalize(program).unwrap()
}

/// Writes the files of a machine's root.
pub(crate) fn write_root(root: &Path) {
    for (path, text) in IMAGE {
        fs::create_dir_all(root.join(path).parent().unwrap()).unwrap();
        fs::write(root.join(path), text).unwrap();
    }
    fs::set_permissions(root.join("bin/systemctl"), fs::Permissions::from_mode(0o755)).unwrap();
    fs::copy("/bin/busybox", root.join("bin/busybox")).unwrap();
    symlink("busybox", root.join("bin/sh")).unwrap();
}

pub(crate) struct Machine {
    pub(crate) host: Host,
    pub(crate) root: PathBuf,
    pub(crate) agent: Child,
    program: PathBuf,
}

impl Machine {
    /// Makes the root of a machine in `directory`, and starts the agent of its first stage there.
    pub(crate) fn start(host: &Host, program: &Path, directory: &Path, config: NodeConfig) -> Self {
        let root = directory.join(format!("{}.root", host.name()));
        write_root(&root);
        let config = NodeConfig {
            http_port: Some(80),
            swarm_port: Some(7744),
            events: Some("/events".into()),
            ..config
        };
        config.write(&root.join("node.json")).unwrap();
        let agent = agent(host, program, &root, ["--first-stage", "/node.json"]);
        Self { host: host.clone(), root, agent, program: program.to_owned() }
    }

    /// Does what PID 1 and systemd do: waits for the root, enters it, and starts the service.
    pub(crate) fn boot(&mut self, hands_over: bool) {
        let lines = BufReader::new(self.agent.stdout.take().unwrap()).lines().map_while(Result::ok);
        let mut events = lines.filter_map(|line| Some(serde_json::from_str::<Record>(&line).ok()?.event));
        let has_root =
            events.any(|event| matches!(event, Event::BlobComplete { role, .. } if role == "root"));
        assert!(has_root, "{}", self.log());
        if hands_over {
            fs::write(self.root.join("run/systemd/system/bootfabric.service"), "").unwrap();
        }
        writeln!(self.agent.stdin.take().unwrap(), "enter /").unwrap();
        assert!(events.any(|event| matches!(event, Event::Entered { .. })), "{}", self.log());
        if hands_over {
            let service = agent(&self.host, &self.program, &self.root, ["--take-over", "/run/bootfabric"]);
            let mut first = std::mem::replace(&mut self.agent, service);
            assert!(first.wait().unwrap().success(), "{}", self.log());
        }
        let is_configured = || self.root.join("etc/motd").exists().then_some(());
        wait_until("the configuration", DEADLINE, is_configured)
            .unwrap_or_else(|error| panic!("{error}: {}", self.log()));
    }

    pub(crate) fn log(&self) -> String {
        fs::read_to_string(self.root.join("log")).unwrap_or_default()
    }
}

/// Starts an agent that sees only `root`, so that it cannot configure this computer.
fn agent(host: &Host, program: &Path, root: &Path, arguments: [&str; 2]) -> Child {
    let log = fs::File::options().create(true).append(true).open(root.join("log")).unwrap();
    let mut unshare = host.command("unshare");
    unshare.args(["--mount", "--uts", "sh", "-ec", START]).arg(root).arg(program).arg(host.events_path());
    unshare
        .arg("agent")
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(log)
        .spawn()
        .unwrap()
}
