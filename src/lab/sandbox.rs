//! Namespaces for a rootless lab. They contain all its processes, interfaces and mounts, which disappear when the lab's
//! first process exits or is killed. A separate process removes the lab's files after all others have exited.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, bail, ensure};
use model::paths::assets_directory;
use netlab::{Accel, Missing};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;

use crate::topology::needs::{Feature, search_path};

/// Name prefix of working directories.
pub const PREFIX: &str = "bootfabric-lab-";
/// File that all processes of a lab hold locked.
const LOCK: &str = "lock";
/// Arguments of `setpriv` that run `unshare`, and kill the first process in the namespaces when this process exits.
const WITH_US: [&str; 4] = ["--pdeathsig", "KILL", "--", "unshare"];
/// The namespaces that a lab needs.
const NAMESPACES: [&str; 7] =
    ["--net", "--mount", "--uts", "--pid", "--fork", "--kill-child", "--mount-proc"];
/// Maps the user to root inside the lab.
const USER: [&str; 2] = ["--user", "--map-root-user"];
/// The script that runs first in the namespaces. It mounts a private `/run`, where the lab records the resources it creates.
const FIRST: &str = r#"mount -t tmpfs tmpfs /run && exec "$@""#;
/// Exit status after a signal.
pub const STOPPED: i32 = 130;

/// What recipes need: program, use, Debian package.
const FOR_RECIPES: [(&str, &str, &str); 3] = [
    ("mmdebstrap", "images from recipes", "mmdebstrap"),
    ("newuidmap", "recipes without root", "uidmap"),
    ("depmod", "kernels of images", "kmod"),
];

/// Appends to an `unshare` command the options that run this program with `arguments` in the lab's namespaces.
fn inside(command: &mut Command, arguments: impl IntoIterator<Item = OsString>) -> anyhow::Result<()> {
    let program = std::env::current_exe().context("cannot find this program's own file")?;
    ensure!(
        !program.starts_with("/run"),
        "a lab has a /run of its own, so it cannot start {}: copy the program to another directory",
        program.display()
    );
    command.args(NAMESPACES).args(USER.iter().filter(|_| !nix::unistd::geteuid().is_root()));
    command.args(["--", "sh", "-c", FIRST, "sh"]).arg(program).args(arguments).env("PATH", search_path());
    Ok(())
}

/// This computer's support for running a lab.
#[derive(Debug, Serialize, Deserialize)]
pub struct Prerequisites {
    /// Missing prerequisites.
    pub missing: Vec<Missing>,
    /// What this computer lacks to build images from recipes, which a lab itself does not need.
    #[serde(default)]
    pub missing_for_recipes: Vec<Missing>,
    /// What this computer lacks for features that only some labs use.
    #[serde(default)]
    pub missing_for_features: Vec<Missing>,
    /// `kvm`, or `tcg` if machines must be emulated, which takes 10 to 30 times as long.
    pub accelerator: String,
}

impl Prerequisites {
    /// Checks the prerequisites in this process's namespaces. `stub` is the path of the UEFI stub of signed images.
    pub fn here(stub: &str) -> anyhow::Result<Self> {
        let missing = netlab::check().err().unwrap_or_default();
        let has_qemu = missing.is_empty();
        let accelerator = if has_qemu { Accel::detect()? } else { Accel::Tcg };
        let mut missing_for_recipes = netlab::missing(&FOR_RECIPES);
        missing_for_recipes.extend(netlab::missing_file(
            &["/usr/lib/ipxe/snponly.efi"],
            "boot loaders",
            "ipxe",
        ));
        let missing_for_features = Feature::ALL.iter().flat_map(|feature| feature.missing(stub)).collect();
        Ok(Self {
            missing,
            missing_for_recipes,
            missing_for_features,
            accelerator: accelerator.label().to_owned(),
        })
    }

    /// Checks the prerequisites as a lab run by this user would see them.
    pub fn in_sandbox() -> anyhow::Result<Self> {
        let known = AcceleratorCache::read();
        let mut prerequisites = Self::ask_sandbox(known.accelerator.as_deref())?;
        if prerequisites.missing.is_empty() {
            known.keep(&prerequisites.accelerator);
        }
        prerequisites.missing_for_recipes.extend(missing_user_ids());
        Ok(prerequisites)
    }

