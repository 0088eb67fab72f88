//! Installations in which something fails: the agent dies, the disk holds data, or the disk fails.

use std::fs::File;
use std::io::{Read, Write};
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use netlab::LinkShape;
use testkit::cluster::assets::{Assets, RootKind};
use testkit::cluster::scenario::root_blob;
use testkit::cluster::{
    BOOT_DEADLINE, Boot, Cluster, MachineNode, STEP_DEADLINE, failure_of, first_failure_of,
};
use testkit::this_program;

/// Size of the file in the root that does not compress, and the rate of the link: it takes eight seconds.
const NOISE_MIB: u64 = 8;
const LINK_BIT: u64 = 8_000_000;
/// Size of the data that somebody has left at the beginning of a disk.
const DATA_BYTES: usize = 1 << 20;

/// A lab with an image that installs itself on disks and has a file that does not compress.
struct Bench {
    cluster: Cluster,
    home: PathBuf,
    /// SHA-256 of that file, in hexadecimal.
    hash: String,
}

impl Bench {
    /// Makes the lab. `line` goes onto the kernel command line.
    fn new(name: &'static str, line: &str) -> anyhow::Result<Option<Self>> {
        let program = Path::new(this_program());
        let Some(cluster) = Cluster::in_test(program, name, RootKind::Busybox, Boot::Bios)? else {
            return Ok(None);
        };
        let directory = cluster.lab().directory();
        let home = directory.join("origin.home");
        let noise = directory.join("noise");
        std::io::copy(&mut File::open("/dev/urandom")?.take(NOISE_MIB << 20), &mut File::create(&noise)?)?;
        let hash = Command::new("sha256sum").arg(&noise).output()?;
        let hash = String::from_utf8(hash.stdout)?.split(' ').next().unwrap_or_default().to_owned();
        ensure!(hash.len() == 64, "sha256sum failed");
        let tar = directory.join("large.tar");
        std::fs::copy(cluster.assets().root(RootKind::Busybox)?, &tar)?;
        let mut append = Command::new("tar");
        append.arg("--append").arg("--file").arg(&tar).arg("--directory").arg(directory).arg("noise");
        ensure!(append.status()?.success(), "tar failed");
        let mut init = Command::new(program);
        ensure!(init.args(["init", "--fabric"]).arg(&home).status()?.success(), "no fabric");
        let line = Assets::kernel_cmdline(line);
        let more = ["--version", "1", "--disk", "--no-root-modules", "--fast", "--cmdline", &line];
        cluster.assets().build(RootKind::Busybox, &tar, &home, &more)?;
        Ok(Some(Self { cluster, home, hash }))
    }

    fn disk(&self, name: &str) -> PathBuf {
        self.cluster.lab().directory().join(format!("{name}.disk"))
    }

    /// Waits until the machine runs from its disk, and checks that the root is complete.
    fn runs_whole(&self, machine: &MachineNode) -> anyhow::Result<()> {
        machine.wait_for("handed-over")?;
        let console = machine.machine.console();
        console.wait_for(RootKind::Busybox.booted_text(), BOOT_DEADLINE)?;
        console.send("\nsync; echo 3 >/proc/sys/vm/drop_caches; sha256sum /noise; cat /proc/mounts\n")?;
        console.wait_for(&self.hash, STEP_DEADLINE)?;
        console.wait_for("/dev/vda4 / ext4", STEP_DEADLINE)?;
        Ok(())
    }
}

/// The machine erases the disk only after it has received and verified a part of the root. If the agent dies while it
/// fills the disk, the next agent fills it from the beginning, and nothing is missing.
#[test]
#[ignore = "verify: only a first stage installs on a disk"]
fn a_disk_is_erased_when_the_image_arrives_and_filled_even_if_the_agent_dies() -> anyhow::Result<()> {
    let line = "bootfabric.root=disk bootfabric.disk=serial:a bootfabric.disk-wipe=yes bootfabric.break=root";
    let Some(bench) = Bench::new("disk-killed", line)? else {
        return Ok(());
    };
    let whole = bench.cluster.lab().directory().join("whole.home");
    ensure!(Command::new("cp").arg("-a").args([&bench.home, &whole]).status()?.success(), "no copy");
    let origin = bench.cluster.start_host("origin", bench.home.clone(), &[])?;
    spoil(&root_blob(&origin)?)?;
    let disk = bench.disk("a");
    let content = vec![0xda; DATA_BYTES];
    std::fs::write(&disk, &content)?;
    File::options().write(true).open(&disk)?.set_len(3 << 30)?;
    let machine = bench.cluster.power_on_as(&origin.direct("a", 9, "")?.disk(&disk))?;
    machine.events().wait_for_name("bad-chunk", BOOT_DEADLINE)?;
    let mut head = vec![0; content.len()];
    File::open(&disk)?.read_exact(&mut head)?;
    ensure!(head == content, "the disk was written to before any of the root had come");

    let peer = origin.node.address.to_string();
    let whole = bench.cluster.start_host("whole", whole, &["--peer", &peer])?;
    whole.host.port().shape(LinkShape::rate(LINK_BIT))?;
    let console = machine.machine.console();
    console.wait_for("break before root", BOOT_DEADLINE)?;
    console.wait_for("first stage#", STEP_DEADLINE)?;
    let events = machine.later_events();
    // As soon as a part of the large file is there.
    console.send("until [ $(du -m /sysroot/noise | cut -f1) -gt 2 ]; do usleep 50000; done; kill -9 $(pidof @bootfabric); exit\n")?;
    let failure = events.wait_for_name("phase-failed", BOOT_DEADLINE)?;
    let error = failure.text("error").context("no error")?;
    // The download may be complete by then.
    let phase = failure.text("phase");
    ensure!(matches!(phase, Some("root" | "unpack")), "{phase:?} has failed: {error}");
    ensure!(error.contains("agent: ended (killed by SIGKILL)"), "{error}");
    ensure!(!machine.machine.events().all().iter().any(|event| event.is("root-filled")), "it was too late");
    machine.wait_for("disk-installed")?;
    bench.runs_whole(&machine)
}

