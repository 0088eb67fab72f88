//! Roots in memory: Debian with systemd in each mode, examined over ssh; recovery from damage by a reboot.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context, ensure};
use model::event::Event;
use netlab::{Mac, MachineSpec};
use socket2::{Domain, Socket, Type};
use testkit::cluster::assets::{Assets, RootKind};
use testkit::cluster::debian::Debian;
use testkit::cluster::{Boot, Cluster, MachineNode, STEP_DEADLINE, by_address};
use testkit::this_program;

use super::configured;
use super::{lazy, network};

/// Unpacked into plain memory, the root alone takes a fifth of it.
const MEMORY_MIB: u32 = 1024;
/// Bytes that the slow download reads at a time, and how often: a kernel takes minutes.
const PIECE: usize = 16 << 10;
const PACE: Duration = Duration::from_millis(250);
/// Prints the process id of the booted system's node.
const SERVICE: &str = "systemctl show -P MainPID bootfabric";
/// Longest time from a reboot or kexec to the next event.
const TIMEOUT: Duration = Duration::from_secs(400);

fn power_on(bench: &Debian, spec: MachineSpec) -> anyhow::Result<MachineNode> {
    bench.cluster.power_on_as(&spec.memory_mib(MEMORY_MIB).reboots().failure("[fail]"))
}

/// Runs `script`, which restarts the machine, and waits until the machine is up again. Returns the root's hash.
fn restarts(bench: &Debian, machine: &MachineNode, script: &str) -> anyhow::Result<String> {
    let events = machine.later_events();
    // The connection breaks when the machine reboots, so the exit status means nothing.
    let output = bench.ssh_command(machine)?.arg(script).output()?;
    machine
        .booted_in(&events, bench.cluster.root())
        .with_context(|| format!("after `{script}`: {output:?}; {}", machine.machine.describe()))
}

/// A download from a machine, slow until the test lets it finish.
struct Download {
    reader: JoinHandle<std::io::Result<Vec<u8>>>,
    /// Dropped to let the download run at full speed.
    slow: Sender<()>,
    expected: Vec<u8>,
}

impl Download {
    /// Begins to download the kernel from `machine`, as soon as it has one, in the origin's namespace.
    fn begin(bench: &Debian, machine: &MachineNode) -> anyhow::Result<Self> {
        machine.wait_for("boot-blobs-held")?;
        let origin = &bench.origin;
        let status = origin.status()?;
        let release = status.release.context("the origin has no release")?.id;
        let kernel = status.blobs.into_iter().find(|blob| blob.role == "kernel");
        let kernel = kernel.context("the origin has no kernel")?.blob;
        let expected = std::fs::read(origin.home.join("store/blobs").join(kernel.to_string()))?;
        let node = SocketAddr::from((machine.started()?.address, 80));
        let mut stream = origin.host.run_in(|| -> anyhow::Result<TcpStream> {
            let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
            // A large buffer would take the whole file at once.
            socket.set_recv_buffer_size(PIECE)?;
            socket.connect_timeout(&node.into(), STEP_DEADLINE)?;
            socket.set_read_timeout(Some(STEP_DEADLINE))?;
            Ok(socket.into())
        })??;
        write!(
            stream,
            "GET /boot/{release}/kernel HTTP/1.1\r\nHost: {}\r\nConnection: close\r\n\r\n",
            node.ip()
        )?;
        let mut answer = vec![0; PIECE];
        let count = stream.read(&mut answer)?;
        ensure!(answer.starts_with(b"HTTP/1.1 200"), "{}", String::from_utf8_lossy(&answer));
        answer.truncate(count);
        let (slow, fast) = channel::<()>();
        let reader = std::thread::spawn(move || {
            let mut piece = vec![0; PIECE];
            // Nothing is ever sent: this pauses until the sender is dropped.
            while fast.recv_timeout(PACE) == Err(RecvTimeoutError::Timeout) {
                let count = stream.read(&mut piece)?;
                answer.extend(piece.iter().take(count));
            }
            let so_far = answer.len();
            stream.read_to_end(&mut answer)?;
            answer.drain(..answer.windows(4).position(|end| end == b"\r\n\r\n").map_or(0, |at| at + 4));
            println!("{so_far} of {} bytes had come when the booted system's agent took over", answer.len());
            Ok(answer)
        });
        Ok(Self { reader, slow, expected })
    }