    /// Checks the prerequisites as [`Self::in_sandbox`] does, for a lab that emulates no machine.
    pub fn without_emulator() -> anyhow::Result<Self> {
        // With a given accelerator, the check does not try KVM.
        let mut prerequisites = Self::ask_sandbox(Some(Accel::Tcg.label()))?;
        let for_machines = netlab::missing_for_machines();
        prerequisites.missing.retain(|missing| !for_machines.contains(missing));
        Ok(prerequisites)
    }

    /// Runs `lab check --inside` in new namespaces, and returns what it finds.
    fn ask_sandbox(accelerator: Option<&str>) -> anyhow::Result<Self> {
        let mut command = Command::new("unshare");
        inside(&mut command, ["lab", "check", "--inside"].map(Into::into))?;
        if let Some(accelerator) = accelerator {
            command.env("NETLAB_ACCEL", accelerator);
        }
        let output = command.stdin(Stdio::null()).output();
        let output = output.context("cannot run `unshare` (Debian package util-linux)")?;
        let Ok(prerequisites) = serde_json::from_slice::<Self>(&output.stdout) else {
            bail!(
                "this computer does not let you make namespaces ({}): use sudo, or allow it (Ubuntu: sysctl \
                 kernel.apparmor_restrict_unprivileged_userns=0; Debian: sysctl kernel.unprivileged_userns_clone=1 and \
                 user.max_user_namespaces=10000; in a container: --privileged)",
                String::from_utf8_lossy(&output.stderr).trim()
            );
        };
        Ok(prerequisites)
    }

    /// Returns an error that lists what is missing, if something is.
    pub fn require(&self) -> anyhow::Result<()> {
        let missing: Vec<String> = self.missing.iter().map(|missing| format!("\n  {missing}")).collect();
        ensure!(
            missing.is_empty(),
            "this computer lacks prerequisites for a lab:{}{}",
            missing.concat(),
            install_command(self.missing.iter().chain(&self.missing_for_recipes))
        );
        Ok(())
    }
}

/// Checks that this user has the further user ids that a recipe needs without root (subuid(5)).
fn missing_user_ids() -> Option<Missing> {
    let id = nix::unistd::geteuid();
    let name = nix::unistd::User::from_uid(id).ok().flatten().map_or(id.to_string(), |user| user.name);
    let has_range = |file: &&str| {
        let text = std::fs::read_to_string(file).unwrap_or_default();
        let mut owners = text.lines().filter_map(|line| Some(line.split_once(':')?.0));
        owners.any(|owner| owner == name || owner == id.to_string())
    };
    let file = ["/etc/subuid", "/etc/subgid"].into_iter().find(|file| !id.is_root() && !has_range(file))?;
    Some(Missing {
        what: format!("a line for {name} in {file}"),
        needed_for: "recipes without root".to_owned(),
        package: None,
    })
}

/// Returns a line with the command that installs what is `missing`; nothing if no package helps.
pub fn install_command<'a>(missing: impl Iterator<Item = &'a Missing>) -> String {
    let packages: BTreeSet<&str> = missing.filter_map(|missing| missing.package.as_deref()).collect();
    if packages.is_empty() {
        return String::new();
    }
    format!("\nOn Debian: sudo apt-get install {}", Vec::from_iter(packages).join(" "))
}

/// Caches the detected accelerator until the next reboot: probing KVM takes ten seconds where it hangs.
struct AcceleratorCache {
    file: PathBuf,
    boot: String,
    accelerator: Option<String>,
}

impl AcceleratorCache {
    fn read() -> Self {
        let file = assets_directory().join("accelerator");
        let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
        let has_kvm = File::options().read(true).write(true).open("/dev/kvm").is_ok();
        let boot = format!("{} {} {has_kvm}", boot.trim(), nix::unistd::geteuid());
        let known = std::fs::read_to_string(&file).unwrap_or_default();
        let accelerator = known.strip_prefix(boot.trim()).map(|known| known.trim().to_owned());
        let chosen = std::env::var("NETLAB_ACCEL").ok();
        Self { file, boot, accelerator: chosen.or(accelerator).filter(|known| !known.is_empty()) }
    }

