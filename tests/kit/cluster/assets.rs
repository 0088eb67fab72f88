//! Kernel and root filesystems for lab machines, and images built from them.
//!
//! `tests/assets.sh` makes the files. The program itself builds the images, as an operator does; they stay in the cache
//! and are copied for every lab.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, bail, ensure};
use fabric::id::Hash;
use model::paths::assets_directory;
use serde::{Deserialize, Serialize};

/// Root filesystem of lab machines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RootKind {
    /// Debian with systemd and an ssh server that lets root in.
    Debian,
    /// A few megabytes of busybox: boots fast.
    Busybox,
}

impl RootKind {
    /// Returns its name, which its image has too.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Debian => "debian",
            Self::Busybox => "busybox",
        }
    }

    /// Returns the text that its init prints on the console at the end of a boot.
    #[must_use]
    pub fn booted_text(self) -> &'static str {
        match self {
            Self::Debian => "Reached target multi-user.target",
            Self::Busybox => "busybox root is up",
        }
    }
}

/// The assets directory, and the program that builds images from it.
#[derive(Debug, Clone)]
pub struct Assets {
    directory: PathBuf,
    program: PathBuf,
}

impl Assets {
    /// Finds the assets for `program`, which builds the images and becomes their first stage.
    ///
    /// # Errors
    /// If there are none.
    pub fn find(program: &Path) -> anyhow::Result<Self> {
        let directory = std::path::absolute(assets_directory())?;
        ensure!(directory.is_dir(), "{} is missing: run tests/assets.sh", directory.display());
        Ok(Self { directory, program: program.to_owned() })
    }

    /// Returns the program.
    #[must_use]
    pub fn program(&self) -> &Path {
        &self.program
    }

    /// Changes how machines boot the image of `kind` in `home`; `changes` are arguments of `bootfabric image set`.
    ///
    /// # Errors
    /// If the program refuses it.
    pub fn set(&self, kind: RootKind, home: &Path, changes: &[&str]) -> anyhow::Result<()> {
        self.image(home, &[&["set", kind.name()], changes].concat())?;
        self.image(home, &["release", kind.name()])
    }

    /// Runs `bootfabric image` with these arguments for the fabric in `home`.
    ///
    /// # Errors
    /// If the program refuses it.
    pub fn image(&self, home: &Path, args: &[&str]) -> anyhow::Result<()> {
        run(Command::new(&self.program).arg("image").args(args).arg("--fabric").arg(home))
    }

    /// Returns the kernel arguments of lab images, followed by `more`.
    #[must_use]
    pub fn kernel_cmdline(more: &str) -> String {
        format!("{LAB_CMDLINE} {more}")
    }

    /// Returns the path of a root filesystem, a tar.
    ///
    /// # Errors
    /// If it is missing.
    pub fn root(&self, kind: RootKind) -> anyhow::Result<PathBuf> {
        let name = kind.name();
        let path = self.directory.join(format!("{name}-root.tar"));
        ensure!(path.is_file(), "{} is missing: run tests/assets.sh {name}", path.display());
        Ok(path)
    }

    /// Returns the path of the kernel, a directory laid out like `/`.
    ///
    /// # Errors
    /// If it is missing.
    pub fn kernel(&self) -> anyhow::Result<PathBuf> {
        let path = self.directory.join("kernel/current");
        ensure!(path.is_dir(), "{} is missing: run tests/assets.sh kernel", path.display());
        Ok(path)
    }

    /// Makes an operator's directory at `home` with an image of `kind` in its store.
    ///
    /// # Errors
    /// If an asset is missing or the program cannot build the image.
    pub fn home(&self, kind: RootKind, home: &Path) -> anyhow::Result<()> {
        self.copy_cached(kind, false, home)
    }

    /// As [`Assets::home`], with an image that machines can install on disks, and with `line` added to its kernel
    /// arguments.
    ///
    /// # Errors
    /// If an asset is missing or the program cannot build the image.
    pub fn disk_home(&self, kind: RootKind, line: &str, home: &Path) -> anyhow::Result<()> {
        self.copy_cached(kind, true, home)?;
        self.set(kind, home, &["--cmdline", &Self::kernel_cmdline(line)])
    }

