//! `bootfabric lab deploy` and its commands, as an unprivileged user. No emulator runs here: `vm::trial` has those.

mod checks;
mod light;
mod mistakes;
mod reports;
mod rules;
mod site;

use std::fs;
use std::path::Path;
use std::process::Output;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;
use testkit::parts::{User, done, refused, succeeded};
use testkit::{TIMEOUT, eventually};

const LAB: &str = "\
name = 'cables'
[switch.core]
[switch.rack]
uplink = 'core'
[host.a]
switch = 'core'
address = '10.0.0.1/24'
[host.b]
switch = 'rack'
address = '10.0.0.2/24'
run = 'echo ready; exec sleep 1000'
[host.c]
switch = ['core', 'rack']
address = ['10.0.0.3/24', '10.1.0.1/24']
on = false
";

const SCRIPT: &str = "\
exec a --within 20s -- ping -c 1 -W 1 10.0.0.2
fault link rack --delay 50ms            # both ways
exec a -- sh -c 'ping -c 1 -W 2 10.0.0.2 | grep -E \"time=1[0-9][0-9]\"'
fault link rack --loss 100%
exec a -- sh -c '! ping -c 1 -W 1 10.0.0.2'
fault link rack --clear
exec a --within 20s -- ping -c 1 -W 1 10.0.0.2
fault split core rack
exec a -- sh -c '! ping -c 1 -W 1 10.0.0.2'
fault heal core
exec a --within 20s -- ping -c 1 -W 1 10.0.0.2
power on c
exec c -- ip -4 address show eth1 to 10.1.0.1
power off c
wait off c
expect megabytes-in rack --at-most 1
";

/// A lab that runs until this is dropped.
pub(crate) struct Running(pub(crate) User);

impl Running {
    /// Deploys a topology file with this text. Returns `None` if tests with a lab are skipped.
    pub(crate) fn deploy(user: User, text: &str) -> Option<Self> {
        if !netlab::ready_or_skip().unwrap() {
            return None;
        }
        user.write("lab.toml", text);
        let lab = Self(user);
        lab.done("deploy");
        Some(lab)
    }

    fn run(&self, words: &str) -> Output {
        let words = shlex::split(words).unwrap();
        self.0.command(&["lab"]).args(words).output().unwrap()
    }

    /// Runs a `lab` command that must succeed, and returns its standard output.
    pub(crate) fn done(&self, words: &str) -> String {
        succeeded(&self.run(words))
    }

    /// Runs a `lab` command that must fail, and say `why`.
    pub(crate) fn fails(&self, words: &str, why: &str) {
        let said = refused(&self.run(words));
        assert!(said.contains(why), "`{words}` does not say `{why}`: {said}");
    }

    /// Returns a field of a node or switch in `lab inspect`.
    pub(crate) fn inspect(&self, name: &str, field: &str) -> Value {
        let all: Vec<Value> = serde_json::from_str(&self.done("inspect --json")).unwrap();
        all.iter().find(|node| node["name"] == name).unwrap()[field].clone()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.run("destroy");
    }
}

/// Returns the processes whose command line names `text`.
fn processes(text: &str) -> Vec<i32> {
    let entries = fs::read_dir("/proc").unwrap().flatten();
    let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok());
    let names = |pid: &i32| {
        let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        String::from_utf8_lossy(&line).replace('\0', " ").contains(text)
    };
    pids.filter(|pid| *pid != std::process::id().cast_signed() && names(pid)).collect()
}

/// Returns what a lab left in `directory`.
fn left(directory: &Path) -> Vec<String> {
    let names = fs::read_dir(directory).unwrap().flatten().map(|entry| entry.file_name());
    let names = names.map(|name| name.to_string_lossy().into_owned());
    names.filter(|name| name.starts_with("bootfabric-lab-")).collect()
}

