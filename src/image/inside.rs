//! Runs a command in a mounted root, with `/dev`, `/proc`, `/sys`, `/run` and this machine's name servers.
//!
//! The command has its own processes, mounts and host name, which end with it or with this program, and uses the
//! network of this machine. Symlinks in the root cannot reach this machine's files.

use std::fs::{self, File};
use std::io::Read;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};

use anyhow::{Context, ensure};
use linux::root_dir;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sys::stat::{Mode, umask};

const NONE: Option<&str> = None;

/// Devices that are bound from this machine.
const DEVICES: [&str; 6] = ["null", "zero", "full", "random", "urandom", "tty"];
const LINKS: [(&str, &str); 5] = [
    ("fd", "/proc/self/fd"),
    ("stdin", "/proc/self/fd/0"),
    ("stdout", "/proc/self/fd/1"),
    ("stderr", "/proc/self/fd/2"),
    ("ptmx", "pts/ptmx"),
];

/// The file with the name servers.
const RESOLVER: &str = "/etc/resolv.conf";

/// Variables that the command inherits.
const KEPT: [&str; 5] = ["TERM", "LANG", "http_proxy", "https_proxy", "no_proxy"];

/// The options of `unshare` that give a command its own processes, mounts and host name.
const NAMESPACES: [&str; 7] =
    ["--mount", "--uts", "--ipc", "--pid", "--fork", "--kill-child", "--mount-proc"];
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// The limits of a command that only answers a question: its user, its seconds, and the bytes of its answer.
const NOBODY: &str = "65534";
const MAX_SECONDS: &str = "60";
const MAX_ANSWER: u64 = 16 << 20;

/// A root that is ready for commands.
#[derive(Debug)]
pub struct PreparedRoot<'a> {
    root: &'a Path,
    mounted: Vec<PathBuf>,
    /// An empty file that was created to mount the name servers on.
    created: Option<PathBuf>,
}

impl Drop for PreparedRoot<'_> {
    fn drop(&mut self) {
        for path in self.mounted.iter().rev() {
            // If this fails, the path is unmounted when the process ends.
            let _ = umount2(path, MntFlags::MNT_DETACH);
        }
        if let Some(path) = &self.created {
            let _ = fs::remove_file(path);
        }
    }
}

impl<'a> PreparedRoot<'a> {
    /// Mounts the usual filesystems in `root`. The caller must be in a mount namespace of its own.
    pub fn prepare(root: &'a Path) -> anyhow::Result<Self> {
        let mut inside = Self::without_name_servers(root)?;
        inside.name_servers()?;
        Ok(inside)
    }

    /// Like [`PreparedRoot::prepare`], but `/etc/resolv.conf` is the root's own, and can be written.
    pub(crate) fn without_name_servers(root: &'a Path) -> anyhow::Result<Self> {
        let mut inside = Self { root, mounted: Vec::new(), created: None };
        for name in ["dev", "proc", "run", "sys"] {
            let is_directory = root.join(name).symlink_metadata().is_ok_and(|found| found.is_dir());
            ensure!(is_directory, "the root has no directory /{name}");
        }
        let safe = MsFlags::MS_NOSUID | MsFlags::MS_NOEXEC;
        inside.mount("tmpfs", "dev", "tmpfs", safe, Some("mode=755"))?;
        inside.mount("tmpfs", "run", "tmpfs", safe | MsFlags::MS_NODEV, Some("mode=755"))?;
        inside.mount("sysfs", "sys", "sysfs", safe | MsFlags::MS_NODEV | MsFlags::MS_RDONLY, NONE)?;
        inside.devices()?;
        Ok(inside)
    }

    fn mount(
        &mut self,
        source: &str,
        target: &str,
        kind: &str,
        flags: MsFlags,
        data: Option<&str>,
    ) -> anyhow::Result<()> {
        let target = self.root.join(target);
        mount(Some(source), &target, Some(kind), flags, data)
            .with_context(|| format!("cannot mount {}", target.display()))?;
        self.mounted.push(target);
        Ok(())
    }

    fn devices(&mut self) -> anyhow::Result<()> {
        let dev = self.root.join("dev");
        for name in DEVICES {
            File::create(dev.join(name))?;
            self.mount(&format!("/dev/{name}"), &format!("dev/{name}"), "", MsFlags::MS_BIND, NONE)?;
        }
        for (name, target) in LINKS {
            symlink(target, dev.join(name))?;
        }
        for name in ["pts", "shm"] {
            fs::create_dir(dev.join(name))?;
        }
        let flags = MsFlags::MS_NOSUID | MsFlags::MS_NOEXEC;
        self.mount("devpts", "dev/pts", "devpts", flags, Some("newinstance,ptmxmode=0666,mode=620"))?;
        self.mount("tmpfs", "dev/shm", "tmpfs", flags | MsFlags::MS_NODEV, Some("mode=1777"))
    }

