//! An operator, nodes and machines that run any release of the program.

use std::ffi::OsStr;
use std::fs;
use std::net::Ipv4Addr;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::Arc;

use anyhow::{Context, ensure};
use fabric::trust::KeyDir;
use model::node_options::NodeConfig;
use netlab::{Host, Process};
use serde_json::Value;
use tempfile::TempDir;

use crate::first_stage::carry_voucher;
use crate::link::{Link, Node};
use crate::parts;
use crate::this_program;
use crate::{TIMEOUT, eventually};

/// The address of the first operator's node.
pub const ORIGIN: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 1);
/// The options of `image build` for the files of [`Operator::make_parts`].
pub const PARTS: &str = "root --kernel kernel --modules virtio_net --program init --no-shell \
    --no-firmware --loader undionly.kpxe=loader --loader snponly.efi=loader";
/// The files of a machine's `/etc` before it is configured.
pub const ETC: [(&str, &str); 4] = [
    ("passwd", "root:x:0:0::/:/bin/sh\n"),
    ("group", "root:x:0:\n"),
    ("motd", "the image's own\n"),
    ("os-release", "ID=debian\n"),
];
/// Starts a node as on a booted machine, with the directory `$1` as `/etc` and an empty `/run`. It finds no program
/// that could reboot this computer, and no watchdog.
///
/// If this computer has a container runtime, the node writes units for it, and so assumes that systemd runs.
/// So two scripts stand in: `systemd-run` starts its command, and `systemctl` fails except for an empty `list-units`.
const MACHINE: &str = r#"set -e
mount --bind "$1" /etc; mount -t tmpfs tmpfs /run
echo "quiet bootfabric.release=x" >/run/cmdline; mount --bind /run/cmdline /proc/cmdline
[ ! -e /dev/watchdog ] || mount --bind /dev/null /dev/watchdog
mkdir /run/bin; : >/run/bin/reboot; ln -s /bin/sh /run/bin/sh
echo '#!/bin/sh
while [ "${1#--}" != "$1" ]; do shift; done
"$@" >/dev/null 2>&1 &' >/run/bin/systemd-run; chmod +x /run/bin/systemd-run
echo '#!/bin/sh
[ "$1" = list-units ]' >/run/bin/systemctl; chmod +x /run/bin/systemctl
shift
echo "enter /" | PATH=/run/bin "$@""#;

/// A program, and a working directory with the fabric `home` and the state of its node.
#[derive(Clone)]
pub struct Operator {
    pub program: PathBuf,
    pub directory: PathBuf,
    /// Removes the directory of [`Operator::temporary`] with the last clone.
    _temporary: Option<Arc<TempDir>>,
}

impl Operator {
    pub fn new(program: impl AsRef<Path>, directory: PathBuf) -> anyhow::Result<Self> {
        fs::create_dir_all(&directory)?;
        Ok(Self { program: program.as_ref().to_owned(), directory, _temporary: None })
    }

    /// Returns an operator with the program under test, in an empty directory that is removed afterwards.
    pub fn temporary() -> Self {
        let temporary = tempfile::tempdir().unwrap();
        let directory = temporary.path().to_owned();
        Self { program: this_program().into(), directory, _temporary: Some(Arc::new(temporary)) }
    }

    /// Returns a [temporary](Operator::temporary) operator who has run `init` with these `options`.
    pub fn with_fabric(options: &str) -> Self {
        let operator = Self::temporary();
        operator.done(&format!("init {options}")).unwrap();
        operator
    }

    /// Returns the same operator with another program.
    pub fn using(&self, program: impl AsRef<Path>) -> Self {
        Self { program: program.as_ref().to_owned(), ..self.clone() }
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    /// Writes the files for an image of a few hundred bytes, which no machine can boot.
    pub fn make_parts(&self) -> anyhow::Result<()> {
        parts::make(&self.directory);
        // An ELF header for x86-64, and one segment (elf(5)).
        let mut program = vec![0; 120];
        program[..7].copy_from_slice(b"\x7fELF\x02\x01\x01");
        for (at, value) in [(16, 2), (18, 62), (20, 1), (32, 64), (52, 64), (54, 56), (56, 1), (64, 1)] {
            program[at] = value;
        }
        // A build keeps only what the segment covers.
        program[96] = u8::try_from(program.len())?;
        fs::create_dir_all(self.path("root/sbin"))?;
        for name in ["init", "root/sbin/init"] {
            fs::write(self.path(name), &program)?;
            fs::set_permissions(self.path(name), fs::Permissions::from_mode(0o755))?;
        }
        Ok(())
    }

    /// Writes a file of the working directory, and the directories above it.
    pub fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        let path = self.path(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content).unwrap();
    }

