//! A Debian that the configuration changes: before its init starts, and while it runs. It sends its journal to Debian's
//! rsyslog.

mod drift;
mod services;

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, bail, ensure};
use model::event::Event;
use netlab::{EventLog, Mac, Process};
use testkit::cluster::assets::{Assets, RootKind};
use testkit::cluster::debian::Debian;
use testkit::cluster::{BOOT_DEADLINE, Boot, Cluster, MachineNode, STEP_DEADLINE};
use testkit::{eventually, this_program};

/// The configuration for the first boot. It does not name the machine.
const FIRST: &str = r#"
strangers = "yes"
[all]
timezone = "Etc/UTC"
users.ann = {uid = 1234, admin = true, ssh-keys = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIKzJbRxiagF+Mud1Vv09zdzDm5BQ5iDVVccmw2AfJJbH ann"}
groups.sudo = {}
sysctl."vm.swappiness" = 7
sysctl."net.ipv4.neigh.default.gc_thresh1" = 100
modules.dummy = true
files."/etc/greeting" = {template = "greeting", mode = "0640", group = "ann"}
units."first.service".text = """
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=/bin/sh -c 'id -u ann >/run/first'
[Install]
WantedBy=multi-user.target
"""
units."getty@tty1.service" = "masked"
packages.10-tool = {run = "tool.sh"}
syslog = "tcp:ORIGIN:5140"
mounts."/srv/data" = {what = "tmpfs", type = "tmpfs", options = "size=1M"}
# Errors that only the machine can find. It must still boot.
units.crno = "enabled"
users.bob.uid = 1
"#;

/// The configuration that replaces [`FIRST`]: without the user, with another unit.
pub(super) const SECOND: &str = r#"
strangers = "yes"
[all]
files."/etc/greeting".text = "changed"
syslog = "tcp:ORIGIN:5140"
units."second.service".text = """
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=/bin/sh -c 'echo second >/run/second'
[Install]
WantedBy=multi-user.target
"""
"#;

/// Signs a configuration with a template on the origin.
pub(super) fn set(bench: &Debian, text: &str) -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let text = text.replace("ORIGIN", &bench.origin.node.address.to_string());
    std::fs::write(folder.path().join("all.toml"), text)?;
    std::fs::write(folder.path().join("tool.sh"), "#!/bin/sh\nid -un >/run/tool; echo tool is there\n")?;
    std::fs::write(folder.path().join("greeting"), "hello from {{ node.name }} on {{ os.id }}\n")?;
    let folder = folder.path().to_str().context("a path")?;
    bench.log(&bench.origin.operate(&["config", "set", "--yes", folder])?);
    Ok(())
}

/// Sets the configuration for the first boot, and starts the log server.
pub(super) fn prepare(bench: &Debian) -> anyhow::Result<Process> {
    set(bench, FIRST)?;
    start_log_server(bench)
}

fn log_file(bench: &Debian) -> PathBuf {
    bench.cluster.lab().directory().join("messages")
}

/// Starts rsyslog on the origin.
fn start_log_server(bench: &Debian) -> anyhow::Result<Process> {
    let directory = bench.cluster.lab().directory();
    let config = directory.join("rsyslog.conf");
    let file = log_file(bench);
    let text = format!(
        "global(workDirectory=\"{}\" maxMessageSize=\"64k\")\nmodule(load=\"imtcp\")\ninput(type=\"imtcp\" port=\"5140\")\n\
         template(name=\"whole\" type=\"string\" string=\"%hostname% %programname% %msg%\\n\")\n\
         *.* action(type=\"omfile\" file=\"{}\" template=\"whole\")\n",
        directory.display(),
        file.display()
    );
    std::fs::write(&config, text)?;
    let mut command = bench.origin.host.command("rsyslogd");
    command.args(["-n", "-i", "NONE", "-f"]).arg(config);
    Ok(bench.origin.host.spawn("rsyslog", &mut command)?)
}