    /// Gives the root this machine's name servers, at the place that `/etc/resolv.conf` leads to, until the command
    /// ends.
    fn name_servers(&mut self) -> anyhow::Result<()> {
        if !Path::new(RESOLVER).is_file() {
            return Ok(());
        }
        let existing = root_dir::real_path(self.root, RESOLVER).ok().filter(|path| path.is_file());
        let target = match existing {
            Some(path) => path,
            None => match self.missing_resolver()? {
                Some(path) => path,
                None => return Ok(()),
            },
        };
        mount(Some(RESOLVER), &target, NONE, MsFlags::MS_BIND, NONE)
            .with_context(|| format!("cannot mount {}", target.display()))?;
        self.mounted.push(target.clone());
        // A write would change this machine's file, and not the image. A user namespace may not clear the other flags.
        let flags = MsFlags::MS_RDONLY | MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
        mount(NONE, &target, NONE, MsFlags::MS_REMOUNT | MsFlags::MS_BIND | flags, NONE)
            .with_context(|| format!("cannot make {} read-only", target.display()))
    }

    /// Creates the missing file that `/etc/resolv.conf` leads to, if that is possible without a trace in the image.
    fn missing_resolver(&mut self) -> anyhow::Result<Option<PathBuf>> {
        let Ok(etc) = root_dir::real_path(self.root, "/etc") else { return Ok(None) };
        let own = etc.join("resolv.conf");
        let path = match fs::read_link(&own) {
            Ok(link) => {
                // Usually below /run, which is an empty filesystem here.
                let link = link.to_string_lossy().into_owned();
                let Some((_, below)) = link.split_once("run/").filter(|(_, below)| !below.contains(".."))
                else {
                    return Ok(None);
                };
                self.root.join("run").join(below)
            }
            Err(_) if own.exists() => return Ok(None),
            Err(_) => {
                self.created = Some(own.clone());
                own
            }
        };
        path.parent().map_or(Ok(()), fs::create_dir_all)?;
        File::create_new(&path)?;
        Ok(Some(path))
    }

    /// Runs `command`, or a shell if it is empty, and ends all processes that it leaves.
    pub fn run(&self, command: &[String]) -> anyhow::Result<ExitStatus> {
        let has_bash = root_dir::real_path(self.root, "/bin/bash").is_ok();
        let shell = if has_bash { "/bin/bash" } else { "/bin/sh" };
        // If this program is killed, so are all processes inside, and their mounts go.
        let mut inside = Command::new("setpriv");
        inside.args(["--pdeathsig", "KILL", "unshare"]).args(NAMESPACES);
        inside.arg(format!("--root={}", self.root.display())).args(["--wd=/", "--"]);
        if command.is_empty() {
            inside.arg(shell)
        } else {
            inside.args(command)
        };
        inside.env_clear().envs(KEPT.iter().filter_map(|name| Some((name, std::env::var_os(name)?))));
        inside.env("PATH", PATH);
        inside.env("HOME", "/root").env("USER", "root").env("SHELL", shell);
        // The operator's umask says nothing about the files of an image.
        let own = umask(Mode::from_bits_truncate(0o022));
        let child = inside.spawn();
        umask(own);
        child.and_then(|mut child| child.wait()).context("cannot run `setpriv` (Debian package util-linux)")
    }

    /// Returns the output of `command`. Runs it without privileges and without a network, because the image is untrusted.
    pub(crate) fn ask(&self, command: &[&str]) -> anyhow::Result<String> {
        let mut inside = Command::new("timeout");
        inside
            .args(["--signal=KILL", MAX_SECONDS, "setpriv", "--no-new-privs", "unshare", "--net"])
            .args(NAMESPACES);
        inside.args(["--setuid", NOBODY, "--setgid", NOBODY]).arg(format!("--root={}", self.root.display()));
        inside.args(["--wd=/", "--"]).args(command).env_clear().env("PATH", PATH).env("HOME", "/");
        let mut child = inside.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?;
        let mut answer = Vec::new();
        if let Some(output) = child.stdout.take() {
            output.take(MAX_ANSWER).read_to_end(&mut answer)?;
        }
        let status = child.wait()?;
        ensure!(status.success(), "the image's {} has failed ({status})", command.first().unwrap_or(&""));
        Ok(String::from_utf8_lossy(&answer).into_owned())
    }
}
