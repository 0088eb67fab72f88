//! `docs/03-configuration/06-time.md` and the fault `clock`. No machine may set this computer's clock, so other nodes have the wrong time.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::{Ipv4Addr, TcpListener};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, ensure};
use model::node_options::NodeConfig;
use serde_json::json;

use crate::repository::manual::block_with;
use testkit::built_root::{Machine, SUBNET, Site};
use testkit::operator::ORIGIN;
use testkit::parts::{done, run};
use testkit::{TIMEOUT, eventually};

const PAGE: &str = "docs/03-configuration/06-time.md";
const HOUR: i64 = 3600;
/// The lines of Debian's file that concern the group.
const CHRONY_CONF: &str = "sourcedir /etc/chrony/sources.d\nmakestep 1 3\n";
/// Records its arguments, and succeeds if there is a file `server-answers`.
const CHRONYD: &str = "#!/bin/sh\nprintf '%s\\n' \"$@\" >/cluster/asked\n[ -e /cluster/server-answers ]\n";

/// Returns a site with the page's configuration.
fn follow_page(name: &'static str) -> anyhow::Result<Option<Site>> {
    let Some(site) = Site::new(name, "")? else { return Ok(None) };
    site.put("usr/sbin/chronyd", CHRONYD)?;
    site.put("etc/chrony/chrony.conf", CHRONY_CONF)?;
    site.build("node")?;
    site.configure(&block_with(PAGE, "@time"))?;
    site.up()?;
    Ok(Some(site))
}

fn now() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs().cast_signed()
}

/// Starts a host at 10.77.0.`number` that tells the time as a node does. Its clock is `lead` seconds ahead.
fn mock_node(site: &Site, number: u8, lead: &Arc<AtomicI64>) -> anyhow::Result<Ipv4Addr> {
    let address = Ipv4Addr::new(10, 77, 0, number);
    let host = site.link.host(&format!("mock{number}"), &format!("{address}/21"))?;
    let listener = host.run_in(|| TcpListener::bind((address, 80)))??;
    let lead = Arc::clone(lead);
    std::thread::spawn(move || {
        for mut stream in listener.incoming().map_while(Result::ok) {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
            if head.first().is_some_and(|line| line.starts_with("GET /clock ")) {
                let body = format!("{}\n", now() + lead.load(Ordering::Relaxed));
                let _ = write!(stream, "HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}", body.len());
            }
        }
    });
    Ok(address)
}

/// Returns the directives that the real chronyd reads with these arguments. With `-p` it only prints them.
fn directives(arguments: &[&str]) -> Vec<String> {
    let output = run(Command::new("chronyd").arg("-p").args(arguments));
    String::from_utf8_lossy(&output.stdout).lines().map(str::to_owned).collect()
}

/// Returns the values of the directives with this keyword.
fn values<'a>(directives: &'a [String], keyword: &str) -> Vec<&'a str> {
    directives.iter().filter_map(|line| line.strip_prefix(keyword)?.strip_prefix(' ')).collect()
}

fn servers(directives: &[String]) -> Vec<&str> {
    values(directives, "server").into_iter().filter_map(|value| value.split(' ').next()).collect()
}

/// Returns the directives of a machine's `chrony.conf`, and of the files in its `sourcedir`.
fn chrony_of(machine: &Machine) -> anyhow::Result<Vec<String>> {
    let mut files = vec![machine.root.join("etc/chrony/chrony.conf")];
    for entry in fs::read_dir(machine.root.join("etc/chrony/sources.d"))? {
        files.extend(
            Some(entry?.path())
                .filter(|path| path.extension().is_some_and(|extension| extension == "sources")),
        );
    }
    Ok(files.iter().flat_map(|file| directives(&["-f", &file.to_string_lossy()])).collect())
}

#[test]
fn chrony_reads_that_the_group_serves_the_time_and_other_machines_follow_it() -> anyhow::Result<()> {
    let Some(site) = follow_page("time-group")? else { return Ok(()) };
    let member = chrony_of(&site.boot("t2", 12)?)?;
    assert_eq!(servers(&member), ["10.77.0.11", "10.77.0.13", "ntp.example.org"]);
    assert_eq!(values(&member, "allow"), [SUBNET]);
    assert!(values(&member, "local").concat().split(' ').any(|word| word == "orphan"), "{member:?}");

    let other = chrony_of(&site.boot("other", 20)?)?;
    assert_eq!(servers(&other), ["10.77.0.11", "10.77.0.12", "10.77.0.13"]);
    assert!(values(&other, "allow").is_empty() && values(&other, "local").is_empty(), "{other:?}");
    // The last directive counts. A negative limit allows a step at any time.
    for machine in [member, other] {
        assert_eq!(values(&machine, "makestep").last(), Some(&"1 -1"));
    }
    Ok(())
}

