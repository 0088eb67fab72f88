//! Debian's Prometheus finds all machines with the guide's file, and reads their metrics: also those of Debian's
//! node_exporter if the configuration enables it, and of scripts.

use std::process::Command;

use anyhow::{Context, ensure};
use netlab::{Host, Process};
use serde_json::Value;

use crate::repository::manual::block_with;
use testkit::TIMEOUT;
use testkit::built_root::Site;
use testkit::eventually;
use testkit::link::*;

const PAGE: &str = "docs/06-operations/10-monitoring.md";

/// Files as scripts write them, and whether each is valid.
const FILES: [(&str, bool); 18] = [
    ("# TYPE \"r.s\" gauge\n{\"r.s\",\"t u\"=\"v\"} 1\n", true),
    ("# HELP a Text.\r\n# TYPE a gauge\r\na 1\r\n", true),
    ("\u{feff}b{x=\"} \\\"y\\\\\",} -1.5e3", true),
    ("  c:d { x = \"é\" , y=\"\" }\t+Inf \n\n#\n# HELP e\n#TYPE e counter\ne{} NaN\n", true),
    ("f{x=1} 1", false),
    ("g{x=\"a\"b\"} 1", false),
    ("# TYPE h Gauge\nh 1", true),
    ("# TYPE u level\nu 1", false),
    ("i{x=\"a\",x=\"b\"} 1", false),
    ("j{x-y=\"a\"} 1", false),
    ("k{x=\"a\" y=\"b\"} 1", false),
    ("l -nan", false),
    ("m 1e999", false),
    ("n 1,5", false),
    ("o 1 -5", false),
    ("p", false),
    ("1q 1", false),
    ("tool: not found", false),
];

/// Starts Debian's node_exporter on the loopback interface of `host`, and waits until it answers.
fn start_exporter(host: &Host) -> anyhow::Result<Process> {
    let mut command = host.command("prometheus-node-exporter");
    command.args([
        "--web.listen-address=127.0.0.1:9100",
        "--collector.disable-defaults",
        "--collector.uname",
    ]);
    let exporter = host.spawn("node_exporter", &mut command)?;
    eventually("node_exporter answers", TIMEOUT, || {
        let answer = host.command("curl").args(["-sf", "http://127.0.0.1:9100/metrics"]).output().ok()?;
        answer.status.success().then_some(())
    })?;
    Ok(exporter)
}

