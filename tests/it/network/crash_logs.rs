//! `docs/06-operations/11-health.md`: the log of a kernel's crash reaches `explain` on another node.

use std::fs;
use std::time::{Duration, SystemTime};

use anyhow::{Context, ensure};
use linux::pstore::Crash;
use linux::uptime::uptime;
use model::paths::CRASH;
use serde_json::json;

use testkit::first_stage::{kernel_cmdline, with_line};
use testkit::link::Link;
use testkit::operator::{PARTS, get};
use testkit::this_program;

/// The records of a panic in the pstore. Part 1 has the last messages.
const RECORDS: [(&str, &str); 2] = [
    ("dmesg-erst-1", "Panic#1 Part1\n<0>[ 71.5] Kernel panic - not syncing: Fatal exception\n"),
    (
        "dmesg-erst-2",
        "Panic#1 Part2\n<6>[ 70.0] eth0: 100% up & running\n<1>[ 71.0] BUG: bad page at ffff8881002b4000\n",
    ),
];
/// What members read of it.
const LOG: [&str; 3] = [
    "[ 70.0] eth0: 100% up & running",
    "[ 71.0] BUG: bad page at ffff8881002b4000",
    "[ 71.5] Kernel panic - not syncing: Fatal exception",
];
/// The time from the crash to the start of the running kernel.
const DOWNTIME: Duration = Duration::from_secs(3600);

#[test]
fn explain_shows_the_log_that_a_crashed_kernel_has_left() -> anyhow::Result<()> {
    let Some(link) = Link::new("crash")? else { return Ok(()) };
    let operator = link.operator_with_parts("--subnet 192.168.8.0/21 --pool 192.168.9.1-192.168.9.99")?;
    operator.done(&format!("image build {PARTS} --name node --fast"))?;
    operator.up_on(&link.host("origin", "192.168.8.1/21")?)?;
    let host = link.host("n07", "192.168.8.7/21")?;
    let config = with_line(operator.config_of(&host)?, &kernel_cmdline(&host, "192.168.8.1".parse()?)?);

    // The first stage does this with the real pstore.
    let started = SystemTime::now() - uptime()?;
    let crashed = started - DOWNTIME;
    let pstore = tempfile::tempdir()?;
    for (name, text) in RECORDS {
        let path = pstore.path().join(name);
        fs::write(&path, text)?;
        fs::File::open(path)?.set_modified(crashed)?;
    }
    let crash = Crash::last(pstore.path(), started).context("no crash")?;
    fs::create_dir(&config.state)?;
    fs::write(config.state.join(CRASH), serde_json::to_vec(&crash)?)?;
    operator.start_agent(this_program().as_ref(), &host, &config)?;

    let found = operator.wait("explain n07", |explanation| {
        explanation["machine"]["state"] == "running" && !explanation["log"].is_null()
    })?;
    assert_eq!(found["log"]["crash"], true);
    assert_eq!(found["log"]["lines"], json!(LOG));
    let at = found["log"]["at"].as_u64().context("no time")?;
    let error = at.abs_diff(crashed.duration_since(SystemTime::UNIX_EPOCH)?.as_secs());
    ensure!(error < DOWNTIME.as_secs() / 10, "the time of the crash is wrong by {error} s");
    assert_eq!(Vec::from_iter(operator.shown("explain n07 --log").lines()), LOG);
    let text = operator.shown("explain n07");
    ensure!(text.contains("Kernel panic - not syncing"), "{text}");
    let (status, public) = get(&host, "192.168.8.1".parse()?, "/fleet.json?machine=n07")?;
    let public = String::from_utf8(public)?;
    ensure!(status == "200" && !public.contains("ffff8881") && !public.contains("eth0: 100%"), "{public}");
    Ok(())
}
