//! Roots that are mounted before they are complete, or never are: Debian with systemd, under faults.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::{FileExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use model::event::Event;
use netlab::{Firmware, Mac, MachineSpec, Uefi};
use nix::sys::signal::Signal;

use testkit::cluster::assets::{Assets, RootKind};
use testkit::cluster::debian::Debian;
use testkit::cluster::{BOOT_DEADLINE, Boot, Cluster, HostNode, MachineNode, STEP_DEADLINE};
use testkit::parts::run;
use testkit::{eventually, this_program};

const MIB: usize = 1 << 20;
/// A file that no boot reads, and no compression changes.
const FILLER: &str = "/opt/filler";
/// What the console and `status` say while a read waits.
const CONSOLE_WAITS: &str = "a read of the root has waited";
const STATUS_WAITS: &str = "waited for a part of the root that no node sends";

/// Sets `parent` and `children` to the reader's processes. It starts no program, which might have to be read.
const READERS: &str = r#"readers() {
    parent= children=
    for process in /proc/[0-9]*; do
        name=; { read -r name <$process/cmdline; read -r _ _ _ above _ <$process/stat; } 2>/dev/null
        [ "$name" = @bootfabric-reader ] || continue
        name=; { read -r name </proc/$above/cmdline; } 2>/dev/null
        if [ "$name" = @bootfabric-reader ]; then children="$children ${process#/proc/}"; else parent=${process#/proc/}; fi
    done
}; readers"#;

/// Returns the `number`th MiB of the filler.
fn noise(number: usize) -> Vec<u8> {
    let mut bytes = vec![0; MIB];
    blake3::Hasher::new().update(&number.to_le_bytes()).finalize_xof().fill(&mut bytes);
    bytes
}

/// Returns the checksum of a file's whole blocks of 512 bytes, which is what a loop device shows of it.
fn md5(path: &Path) -> anyhow::Result<String> {
    let script = format!("head -c {} | md5sum", fs::metadata(path)?.len() / 512 * 512);
    let output = Command::new("sh").args(["-c", &script]).stdin(File::open(path)?).output()?;
    Ok(String::from_utf8(output.stdout)?.trim().to_owned())
}

/// A fabric whose image is Debian with a filler.
struct Site {
    cluster: Cluster,
    home: PathBuf,
    /// The checksum of the filler.
    filler: String,
}

impl Site {
    fn new(name: &'static str, init: &[&str], filler_mib: usize, line: &str) -> anyhow::Result<Option<Self>> {
        let program = Path::new(this_program());
        let Some(cluster) = Cluster::in_test(program, name, RootKind::Debian, Boot::Bios)? else {
            return Ok(None);
        };
        let [home, root] = ["origin.home", "root"].map(|name| cluster.lab().directory().join(name));
        fs::create_dir(&root)?;
        run(Command::new("tar")
            .arg("-xf")
            .arg(cluster.assets().root(RootKind::Debian)?)
            .arg("-C")
            .arg(&root));
        // Debian 12 has no such unit; other distributions do.
        let units = root.join("lib/systemd/system");
        fs::write(
            units.join("ldconfig.service"),
            "[Service]\nType=oneshot\nRemainAfterExit=yes\nExecStart=/sbin/ldconfig -X\n",
        )?;
        symlink("../ldconfig.service", units.join("multi-user.target.wants/ldconfig.service"))?;
        let filler = root.join(&FILLER[1..]);
        let mut file = File::create(&filler)?;
        (0..filler_mib).try_for_each(|number| file.write_all(&noise(number)))?;
        run(Command::new(program).arg("init").args(init).arg("--fabric").arg(&home));
        let line = Assets::kernel_cmdline(&format!("bootfabric.hash=no {line}"));
        cluster.assets().build(
            RootKind::Debian,
            &root,
            &home,
            &["--version", "1", "--fast", "--cmdline", &line],
        )?;
        let filler = md5(&filler)?;
        fs::remove_dir_all(root)?;
        Ok(Some(Self { cluster, home, filler }))
    }