    /// Copies a directory from the cache to `home`. Processes wait for each other. After a change of the program the
    /// image is built again, which packs the root only if that has changed too.
    fn copy_cached(&self, kind: RootKind, disk: bool, home: &Path) -> anyhow::Result<()> {
        let cache = self.directory.join("images");
        fs::create_dir_all(&cache).with_context(|| format!("cannot make {}", cache.display()))?;
        let root = self.root(kind)?;
        let name = if disk { format!("{}+disk", kind.name()) } else { kind.name().to_owned() };
        let lock = File::create(cache.join(format!("{name}.lock"))).context("cannot lock the image cache")?;
        lock.lock().context("cannot lock the image cache")?;
        let cached = cache.join(&name);
        // Holds the hash of the image's inputs; missing during a build.
        let marker = cache.join(format!("{name}.inputs"));
        let inputs = self.hash_inputs(&root)?;
        let built = fs::read_to_string(&marker).unwrap_or_default();
        if built != inputs {
            let build = |version| {
                let mut more = vec!["--version", version, "--cmdline", LAB_CMDLINE];
                more.extend(disk.then_some("--disk"));
                // Benchmarks and the plain busybox image use the default compression.
                let is_test = std::env::var_os("NEXTEST").is_some();
                more.extend((is_test && (disk || kind == RootKind::Debian)).then_some("--fast"));
                self.build(kind, &root, &cached, &more)
            };
            if built.is_empty() {
                run(Command::new("rm").arg("-rf").arg(&cached))?;
                run(Command::new(&self.program).args(["init", "--name", "lab", "--fabric"]).arg(&cached))?;
                build(VERSION)?;
            } else {
                fs::remove_file(&marker)?;
                // A version cannot be built twice, and its root is packed again unless another version has it.
                for (new, old) in [("next", VERSION), (VERSION, "next")] {
                    build(new)?;
                    self.image(&cached, &["release", &format!("{}@{new}", kind.name())])?;
                    self.image(&cached, &["rm", &format!("{}@{old}", kind.name())])?;
                }
            }
            fs::write(&marker, inputs)?;
        }
        run(Command::new("cp").args(["-a", "--reflink=auto"]).arg(&cached).arg(home))
    }

    /// Builds an image from the tar `root` into `home`, named as `kind`; `more` are arguments of `bootfabric image
    /// build`.
    ///
    /// # Errors
    /// If an asset is missing or the program cannot build the image.
    pub fn build(&self, kind: RootKind, root: &Path, home: &Path, more: &[&str]) -> anyhow::Result<()> {
        let mut build = Command::new(&self.program);
        build.args(["image", "build", "--name", kind.name(), "--modules", "virtio"]).args(more);
        build.arg("--fabric").arg(home).arg(root).arg("--kernel").arg(self.kernel()?);
        run(build.arg("--program").arg(&self.program))
    }

    /// Hashes everything that an image is made from.
    fn hash_inputs(&self, root: &Path) -> anyhow::Result<String> {
        let mut hasher = blake3::Hasher::new();
        for path in [self.program.as_path(), root] {
            let file = File::open(path).with_context(|| format!("cannot read {}", path.display()))?;
            hasher.update_reader(file).with_context(|| format!("cannot read {}", path.display()))?;
        }
        hasher.update(fs::read_link(self.kernel()?)?.as_os_str().as_encoded_bytes());
        hasher.update(LAB_CMDLINE.as_bytes());
        Ok(Hash::from(hasher.finalize()).short())
    }
}

/// Version of lab images.
const VERSION: &str = "1";

/// Kernel arguments of lab images: console on the first serial port, events on the second, systemd's messages in the
/// kernel's log (on the console a login prompt would break them), and the hash of the root for the tests to check.
///
/// The last two lines turn off hardening and accounting that are slow under emulation. Random addresses cost most: QEMU
/// translates the same libraries again for every process.
const LAB_CMDLINE: &str = "console=ttyS0 net.ifnames=0 systemd.log_target=kmsg printk.devkmsg=on \
     bootfabric.events=/dev/ttyS1 bootfabric.hash=yes \
     norandmaps mitigations=off init_on_alloc=0 cryptomgr.notests randomize_kstack_offset=off hardened_usercopy=off \
     tsc=reliable psi=0 audit=0 cgroup.memory=nokmem,nosocket systemd.mask=e2scrub_reap.service";

fn run(command: &mut Command) -> anyhow::Result<()> {
    let output = command.output().with_context(|| format!("cannot run {:?}", command.get_program()))?;
    if !output.status.success() {
        bail!("{command:?} failed ({}): {}", output.status, String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(())
}