/// Overwrites the whole file at `path`.
fn spoil(path: &Path) -> anyhow::Result<()> {
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o600))?;
    let file = File::options().write(true).open(path)?;
    let size = file.metadata()?.len();
    Ok(std::io::copy(&mut std::io::repeat(0x55).take(size), &mut &file).map(drop)?)
}

/// The machine refuses a disk with data. When the data is gone it installs itself, and the disk fails.
#[test]
#[ignore = "verify: only a first stage installs on a disk"]
fn a_disk_with_data_is_left_alone_and_one_that_fails_is_not_made_bootable() -> anyhow::Result<()> {
    let line = "bootfabric.root=disk bootfabric.disk=/dev/vda bootfabric.disk-wipe=yes";
    let Some(bench) = Bench::new("disk-bad", line)? else { return Ok(()) };
    let origin = bench.cluster.start_host("origin", bench.home.clone(), &[])?;
    let disk = bench.disk("bad");
    let mut file = File::create(&disk)?;
    file.set_len(7 << 30)?;
    file.write_all(&vec![0xda; DATA_BYTES])?;
    let written = file.metadata()?.modified()?;
    let machine = bench.cluster.power_on_as(&origin.direct("bad", 9, "")?.disk(&with_bad_sectors(&disk)?))?;
    refuses_the_disk(&machine)?;
    let is_unchanged = file.metadata()?.modified()? == written && begins_with(&disk, 0xda, DATA_BYTES)?;
    ensure!(is_unchanged, "the disk was written to");

    file.write_all_at(&vec![0; DATA_BYTES], 0)?;
    fails_to_install(&machine)?;
    machine.machine.kill()?;
    ensure!(begins_with(&disk, 0, 4096)?, "the disk has a table");
    Ok(())
}

/// Returns QEMU's name for `disk` with write errors.
fn with_bad_sectors(disk: &Path) -> anyhow::Result<PathBuf> {
    /// The range in MiB that will hold the large file, after all tables of the root filesystem, which begins near 1530.
    const BAD: std::ops::Range<u64> = 1544..2078;
    let rules = disk.with_extension("rules");
    let mut file = File::create(&rules)?;
    for sector in BAD.map(|mib| (mib << 11) + 1024) {
        // The next write works, as on a disk that replaces a bad sector by a spare one.
        writeln!(
            file,
            "[inject-error]\nevent = \"write_aio\"\nerrno = \"5\"\nsector = \"{sector}\"\nonce = \"on\"\n"
        )?;
    }
    Ok(PathBuf::from(format!("blkdebug:{}:{}", rules.display(), disk.display())))
}

/// Checks that the machine reports the data on its disk before it fetches anything. It must ignore `disk-wipe` for a
/// name that may refer to another disk at the next boot.
fn refuses_the_disk(machine: &MachineNode) -> anyhow::Result<()> {
    let (error, remedy) = first_failure_of(machine.events(), "disk")?;
    ensure!(error.contains("/dev/vda holds data"), "{error}");
    ensure!(
        remedy.contains("bootfabric.disk-wipe=yes") && remedy.contains("/dev/vda (serial:bad"),
        "{remedy}"
    );
    Ok(())
}

/// Checks that the installation fails twice.
///
/// The kernel reports a failed write only once. A machine that simply tried again would start from an incomplete disk.
fn fails_to_install(machine: &MachineNode) -> anyhow::Result<()> {
    let mut events = machine.later_events();
    for _ in 0..2 {
        let (error, remedy) = failure_of(&events, "install")?;
        ensure!(error.contains("cannot write to /sysroot: I/O error"), "{error}");
        ensure!(remedy.contains("start this machine again"), "{remedy}");
        events = machine.later_events();
    }
    Ok(())
}

/// Whether the first `length` bytes of `disk` are all `byte`.
fn begins_with(disk: &Path, byte: u8, length: usize) -> anyhow::Result<bool> {
    let mut head = vec![0; length];
    File::open(disk)?.read_exact(&mut head)?;
    Ok(head.iter().all(|found| *found == byte))
}