    /// Reads the rest and compares all of it.
    fn end(self) -> anyhow::Result<()> {
        ensure!(!self.reader.is_finished(), "the download ended too early");
        drop(self.slow);
        let read = self.reader.join().ok().context("the reader panics")??;
        ensure!(read == self.expected, "{} bytes came instead of {}", read.len(), self.expected.len());
        Ok(())
    }
}

/// Waits until a machine runs a healthy Debian; a download from its first stage must survive the change of agents.
fn boots(bench: &Debian, machine: &MachineNode) -> anyhow::Result<String> {
    let download = Download::begin(bench, machine)?;
    let hash = machine.booted(bench.cluster.root())?;
    download.end()?;
    bench.sound(machine)?;
    bench.ssh(machine, "touch /usr/bin/new && ln /usr/bin/new /etc/link && rm /usr/bin/new")?;
    Ok(hash)
}

/// Tests the life cycle of one machine: a first boot that does not wait for the whole root, an upgrade of its node,
/// another configuration, a kexec into a newer release.
#[test]
#[ignore = "verify: only a machine runs Debian through a kexec"]
fn an_overlay_root_survives_upgrades_and_a_kexec() -> anyhow::Result<()> {
    let line = Assets::kernel_cmdline("bootfabric.hash=no bootfabric.lazy=yes");
    let Some(bench) = Debian::new("overlay", Boot::Bios, &["--cmdline", &line])? else { return Ok(()) };
    let log_server = configured::prepare(&bench)?;
    let machine = power_on(&bench, bench.cluster.spec("a"))?;
    let download = Download::begin(&bench, &machine)?;
    machine.wait_for("took-over")?;
    download.end()?;
    bench.sound(&machine)?;
    let hash = lazy::becomes_whole(&bench, &machine)?;
    configured::check(&bench, &machine, &log_server)?;
    mounted_from_the_blob(&bench, &machine)?;

    let address = machine.started()?.address;
    let service = bench.ssh(&machine, SERVICE)?;
    let upgrade = "cp /run/bootfabric/bin/bootfabric /run/new && /run/new node upgrade && rm /run/new";
    bench.log(&bench.ssh(&machine, upgrade)?);
    ensure!(bench.ssh(&machine, SERVICE)? == service, "the service's process changed");
    configured::change(&bench, &machine)?;
    super::user::gains_nothing(&bench, &machine)?;
    kexec_never_exhausts_the_memory(&bench, &machine)?;

    let home = bench.cluster.make_home("next")?;
    // First the version that the origin has, so that the next one is newer.
    for line in [line, Assets::kernel_cmdline("bootfabric.root-size=160M lab.release=2")] {
        bench.cluster.assets().set(bench.cluster.root(), &home, &["--cmdline", &line])?;
    }
    let origin = bench.origin.node.address.to_string();
    let _next = bench.cluster.start_host("next", home, &["--peer", &origin])?;
    let kexec = "bootfabric node kexec";
    let load = format!(
        "for n in $(seq 60); do {kexec} --load | grep 'lab.release=2' && exit; sleep 1; done; exit 1"
    );
    bench.log(&bench.ssh(&machine, &load)?);
    let loaders = || machine.machine.console().text().matches("iPXE").count();
    let before = loaders();
    ensure!(before > 0, "the console shows no loader for the first boot");
    ensure!(restarts(&bench, &machine, kexec)? == hash, "the root hash changed");
    let line = bench.ssh(&machine, "cat /proc/cmdline")?;
    ensure!(line.contains(" lab.release=2 ") && line.contains(&format!("={address}/")), "{line}");
    ensure!(loaders() == before, "the machine went through its firmware");
    bench.sound(&machine)
}

