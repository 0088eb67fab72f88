//! `status`, `/fleet.json` and the metrics agree about machines that run, fail to configure, and die.

use std::path::Path;
use std::process::Command;

use anyhow::ensure;

use super::{get, get_with, served_by};
use testkit::parts::done;
use testkit::processes::Background;
use testkit::rollouts::Cluster;
use testkit::{TIMEOUT, eventually};

const RULES: &str = include_str!("../../../../docs/examples/alerts.yml");

#[test]
fn status_route_and_metrics_follow_the_machines() -> anyhow::Result<()> {
    let Some(cluster) = Cluster::new("summary", 3, |_| Vec::new())? else { return Ok(()) };
    let origin = &cluster.origin;
    let operator = &cluster.operator;
    let machines = &cluster.machines;
    let set = |more: &str| {
        let node = |number: usize, group: &str| {
            let host = &machines[number].host;
            format!("[node.{}]\nmac = '{}'\ngroup = '{group}'\n", host.name(), host.mac())
        };
        let text = [
            "subnet.'10.77.0.0/22'.domain = 'lab.example'\n[group.cpu]\nrack = 'r1'\n[group.gpu]\n",
            &node(0, "cpu"),
            &node(1, "cpu"),
            &node(2, "gpu"),
            more,
        ];
        operator.write("cluster.toml", text.concat());
        operator.done("config set --yes cluster.toml")
    };
    set("")?;
    operator
        .wait_for_text("status", &["All 3 machines are up.\n", "  m[01-03]  running, test 1", "DHCP: "])?;
    let summary = operator.printed("status")?;
    assert!(!summary.contains("started with") && !summary.contains("images ("), "{summary}");
    operator.wait_for_text("status --group cpu", &["All 2 selected machines are up", "m[01-02]  running"])?;
    operator.wait_for_text("status @gpu,m01", &["m[01,03]  running"])?;
    let mac = machines[0].host.mac().to_string().to_uppercase();
    let address = "10.77.0.1";
    for typed in ["M01", "m01,", "m01.Lab.example", &mac, address] {
        operator.wait_for_text(&format!("status {typed}"), &["m01 is up", "  NAME ", "  m01 "])?;
        operator.wait_for_text(&format!("explain {typed} m02"), &["m01 (", "\n\nm02 ("])?;
        let listed = operator.done_json(&format!("hardware {typed} m02"))?;
        ensure!(listed[0]["name"] == "m01" && listed[1]["name"] == "m02", "{listed}");
    }
    operator.wait_for_text("status --rack r1 m[02-03]", &[" is up.\n", "10.77.0.2"])?;
    operator.wait_for_text("status --only attention", &["No machine matches."])?;
    operator.wait_for_text("status --long", &["\npeers (3)", "\nleases ("])?;
    operator.wait_for_text("explain m01 --json", &["\"origin\",", "100"])?;
    let selected = operator.done_json("status m[01-02]")?;
    ensure!(selected["machines"].as_array().map(Vec::len) == Some(2) && selected["peers"][2].is_object());
    let wrong = ["m[08-09]", "m1", "m[1", "--group cpus", "--only dead", "--state down"];
    let refusals = wrong.map(|words| operator.transcript(&format!("status {words}")));
    insta::assert_snapshot!("wrong_selections", refusals.concat());

    let mut watch = Background::start(&mut operator.command("status --watch --only down"))?;
    watch.line_with("No machine matches.")?;
    // A file cannot be below another file.
    set("files.'/etc/passwd/below'.text = 'x'\n")?;
    operator.wait_for_text("status", &["m03 could not apply the configuration", "needs a person (1)"])?;
    operator.wait_for_text("explain m03", &["/etc/passwd/below", "config show m03 --why"])?;

    let client = &machines[0].host;
    let hardware = format!("fleet.json?hardware={}", client.mac());
    let public = get(client, origin, &format!("/{hardware}"))?.json()?;
    ensure!(public["problem"] != "" && public["lines"][0].is_null(), "{public}");
    let mut page = Background::start(&mut operator.command_on(&origin.host, "page"))?;
    let (at, secret) = served_by(&mut page)?;
    let hardware = get_with(&origin.host, at, &format!("{secret}{hardware}"), None)?.json()?;
    ensure!(hardware["problem"] == "" && hardware["lines"][0].is_array(), "{hardware}");
    let listed =
        get_with(client, (origin.address, 80), "/fleet.json", Some("Host: localhost\r\nOrigin: http://m01"))?;
    ensure!(listed.head.contains("Access-Control-Allow-Origin: http://m01"), "{listed:?}");
    let first = get(client, origin, "/fleet.json")?.json()?;
    ensure!(first["full"] == true && first["machines"].as_array().map(Vec::len) == Some(4), "{first}");
    machines[1].agent.kill()?;
    let mut cursor = first["cursor"].clone();
    let changes = eventually("the change arrives", TIMEOUT, || {
        let target = format!("/fleet.json?wait=5&since={}", cursor.as_str()?);
        let changes = get(client, origin, &target).ok()?.json().ok()?;
        cursor = changes["cursor"].clone();
        changes["machines"].as_array()?.iter().any(|machine| machine["state"] == "down").then_some(changes)
    })?;
    let mut names = changes["machines"].as_array().into_iter().flatten().map(|machine| &machine["name"]);
    ensure!(changes["full"] == false && names.all(|name| name != "origin"), "{changes}");
    watch.line_with("m02 went down")?;
    operator.wait_for_text("status --only down", &["m02  went down ", " s ago"])?;
    ensure!(
        get(client, origin, "/fleet.txt")?
            .content
            .starts_with("2 of 3 machines are up; m02 went down; m03 could")
    );

    let metrics = get(client, origin, "/metrics")?.content;
    for sample in
        ["machines{state=\"down\"} 1", "machines_with_config_errors 1", "rollouts{state=\"stuck\"} 0"]
    {
        ensure!(metrics.contains(&format!("\nbootfabric_{sample}\n")), "{sample}: {metrics}");
    }
    for name in RULES.split([' ', '(', '{', ')']).filter(|word| word.starts_with("bootfabric_")) {
        ensure!(metrics.contains(&format!("# TYPE {} ", name.trim())), "the rules use {name}");
    }
    Ok(())
}

#[test]
fn promtool_checks_and_tests_the_example_rules() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    for words in
        ["check rules --lint-fatal docs/examples/alerts.yml", "test rules tests/page/alerts-test.yml"]
    {
        done(&Command::new("promtool").args(words.split(' ')).current_dir(root).output().unwrap());
    }
}
