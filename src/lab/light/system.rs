//! Starts process 1 of a light machine in new namespaces, which stand in for its kernel, and controls it from the lab's process.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use anyhow::Context;
use fabric::trust::RootMode;
use linux::initrd::RETAIN;
use model::kernel_cmdline::Parsed;
use model::kernel_cmdline::root::RootOptions;
use model::kernel_cmdline::value::default_name;
use model::node_options::NodeConfig;
use netlab::{Host, Process};
use nix::sys::stat::Mode;

use super::Spec;
use super::init::{COMMANDS, EVENTS, MEMINFO, Setup};

/// The namespaces of a machine beside that of its network.
const NAMESPACES: [&str; 6] = ["--mount", "--uts", "--ipc", "--pid", "--fork", "--kill-child"];
/// The part of the memory that is free after a boot, in thousandths.
const FREE_PER_MILLE: u64 = 880;

/// The processes and files of a machine whose kernel would run. Clones are handles to the same ones.
#[derive(Clone)]
pub struct System {
    process: Process,
    /// The files through which the lab reaches into the machine.
    directory: PathBuf,
    memory_mib: u64,
}

impl System {
    /// Starts process 1 for a kernel with the command line `text`.
    pub(super) fn start(host: &Host, spec: &Spec, text: &str, console: &Path) -> anyhow::Result<Self> {
        let directory = host.events_path().with_extension("boot");
        fs::create_dir(&directory).with_context(|| format!("cannot create {}", directory.display()))?;
        nix::unistd::mkfifo(&directory.join(COMMANDS), Mode::S_IRWXU)?;
        fs::write(
            directory.join(MEMINFO),
            meminfo(spec.memory_mib, spec.memory_mib * FREE_PER_MILLE / 1000),
        )?;
        let line = Parsed::read(text).line;
        let node = NodeConfig {
            name: line.name.clone().unwrap_or_else(|| default_name(linux::mac::Mac(host.mac().0))),
            root: RootOptions { mode: Some(RootMode::Overlay), ..RootOptions::default() },
            events: Some(EVENTS.into()),
            ..spec.node.clone().with_line(&line)
        };
        let setup = Setup {
            directory: directory.clone(),
            events: host.events_path().to_owned(),
            console: console.to_owned(),
            program: spec.program.clone(),
            roots: spec.roots.clone(),
            key: spec.key.clone(),
            memory_mib: spec.memory_mib,
            configures_first: spec.configures_first,
            // A light machine discards the initramfs that it downloads, so its command line must not claim to retain it.
            line: text.replace(&format!("{RETAIN} "), ""),
            node,
        };
        let file = directory.join("setup.json");
        fs::write(&file, serde_json::to_vec(&setup)?)?;
        let mut command = host.command("unshare");
        command.args(NAMESPACES).arg("--").arg(&spec.init).args(["lab", "machine"]).arg(file);
        let process = host.spawn("init", &mut command)?;
        Ok(Self { process, directory, memory_mib: spec.memory_mib })
    }

    /// Returns the parent of its process 1.
    #[must_use]
    pub fn process(&self) -> &Process {
        &self.process
    }

    /// Returns the path by which this process reaches a `path` in the machine's `/run` or `/proc`.
    #[must_use]
    pub fn path(&self, path: &str) -> PathBuf {
        format!("/proc/{}/root{path}", self.process.pid()).into()
    }

    /// Changes the free memory that it reports.
    ///
    /// # Errors
    /// If the lab's directory is gone.
    pub fn set_free_memory(&self, mib: u64) -> anyhow::Result<()> {
        // In place and of the same length, so that the node never reads an empty file.
        let mut file = File::options().write(true).open(self.directory.join(MEMINFO))?;
        Ok(file.write_all(meminfo(self.memory_mib, mib).as_bytes())?)
    }

    /// Sends a line to its [shell](crate::daemon::shell).
    pub(crate) fn send_command(&self, line: &str) -> anyhow::Result<()> {
        // Opening would block for ever if the machine is off.
        let pipe = File::options()
            .write(true)
            .custom_flags(nix::libc::O_NONBLOCK)
            .open(self.directory.join(COMMANDS));
        pipe.and_then(|mut pipe| pipe.write_all(format!("{line}\n").as_bytes()))
            .context("it takes no commands")
    }
}

fn meminfo(total_mib: u64, free_mib: u64) -> String {
    format!("MemTotal: {:12} kB\nMemAvailable: {:12} kB\n", total_mib << 10, free_mib << 10)
}