/// Waits until the log server has a line with each of `words`.
fn wait_for_lines(bench: &Debian, words: &[String]) -> anyhow::Result<()> {
    let read = || std::fs::read_to_string(log_file(bench)).unwrap_or_default();
    let all = || words.iter().all(|word| read().contains(word.as_str())).then_some(());
    eventually("the log server has all lines", STEP_DEADLINE, all).with_context(|| {
        let text = read();
        let missing = words.iter().find(|word| !text.contains(word.as_str()));
        format!(
            "{missing:?} is missing in {} lines: {}",
            text.lines().count(),
            text.get(..2000).unwrap_or(&text)
        )
    })
}

/// Checks a machine that booted with the first configuration.
pub(super) fn check(bench: &Debian, machine: &MachineNode, server: &Process) -> anyhow::Result<()> {
    let event = machine.wait_for("configured")?;
    let Event::Configured { changed, ref problems, .. } = event else { bail!("{event:?}") };
    ensure!(changed > 10 && problems.len() == 2, "{event:?}");
    ensure!(problems[0].starts_with("users.bob") && problems[1].contains("crno"), "{problems:?}");
    let answers = bench.ssh(
        machine,
        "getent passwd ann; id -nG ann; cat /run/first /etc/greeting; cat /proc/sys/vm/swappiness; \
         stat -c '%a %G' /etc/greeting; systemctl is-enabled first getty@tty1; findmnt -rno SIZE /srv/data; \
         getent hosts $(hostname) | wc -l; grep -c ^dummy /proc/modules",
    );
    let answers = answers?;
    for expected in [
        "ann:x:1234:1234::/home/ann:/bin/bash\nann sudo\n1234\nhello from node-",
        " on debian\n7\n640 ann\nenabled\nmasked\n1M\n1\n1",
    ] {
        ensure!(answers.contains(expected), "{answers}");
    }
    // The first stage has raised the limits for the /22, and the configuration has the last word.
    let limits = bench.ssh(machine, "cat /proc/sys/net/ipv4/neigh/default/gc_thresh[123]")?;
    ensure!(limits == "100\n1024\n2048", "{limits}");
    let places =
        bench.ssh(machine, "sshd -T | grep -i ^authorizedkeysfile; cat /etc/ssh/authorized_keys.d/ann")?;
    ensure!(places.contains("/etc/ssh/authorized_keys.d/%u") && places.ends_with("JJbH ann"), "{places}");
    bench.log("the system is what the configuration says");

    wait_for_lines(bench, &["bootfabric adapt done in".into(), "tool is there".into()])?;
    ensure!(bench.ssh(machine, "cat /run/tool")? == "root", "the package ran as the wrong user");
    // Messages logged while the server is offline arrive later.
    let log = |first: u32, last: u32| {
        bench.ssh(
            machine,
            &format!("for n in $(seq {first} {last}); do echo line-$n-; done | logger -t outage"),
        )
    };
    log(1, 50)?;
    server.terminate()?;
    server.wait(STEP_DEADLINE)?;
    log(51, 100)?;
    start_log_server(bench)?;
    wait_for_lines(bench, &(1..=100).map(|n| format!("line-{n}-")).collect::<Vec<_>>())?;
    bench.log("the log server has every line, although it was away");
    Ok(())
}

/// Changes the configuration while the machine runs.
pub(super) fn change(bench: &Debian, machine: &MachineNode) -> anyhow::Result<()> {
    set(bench, SECOND)?;
    // The kernel parameter stays until the next reboot; the mount is removed now.
    let wait = "for n in $(seq 120); do grep -sq second /run/second && test -e /run/reboot-required && break; sleep 1; done; \
                test -e /run/reboot-required && ! mountpoint -q /srv/data || exit 9";
    let answers = bench.ssh(
        machine,
        &format!("{wait}; cat /run/second /etc/greeting; echo; id ann 2>&1; systemctl is-enabled getty@tty1; ls -d /home/ann /etc/systemd/system/first.service 2>/dev/null | wc -l"),
    )?;
    ensure!(answers.starts_with("second\nchanged\n") && answers.contains("no such user"), "{answers}");
    ensure!(answers.ends_with("enabled\n0"), "{answers}");
    let left = bench.ssh(machine, "bootfabric config show").context("a booted machine shows the text")?;
    ensure!(left.contains("second.service"), "{left}");
    bench.log("a new text changed the running system, and what the old one made is gone");
    Ok(())
}