#[test]
fn a_hardened_chrony_serves_its_group_and_one_that_does_not_obey_is_reported() -> anyhow::Result<()> {
    let Some(site) = Site::new("hardened", "")? else { return Ok(()) };
    site.install("chronyd")?;
    site.install("chronyc")?;
    site.put("etc/chrony/chrony.conf", &format!("{CHRONY_CONF}port 0\ncmdport 0\n"))?;
    site.build("node")?;
    let units =
        ["chrony", "chronyd", "chronyd-restricted"].map(|unit| site.cluster(&format!("{unit}.service.off")));
    units.iter().try_for_each(|unit| fs::write(unit, ""))?;
    let example = block_with(PAGE, "@time");
    site.configure(&example)?;
    site.up()?;
    let machine = site.boot("t1", 11)?;
    site.config_status("failed", "ntp: retrying: chronyd does not run")?;

    fs::remove_file(&units[0])?;
    for (arguments, state, words) in [
        ("'server 10.77.0.12'", "failed", "chrony does not use 10.77.0.13"),
        (
            "'include /etc/chrony/chrony.conf' 'bindaddress 127.0.0.1'",
            "failed",
            "does not answer at 10.77.0.11",
        ),
        ("", "done", ""),
    ] {
        // With `-x`, it leaves the clock alone.
        let start = format!("rm -f /run/chrony/*; exec chronyd -x -d -u root {arguments}");
        let chronyd = machine.host.spawn("chronyd", &mut machine.shell(&start))?;
        eventually("chronyd", TIMEOUT, || {
            machine.shell("chronyc -n tracking").output().ok()?.status.success().then_some(())
        })
        .with_context(|| chronyd.describe())?;
        site.configure(&format!("{example}\n# {state} {words}"))?;
        site.config_status(state, words)?;
        chronyd.kill()?;
    }
    Ok(())
}

/// Runs the unit that sets the clock at boot. Returns whether it has tried that, which the kernel refuses.
fn tries_to_set_clock(machine: &Machine) -> anyhow::Result<bool> {
    /// The bit of `CAP_SYS_TIME` (linux/capability.h).
    const SYS_TIME: u64 = 1 << 25;
    let status = run(&mut machine.shell("sed -n 's/^CapPrm://p' /proc/self/status")).stdout;
    let capabilities = u64::from_str_radix(String::from_utf8(status)?.trim(), 16)?;
    ensure!(capabilities & SYS_TIME == 0, "the machine could set this computer's clock");

    let output = machine.shell(&machine.unit("bootfabric-clock.service")?["ExecStart"]).output()?;
    if String::from_utf8_lossy(&output.stderr).contains("EPERM") {
        return Ok(true);
    }
    done(&output);
    Ok(false)
}

#[test]
fn a_boot_takes_the_time_of_a_server_or_else_the_later_time_of_its_nodes() -> anyhow::Result<()> {
    let Some(site) = follow_page("set-clock")? else { return Ok(()) };
    let machine = site.boot("t1", 11)?;
    let wanted = machine.root.join("run/systemd/system/sysinit.target.wants/bootfabric-clock.service");
    assert!(wanted.exists(), "the unit does not start at boot");
    // The mocks answer as a real node does.
    let before = now();
    let answer: i64 = site.get(ORIGIN, "/clock")?.trim_end_matches('\n').parse()?;
    assert!((before..=now()).contains(&answer), "{answer}");

    // The first stage records the nodes that the machine has booted from.
    let lead = Arc::new(AtomicI64::new(0));
    let first_peers = vec![mock_node(&site, 2, &lead)?, mock_node(&site, 3, &lead)?];
    let record = machine.root.join("run/bootfabric/stage.json");
    NodeConfig { first_peers, ..NodeConfig::read(&record)? }.write(&record)?;

    assert!(!tries_to_set_clock(&machine)?, "it sets a clock that is right");
    lead.store(-HOUR, Ordering::Relaxed);
    assert!(!tries_to_set_clock(&machine)?, "it sets the clock back");
    lead.store(HOUR, Ordering::Relaxed);
    // On a busy computer, the mocks may miss the timeout.
    eventually("it sets the clock", TIMEOUT, || tries_to_set_clock(&machine).unwrap().then_some(()))?;

    fs::write(site.cluster("server-answers"), "")?;
    assert!(!tries_to_set_clock(&machine)?, "the nodes override a time server");
    let asked = fs::read_to_string(site.cluster("asked"))?;
    let arguments: Vec<_> = asked.strip_prefix("-q\n").context("chronyd would not exit")?.lines().collect();
    assert_eq!(servers(&directives(&arguments)), ["10.77.0.12", "10.77.0.13", "ntp.example.org"]);
    Ok(())
}

#[test]
#[ignore = "soak: waits for a node's comparison of clocks"]
fn a_machine_whose_clock_is_far_from_those_of_the_others_has_a_fault() -> anyhow::Result<()> {
    let Some(site) = follow_page("clock-fault")? else { return Ok(()) };
    let lead = Arc::new(AtomicI64::new(-3 * HOUR - 600));
    let mock = mock_node(&site, 2, &lead)?;
    site.boot("t1", 11)?;
    // The mock answers for all nodes that this machine asks.
    let machine = site.boot("t2", 12)?;
    let rules = format!(
        "add table ip clock; add chain ip clock out {{ type nat hook output priority -100; }}; \
         add rule ip clock out tcp dport 80 dnat to {mock}"
    );
    run(machine.host.command("nft").arg(rules));

    let shown = site.explains("t2", |machine| machine["faults"] == json!(["clock"]))?;
    assert_eq!(shown["detail"], "its clock is 3 h ahead of those of most nodes");
    Ok(())
}