    fn copy_home(&self, name: &str) -> PathBuf {
        let copy = self.cluster.lab().directory().join(format!("{name}.home"));
        run(Command::new("cp").arg("-a").arg(&self.home).arg(&copy));
        copy
    }

    fn start(self) -> anyhow::Result<Debian> {
        Ok(Debian { origin: self.cluster.start_host("origin", self.home, &[])?, cluster: self.cluster })
    }
}

/// Returns the file of the root in an operator's directory.
fn root_blob(home: &Path) -> anyhow::Result<PathBuf> {
    let blobs = fs::read_dir(home.join("store/blobs"))?.flatten().map(|entry| entry.path());
    let is_squashfs = |path: &PathBuf| {
        let mut magic = [0; 4];
        File::open(path).and_then(|file| file.read_exact_at(&mut magic, 0)).is_ok() && magic == *b"hsqs"
    };
    blobs.into_iter().find(is_squashfs).context("the store has no root")
}

/// Changes the `number`th MiB of the filler in the root of an operator's directory.
fn damage_filler(home: &Path, number: usize) -> anyhow::Result<()> {
    let blob = root_blob(home)?;
    let noise = noise(number);
    let at = fs::read(&blob)?.windows(32).position(|bytes| *bytes == noise[..32]).context("no filler")?;
    fs::set_permissions(&blob, fs::Permissions::from_mode(0o600))?;
    Ok(File::options().write(true).open(blob)?.write_all_at(&vec![0x55; MIB], at as u64)?)
}

fn start_beside(bench: &Debian, name: &str, home: PathBuf) -> anyhow::Result<HostNode> {
    bench.cluster.start_host(name, home, &["--peer", &bench.origin.node.address.to_string()])
}

fn status_says(bench: &Debian, text: &str) -> anyhow::Result<()> {
    let mut status = String::new();
    let says = eventually(text, STEP_DEADLINE, || {
        let mut command = bench.origin.host.command(bench.cluster.program());
        command.args(["status", "--state"]).arg(bench.cluster.lab().directory().join("origin.state"));
        status = String::from_utf8(command.output().ok()?.stdout).ok()?;
        status.contains(text).then_some(())
    });
    says.context(status)
}

/// Gives all machines a VLAN named `storage`.
fn change_network(bench: &Debian) -> anyhow::Result<()> {
    bench.origin.configure("[all.network.storage]\non = 'boot'\nvlan = 20\n").map(drop)
}

/// Waits until the system runs.
fn boots(bench: &Debian, machine: &MachineNode) -> anyhow::Result<()> {
    machine.wait_for("root-readable")?;
    machine.wait_for("took-over")?;
    bench.sound(machine)
}

/// Runs `check` again and again on the machine until [`checked`]. It compares what it reads with what is right.
fn keep_checking(bench: &Debian, machine: &MachineNode, check: &str) -> anyhow::Result<()> {
    let passes = format!(
        "until [ -e /run/enough ]; do if {check}; then echo right; else echo WRONG; fi; done; echo end"
    );
    bench.ssh(machine, &format!("({passes}) >/run/passes 2>&1 </dev/null &")).map(drop)
}

fn checked(bench: &Debian, machine: &MachineNode) -> anyhow::Result<()> {
    let passes = "touch /run/enough; until grep -q end /run/passes; do sleep 1; done; uniq -c /run/passes";
    let passes = bench.ssh(machine, passes)?;
    bench.log(&passes);
    ensure!(passes.lines().count() == 2 && passes.contains("right"), "{passes}");
    let console = machine.machine.console();
    ensure!(!console.contains("I/O error") && !console.contains("SQUASHFS error"), "{}", console.tail());
    Ok(())
}