/// Loads a kernel with too little free memory for anything, and then with too little for the root.
fn kexec_never_exhausts_the_memory(bench: &Debian, machine: &MachineNode) -> anyhow::Result<()> {
    let load_with = |free_mib: u32| {
        let script = format!(
            r"mkdir -p /run/full && mount -t tmpfs -o size=100% full /run/full
            free=$(sed -n 's/^MemAvailable: *\([0-9]*\) kB/\1/p' /proc/meminfo)
            fallocate -l $((free - {free_mib} * 1024))K /run/full/file
            bootfabric node kexec --load 2>&1; echo status $?
            umount /run/full"
        );
        bench.ssh(machine, &script)
    };
    let refused = load_with(120)?;
    ensure!(refused.contains("MiB of free memory") && refused.ends_with("status 1"), "{refused}");
    let loaded = load_with(240)?;
    ensure!(loaded.ends_with("status 0"), "{loaded}");
    bench.ssh(machine, "grep -x 'oom_kill 0' /proc/vmstat").map(drop)
}

/// The root is the mounted blob, and what the machine writes goes to compressed memory.
fn mounted_from_the_blob(bench: &Debian, machine: &MachineNode) -> anyhow::Result<()> {
    let mounts = bench.ssh(machine, "grep -E ' (/|/run/bootfabric/.*) ' /proc/mounts")?;
    for expected in
        ["bootfabric / overlay", "/run/bootfabric/upper xfs", "/run/bootfabric/lower/image squashfs"]
    {
        ensure!(mounts.contains(expected), "{mounts}");
    }
    let used = bench.used_mib(machine)?;
    let size = |path: &str| -> anyhow::Result<u64> {
        Ok(bench.ssh(machine, &format!("du -sm {path} | cut -f1"))?.parse()?)
    };
    let image = size("/run/bootfabric/store/blobs")?;
    let program = size("/run/bootfabric/bin")?;
    bench.log(&format!("{used} MiB used with an image of {image} MiB, a program of {program} MiB"));
    // The budget is 120 MiB with a program of 8 MiB; the program of a test build is larger.
    ensure!(used - image - program <= 120 - 8, "{used} MiB are used with an image of {image} MiB");
    Ok(())
}

/// Boots a root that was exported from a container and also lists the disks of an installed machine in its `/etc`. One
/// machine unpacks it into compressed memory, another into plain memory, and they share no identity. Both have a bond
/// and a VLAN.
#[test]
#[ignore = "soak: two more boots of a Debian"]
fn roots_copied_from_elsewhere_boot_in_the_modes_that_unpack() -> anyhow::Result<()> {
    let program = Path::new(this_program());
    let Some(cluster) = Cluster::in_test(program, "copied", RootKind::Debian, Boot::Uefi)? else {
        return Ok(());
    };
    let home = cluster.lab().directory().join("origin.home");
    ensure!(Command::new(program).args(["init", "--fabric"]).arg(&home).status()?.success(), "no fabric");
    let line = Assets::kernel_cmdline("bootfabric.seed=none");
    let more = ["--version", "1", "--fast", "--no-root-modules", "--root-mode", "zram", "--cmdline", &line];
    cluster.assets().build(cluster.root(), &copied_root(&cluster)?, &home, &more)?;
    let origin = cluster.start_host("origin", home, &[])?;
    let bench = Debian { cluster, origin };
    network::prepare(&bench)?;
    let zram = power_on(&bench, bench.cluster.spec("zram").nics(2))?;
    let tmpfs = power_on(&bench, bench.origin.direct("tmpfs", 9, "bootfabric.root=tmpfs")?.nics(2))?;
    let mut identities = Vec::new();
    for (machine, mounted) in [(&tmpfs, "bootfabric / tmpfs"), (&zram, "/dev/zram[0-9]* / ext4")] {
        boots(&bench, machine)?;
        unpacked(&bench, machine, mounted)?;
        bench.ssh(machine, "! systemd-detect-virt --container && ! swapon --show | grep .")?;
        let identity = bench.ssh(machine, "cat /etc/machine-id /etc/ssh/ssh_host_ed25519_key.pub")?;
        identities.extend(identity.lines().map(str::to_owned));
    }
    let different: BTreeSet<_> = identities.iter().collect();
    ensure!(different.len() == 4, "machines share an identity: {identities:?}");
    let Event::RootUnpacked { original, used, compression, .. } = zram.wait_for("root-unpacked")? else {
        anyhow::bail!("another event");
    };
    bench.log(&format!("{original} bytes take {used} ({compression})"));
    ensure!(used > 0 && used < original / 2, "{original} bytes take {used}");
    network::check(&bench, [&zram, &tmpfs])
}

