//! The section `agent`. The kernel says where the node's threads run, and a client how fast the node uploads.

use std::collections::BTreeSet;
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use anyhow::Context;
use testkit::{TIMEOUT, eventually};

use super::machine::Machine;

/// Returns the list of CPUs in the text of a file `status` of `/proc`.
fn cpus(status: &str) -> Option<String> {
    status.lines().find_map(|line| Some(line.strip_prefix("Cpus_allowed_list:")?.trim().to_owned()))
}

/// Returns the lists of CPUs of the threads of the machine's node.
fn cpus_of_threads(machine: &Machine) -> anyhow::Result<BTreeSet<String>> {
    let mut processes = fs::read_dir("/proc")?.flatten().map(|entry| entry.path());
    let is_node = |process: &std::path::PathBuf| {
        fs::read(process.join("cmdline")).is_ok_and(|line| line.starts_with(b"/bootfabric\0agent"))
            && fs::read_link(process.join("root")).is_ok_and(|root| root == machine.root)
    };
    let threads = fs::read_dir(processes.find(is_node).context("no node")?.join("task"))?.flatten();
    Ok(threads.filter_map(|thread| cpus(&fs::read_to_string(thread.path().join("status")).ok()?)).collect())
}

#[test]
fn the_node_is_pinned_while_the_configuration_says_so_and_its_commands_are_not() -> anyhow::Result<()> {
    let systemctl = "#!/bin/sh\ncase \"$*\" in *daemon-reload*) cat /proc/self/status >/run/child ;; esac\n";
    let Some(machine) = Machine::boot("pinned", &[("/bin/systemctl", systemctl)])? else { return Ok(()) };
    let all = cpus(&fs::read_to_string("/proc/self/status")?).context("no CPUs")?;
    let first = all.split([',', '-']).next().context("no CPU")?;
    let runs_on =
        |list: &str| cpus_of_threads(&machine).map(|found| assert_eq!(found, [list.to_owned()].into()));

    machine.apply(&format!("agent.cpus = '{first}'\nunits.'a.service'.text = '[Service]'\n"))?;
    runs_on(first)?;
    assert_eq!(eventually("a command", TIMEOUT, || cpus(&machine.read("/run/child")))?, all);

    machine.apply("agent.cpus = '1023'\n")?;
    machine.wait_for("failed", "agent.cpus: CPU 1023 is not available, so the node is not pinned")?;
    runs_on(&all)?;
    let problems = machine.apply(&format!("agent.cpus = '{first},1023'\n"))?;
    assert_eq!(problems, ["agent.cpus: CPU 1023 is not available, so the node uses the rest of the list"]);
    runs_on(first)?;
    assert_eq!(machine.apply("")?, [""; 0]);
    runs_on(&all)
}

#[test]
fn while_a_job_runs_the_node_uploads_slowly_and_sends_booting_machines_to_others() -> anyhow::Result<()> {
    /// The lowest limit, in bytes per second.
    const RATE: f64 = 125_000.0;
    let Some(machine) = Machine::boot("limited", &[("/etc/motd", "")])? else { return Ok(()) };
    fs::write(machine.path("/run/bootfabric/jobs/17"), "")?;
    assert_eq!(machine.apply("agent.job-upload-limit = '1mbit'\n")?, [""; 0]);
    let began = Instant::now();
    let mut bytes = 0.0;
    while bytes < RATE / 2.0 {
        let mut stream = machine.host.run_in(|| TcpStream::connect("10.77.0.2:80"))??;
        write!(stream, "GET / HTTP/1.1\r\nHost: 10.77.0.2\r\nConnection: close\r\n\r\n")?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer)?;
        let content = answer.strip_prefix("HTTP/1.1 200").and_then(|rest| rest.split_once("\r\n\r\n"));
        bytes += content.context(answer.clone())?.1.len() as f64;
    }
    // A busy computer only takes longer. The limit allows a burst of 50 ms.
    assert!(
        began.elapsed() >= Duration::from_secs_f64(bytes / RATE - 0.1),
        "{bytes} in {:?}",
        began.elapsed()
    );

    // No release has this id, so a node that would serve it answers 404.
    let status = |wait: u8| -> anyhow::Result<String> {
        let mut stream = machine.host.run_in(|| TcpStream::connect("10.77.0.2:80"))??;
        let path = format!("/boot/{}/kernel?part=1&wait={wait}", "0".repeat(64));
        write!(stream, "GET {path} HTTP/1.1\r\nHost: 10.77.0.2\r\nConnection: close\r\n\r\n")?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer)?;
        Ok(answer.split(' ').nth(1).context("no status")?.to_owned())
    };
    assert_eq!([status(0)?, status(2)?], ["503", "404"]);
    assert_eq!(machine.apply("")?, [""; 0]);
    assert_eq!(status(0)?, "404");
    Ok(())
}