#[test]
fn a_user_breaks_cables_with_a_script_and_nothing_outlives_a_killed_lab() {
    if !netlab::ready_or_skip().unwrap() {
        return;
    }
    let user = User::new();
    user.write("lab.toml", LAB);
    user.write("cables.steps", SCRIPT);
    done(&user.run(&["lab", "validate", "lab.toml", "cables.steps"]));
    done(&user.run(&["lab", "run", "cables.steps", "--deploy", "lab.toml", "--report", "report.html"]));
    assert!(fs::read_to_string(user.path("report.html")).unwrap().contains("✔ power on c"));
    assert_eq!(left(&user.path(".")), [""; 0]);

    // Errors are found before anything starts.
    user.write("wrong.steps", "power on d\nfault heal rck\nwat\n");
    let why = refused(&user.run(&["lab", "run", "wrong.steps", "--deploy", "lab.toml"]));
    for expected in ["wrong.steps:1: the lab has no `d`", "wrong.steps:2: ", "wrong.steps:3: "] {
        assert!(why.contains(expected), "{why}");
    }
    user.write("large.toml", "[switch.s]\n[machine.a]\nswitch = 's'\nmemory = '900T'\n");
    assert!(refused(&user.run(&["lab", "deploy", "large.toml"])).contains("MiB of memory"));

    // Kill a `lab keep` process after startup, then at each stage of startup. A file marks each stage.
    let directory = user.path(".").canonicalize().unwrap();
    let daemon = format!("lab keep {}", directory.display());
    for (moment, file) in
        [None, Some("keeper.log"), Some("nl-cables-1-0"), Some("lab.sock")].into_iter().enumerate()
    {
        let mut deploy = user.command(&["lab", "deploy", "lab.toml"]).spawn().unwrap();
        if file.is_none() {
            assert!(deploy.wait().unwrap().success());
        }
        let pids = eventually("the lab starts", TIMEOUT, || {
            let work = left(&directory).pop()?;
            let is_there = file.is_none_or(|file| directory.join(work).join(file).exists());
            Some(processes(&daemon)).filter(|pids| is_there && !pids.is_empty())
        });
        // The first process created the namespaces, the second runs inside them, and the rest are its children.
        let pids = pids.unwrap();
        let killed = pids.get(moment % 2).unwrap_or(&pids[0]);
        kill(Pid::from_raw(*killed), Signal::SIGKILL).unwrap();
        eventually("everything is gone", TIMEOUT, || {
            let _ = deploy.try_wait();
            (left(&directory).is_empty() && processes(&directory.to_string_lossy()).is_empty()).then_some(())
        })
        .unwrap_or_else(|error| panic!("{error}: {:?} {:?}", left(&directory), processes(&daemon)));
    }
}

#[test]
fn commands_beside_a_lab_say_what_happens_once() {
    if !netlab::ready_or_skip().unwrap() {
        return;
    }
    let user = User::new();
    user.write("lab.toml", LAB);
    done(&user.run(&["lab", "deploy", "lab.toml"]));
    let waited = user.run(&["lab", "wait", "healthy", "a"]);
    let count = format!(
        "echo >>{0}; echo attempt $(wc -l <{0}) >&2; [ $(wc -l <{0}) = 3 ]",
        user.path("runs").display()
    );
    let repeated = user.run(&["lab", "exec", "a", "--within", "60s", "--", "sh", "-c", &count]);
    let status = user.run(&["status", "--state", "none"]);
    done(&user.run(&["lab", "destroy"]));
    assert_eq!(String::from_utf8_lossy(&waited.stderr).lines().last(), Some("a: healthy"));
    assert_eq!(String::from_utf8_lossy(&repeated.stderr), "attempt 1\nattempt 3\n");
    assert!(refused(&status).contains("lab exec"));
}

const SERVICES: &str = "\
name = 'services'
fabric = 'own'
[switch.s]
[host.origin]
switch = 's'
node = true
[host.web]
switch = 's'
address = '10.77.0.9/22'
run = 'exec busybox httpd -f -h /etc'
[host.rogue]
switch = 's'
on = false
address = '10.77.0.8/22'
run = 'dnsmasq --no-daemon --port=0 --dhcp-leasefile=/run/leases --dhcp-range=10.77.0.50,10.77.0.60'
";

const SERVICES_SCRIPT: &str = "\
wait serving origin
exec origin --within 20s -- busybox wget -q -O /dev/null http://10.77.0.9/hostname
fault silence http --of web
exec origin -- sh -c '! busybox wget -T 2 -q -O /dev/null http://10.77.0.9/hostname'
fault speak web
exec origin --within 20s -- busybox wget -q -O /dev/null http://10.77.0.9/hostname
exec origin -- sh -c 'bootfabric config set --yes DIR/new.toml && bootfabric config show n1 | grep Etc/UTC'
exec origin -- sh -c 'bootfabric config show node-1 | grep -c -e norandmaps -e lab-health.run | grep 2'
fault corrupt origin
exec origin -- bootfabric status
exec origin -- sh -c '! bootfabric store verify'
fault heal origin
wait serving origin
exec origin -- bootfabric store verify
power off origin
power on rogue
exec web --within 30s -- sh -c 'busybox udhcpc -n -q -t 3 -i eth0 -s /bin/true 2>&1 | grep \"lease of 10.77.0.5\"'
";

#[test]
fn a_user_breaks_services_with_a_script() {
    if !netlab::ready_or_skip().unwrap() {
        return;
    }
    let user = User::new();
    testkit::parts::make(&user.path("."));

    user.write("root/sbin/init", "init".repeat(100_000));
    done(&user.run(&["init", "--fabric", "own"]));
    let build =
        ["image", "build", "root", "--fast", "--name", "small", "--fabric", "own", "--modules", "virtio"];
    let parts = ["--no-root-modules", "--no-shell", "--loader", "snponly.efi=loader", "--kernel", "kernel"];
    done(&user.run(&[&build[..], &parts, &["--program", "/bin/busybox"]].concat()));
    user.write("lab.toml", SERVICES);
    user.write("services.steps", SERVICES_SCRIPT.replace("DIR", user.path("").to_str().unwrap()));
    user.write("new.toml", "all.timezone = 'Etc/UTC'\nnode.n1.mac = '52:54:00:00:00:01'\n");
    done(&user.run(&["lab", "run", "services.steps", "--deploy", "lab.toml"]));
}