/// The tests' Debian with what an installed machine and a container leave in a root, and without SSH host keys.
fn copied_root(cluster: &Cluster) -> anyhow::Result<PathBuf> {
    let directory = cluster.lab().directory();
    let tar = directory.join("copied.tar");
    let files = directory.join("copied");
    std::fs::copy(cluster.assets().root(cluster.root())?, &tar)?;
    std::fs::create_dir_all(files.join("etc"))?;
    std::fs::write(files.join(".dockerenv"), "")?;
    std::fs::write(
        files.join("etc/fstab"),
        "UUID=6f2a7c11-52c0-4f63-9f0b-1f3bb2f5a001 / ext4 errors=remount-ro 0 1\n\
         UUID=CF90-8218 /boot/efi vfat umask=0077 0 1\n/dev/mapper/vg-home /home ext4 defaults 0 2\n/dev/sda2 none swap sw 0 0\n",
    )?;
    std::fs::write(files.join("etc/crypttab"), "vg UUID=6f2a7c11-52c0-4f63-9f0b-1f3bb2f5a002 none luks\n")?;
    let run = |arguments: &[&str]| -> anyhow::Result<()> {
        let status =
            Command::new("tar").arg("--file").arg(&tar).args(arguments).current_dir(&files).status()?;
        ensure!(status.success(), "tar {arguments:?} failed");
        Ok(())
    };
    run(&["--delete", "--wildcards", "./etc/ssh/ssh_host_*"])?;
    run(&["--append", "--owner=0", "--group=0", "./.dockerenv", "./etc/fstab", "./etc/crypttab"])?;
    Ok(tar)
}

fn unpacked(bench: &Debian, machine: &MachineNode, mounted: &str) -> anyhow::Result<()> {
    bench.ssh(machine, &format!("grep -q '^{mounted}' /proc/mounts"))?;
    machine.wait_for("root-dropped")?;
    // Only kernel, first stage and loaders are left, and one MiB for the store's own files. Their size depends on
    // how the program was built, so `boot_files.rs` has the fixed bounds.
    let blobs = bench.origin.status()?.blobs;
    let boot_files = blobs.iter().filter(|blob| blob.role != "root" && blob.role != "other");
    let allowed = boot_files.map(|blob| blob.size).sum::<u64>().div_ceil(1 << 20) + 1;
    let left = bench.ssh(machine, "du -sm /run/bootfabric/store | cut -f1")?.parse::<u64>()?;
    ensure!(left <= allowed, "{left} MiB are left in the store, not {allowed}");
    // A set-user-id bit and a device must survive unpacking.
    bench.ssh(machine, "test -u /usr/bin/passwd && test -c /dev/null")?;
    Ok(())
}

/// Boots one machine in `mode`.
fn boots_in(name: &'static str, boot: Boot, mode: &str) -> anyhow::Result<()> {
    let line = Assets::kernel_cmdline("bootfabric.seed=none");
    let Some(bench) = Debian::new(name, boot, &["--root-mode", mode, "--cmdline", &line])? else {
        return Ok(());
    };
    let machine = power_on(&bench, bench.cluster.spec("a"))?;
    boots(&bench, &machine).map(drop)
}

#[test]
#[ignore = "soak: three more boots of a Debian"]
fn each_mode_boots_with_the_other_firmware() -> anyhow::Result<()> {
    boots_in("overlay2", Boot::Uefi, "overlay")?;
    boots_in("zram2", Boot::Bios, "zram")?;
    boots_in("tmpfs2", Boot::Uefi, "tmpfs")
}