/// Kills the reader and the agent a hundred times, hands the node over, and runs the machine out of memory.
fn mistreat(bench: &Debian, machine: &MachineNode) -> anyhow::Result<()> {
    let answers = "until bootfabric status >/dev/null 2>&1; do sleep 0.2; done";
    let one = format!(
        "{READERS}; until [ -n \"$children\" ]; do sleep 0.1; readers; done; agent=$(systemctl show -P MainPID bootfabric); \
         kill -9 $children $agent; systemctl restart bootfabric"
    );
    for _ in 0..10 {
        bench.ssh(
            machine,
            &format!(
                "for n in 1 2 3 4 5 6 7 8 9 10; do {one}; done; {answers}; readers; kill -9 $parent $children"
            ),
        )?;
    }
    bench.ssh(
        machine,
        &format!("{READERS}; until [ -n \"$children\" ]; do sleep 0.1; readers; done; kill -9 $parent"),
    )?;
    bench.log("killed the reader and the agent a hundred times");
    let upgrade = "cp /run/bootfabric/bin/bootfabric /run/new && /run/new node upgrade && rm /run/new";
    bench.log(&bench.ssh(machine, &format!("{answers}; {upgrade}"))?);
    // It leaves the unit of sshd, which systemd would restart after each kill.
    let hog =
        "(echo 0 >/sys/fs/cgroup/cgroup.procs; echo 1000 >/proc/self/oom_score_adj; exec tail /dev/zero)";
    // The machine thrashes before each kill, which may break a connection. So this one ends first.
    bench.ssh(
        machine,
        &format!("(sleep 5; for n in 1 2 3; do {hog}; done; echo hogs done >/dev/kmsg) >/dev/null 2>&1 </dev/null &"),
    )?;
    machine.machine.console().wait_for("hogs done", BOOT_DEADLINE)?;
    let killed = machine.machine.console().text().matches("Out of memory: Killed process").count();
    ensure!(killed == 3, "the kernel has killed {killed} processes");
    Ok(())
}

fn shuts_down(bench: &Debian, machine: &MachineNode) -> anyhow::Result<()> {
    bench.ssh(machine, "test -e /sys/block/nbd0/pid && echo 3 >/proc/sys/vm/drop_caches")?;
    // The connection breaks, so the exit status means nothing.
    bench.ssh_command(machine)?.arg("systemctl poweroff").output()?;
    machine.machine.console().wait_for("reboot: Power down", BOOT_DEADLINE)?;
    Ok(())
}

/// Checks that a machine whose root was mounted early has become one like any other. Returns the root's hash.
pub(super) fn becomes_whole(bench: &Debian, machine: &MachineNode) -> anyhow::Result<String> {
    machine.wait_for("root-readable")?;
    let script = format!(
        "systemctl start bootfabric-root.target && {READERS} && until [ -z \"$parent$children\" ]; do sleep 0.2; readers; done; \
         cat /sys/block/nbd0/size /sys/block/loop0/loop/dio /sys/block/loop0/loop/backing_file"
    );
    let devices = bench.ssh(machine, &script)?;
    let blob = root_blob(&bench.origin.home)?;
    let id = blob.file_name().context("no name")?.to_string_lossy();
    ensure!(devices.starts_with("0\n0\n") && devices.ends_with(&format!("/blobs/{id}")), "{devices}");
    Ok(id.into_owned())
}

