//! chrony, NetworkManager, rsyslog and syslog-ng as judges.

use std::path::Path;

use anyhow::Context;
use testkit::{TIMEOUT, eventually};

use super::machine::{Machine, printed, put};

#[test]
fn chrony_uses_the_configured_server_while_those_of_the_image_are_out_of_reach() -> anyhow::Result<()> {
    const CONFIG: &str = "/etc/chrony/chrony.conf";
    let image = [
        ("/usr/sbin/chronyd", ""),
        (CONFIG, "sourcedir /etc/chrony/sources.d\n"),
        ("/etc/chrony/sources.d/vendor.sources", "server 127.0.0.9 iburst nts prefer\n"),
    ];
    let Some(machine) = Machine::boot("chrony", &image)? else { return Ok(()) };
    // With `-x` and `-Q`, chrony leaves the clock alone.
    let serve = [
        "chronyd",
        "-x",
        "-d",
        "-u",
        "root",
        "local stratum 8",
        "allow",
        "cmdport 0",
        "pidfile /run/server.pid",
    ];
    let server = machine.host.spawn("chronyd", &mut machine.judge(&serve))?;
    assert_eq!(machine.apply("ntp = '127.0.0.1'")?, [""; 0]);
    let measured = printed(&mut machine.judge(&["chronyd", "-Q", "-u", "root", "-t", "50", "-f", CONFIG]));
    assert!(measured.with_context(|| server.describe())?.contains("System clock wrong by"));

    put(&machine.root, &[(CONFIG, "pool time.example\n")])?;
    let problems = machine.apply("ntp = '127.0.0.2'")?;
    assert!(problems.concat().contains("add `include /etc/chrony/sources.d/"), "{problems:?}");
    Ok(())
}

#[test]
fn network_manager_leaves_configured_name_servers_alone() -> anyhow::Result<()> {
    let Some(machine) = Machine::boot("resolver", &[("/usr/sbin/NetworkManager", "")])? else {
        return Ok(());
    };
    let settings = || printed(&mut machine.judge(&["NetworkManager", "--print-config"]));
    assert!(!settings()?.contains("rc-manager=unmanaged"));
    assert_eq!(machine.apply("[subnet.'10.77.0.0/22']\ndns = '10.77.0.1'")?, [""; 0]);
    assert!(settings()?.contains("\nrc-manager=unmanaged"));
    Ok(())
}

#[test]
fn log_servers_get_every_message_whatever_its_length() -> anyhow::Result<()> {
    let lengths = [10, 7900, 9000, 70_000, 300_000, 10];
    let entry = |(number, length): (usize, &usize)| {
        let message = format!("m{number} {}", "é".repeat(length / 2));
        format!("{}\n", serde_json::json!({ "MESSAGE": message, "_HOSTNAME": "n1", "_COMM": "job" }))
    };
    let journal: String = lengths.iter().enumerate().map(entry).collect();
    let image =
        [("/journal", journal.as_str()), ("/bin/journalctl", "#!/bin/sh\ncat /journal; exec sleep 600\n")];
    let Some(machine) = Machine::boot("syslog", &image)? else { return Ok(()) };
    machine.set("syslog = 'tcp:127.0.0.1:514'")?;
    machine.wait_for("failed", "cannot send the journal to 127.0.0.1:514")?;

    let rsyslog = "module(load=\"imtcp\")\ninput(type=\"imtcp\" port=\"515\")\n\
                   template(name=\"t\" type=\"string\" string=\"%hostname% %msg%\\n\")\n\
                   *.* action(type=\"omfile\" file=\"/run/515\" template=\"t\")\n";
    let syslog_ng = "@version: current\noptions { keep-hostname(yes); use-dns(no); };\n\
                     log { source { syslog(transport(tcp) port(516)); };\n\
                     destination { file(\"/run/516\" template(\"$HOST $MSG\\n\")); }; };\n";
    put(&machine.root, &[("/etc/rsyslog.conf", rsyslog), ("/etc/syslog-ng.conf", syslog_ng)])?;
    let mut ng = machine.judge(&["syslog-ng", "-F", "--no-caps", "-f", "/etc/syslog-ng.conf"]);
    ng.args(["-R", "/run/ng.persist", "-p", "/run/ng.pid", "-c", "/run/ng.ctl"]);
    ng.args(syslog_ng_modules().map(|path| format!("--module-path={path}")));
    for (port, mut command) in [(515, machine.judge(&["rsyslogd", "-n", "-i", "NONE"])), (516, ng)] {
        let server = machine.host.spawn("log-server", &mut command)?;
        machine.set(&format!("syslog = 'tcp:127.0.0.1:{port}'"))?;
        let read = || Some(machine.read(&format!("/run/{port}"))).filter(|text| text.contains("m5 "));
        let log = eventually("the last message", TIMEOUT, read).with_context(|| server.describe())?;
        let lines: Vec<_> = log.lines().map(|line| (line.get(..5), line.ends_with("machine]"))).collect();
        let cut = [false, false, true, true, true, false];
        assert!(lines.iter().map(|line| line.1).eq(cut), "{port}: {lines:?}");
        assert!(
            (0..).zip(&lines).all(|(number, line)| line.0 == Some(&format!("n1 m{number}"))),
            "{lines:?}"
        );
        machine.wait_for("done", "")?;
    }
    Ok(())
}

/// Returns the directory with the modules of syslog-ng, if `tests/setup.sh` has unpacked it.
fn syslog_ng_modules() -> Option<String> {
    let top = model::paths::assets_directory().join("servers/syslog-ng-core/usr/lib/syslog-ng");
    let mut paths = Path::read_dir(&top).ok()?.flatten().map(|entry| entry.path());
    paths.find(|path| path.join("libafsocket.so").exists())?.to_str().map(str::to_owned)
}
