//! Measures builds of a large image: the first one, and those after one line has changed. Compares them with `mksquashfs`.
//!
//! `mksquashfs` uses the same compression and block size. `image build` also makes and compresses the first stage, and
//! hashes and indexes the root. Each first build has an empty store and an empty cache, and the recipe's includes the
//! download of its packages.
//!
//! The change is one line of `/etc/motd`, which the benchmark reads back from each new version. CPU time includes all
//! programs that a command starts. Memory is the highest sum of their resident memory, in ten samples a second.
//!
//! `cargo bench --bench import` needs root, mmdebstrap, squashfs-tools, `tests/assets.sh kernel` and 8 GB of disk. A recipe
//! installs the root, and all other rows use that root, from the page cache. Environment:
//!
//! | variable | meaning |
//! |---|---|
//! | `RUNS` | the number of runs, whose median counts; 1 by default |
//! | `PACKAGES` | the recipe's packages, separated by commas; by default a Debian of 1 GB with compilers |
//! | `FAST` | if set, all rows compress as with `--fast` |
//! | `BOOTFABRIC_PROGRAM` | another program to measure |

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a benchmark stops at any error")]

mod cost;
#[allow(dead_code, reason = "what only other benchmarks take")]
mod measure;
#[allow(dead_code, reason = "what only other benchmarks take")]
mod table;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use assets::Assets;
use cost::Cost;
use image::{Effort, squashfs_options};
use measure::succeed;
use table::figure_of;
use testkit::cluster::assets;

const PACKAGES: &str = "systemd-sysv,udev,dbus,iproute2,kmod,login,openssh-server,gcc,g++,clang,python3,git,vim,cmake,linux-headers-amd64";
/// The file in which one line changes.
const CHANGED: &str = "etc/motd";

/// The costs of one run.
struct Run {
    /// The size of the root as a tar, and as a squashfs.
    root_bytes: u64,
    packed_bytes: u64,
    mksquashfs: Cost,
    first: Cost,
    tar: Cost,
    directory: Cost,
    shell: Cost,
    recipe_first: Cost,
    recipe_changed: Cost,
}

/// A program, and a directory to work in.
struct ImportBench {
    program: PathBuf,
    kernel: PathBuf,
    effort: Effort,
    directory: tempfile::TempDir,
}

fn main() -> anyhow::Result<()> {
    let count = std::env::var("RUNS").map_or(Ok(1_usize), |text| text.parse())?;
    let mut runs = Vec::new();
    for _ in 0..count {
        runs.push(ImportBench::new()?.run()?);
    }
    print(&runs)
}

fn print(runs: &[Run]) -> anyhow::Result<()> {
    let Run { root_bytes, packed_bytes, .. } = runs.first().context("RUNS is 0")?;
    let title = format!("a root of {} MB, {} MB packed", root_bytes / 1_000_000, packed_bytes / 1_000_000);
    table::header(&[&title, "seconds", "CPU seconds", "MB of memory", "compared with", "time", "CPU time"]);
    let row = |name: &str, cost: fn(&Run) -> Cost, peer: &str, other: fn(&Run) -> Cost| {
        let cells = [
            figure_of(runs, 1, |run| cost(run).seconds),
            figure_of(runs, 1, |run| cost(run).cpu),
            figure_of(runs, 0, |run| cost(run).megabytes),
            peer.to_owned(),
            figure_of(runs, 2, |run| cost(run).seconds / other(run).seconds),
            figure_of(runs, 2, |run| cost(run).cpu / other(run).cpu),
        ];
        table::row(name, &cells);
    };
    let beside_mksquashfs = |name, cost| row(name, cost, "`mksquashfs`", |run| run.mksquashfs);
    beside_mksquashfs("`mksquashfs`", |run| run.mksquashfs);
    beside_mksquashfs("a first build, from a tar", |run| run.first);
    beside_mksquashfs("after one changed line, from a tar", |run| run.tar);
    beside_mksquashfs("the same from a directory", |run| run.directory);
    beside_mksquashfs("the same by `image shell`", |run| run.shell);
    beside_mksquashfs("a recipe's first build", |run| run.recipe_first);
    row(
        "the recipe after a change of `files`",
        |run| run.recipe_changed,
        "its first build",
        |run| run.recipe_first,
    );
    Ok(())
}

impl ImportBench {
    fn new() -> anyhow::Result<Self> {
        let program = std::env::var_os("BOOTFABRIC_PROGRAM");
        let program = fs::canonicalize(program.unwrap_or_else(|| env!("CARGO_BIN_EXE_bootfabric").into()))?;
        let kernel = Assets::find(&program)?.kernel()?;
        let effort = if std::env::var_os("FAST").is_some() { Effort::Fast } else { Effort::Full };
        // On a disk, like the store of an operator.
        let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"))?;
        Ok(Self { program, kernel, effort, directory })
    }