/// The only source lacks a part of the filler, so the root stays incomplete until the test starts another.
#[test]
#[ignore = "soak: two boots of a Debian, and a hundred restarts of its agent"]
fn a_root_that_arrives_survives_faults_and_then_is_an_ordinary_one() -> anyhow::Result<()> {
    let Some(site) = Site::new("lazy", &[], 16, "bootfabric.lazy=yes")? else { return Ok(()) };
    let whole = site.copy_home("whole");
    let filler = site.filler.clone();
    damage_filler(&site.home, 8)?;
    Command::new(site.cluster.program()).args(["store", "verify", "--fabric"]).arg(&site.home).output()?;
    let bench = site.start()?;
    let power_on =
        |name, last| bench.cluster.power_on_as(&bench.origin.direct(name, last, "")?.memory_mib(1024));

    let first = power_on("first", 8)?;
    boots(&bench, &first)?;
    status_says(&bench, "downloading the rest of the root")?;
    let ldconfig = "systemctl show -P LoadState ldconfig; systemctl is-active ldconfig; \
                    ldconfig -C /run/new.cache; cmp /run/new.cache /etc/ld.so.cache";
    let ldconfig = bench.ssh(&first, ldconfig)?;
    ensure!(ldconfig == "loaded\ninactive", "{ldconfig}");
    bench.ssh(&first, "systemctl start --no-block bootfabric-root.target")?;

    // The first machine removes that file when it has published its boot set.
    bench.ssh(&first, "while [ -e /run/bootfabric/lazy/reads ]; do sleep 1; done")?;
    let second = power_on("second", 9)?;
    boots(&bench, &second)?;
    shuts_down(&bench, &second)?;

    bench.ssh(&first, &format!("md5sum <{FILLER} >/run/filler 2>&1 &"))?;
    first.machine.console().wait_for(CONSOLE_WAITS, STEP_DEADLINE)?;
    status_says(&bench, STATUS_WAITS)?;
    let files = "echo 3 >/proc/sys/vm/drop_caches; cd /; md5sum --quiet -c /var/lib/dpkg/info/systemd.md5sums --ignore-missing";
    keep_checking(&bench, &first, &format!("({files})"))?;
    change_network(&bench)?;
    mistreat(&bench, &first)?;
    bench.ssh(&first, "! test -e /sys/class/net/storage")?;
    let waits = bench.ssh(&first, "systemctl is-active bootfabric-root.target; cat /run/filler")?;
    ensure!(waits == "inactive", "{waits}");

    let _whole = start_beside(&bench, "whole", whole)?;
    eventually("the origin's root", STEP_DEADLINE, || root_blob(&bench.origin.home).ok())?;
    becomes_whole(&bench, &first)?;
    checked(&bench, &first)?;
    bench.ssh(&first, "until [ -e /sys/class/net/storage ]; do sleep 1; done")?;
    ensure!(bench.ssh(&first, "until [ -s /run/filler ]; do sleep 1; done; cat /run/filler")? == filler);
    bench.sound(&first)
}