    /// Returns the text of a file of the working directory.
    pub fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap_or_else(|error| panic!("{name}: {error}"))
    }

    /// Returns the command `bootfabric WORDS` on this fabric and its node. `words` are split as a shell does it.
    pub fn command(&self, words: &str) -> Command {
        let mut command = self.other(&self.program);
        command.args(shlex::split(words).unwrap());
        command
    }

    /// Returns a command that runs any program in the working directory, with the operator's environment.
    pub fn other(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new(program);
        command.current_dir(&self.directory).env("BOOTFABRIC_DIR", "home").env("BOOTFABRIC_STATE", "state");
        command
    }

    /// Returns a command like [`Operator::other`], for a program that reads `HOME` or the locale, or changes its directory.
    pub fn tool(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = self.other(program);
        command.env("HOME", &self.directory).env("LC_ALL", "C.UTF-8");
        command.env("BOOTFABRIC_DIR", self.path("home")).env("BOOTFABRIC_STATE", self.path("state"));
        command
    }

    /// Runs a shell script that must succeed, and returns what it prints on standard output.
    #[track_caller]
    pub fn shell(&self, script: &str) -> String {
        parts::succeeded(&self.tool("sh").args(["-euc", script]).output().unwrap())
    }

    /// Runs a command, whatever its exit status is.
    pub fn run(&self, words: &str) -> Output {
        self.command(words).output().unwrap()
    }

    /// Returns the help of the command that `words` begin with; `None` if the program lacks it.
    pub fn help(&self, words: &str) -> Option<String> {
        let output = self.run(&format!("{words} --help"));
        output.status.success().then(|| String::from_utf8_lossy_owned(output.stdout))
    }

    /// Runs a command, and returns its [transcript](crate::transcript) for a snapshot.
    pub fn transcript(&self, words: &str) -> String {
        crate::transcript::of(words, &self.run(words), &self.directory)
    }

    /// Runs a command that must succeed, and returns what it prints on standard output.
    pub fn printed(&self, words: &str) -> anyhow::Result<String> {
        let output = self.run(words);
        ensure!(output.status.success(), "{words}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(String::from_utf8(output.stdout)?)
    }

    /// Runs a command that must fail with the exit status 1, and returns what it prints on standard error.
    pub fn refused(&self, words: &str) -> anyhow::Result<String> {
        let output = self.run(words);
        ensure!(output.status.code() == Some(1), "{words}: {output:?}");
        Ok(String::from_utf8_lossy_owned(output.stderr))
    }

    /// Runs a command that must succeed, and returns what it prints on standard error.
    pub fn done(&self, words: &str) -> anyhow::Result<String> {
        let output = self.run(words);
        let messages = String::from_utf8_lossy(&output.stderr).into_owned();
        ensure!(output.status.success(), "{words}: {messages}");
        Ok(messages)
    }

    /// Returns the JSON of a command, whatever its exit status is, unless it is only an error.
    pub fn json(&self, words: &str) -> anyhow::Result<Value> {
        let output = self.run(&format!("{words} --json"));
        let json: Value =
            serde_json::from_slice(&output.stdout).with_context(|| format!("{words}: {output:?}"))?;
        ensure!(!is_only_error(&json), "{words}: {json}");
        Ok(json)
    }

    /// Runs a command that must succeed, and returns its JSON.
    pub fn done_json(&self, words: &str) -> anyhow::Result<Value> {
        Ok(serde_json::from_str(&self.printed(&format!("{words} --json"))?)?)
    }

    /// Repeats a command until its JSON is as `wanted`.
    pub fn wait(&self, words: &str, wanted: impl Fn(&Value) -> bool) -> anyhow::Result<Value> {
        eventually(words, TIMEOUT, || self.json(words).ok().filter(&wanted))
            .with_context(|| self.json(words).map_or_else(|error| error.to_string(), |last| last.to_string()))
    }

    /// Starts the operator's node at 10.77.0.`number`.
    pub fn up(&self, link: &Link, name: &str, number: u8) -> anyhow::Result<Node> {
        let address = Ipv4Addr::new(10, 77, 0, number);
        let host = link.host(name, &format!("{address}/22"))?;
        Ok(Node { process: self.up_on(&host)?, host, address })
    }

    /// Starts the operator's node on a host that has an address.
    pub fn up_on(&self, host: &Host) -> anyhow::Result<Process> {
        let mut up = host.command(&self.program);
        up.args(["up", "--interface", host.interface(), "--name", host.name(), "--fabric"])
            .arg(self.path("home"));
        up.arg("--state").arg(self.path("state")).arg("--events").arg(host.events_path());
        let events = host.events().from_now();
        let process = host.spawn("up", &mut up)?;
        events.wait_for_name("node-started", TIMEOUT).with_context(|| process.describe())?;
        Ok(process)
    }

    /// Starts `program` as the node of a machine at 10.77.0.`number` that has booted `release` from [`ORIGIN`].
    /// Its `/etc` is the directory `NAME.etc`, which is made if it is missing.
    pub fn boot(
        &self,
        program: &Path,
        host: &Host,
        number: u8,
        release: &str,
        private: bool,
    ) -> anyhow::Result<Node> {
        let address = Ipv4Addr::new(10, 77, 0, number);
        let config = NodeConfig {
            address: Some(format!("{address}/22").parse()?),
            first_peers: vec![ORIGIN],
            release: Some(release.parse()?),
            private,
            ..self.config_of(host)?
        };
        Ok(Node { host: host.clone(), process: self.start_agent(program, host, &config)?, address })
    }

    fn file_of(&self, host: &Host, kind: &str) -> PathBuf {
        self.path(&format!("{}.{kind}", host.name()))
    }

    /// Returns the options of a machine's node, without those of a boot script.
    pub fn config_of(&self, host: &Host) -> anyhow::Result<NodeConfig> {
        let trust_root = KeyDir::new(self.path("home/keys")).trust_root()?;
        Ok(NodeConfig {
            http_port: Some(80),
            swarm_port: Some(7744),
            store: self.file_of(host, "store"),
            state: self.file_of(host, "state"),
            events: Some(host.events_path().into()),
            ..NodeConfig::booted(host.name(), host.interface(), host.mac().to_string(), trust_root)
        })
    }

    /// Starts `program` as the first stage does after a kexec.
    pub fn start_agent(&self, program: &Path, host: &Host, config: &NodeConfig) -> anyhow::Result<Process> {
        carry_voucher(&self.path("home"), &config.state, &config.mac)?;
        self.start_bare_agent(program, host, config)
    }

    /// Starts `program` as the first stage does on a machine that has no voucher.
    pub fn start_bare_agent(
        &self,
        program: &Path,
        host: &Host,
        config: &NodeConfig,
    ) -> anyhow::Result<Process> {
        let file = |kind| self.file_of(host, kind);
        if !file("etc").exists() {
            fs::create_dir(file("etc"))?;
            ETC.iter().try_for_each(|(name, text)| fs::write(file("etc").join(name), text))?;
        }
        config.write(&file("stage"))?;
        let mut agent = host.command("unshare");
        agent.args(["--mount", "--uts", "sh", "-c", MACHINE, "sh"]).arg(file("etc"));
        agent.arg(program).args(["agent", "--first-stage"]).arg(file("stage"));
        Ok(host.spawn("agent", &mut agent)?)
    }

    /// Waits until the file `name` in the `/etc` of a machine has this text; `None` means that it is missing.
    pub fn wait_for_file(&self, machine: &Node, name: &str, text: Option<&str>) -> anyhow::Result<()> {
        let read = || fs::read_to_string(self.path(&format!("{}.etc/{name}", machine.host.name()))).ok();
        eventually(&format!("/etc/{name} is {text:?}"), TIMEOUT, || (read().as_deref() == text).then_some(()))
            .with_context(|| format!("it is {:?}; {}", read(), machine.process.describe()))
    }
}

