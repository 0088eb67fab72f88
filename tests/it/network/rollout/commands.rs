//! How the operator's commands run: with a real systemd that has no D-Bus, and without systemd.

use std::fs;

use anyhow::{Context, ensure};
use netlab::Process;
use testkit::{TIMEOUT, eventually};

use super::cluster::Trial;

/// Text that systemd or a shell might change. The command compares it with what its shell got.
const TRICKY: &str = r#"$(: %n 100%% \x41 \\ ;); d=job1; echo "/scratch/${d} $d" '$$ é  "	' >DIR/expanded
cat /proc/$$/cmdline >DIR/received; cat /proc/self/cgroup >DIR/cgroup"#;
/// Starts systemd in the namespaces of a machine, with no units but its targets. It sees only a control group of its
/// own, `$1`, and cannot change the kernel's settings. The group is removed when it ends.
const SYSTEMD: &str = r##"mount -t tmpfs tmpfs /sys/fs/cgroup && mkdir /sys/fs/cgroup/all && mount -t cgroup2 none /sys/fs/cgroup/all
group=/sys/fs/cgroup/all/$1; mkdir "$group" /run/units
trap 'until find "$group" -depth -type d -exec rmdir {} + 2>/dev/null; do sleep 0.1; done' EXIT
for target in default basic sysinit shutdown; do printf '[Unit]\nDefaultDependencies=no\n' >/run/units/$target.target; done
sh -ec 'echo $$ >"$0/cgroup.procs"; exec "$@"' "$group" unshare --pid --fork --kill-child --mount-proc --cgroup --ipc sh -ec '
    umount -R /sys/fs/cgroup; mount -t cgroup2 none /sys/fs/cgroup
    mount --bind /run/units /lib/systemd/system; mount -t tmpfs tmpfs /lib/systemd/system-generators
    mount --bind -o ro /proc/sys /proc/sys; [ ! -e /dev/console ] || mount --bind /dev/null /dev/console
    container=test exec /lib/systemd/systemd --system --log-target=null' &
for program in systemctl systemd-run; do
    # systemd answers only processes that it can see.
    echo "#!/bin/sh
exec nsenter --pid=/proc/$!/ns/pid_for_children --mount=/proc/$!/ns/mnt /bin/$program \"\$@\"" >/run/bin/$program
    chmod +x /run/bin/$program
done
trap 'kill -KILL $!' TERM
wait || true"##;

/// A systemd that runs on a machine until this is dropped.
struct Systemd(Process);

impl Drop for Systemd {
    fn drop(&mut self) {
        let _ = self.0.terminate().and_then(|()| self.0.wait(TIMEOUT));
    }
}

fn start_systemd(trial: &Trial, name: &str) -> anyhow::Result<Systemd> {
    let mut command = trial.inside(name);
    let group = format!("bootfabric-test-{}", std::process::id());
    command.args(["unshare", "--mount", "sh", "-ec", SYSTEMD, "sh", &group]);
    let systemd = Systemd(trial.machine(name).host.spawn("systemd", &mut command)?);
    let runs = || trial.shell(name, "/run/bin/systemctl is-system-running; ! test -e /run/dbus").ok();
    eventually("systemd to run", TIMEOUT, runs).with_context(|| systemd.0.describe())?;
    Ok(systemd)
}

/// Checks the bytes, the exit status, the output and the timeout of commands on the machine `m01`.
fn check_commands(trial: &mut Trial) -> anyhow::Result<()> {
    trial.start("test@2", &[("--drain", &format!("{TRICKY}; echo no room >&2; exit 3"))])?;
    ensure!(trial.reaches("m01", "returned")? == "drain: no room");
    let typed = format!("{TRICKY}; echo no room >&2; exit 3")
        .replace("DIR", &trial.path("").to_string_lossy())
        .replace("//", "/");
    assert_eq!(fs::read_to_string(trial.path("received"))?, format!("sh\0-c\0{typed}\0"));
    assert_eq!(fs::read_to_string(trial.path("expanded"))?, "/scratch/job1 job1 $$ é  \"\t\n");
    trial.logs(&["resume m01"])?;

    // The resume command gets the lock only if the drain's child has ended.
    let hangs = ("--drain", "flock DIR/lock sleep 600 & wait");
    let resume = ("--resume", "flock --wait 20 DIR/lock echo free >>DIR/log");
    trial.start("test@2", &[hangs, resume, ("--patience", "10")])?;
    ensure!(trial.reaches("m01", "returned")? == "drain: timed out after 10 s");
    trial.logs(&["resume m01", "free"])?;

    trial.start("test@2", &[("--drain", "echo first; echo two jobs >&2; exit 75")])?;
    trial.shows(1, ": two jobs)")
}

#[test]
fn commands_arrive_as_typed_without_systemd() -> anyhow::Result<()> {
    let Some(mut trial) = Trial::new("commands", 1)? else { return Ok(()) };
    check_commands(&mut trial)
}

#[test]
fn commands_arrive_as_typed_under_a_systemd_without_d_bus() -> anyhow::Result<()> {
    let Some(mut trial) = Trial::new("systemd", 1)? else { return Ok(()) };
    let _systemd = start_systemd(&trial, "m01")?;
    check_commands(&mut trial)?;
    ensure!(fs::read_to_string(trial.path("cgroup"))?.contains("/bootfabric-rollout.service"));
    Ok(())
}