#[test]
fn prometheus_finds_all_machines_while_one_source_is_off() -> anyhow::Result<()> {
    let Some(link) = Link::new("prometheus")? else { return Ok(()) };
    let home = link.make_home("prometheus", POOL)?;
    let nodes = link.nodes(&home, 3)?;
    let _exporter = start_exporter(&nodes[1].host)?;
    let scripts = link.lab.directory().join(format!("{}.own/state/metrics", nodes[2].host.name()));
    std::fs::create_dir_all(&scripts)?;
    for (number, (text, _)) in FILES.iter().enumerate() {
        std::fs::write(scripts.join(format!("{number}.prom")), text)?;
    }
    let monitor = link.host("monitor", "10.77.0.9/22")?;
    let directory = link.lab.directory().join("prometheus");
    std::fs::create_dir(&directory)?;
    // No machine has the page's first address. Prometheus looks more often than by default.
    let config = block_with(PAGE, "scrape_configs")
        .replace("10.77.0.102", &nodes[0].address.to_string())
        .replace("10.77.0.103", &nodes[1].address.to_string())
        .replace("\"}", "\", refresh_interval: 1s}");
    std::fs::write(directory.join("prometheus.yml"), config + "global: {scrape_interval: 1s}\n")?;
    std::fs::write(directory.join("alerts.yml"), include_str!("../../../docs/examples/alerts.yml"))?;
    let mut prometheus = monitor.command("prometheus");
    prometheus.args([
        "--config.file=prometheus.yml",
        "--storage.tsdb.path=data",
        "--web.listen-address=127.0.0.1:9090",
    ]);
    let server = monitor.spawn("prometheus", prometheus.current_dir(&directory))?;
    let ask = |query: &str| -> anyhow::Result<Vec<Value>> {
        let mut curl: Command = monitor.command("curl");
        curl.args([
            "-sS",
            "-G",
            "http://127.0.0.1:9090/api/v1/query",
            "--data-urlencode",
            &format!("query={query}"),
        ]);
        let output = curl.output()?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        let answer: Value = serde_json::from_slice(&output.stdout)?;
        Ok(answer["data"]["result"].as_array().context("no result")?.clone())
    };
    let up = eventually("all machines are read", TIMEOUT, || {
        ask("up == 1").ok().filter(|found| found.len() == nodes.len())
    });
    up.with_context(|| format!("{:?} {}", ask("up"), server.describe()))?;
    let query = block_with(PAGE, "promtool query");
    eventually("the page's query lists each machine", TIMEOUT, || {
        let listed = monitor.command("sh").args(["-c", &query]).output().ok()?;
        (String::from_utf8_lossy(&listed.stdout).matches("=> 1 ").count() == nodes.len()).then_some(())
    })?;
    let peers = ask("bootfabric_http_waiting")?;
    ensure!(peers.len() == nodes.len(), "{peers:?}");
    let skipped = ask("bootfabric_metrics_file_malformed")?;
    for (number, (text, is_valid)) in FILES.iter().enumerate() {
        let is_skipped = skipped.iter().any(|sample| sample["metric"]["file"] == format!("{number}.prom"));
        ensure!(is_skipped != *is_valid, "{text:?}");
    }
    ensure!(ask("{__name__=~'a|b|c:d|e'}")?.len() == 4);
    // `promtool` has a parser of its own. Exit status 3 means advice on style.
    let check = format!("curl -sS http://{}/metrics | promtool check metrics", nodes[2].address);
    let checked = monitor.command("sh").args(["-c", &check]).output()?;
    ensure!(matches!(checked.status.code(), Some(0 | 3)), "{checked:?}");
    ensure!(ask("node_uname_info")?.is_empty(), "`up` publishes the exporter of its computer");
    Ok(())
}

#[test]
fn the_unit_of_the_guide_adds_its_metrics_to_those_of_a_machine() -> anyhow::Result<()> {
    const SAMPLE: &str = "megaraid_healthy{controller=\"0\"} 1";
    let Some(site) = Site::new("raid", "")? else { return Ok(()) };
    let collector = format!("#!/bin/sh\necho '{SAMPLE}'\n");
    site.put("usr/share/prometheus-node-exporter-collectors/storcli.py", &collector)?;
    site.put(
        "usr/lib/systemd/system/prometheus-node-exporter.service",
        "[Install]\nWantedBy=multi-user.target\n",
    )?;
    site.build("node")?;
    site.configure(&block_with("docs/06-operations/10-monitoring.md", "raid.service"))?;
    site.up()?;
    let machine = site.boot("n1", 11)?;

    let unit = machine.unit("raid.service")?;
    let script = format!("cd {} && {}", unit["WorkingDirectory"], unit["ExecStart"]);
    let succeeds = || machine.shell(&script).output().ok().filter(|output| output.status.success());
    eventually("the unit succeeds", TIMEOUT, succeeds)?;
    let _exporter = start_exporter(&machine.host)?;
    let metrics = site.get(machine.address, "/metrics")?;
    ensure!(metrics.lines().any(|line| line == SAMPLE) && metrics.contains("node_uname_info"), "{metrics}");

    site.configure("all.units.prometheus-node-exporter = 'disabled'")?;
    eventually("the exporter is private", TIMEOUT, || {
        site.get(machine.address, "/metrics").ok().filter(|metrics| !metrics.contains("node_uname_info"))
    })?;
    Ok(())
}