/// Nothing of the root is needed to restart the machine.
#[test]
#[ignore = "soak: boots a Debian four times"]
fn a_forced_kexec_works_where_nothing_is_left_of_the_root() -> anyhow::Result<()> {
    let Some(bench) = Debian::new("forced", Boot::Bios, &[])? else { return Ok(()) };
    let machine = power_on(&bench, bench.cluster.spec("a").cpus(2))?;
    let hash = machine.booted(bench.cluster.root())?;
    let forced = "rm -rf /usr /etc; /run/bootfabric/bin/bootfabric node kexec --force";
    for _ in 0..3 {
        ensure!(restarts(&bench, &machine, forced)? == hash, "the root hash changed");
        bench.sound(&machine)?;
    }
    Ok(())
}

/// What both Debians get.
const SHARED: &str = r#"
[all]
timezone = "Europe/Berlin"
ntp = "10.77.0.3"
users.ann = {uid = 1234, admin = true, ssh-keys = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIKzJbRxiagF+Mud1Vv09zdzDm5BQ5iDVVccmw2AfJJbH ann"}
sysctl."vm.swappiness" = 7
modules.dummy = true
files."/etc/greeting".template = "greeting"
"#;

/// What the one with systemd gets as well.
const CONTAINER: &str = r#"
files."/srv/sleeper.tar".source = "sleeper.tar"
packages.sleeper.container = "oci-archive:/srv/sleeper.tar:1"
"#;

/// Makes a container image in which busybox sleeps.
pub(super) fn make_sleeper(archive: &Path) -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    let layout = directory.path().join("layout").display().to_string();
    let image = format!("{layout}:1");
    let run = |program: &str, arguments: &[&str]| -> anyhow::Result<()> {
        let output = Command::new(program).args(arguments).output()?;
        ensure!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(())
    };
    run("umoci", &["init", "--layout", &layout])?;
    run("umoci", &["new", "--image", &image])?;
    run("umoci", &["insert", "--image", &image, "/bin/busybox", "/bin/busybox"])?;
    let command = ["--config.entrypoint=/bin/busybox", "--config.cmd=sleep", "--config.cmd=100000"];
    run("umoci", &[&["config", "--image", &image][..], &command].concat())?;
    run("tar", &["-C", &layout, "-cf", &archive.display().to_string(), "."])
}

/// Builds an image from a recipe, with Debian's own kernel.
pub(super) fn build_debian(
    cluster: &Cluster,
    home: &Path,
    name: &str,
    suite: &str,
    init: &str,
) -> anyhow::Result<()> {
    let recipe = cluster.lab().directory().join(format!("{name}.toml"));
    let text = format!(
        r#"
name = "{name}"
version = "1"
suite = "{suite}"
mirror = ["http://deb.debian.org/debian"]
packages = [{init}, "udev", "dbus", "iproute2", "kmod", "procps", "login", "sudo", "chrony", "tzdata", "openssh-server"]
kernel = "linux-image-cloud-amd64"
commands = ["passwd -d root"]

[[files]]
path = "/etc/ssh/sshd_config.d/lab.conf"
content = "PermitRootLogin yes\nPermitEmptyPasswords yes\nUseDNS no\n"
"#
    );
    std::fs::write(&recipe, text)?;
    let recipe = recipe.to_str().context("a path")?;
    let line = Assets::kernel_cmdline("");
    cluster.assets().image(home, &["build", recipe, "--fast", "--modules", "virtio", "--cmdline", &line])?;
    cluster.assets().image(home, &["release", name])
}