/// Each read of this machine goes over the network, with TLS, and with a kernel that Secure Boot has locked down.
#[test]
#[ignore = "soak: a hundred restarts of an agent, and two minutes without a network"]
fn a_cached_root_survives_faults_in_a_private_fabric_with_secure_boot() -> anyhow::Result<()> {
    let Some(site) = Site::new("cached", &["--private"], 16, "bootfabric.root-cache=32M")? else {
        return Ok(());
    };
    let keys = site.cluster.lab().directory().join("keys");
    for command in
        [&["secure-boot", "init"][..], &["secure-boot", "sign", "debian"], &["image", "release", "debian"]]
    {
        run(Command::new(site.cluster.program()).args(command).arg("--fabric").arg(&site.home));
    }
    let lying = site.copy_home("liar");
    let blob = md5(&root_blob(&site.home)?)?;
    let bench = site.start()?;
    bench.origin.operate(&["secure-boot", "export", &keys.display().to_string()])?;
    let uefi = Uefi::with_keys(&keys, &keys.with_file_name("enrolled.fd"))?;
    let mut spec =
        MachineSpec::new("n1", Firmware::Uefi(uefi)).memory_mib(768).mac(Mac([0x52, 0x54, 0, 0x5b, 0, 1]));
    spec.failures.clear();
    let machine = bench.cluster.power_on_as(&spec)?;
    let Event::NotAdmitted { node, .. } = machine.wait_for("not-admitted")? else { unreachable!() };
    eventually("the admission", STEP_DEADLINE, || bench.origin.operate(&["member", "admit", &node]).ok())?;
    boots(&bench, &machine)?;
    ensure!(machine.machine.console().contains("Kernel is locked down from EFI Secure Boot"));
    status_says(&bench, "fewer than two nodes to read the root from")?;

    keep_checking(
        &bench,
        &machine,
        &format!("[ \"$(dd if=/dev/loop0 iflag=direct bs=1M status=none | md5sum)\" = '{blob}' ]"),
    )?;
    mistreat(&bench, &machine)?;

    bench.ssh(&machine, "(until [ -e /run/enough ]; do bootfabric status; sleep 5; done) >/run/status 2>&1 </dev/null & sleep 6")?;
    machine.machine.console().skip();
    machine.machine.port().down()?;
    machine.machine.console().wait_for(CONSOLE_WAITS, STEP_DEADLINE)?;
    // The length of the fault is the subject of the test.
    std::thread::sleep(Duration::from_secs(120));
    machine.machine.port().up()?;
    machine.machine.console().wait_for("reads of the root continue", STEP_DEADLINE)?;
    bench.ssh(&machine, &format!("grep '{STATUS_WAITS}' /run/status"))?;

    let liar = start_beside(&bench, "liar", lying)?;
    // A node repairs its store when it starts.
    damage_filler(&liar.home, 8)?;
    bench.ssh(
        &machine,
        &format!("until grep -q {}: /run/bootfabric/lazy/holders; do sleep 1; done", liar.node.address),
    )?;
    bench.origin.process.signal(Signal::SIGSTOP)?;
    let lied = machine.machine.console().wait_for("has sent wrong bytes of the root", BOOT_DEADLINE);
    bench.origin.process.signal(Signal::SIGCONT)?;
    lied?;
    checked(&bench, &machine)?;
    let cached: u32 = bench.ssh(&machine, "du -sm /run/bootfabric/lazy/cache | cut -f1")?.parse()?;
    ensure!(cached <= 32, "the cache has {cached} MiB");
    change_network(&bench)?;
    status_says(&bench, "the change needs a reboot")?;
    shuts_down(&bench, &machine)
}

#[test]
#[ignore = "soak: packs 10 GB; takes 25 GB of disk"]
fn a_machine_with_2_gb_runs_an_image_of_10_gb() -> anyhow::Result<()> {
    let Some(site) = Site::new("large", &[], 9600, "bootfabric.root-cache=256M")? else { return Ok(()) };
    let bench = site.start()?;
    let machine = bench.cluster.power_on_as(&bench.cluster.spec("a").memory_mib(2048))?;
    boots(&bench, &machine)?;
    let booted = bench.ssh(&machine, "cat /run/bootfabric/lazy/cache/* | wc -c")?;
    bench.log(&format!("the boot has fetched {booted} bytes"));
    // More than its memory, from the end of the file. Each part has its own deadline.
    let part_mib = 440;
    for first in (7400..9600).step_by(part_mib) {
        let script = format!("dd if={FILLER} bs=1M skip={first} count={part_mib} status=none | cksum");
        let read = bench.ssh(&machine, &script)?;
        let mut cksum = Command::new("cksum")
            .stdin(std::process::Stdio::piped())
            .stdout(std::process::Stdio::piped())
            .spawn()?;
        (first..first + part_mib).try_for_each(|number| {
            cksum.stdin.as_mut().context("no input")?.write_all(&noise(number)).context("cksum")
        })?;
        ensure!(read == String::from_utf8(cksum.wait_with_output()?.stdout)?.trim(), "{script}: {read}");
    }
    let used = bench.used_mib(&machine)?;
    bench.log(&format!("{used} MiB are used"));
    ensure!(used < 600, "{used} MiB are used");
    bench.sound(&machine)
}
