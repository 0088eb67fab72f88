//! Starts the real agent as a machine's first stage does, and reaches into its store and its memory.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};

use anyhow::Context;
use bootfabric::node::config::NodeConfig;
use netlab::{Host, Process};
use nix::sys::stat::Mode;

use crate::network::released::operator::ETC;

/// The size of a store that is not full. It takes only the memory that it uses.
pub(super) const STORE_BYTES: u64 = 512 << 20;
/// Starts a node with the files in the directory `$1`, and a store of `$2` bytes in memory. Its first events go
/// to the file `$3`, as PID 1 would forward them. It may not reboot this computer or set its clock, and finds no watchdog.
/// Empty files mask the mounts for this computer's container runtimes, whose units would say that systemd runs.
const MACHINE: &str = r#"set -e
cd "$1"
mount --bind etc /etc; mount -t tmpfs tmpfs /run; mount -t tmpfs -o "size=$2" tmpfs store
mkdir -p /etc/systemd/system
for store in containers containerd docker; do : >/etc/systemd/system/var-lib-$store.mount; done
mount --bind cmdline /proc/cmdline; mount --bind meminfo /proc/meminfo
mount --bind uptime /proc/uptime; cat /proc/sys/kernel/random/uuid >boot_id; mount --bind boot_id /proc/sys/kernel/random/boot_id
[ ! -e /dev/watchdog ] || mount --bind /dev/null /dev/watchdog
exec 0<>commands >>"$3"
shift 3
exec setpriv --bounding-set=-sys_boot,-sys_time,-sys_module env PATH=/run/bin "$@""#;

/// The agent of one boot.
#[derive(Clone)]
pub(crate) struct Agent {
    pub(crate) process: Process,
    directory: PathBuf,
}

impl Agent {
    /// Starts `program` in the new `directory`. `line` is the kernel line, and `key` the file of a node key to use.
    pub(super) fn start(
        host: &Host,
        program: &Path,
        directory: &Path,
        config: NodeConfig,
        line: &str,
        key: Option<&Path>,
    ) -> anyhow::Result<Self> {
        for name in ["etc", "state", "store"] {
            fs::create_dir_all(directory.join(name))?;
        }
        for (name, text) in ETC {
            fs::write(directory.join("etc").join(name), text)?;
        }
        fs::write(directory.join("cmdline"), line)?;
        fs::write(directory.join("uptime"), "5.00 1.00\n")?;
        fs::write(directory.join("meminfo"), meminfo(super::PLENTY_MIB))?;
        nix::unistd::mkfifo(&directory.join("commands"), Mode::S_IRWXU)?;
        if let Some(key) = key {
            fs::copy(key, directory.join("state/node.key"))?;
        }
        let events = Some(host.events_path().into());
        let config =
            NodeConfig { state: directory.join("state"), store: directory.join("store"), events, ..config };
        config.write(&directory.join("stage"))?;

        let mut agent = host.command("unshare");
        agent
            .args(["--mount", "--uts", "sh", "-c", MACHINE, "sh"])
            .arg(directory)
            .arg(STORE_BYTES.to_string());
        agent.arg(host.events_path()).arg(program).args(["agent", "--first-stage", "stage"]);
        Ok(Self { process: host.spawn("agent", &mut agent)?, directory: directory.to_owned() })
    }

    /// Tells it that the root's init starts.
    pub(super) fn enter(&self) -> anyhow::Result<()> {
        self.command(b"enter /\n")
    }

    /// Lets it configure the root before that.
    pub(super) fn configure(&self) -> anyhow::Result<()> {
        self.command(b"configure /\n")
    }

    fn command(&self, line: &[u8]) -> anyhow::Result<()> {
        // Opening a pipe only for writing would block if the agent has ended.
        let mut commands = File::options().read(true).write(true).open(self.directory.join("commands"))?;
        Ok(commands.write_all(line)?)
    }

    pub(super) fn state(&self) -> PathBuf {
        self.directory.join("state")
    }

    /// Returns the path of its store as the agent sees it.
    pub(super) fn own_store(&self) -> PathBuf {
        self.directory.join("store")
    }

    /// Returns the path by which this process reaches its store.
    pub(crate) fn store(&self) -> PathBuf {
        format!("/proc/{}/root{}", self.process.pid(), self.own_store().display()).into()
    }

    pub(super) fn set_free_memory(&self, mib: u64) -> anyhow::Result<()> {
        // In place and of the same length, so that the agent never reads an empty file.
        let mut file = File::options().write(true).open(self.directory.join("meminfo"))?;
        Ok(file.write_all(meminfo(mib).as_bytes())?)
    }

    /// Returns the bytes of memory that it has allocated. The pages of the program depend on the build, and do not count.
    pub(crate) fn used_memory(&self) -> anyhow::Result<u64> {
        Ok(self.number_after("status", "RssAnon:")? << 10)
    }

    /// Returns the bytes that its machine has received.
    pub(crate) fn received(&self) -> anyhow::Result<u64> {
        self.number_after("net/dev", "eth0:")
    }

    fn number_after(&self, file: &str, label: &str) -> anyhow::Result<u64> {
        let text = fs::read_to_string(format!("/proc/{}/{file}", self.process.pid()))?;
        let (_, rest) = text.split_once(label).with_context(|| format!("{file} has no {label}"))?;
        Ok(rest.split_whitespace().next().unwrap_or_default().parse()?)
    }
}

fn meminfo(free_mib: u64) -> String {
    format!("MemTotal: 1048576 kB\nMemAvailable: {:9} kB\n", free_mib << 10)
}
