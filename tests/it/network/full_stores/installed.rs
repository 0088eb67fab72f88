//! `docs/05-storage/05-disks.md`: an installed disk follows the fabric's version.
//!
//! The disk is a loop device. The test starts what GRUB's code reads on it; `vm::disk` lets firmware do that.

use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, ensure};
use model::kernel_cmdline::Parsed;
use model::kernel_cmdline::disk::DiskRoot;
use model::node_options::NodeConfig;
use model::paths::{STATE, STORE};
use netlab::{Host, Process};
use serde_json::{Value, json};

use super::{NETWORK, ORIGIN};
use crate::network::released::last_release;
use testkit::first_stage::carry_voucher;
use testkit::first_stage::with_line;
use testkit::link::Link;
use testkit::operator::{ETC, Operator, PARTS, each};
use testkit::parts::{KERNEL, has};
use testkit::{TIMEOUT, eventually, this_program};

/// Starts the program `$1` in the root with the UUID `$3` on the disk `$2`, or else in the image's source.
const START: &str = r#"mkdir -p mounted
if [ -n "$3" ]; then mount "$(blkid -c /dev/null -o device -t UUID="$3" "$2"p*)" mounted; else mount --bind ram mounted; fi
cd mounted; mkdir -p dev proc run sys
mount -t proc proc proc; mount -t sysfs -o ro sysfs sys; mount -t tmpfs tmpfs run; mount -t tmpfs tmpfs dev
cp -a /dev/null "$2" "$2"p* dev
mkdir -p run/bootfabric/store; mount "$2"p3 run/bootfabric/store
touch run/program; mount --bind "$1" run/program; mount --bind ../line proc/cmdline; cp ../stage.json run
[ ! -e ../carried ] || cp ../carried/* run/bootfabric
echo 'enter /' >run/commands
exec setpriv --inh-caps=-all --bounding-set=-sys_boot,-sys_module,-sys_time \
    chroot . /run/program agent --first-stage /run/stage.json <run/commands"#;

fn output(program: &str, arguments: &[&str]) -> anyhow::Result<String> {
    let output = Command::new(program).args(arguments).output()?;
    ensure!(output.status.success(), "{program}: {output:?}");
    Ok(String::from_utf8(output.stdout)?.trim().to_owned())
}

/// An operator, and a machine with an installed disk.
struct InstalledDisk {
    operator: Operator,
    origin: Host,
    host: Host,
    device: String,
    _link: Link,
}

impl Drop for InstalledDisk {
    fn drop(&mut self) {
        // It waits until the last partition is unmounted.
        let _ = output("losetup", &["--detach", &self.device]);
    }
}

impl InstalledDisk {
    /// Lets `installer` put `node@1` on the disk, with these `options`.
    fn new(name: &'static str, installer: &Path, options: &str) -> anyhow::Result<Option<Self>> {
        Self::made_by(name, this_program().as_ref(), installer, options, 1 << 30)
    }

    /// Lets `installer` put `node@1` on a disk of this many `bytes`, for an operator with this `program`.
    fn made_by(
        name: &'static str,
        program: &Path,
        installer: &Path,
        options: &str,
        bytes: u64,
    ) -> anyhow::Result<Option<Self>> {
        let Some(link) = Link::new(name)? else { return Ok(None) };
        let operator = link.operator("operator")?.using(program);
        operator.done(&format!("init {NETWORK}"))?;
        operator.make_parts()?;
        let builtin = operator.path(&format!("kernel/lib/modules/{KERNEL}/modules.builtin"));
        fs::write(&builtin, fs::read_to_string(&builtin)? + "kernel/ext4.ko\n")?;
        for directory in ["root/bin", "root/etc"] {
            fs::create_dir_all(operator.path(directory))?;
        }
        ETC.iter().try_for_each(|(name, text)| fs::write(operator.path("root/etc").join(name), text))?;
        fs::copy("/bin/busybox", operator.path("root/bin/busybox"))?;
        symlink("busybox", operator.path("root/bin/sh"))?;
        let path = |name| operator.path(name).display().to_string();
        output("cp", &["-a", &path("root"), &path("ram")])?;
        File::create(path("disk"))?.set_len(bytes)?;
        let device = output("losetup", &["--find", "--show", "--partscan", &path("disk")])?;
        let origin = link.host("origin", &format!("{ORIGIN}/25"))?;
        let disk = Self { operator, origin, host: link.host("n1", "172.19.8.9/25")?, device, _link: link };
        disk.build(1, "--disk")?;
        let install = format!("image install node --disk {} --cmdline typed=1 {options}", disk.device);
        disk.operator.using(installer).done(&install)?;
        // The kernel of this computer may not read such tables.
        output("partx", &["--update", &disk.device])?;
        disk.operator.up_on(&disk.origin)?;
        Ok(Some(disk))
    }

    fn build(&self, version: u8, options: &str) -> anyhow::Result<()> {
        self.operator.write("root/version", format!("{version}\n"));
        // The last release cannot install two equal loaders.
        let parts = PARTS.replace("efi=loader", "efi=init");
        self.operator
            .done(&format!("image build {parts} --fast --name node --cmdline v={version} {options}"))
            .map(drop)
    }

    fn read(&self, partition: &str, file: &str) -> anyhow::Result<String> {
        let disk = self.operator.path("disk").display().to_string();
        output("grub-fstest", &[&disk, "cat", &format!("(loop0,gpt{partition})/boot/{file}")])
    }

    fn line_in(&self, partition: &str) -> anyhow::Result<String> {
        let menu = self.read(partition, "grub.cfg")?;
        Ok(menu.lines().find_map(|line| line.split_once("vmlinuz ")).context("no kernel")?.1.to_owned())
    }

    /// Waits until the next start and the one after it are of these `versions`, and returns their kernel command lines.
    fn starts(&self, versions: [u8; 2]) -> anyhow::Result<[String; 2]> {
        let lines = || {
            let block = self.read("2", "grubenv").ok()?;
            let value = |name: &str| block.lines().find_map(|line| line.strip_prefix(name));
            let next = if value("trial=")? == "yes" { "spare=" } else { "chosen=" };
            Some([self.line_in(value(next)?).ok()?, self.line_in(value("chosen=")?).ok()?])
        };
        let fits = |lines: &[String; 2]| {
            lines.iter().zip(versions).all(|(line, version)| line.contains(&format!("v={version} ")))
        };
        eventually("the versions on the disk", TIMEOUT, || lines().filter(fits))
            .with_context(|| format!("{:?}", lines()))
    }

    fn boot(&self, line: &str) -> anyhow::Result<Process> {
        self.boot_with(this_program().as_ref(), line)
    }

    fn boot_with(&self, program: &Path, line: &str) -> anyhow::Result<Process> {
        let config = NodeConfig {
            address: Some("172.19.8.9/25".parse()?),
            volatile: false,
            state: STATE.into(),
            store: STORE.into(),
            events: None,
            ..with_line(self.operator.config_of(&self.host)?, line)
        };
        carry_voucher(&self.operator.path("home"), &self.operator.path("carried"), &config.mac)?;
        config.write(&self.operator.path("stage.json"))?;
        self.operator.write("line", line);
        let root = match Parsed::read(line).line.disk.root {
            Some(DiskRoot::Existing(uuid)) => uuid,
            _ => String::new(),
        };
        let mut command = self.host.command("unshare");
        command.args(["--mount", "--uts", "sh", "-ec", START, "sh"]).arg(program).args([&self.device, &root]);
        let agent = self.host.spawn("agent", command.current_dir(&self.operator.directory))?;
        self.operator
            .wait_until_listed(&json!({"online": true, "stage": "running", "image": "node"}))
            .with_context(|| agent.describe())?;
        Ok(agent)
    }

    /// Rolls out a version, whose health check reads its root, and waits for a `state`.
    fn roll_out(&self, version: u8, state: &str) -> anyhow::Result<String> {
        let health = format!("read found </version; [ $found = {version} ] && [ ! -e /local ]");
        self.operator
            .done(&format!("rollout start node@{version} --yes --restart external --health '{health}'"))?;
        self.reaches(state)
    }

    /// Waits for a state of the machine in its rollout, and returns the reason.
    fn reaches(&self, state: &str) -> anyhow::Result<String> {
        let machine =
            |all: &Value| each(all).find_map(|known| known["machines"].get(0)).cloned().unwrap_or_default();
        let all = self.operator.wait("rollout status", |all| machine(all)["state"] == state)?;
        Ok(machine(&all)["why"].to_string())
    }
}

#[test]
fn an_installed_machine_starts_a_new_version_once_and_keeps_it_only_if_it_is_healthy() -> anyhow::Result<()> {
    let Some(disk) = InstalledDisk::new("two-roots", this_program().as_ref(), "")? else { return Ok(()) };
    let [first, _] = disk.starts([1, 1])?;
    let mut agent = disk.boot(&first)?;
    let local = |agent: &Process| format!("/proc/{}/root/local", agent.pid());
    fs::write(local(&agent), "")?;
    output("chattr", &["+i", &local(&agent)])?;

    disk.build(2, "--disk")?;
    disk.roll_out(2, "restarting")?;
    let [_, after_panic] = disk.starts([2, 1])?;
    agent.kill()?;
    agent = disk.boot(&after_panic)?;
    disk.reaches("returned")?;
    disk.starts([1, 1])?;
    assert!(fs::exists(local(&agent))?);

    for (version, before) in [(3, 1), (4, 3)] {
        disk.build(version, "--disk")?;
        disk.roll_out(version, "restarting")?;
        let [line, _] = disk.starts([version, before])?;
        assert_eq!(line.matches("typed=1").count(), 1, "{line}");
        agent.kill()?;
        agent = disk.boot(&line)?;
        disk.reaches("healthy")?;
        disk.starts([version, version])?;
        disk.operator.done("rollout finish")?;
    }
    disk.build(5, "--defaults")?;
    assert!(disk.roll_out(5, "unable")?.contains("--disk"));
    disk.starts([4, 4]).map(drop)
}

#[test]
fn a_disk_without_a_root_follows_the_release_and_keeps_the_version_that_it_starts() -> anyhow::Result<()> {
    let Some(disk) = InstalledDisk::new("two-kernels", this_program().as_ref(), "--no-root")? else {
        return Ok(());
    };
    let first = disk.operator.json("image ls")?[0].take();
    let [old_line, _] = disk.starts([1, 1])?;
    let agent = disk.boot(&old_line)?;
    disk.build(2, "--disk")?;
    disk.operator.done("image release node")?;
    let [line, _] = disk.starts([2, 1])?;
    agent.kill()?;
    let agent = disk.boot(&line)?;
    // Its probation lasts longer than this test waits.
    disk.starts([1, 1])?;
    agent.kill()?;
    let agent = disk.boot(&old_line)?;
    disk.operator.wait("config status", |status| status.to_string().contains("node@2 has started once"))?;
    disk.starts([1, 1])?;

    agent.kill()?;
    let agent = disk.boot(&line)?;
    disk.operator.wait_until_listed(&json!({"version": "2"}))?;
    disk.operator.done("image rm node@1")?;
    let has = |directory: &str, id: &serde_json::Value| {
        Path::new(&format!("/proc/{}/root{STORE}/{directory}{}", agent.pid(), id.as_str().unwrap())).exists()
    };
    eventually("the cleaning", TIMEOUT, || (!has("heads/release.", &first["id"])).then_some(()))?;
    assert!(has("blobs/", &first["release"]["root"]["blob"]));
    Ok(())
}

#[test]
fn a_disk_with_one_slot_starts_as_before_and_says_how_it_gets_a_new_version() -> anyhow::Result<()> {
    let Some(disk) =
        InstalledDisk::made_by("one-root", this_program().as_ref(), this_program().as_ref(), "", 640 << 20)?
    else {
        return Ok(());
    };
    let line = disk.line_in("2")?;
    let _agent = disk.boot(&line)?;
    disk.build(2, "--disk")?;
    assert!(disk.roll_out(2, "unable")?.contains("disk-wipe"));
    assert_eq!(disk.line_in("2")?, line);
    Ok(())
}

#[test]
fn a_disk_of_the_last_release_starts_as_before_and_takes_a_new_version() -> anyhow::Result<()> {
    let Some(disk) = InstalledDisk::new("old-roots", &last_release()?, "")? else { return Ok(()) };
    let [line, _] = disk.starts([1, 1])?;
    let _agent = disk.boot(&line)?;
    disk.build(2, "--disk")?;
    disk.roll_out(2, "restarting")?;
    disk.starts([2, 1]).map(drop)
}

#[test]
fn an_upgrade_keeps_the_root_of_a_disk_and_the_next_version_gets_the_other_one() -> anyhow::Result<()> {
    let Some(disk) = InstalledDisk::new("kept-root", this_program().as_ref(), "")? else { return Ok(()) };
    let root_of = |line: &str| Parsed::read(line).line.disk.root;
    let [first, _] = disk.starts([1, 1])?;
    let mut agent = disk.boot(&first)?;
    let local = |agent: &Process| format!("/proc/{}/root/local", agent.pid());
    fs::write(local(&agent), "")?;
    // The test is the machine's firmware.
    disk.operator.write("reboots.toml", "all.restart = 'external'\n");
    disk.operator.done("config set reboots.toml --yes")?;

    let mut upgrade = disk.operator.command("upgrade --yes --program /bin/busybox").spawn()?;
    disk.reaches("restarting")?;
    let [line, after_panic] = disk.starts([1, 1])?;
    assert!(line != first && after_panic == first && root_of(&line) == root_of(&first), "{line}");
    agent.kill()?;
    agent = disk.boot(&line)?;
    assert!(upgrade.wait()?.success());
    assert!(fs::exists(local(&agent))?);
    eventually("the disk keeps the new build", TIMEOUT, || {
        (disk.starts([1, 1]).ok()? == [&*line; 2]).then_some(())
    })?;

    disk.build(2, "--disk")?;
    disk.operator.done("rollout start node@2 --yes")?;
    let [next, _] = disk.starts([2, 1])?;
    assert!(root_of(&next) != root_of(&line) && fs::exists(local(&agent))?, "{next}");
    Ok(())
}

#[test]
fn an_upgrade_is_refused_while_a_node_of_the_last_release_could_replace_its_root() -> anyhow::Result<()> {
    let old = last_release()?;
    let Some(mut disk) = InstalledDisk::made_by("old-root", &old, &old, "", 1 << 30)? else { return Ok(()) };
    let [line, _] = disk.starts([1, 1])?;
    let agent = disk.boot_with(&old, &line)?;
    let local = format!("/proc/{}/root/local", agent.pid());
    fs::write(&local, "")?;
    disk.operator = disk.operator.using(this_program());
    let mut own_node = disk.origin.command(this_program());
    testkit::parts::run(own_node.args(["node", "upgrade", "--state"]).arg(disk.operator.path("state")));
    disk.operator.wait_until_listed(&json!({"online": true, "stage": "running", "image": "node"}))?;

    let refusal = disk.operator.refused("upgrade --yes --program /bin/busybox")?;
    has(&refusal, &["n1 may be installed", "node upgrade", "--replace-roots"]);

    fs::copy(this_program(), format!("/proc/{}/root/run/new", agent.pid()))?;
    let inside = ["--target", &agent.pid().to_string(), "--mount", "--net", "--uts", "--root", "--wd"];
    output("nsenter", &[&inside[..], &["/run/new", "node", "upgrade"]].concat())?;
    disk.operator.write("reboots.toml", "all.restart = 'external'\n");
    disk.operator.done("config set reboots.toml --yes")?;
    let mut upgrade = eventually("the upgrade is accepted", TIMEOUT, || {
        disk.operator.done("upgrade --dry-run --program /bin/busybox")?;
        Ok(disk.operator.command("upgrade --yes --program /bin/busybox").spawn()?)
    })?;
    disk.reaches("restarting")?;
    let [line, _] = disk.starts([1, 1])?;
    agent.kill()?;
    let agent = disk.boot(&line)?;
    assert!(upgrade.wait()?.success());
    assert!(fs::exists(format!("/proc/{}/root/local", agent.pid()))?);
    Ok(())
}

#[test]
fn the_way_back_after_an_upgrade_finds_the_root_of_the_earlier_version() -> anyhow::Result<()> {
    let Some(disk) = InstalledDisk::new("back-root", this_program().as_ref(), "")? else { return Ok(()) };
    let local = |agent: &Process| format!("/proc/{}/root/local", agent.pid());
    let [first, _] = disk.starts([1, 1])?;
    let mut agent = disk.boot(&first)?;
    fs::write(local(&agent), "")?;
    let mut reboot = |versions| {
        disk.reaches("restarting")?;
        let [line, _] = disk.starts(versions)?;
        agent.kill()?;
        agent = disk.boot(&line)?;
        anyhow::Ok(fs::exists(local(&agent))?)
    };
    disk.operator.write("reboots.toml", "all.restart = 'external'\n");
    disk.operator.done("config set reboots.toml --yes")?;
    disk.build(2, "--disk")?;
    let mut rollout = disk.operator.command("rollout start node@2 --yes --wait").spawn()?;
    eventually("the rollout", TIMEOUT, || disk.operator.json("rollout status").ok())?;
    assert!(!reboot([2, 1])? && rollout.wait()?.success());
    let mut upgrade = disk.operator.command("upgrade --yes --program /bin/busybox").spawn()?;
    assert!(!reboot([2, 2])? && upgrade.wait()?.success());

    disk.operator.done("rollout back --group all")?;
    assert!(reboot([1, 2])?, "the root of version 1 was replaced");
    Ok(())
}

#[test]
fn a_first_stage_finds_the_disk_with_one_slot_that_an_earlier_build_has_installed() -> anyhow::Result<()> {
    let own = Path::new(this_program());
    let Some(disk) = InstalledDisk::made_by("one-build", own, own, "", 640 << 20)? else { return Ok(()) };
    let mut other = fs::read(disk.operator.path("init"))?;
    *other.last_mut().unwrap() ^= 1;
    disk.operator.write("other", other);
    for program in ["/bin/busybox", "other"] {
        disk.operator.done(&format!("upgrade --yes --all-off --program {program}"))?;
    }
    disk.operator.done("image export node@1 --blob first-stage -o stage")?;
    let listed = disk.operator.shell("zstd -dc stage | cpio -i --to-stdout etc/bootfabric/earlier-builds");
    let shown = disk.operator.json("image show node@1")?;
    let find = |earlier: &[&str]| {
        machine::disk::installed(&disk.device.parse()?, shown["id"].as_str().unwrap(), earlier)
    };
    assert!(find(&[])?.is_none() && find(&Vec::from_iter(listed.lines()))?.is_some(), "{listed}");
    Ok(())
}