/// Machines without a fixed address reach each other by name. `ssh` trusts their host keys, even after a
/// reboot generates new ones.
#[test]
#[ignore = "soak: three boots of a Debian"]
fn members_reach_each_other_by_ssh_after_a_reboot() -> anyhow::Result<()> {
    let program = Path::new(this_program());
    let Some(cluster) = Cluster::in_test(program, "members", RootKind::Debian, Boot::Bios)? else {
        return Ok(());
    };
    let home = cluster.lab().directory().join("origin.home");
    ensure!(Command::new(program).args(["init", "--private", "--fabric"]).arg(&home).status()?.success());
    let assets = cluster.assets();
    let line = Assets::kernel_cmdline("");
    let version = ["--version", "1", "--fast", "--cmdline", &line];
    assets.build(RootKind::Debian, &assets.root(RootKind::Debian)?, &home, &version)?;
    let origin = cluster.start_host("origin", home, &[])?;
    let bench = Debian { cluster, origin };
    set(&bench, "node = {a = {mac = '52:54:00:00:09:0a'}, b = {mac = '52:54:00:00:09:0b'}}\n")?;

    let admit = |events: &EventLog| -> anyhow::Result<()> {
        events.wait_for_name("not-admitted", BOOT_DEADLINE)?;
        eventually("the machine to be admitted", STEP_DEADLINE, || {
            let output = bench.origin.command(&["member", "admit", "--waiting", "--json"]).output().ok()?;
            String::from_utf8_lossy(&output.stdout).contains("\"node\"").then_some(())
        })?;
        Ok(())
    };
    let boots = |name: &str, last: u8| -> anyhow::Result<MachineNode> {
        let spec = bench.cluster.spec(name).mac(Mac([0x52, 0x54, 0, 0, 9, last]));
        let machine = bench.cluster.power_on_as(&spec.memory_mib(1024).reboots())?;
        admit(machine.events())?;
        machine.booted(RootKind::Debian)?;
        Ok(machine)
    };
    let a = boots("a", 10)?;
    let b = boots("b", 11)?;
    let reaches = || {
        const SSH: &str = "setpriv --reuid nobody ssh -o StrictHostKeyChecking=yes -o PreferredAuthentications=none -o ConnectTimeout=9";
        let script = format!(
            "for n in $(seq 90); do {SSH} root@a hostname >/run/said 2>&1 && break; sleep 1; done; cat /run/said; getent hosts a"
        );
        bench.ssh(&b, &script)
    };
    let address = a.started()?.address;
    let printed = reaches()?;
    ensure!(printed.lines().next() == Some("a") && printed.contains(&address.to_string()), "{printed}");
    bench.log("b reaches a by its name");
    let key = "cat /etc/ssh/ssh_host_ed25519_key.pub";
    let old = bench.ssh(&a, key)?;
    let events = a.later_events();
    let _ = bench.ssh_command(&a)?.arg("systemctl reboot").output()?;
    admit(&events)?;
    a.booted_in(&events, RootKind::Debian)?;
    ensure!(bench.ssh(&a, key)? != old, "the key did not change, so the test proves nothing");
    let printed = reaches()?;
    ensure!(printed.lines().next() == Some("a") && printed.contains(&address.to_string()), "{printed}");
    bench.log("b reaches a after its reboot");
    Ok(())
}