/// Asks the node at `address` for `path` from `host`, and returns the status code and the body.
pub fn get(host: &Host, address: Ipv4Addr, path: &str) -> anyhow::Result<(String, Vec<u8>)> {
    let mut curl = host.command("curl");
    curl.args(["-s", "--noproxy", "*", "--max-time", "30", "-w", "%{stderr}%{http_code}"]);
    let output = curl.arg(format!("http://{address}{path}")).output()?;
    Ok((String::from_utf8(output.stderr)?, output.stdout))
}

/// Returns the release that the node at `address` lets the machine `host` boot.
pub fn release_for(host: &Host, address: Ipv4Addr) -> anyhow::Result<String> {
    eventually("a boot script names a release", TIMEOUT, || {
        let (_, script) = get(host, address, &format!("/boot.ipxe?mac={}", host.mac())).ok()?;
        let script = String::from_utf8(script).ok()?;
        script.split_whitespace().find_map(|word| word.strip_prefix("bootfabric.release=")).map(str::to_owned)
    })
}

/// Whether a command has printed this in place of its result.
pub fn is_only_error(json: &Value) -> bool {
    json.as_object().is_some_and(|fields| fields.keys().eq(["error"]))
}

/// Returns the elements of a JSON list; none for another value.
pub fn each(list: &Value) -> std::slice::Iter<'_, Value> {
    list.as_array().map_or_default(|list| list.iter())
}