    fn keep(&self, found: &str) {
        if self.accelerator.is_none() {
            // If writing fails, the next lab probes again.
            let _ = self.file.parent().map(std::fs::create_dir_all);
            let _ = std::fs::write(&self.file, format!("{} {found}\n", self.boot.trim()));
        }
    }
}

/// A directory that is removed once all processes started during its lifetime have exited.
#[derive(Debug)]
pub struct WorkDir {
    directory: TempDir,
    _lock: File,
}

impl WorkDir {
    /// Creates a directory next to the fabric's directory `home`, so that blobs can be linked. Falls back to the
    /// temporary directory.
    pub fn beside(home: &Path) -> anyhow::Result<Self> {
        let home = home.canonicalize().with_context(|| format!("cannot read {}", home.display()))?;
        Self::create(home.parent().unwrap_or(&home)).or_else(|_| Self::create(&std::env::temp_dir()))
    }

    /// Makes a directory below `parent`, and removes those that a power failure left there.
    pub fn create(parent: &Path) -> anyhow::Result<Self> {
        let own = nix::unistd::geteuid().as_raw();
        for entry in std::fs::read_dir(parent)?.flatten() {
            let is_ours = entry.file_name().to_string_lossy().starts_with(PREFIX)
                && entry.metadata().is_ok_and(|found| found.is_dir() && found.uid() == own);
            let Some(lock) = is_ours.then(|| File::open(entry.path().join(LOCK)).ok()).flatten() else {
                continue;
            };
            // Locked until the directory is gone, so that a lab that is just starting notices.
            if lock.try_lock().is_ok() {
                // Somebody else may be removing it.
                let _ = std::fs::remove_dir_all(entry.path());
            }
        }
        let directory = tempfile::Builder::new().prefix(PREFIX).tempdir_in(parent)?;
        let path = directory.path().join(LOCK);
        let lock = File::create(&path)?;
        lock.lock()?;
        if !path.exists() {
            // Another lab mistook the new directory for a stale one.
            return Self::create(parent);
        }
        // This process waits until the lock is released, and then removes the directory.
        let mut cleaner = Command::new("flock");
        cleaner.arg(&path).args(["rm", "-rf"]).arg(directory.path()).current_dir("/");
        // A separate process group shields it from Ctrl-C.
        cleaner.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).process_group(0);
        cleaner.spawn().context("cannot run `flock` (Debian package util-linux)")?;
        // From now on children inherit the file, and the lock lasts as long as one of them.
        rustix::io::fcntl_setfd(&lock, rustix::io::FdFlags::empty())?;
        Ok(Self { directory, _lock: lock })
    }

    /// Returns the directory.
    pub fn path(&self) -> &Path {
        self.directory.path()
    }

    fn prepare(&self, command: &mut Command) {
        command.env("TMPDIR", self.path());
        if let Some(accelerator) = AcceleratorCache::read().accelerator {
            command.env("NETLAB_ACCEL", accelerator);
        }
    }

    /// Returns the command that runs this program with `arguments` in the sandbox. It ends with this process.
    pub fn command(&self, arguments: impl IntoIterator<Item = OsString>) -> anyhow::Result<Command> {
        let mut command = Command::new("setpriv");
        command.args(WITH_US);
        inside(&mut command, arguments)?;
        self.prepare(&mut command);
        Ok(command)
    }

    /// Starts this program with `arguments` in the sandbox, with its messages in `log`. Its standard input is a pipe.
    pub fn start(&self, arguments: impl IntoIterator<Item = OsString>, log: &Path) -> anyhow::Result<Child> {
        let mut command = Command::new("unshare");
        inside(&mut command, arguments)?;
        self.prepare(&mut command);
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(File::create(log)?).process_group(0);
        command.spawn().context("cannot enter the namespaces of the lab")
    }

    /// Keeps the directory until the started processes have exited.
    pub fn persist(self) {
        let _ = self.directory.keep();
    }
}