    fn run(&self) -> anyhow::Result<Run> {
        self.new_fabric()?;
        let recipe_first = self.build_recipe("The first line.\n")?;
        let text = "The line after a change of the recipe.\n";
        let recipe_changed = self.build_recipe(text)?;

        // The check of that build has exported its root.
        succeed(self.command("unsquashfs").args(["-d", "tree", "exported"]))?;
        let options = squashfs_options(self.effort);
        let mut pack = self.command("mksquashfs");
        let mksquashfs =
            self.measure("mksquashfs", pack.args(["tree", "squashfs"]).args(options.split(' ')))?;

        self.new_fabric()?;
        self.make_tar()?;
        let first = self.build_root("root.tar", text)?;

        let text = "The line in the second tar.\n";
        fs::write(self.path("tree").join(CHANGED), text)?;
        self.make_tar()?;
        let tar = self.build_root("root.tar", text)?;

        let text = "The line in the directory.\n";
        fs::write(self.path("tree").join(CHANGED), text)?;
        let directory = self.build_root("tree", text)?;

        let text = "The line that a shell wrote.\n";
        let script = format!("printf '{text}' >/{CHANGED}");
        let mut edit = self.bootfabric(&["image", "shell", "big", "--", "sh", "-c", &script]);
        let shell = self.measure("image shell", &mut edit)?;
        self.check(text)?;

        let root_bytes = self.path("root.tar").metadata()?.len();
        let packed_bytes = self.path("exported").metadata()?.len();
        Ok(Run {
            root_bytes,
            packed_bytes,
            mksquashfs,
            first,
            tar,
            directory,
            shell,
            recipe_first,
            recipe_changed,
        })
    }

    /// Replaces the fabric, with its store and its cache of recipes, so that the next build can reuse nothing.
    fn new_fabric(&self) -> anyhow::Result<()> {
        succeed(self.command("rm").args(["-rf", "fabric"]))?;
        succeed(&mut self.bootfabric(&["init"]))?;
        Ok(())
    }

    /// Builds the recipe with this text in the changed file.
    fn build_recipe(&self, text: &str) -> anyhow::Result<Cost> {
        let packages = std::env::var("PACKAGES").unwrap_or_else(|_| PACKAGES.to_owned());
        let packages: Vec<&str> = packages.split(',').collect();
        let recipe = format!(
            "suite = 'bookworm'\nkernel = 'linux-image-cloud-amd64'\npackages = {packages:?}\n\
             [[files]]\npath = '/{CHANGED}'\ncontent = {text:?}\n"
        );
        fs::write(self.path("recipe.toml"), recipe)?;
        let cost = self.measure("recipe.toml", &mut self.build("recipe.toml"))?;
        self.check(text)?;
        Ok(cost)
    }

    /// Builds a tar or a directory whose changed file has this text. It adds no modules, as `mksquashfs` gets none.
    fn build_root(&self, source: &str, text: &str) -> anyhow::Result<Cost> {
        let mut build = self.build(source);
        let cost = self.measure(source, build.arg("--no-root-modules").arg("--kernel").arg(&self.kernel))?;
        self.check(text)?;
        Ok(cost)
    }

    fn build(&self, source: &str) -> Command {
        let mut build = self.bootfabric(&["image", "build", "--name", "big", source]);
        if self.effort == Effort::Fast {
            build.arg("--fast");
        }
        build
    }

    fn make_tar(&self) -> anyhow::Result<()> {
        let options = ["--sort=name", "--numeric-owner", "--xattrs", "--xattrs-include=*"];
        succeed(self.command("tar").args(options).args(["-cf", "root.tar", "-C", "tree", "."]))?;
        Ok(())
    }

    /// Exports the root of the newest version, and checks that its changed file has this text.
    fn check(&self, text: &str) -> anyhow::Result<()> {
        succeed(self.command("rm").args(["-f", "exported"]))?;
        succeed(&mut self.bootfabric(&["image", "export", "big", "--blob", "root", "-o", "exported"]))?;
        let found = succeed(self.command("unsquashfs").args(["-cat", "exported", CHANGED]))?;
        ensure!(found == text, "the new version has {found:?} in {CHANGED}, not {text:?}");
        Ok(())
    }

    fn measure(&self, name: &str, command: &mut Command) -> anyhow::Result<Cost> {
        // Otherwise the command would wait for the disk to write what the benchmark has prepared.
        succeed(self.command("sync").args(["--file-system", "."]))?;
        let cost = Cost::of(command)?;
        eprintln!("  {name}: {cost:.1?}");
        Ok(cost)
    }

    fn bootfabric(&self, arguments: &[&str]) -> Command {
        let mut command = self.command(&self.program);
        command.env("BOOTFABRIC_DIR", self.path("fabric")).env("BOOTFABRIC_STATE", self.path("state"));
        command.args(arguments);
        command
    }

    fn command(&self, program: impl AsRef<Path>) -> Command {
        let mut command = Command::new(program.as_ref());
        command.current_dir(&self.directory);
        command
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }
}