/// Debian 12 with and without systemd, and Debian 13, apply the same configuration.
#[test]
#[ignore = "soak: installs three Debians and boots them, several minutes"]
fn one_configuration_works_on_debian_with_and_without_systemd() -> anyhow::Result<()> {
    let program = Path::new(this_program());
    let Some(cluster) = Cluster::in_test(program, "recipes", RootKind::Debian, Boot::Bios)? else {
        return Ok(());
    };
    let home = cluster.make_home("origin")?;
    let folder = cluster.lab().directory().join("text");
    std::fs::create_dir(&folder)?;
    let mut text = SHARED.to_owned();
    let with_podman = r#""systemd-sysv", "podman", "netavark""#;
    let images = [
        ("twelve", "bookworm", r#""systemd-sysv""#, "12"),
        ("without", "bookworm", r#""sysvinit-core""#, "12"),
        ("thirteen", "trixie", with_podman, "13"),
    ];
    let macs = [11, 12, 13].map(|last| Mac([0x52, 0x54, 0, 0, 3, last]));
    for ((name, suite, init, _), mac) in images.into_iter().zip(macs) {
        build_debian(&cluster, &home, name, suite, init)?;
        text += &format!("[node.{name}-machine]\nmac = '{mac}'\nimage = '{name}'\n");
    }
    text += CONTAINER;
    make_sleeper(&folder.join("sleeper.tar"))?;
    std::fs::write(folder.join("all.toml"), text)?;
    std::fs::write(folder.join("greeting"), "{{ node.name }} runs {{ os.id }} {{ os.version }}\n")?;
    let mut set = Command::new(program);
    set.args(["config", "set", "--yes"]).arg(&folder).arg("--fabric").arg(&home);
    ensure!(set.status()?.success(), "the configuration was refused");
    let origin = cluster.start_host("origin", home, &[])?;
    let bench = Debian { cluster, origin };
    for ((name, _, init, version), mac) in images.into_iter().zip(macs) {
        let machine = power_on(&bench, bench.cluster.spec(name).mac(mac))?;
        let Event::Configured { ref problems, .. } = machine.wait_for("configured")? else {
            anyhow::bail!("another event");
        };
        ensure!(problems.is_empty(), "{name}: {problems:?}");
        let answers = bench.ssh(
            &machine,
            "hostname; cat /etc/greeting /etc/debian_version; getent passwd ann; su ann -c 'sudo -n id -u'; \
             cat /proc/sys/vm/swappiness; readlink /etc/localtime; sshd -T | grep -i ^authorizedkeysfile; \
             grep -c ^dummy /proc/modules; for n in $(seq 60); do chronyc -n sources | grep 10.77.0.3 && break; sleep 1; done",
        )?;
        bench.log(&answers.replace('\n', ", "));
        for expected in [
            format!("{name}-machine\n{name}-machine runs debian {version}\n{version}."),
            "ann:x:1234:1234::/home/ann:/bin/bash\n0\n7\n/usr/share/zoneinfo/Europe/Berlin\n".to_owned(),
            "/etc/ssh/authorized_keys.d/%u\n1\n^? 10.77.0.3".to_owned(),
        ] {
            ensure!(answers.contains(&expected), "{name}: {expected:?} is missing in {answers}");
        }
        if init == with_podman {
            bench.sound(&machine)?;
            let package = "systemctl -q is-active bootfabric-package-sleeper";
            let runs = "podman ps --format '{{.Names}} {{.Status}}' | grep sleeper";
            let runs =
                format!("for n in $(seq 120); do ! {package} && {runs} && exit; sleep 1; done; {runs}");
            let container = bench.ssh(&machine, &runs).with_context(|| {
                format!("{:?}", bench.ssh(&machine, "journalctl -u bootfabric-package-sleeper -n 20 -o cat"))
            })?;
            bench.log(&format!("a container runs after the unit that started it: {container}"));
        }
        machine.machine.kill()?;
    }
    Ok(())
}

/// Whatever happens to the files of a machine, a reboot brings back the root of the release.
#[test]
#[ignore = "soak: ten boots of a Debian take a quarter of an hour"]
fn ten_reboots_after_damage_bring_the_root_back() -> anyhow::Result<()> {
    let line = Assets::kernel_cmdline("bootfabric.root-size=160M");
    let Some(bench) = Debian::new("damage", Boot::Bios, &["--cmdline", &line])? else { return Ok(()) };
    let machine = power_on(&bench, bench.cluster.spec("a"))?;
    let hash = machine.booted(bench.cluster.root())?;
    for reboot in 1..=10 {
        let script = match reboot % 3 {
            1 => {
                fill(&bench, &machine)?;
                "rm -rf /usr /etc"
            }
            2 => {
                many_files(&bench, &machine)?;
                "rm -rf --one-file-system --no-preserve-root / 2>/dev/null"
            }
            _ => "dd if=/dev/urandom of=/usr/lib/fill bs=1M 2>/dev/null",
        };
        let damage = format!("{script}; echo b >/proc/sysrq-trigger");
        ensure!(restarts(&bench, &machine, &damage)? == hash, "the root hash changed after reboot {reboot}");
        bench.log(&format!("up again after `{script}`, same root hash"));
    }
    bench.sound(&machine)
}

/// A machine with little more memory than its image needs fills its root: it gets "no space left", nothing hangs or
/// dies, and another machine still boots from it.
#[test]
#[ignore = "soak: fills a machine's memory under emulation, and boots another from it"]
fn a_small_machine_whose_overlay_is_full_boots_another() -> anyhow::Result<()> {
    const SMALL_MIB: u32 = 416;
    let Some(bench) = Debian::new("full", Boot::Bios, &[])? else { return Ok(()) };
    let spec = bench.cluster.spec("a").memory_mib(SMALL_MIB).cpus(2).failure("[fail]");
    let machine = bench.cluster.power_on_as(&spec)?;
    machine.booted(bench.cluster.root())?;
    bench.sound(&machine)?;
    let service = bench.ssh(&machine, SERVICE)?;
    let words = bench.ssh(&machine, "dd if=/dev/urandom of=/root/fill bs=1M 2>&1; sync; df -m /; free -m")?;
    bench.log(&words);
    ensure!(words.contains("No space left on device"), "{words}");
    bench.origin.process.kill()?;
    let other = power_on(&bench, bench.cluster.spec("b"))?;
    let sources = by_address(&other.complete("root")?);
    ensure!(sources.keys().eq([&machine.started()?.address]), "the root came from {sources:?}");
    other.booted(bench.cluster.root())?;
    bench.ssh(&machine, "! dmesg | grep -iE 'out of memory|oom-kill|i/o error'")?;
    bench.ssh(&machine, "bootfabric status >/dev/null")?;
    ensure!(bench.ssh(&machine, SERVICE)? == service, "the node's process changed");
    bench.log("another machine has booted from it");
    Ok(())
}

/// Fills the overlay with random data: the machine gets "no space left", nothing hangs, and deleting the file frees the
/// memory.
fn fill(bench: &Debian, machine: &MachineNode) -> anyhow::Result<()> {
    let kept = "cat /sys/block/zram*/mm_stat | awk '{ sum += $3 } END { print int(sum / 1048576) }'";
    let service = bench.ssh(machine, SERVICE)?;
    let words = bench.ssh(machine, "dd if=/dev/urandom of=/root/fill bs=1M 2>&1; sync; true")?;
    ensure!(words.contains("No space left on device"), "{words}");
    let full = bench.ssh(machine, kept)?.parse::<u64>()?;
    ensure!(full > 100, "{full} MiB are kept");
    // The machine is still usable, and the node has not restarted.
    bench.ssh(machine, "! dmesg | grep -iE 'out of memory|oom-kill|i/o error'")?;
    bench.ssh(machine, "bootfabric status >/dev/null")?;
    ensure!(bench.ssh(machine, SERVICE)? == service, "the node's process changed");
    bench.ssh(machine, "rm /root/fill && sync")?;
    // XFS discards blocks in the background.
    bench.ssh(
        machine,
        &format!("for n in $(seq 100); do [ $({kept}) -lt 60 ] && exit; sleep 0.3; done; exit 1"),
    )?;
    bench.log(&format!("filled with {full} MiB, emptied again"));
    Ok(())
}

/// Makes more files than a filesystem with a fixed number of inodes would take.
fn many_files(bench: &Debian, machine: &MachineNode) -> anyhow::Result<()> {
    bench.ssh(machine, "mkdir /root/many")?;
    // Each part has its own deadline.
    for part in 1..=6 {
        bench.ssh(machine, &format!("cd /root/many && seq -f {part}-%g 10000 | xargs touch"))?;
    }
    let count = bench.ssh(machine, "ls -f /root/many | wc -l && echo more >/root/one")?.parse::<u64>()?;
    ensure!(count >= 60_000, "{count} files");
    bench.log(&format!("{count} files made"));
    Ok(())
}
