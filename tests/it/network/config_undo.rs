//! A machine undoes a change that cuts it off. The firewall and the kernel parameters are real.

use std::fs;
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use netlab::{Event, Host};
use serde_json::{Value, json};

use crate::network::released::last_release;
use testkit::built_root::{Machine, Site};
use testkit::link::Link;
use testkit::link::count_events;
use testkit::operator::{ORIGIN, PARTS, each, release_for};
use testkit::parts::run;
use testkit::{TIMEOUT, eventually};

/// Restarts nftables as its unit does, and logs that. All other units run.
const SYSTEMCTL: &str = r#"#!/bin/sh
case "$*" in
    *restart*nftables*) nft flush ruleset; nft -f /etc/nftables.conf; echo >>/run/restarts ;;
    show*) shift 3; for unit; do echo ActiveState=active; echo; done ;;
esac
"#;
const ONLY_SSH: &str = "policy drop; tcp dport 22 accept";
/// Keeps the connections of the node, and lets it open new ones.
const STATEFUL: &str = "policy drop; ct state established,related accept; tcp dport 22 accept";
const HARMLESS: &str = "tcp dport 23 drop";
/// Leaves no port for a connection.
const NO_PORTS: &str = "sysctl.'net.ipv4.ip_local_reserved_ports' = '1024-65535'\n";
const SMALL_MTU: &str = "network.fabric = {ports = 'boot', mtu = 1400}\n";
const FIREWALL_ENTRY: &str = "files.\"/etc/nftables.conf\"";

fn firewall(rules: &str) -> String {
    let text =
        format!("table inet filter {{ chain input {{ type filter hook input priority 0; {rules}; }}; }}");
    format!("{FIREWALL_ENTRY} = {{restart = 'nftables', text = '{text}'}}\n")
}

/// Makes connections with [`SMALL_MTU`] fail, as they would in a wrong VLAN.
fn drop_small_mtu(host: &Host) {
    let chain = "chain out { type filter hook output priority 0; tcp option maxseg size 1360 drop; }";
    run(host.command("nft").arg(format!("table ip wrong {{ {chain}; }}")));
}

/// Returns a configuration with these entries for the machines `m1`, `m2` and so on.
fn configuration(entries: &[&str]) -> String {
    let section = |(index, entries): (usize, &&str)| {
        format!("[node.m{0}]\nmac = '52:54:00:00:00:1{0}'\n{entries}\n", index + 1)
    };
    entries.iter().enumerate().map(section).collect()
}

/// Boots one machine for each of these entries.
fn boot(name: &'static str, entries: &[&str]) -> anyhow::Result<Option<(Site, Vec<Machine>)>> {
    boot_as(name, entries, false)
}

fn boot_as(
    name: &'static str,
    entries: &[&str],
    configures_first: bool,
) -> anyhow::Result<Option<(Site, Vec<Machine>)>> {
    let Some(mut site) = Site::new(name, "")? else { return Ok(None) };
    site.configures_first = configures_first;
    site.install("nft")?;
    site.put("bin/systemctl", SYSTEMCTL)?;
    site.put("usr/lib/systemd/system/nftables.service", "[Service]\nExecStart=nft -f /etc/nftables.conf\n")?;
    site.put("etc/nftables.conf", "")?;
    site.build("node")?;
    site.configure(&configuration(entries))?;
    site.up()?;
    let mut machines = Vec::new();
    for number in 1..=u8::try_from(entries.len())? {
        machines.push(site.boot(&format!("m{number}"), 10 + number)?);
    }
    if !configures_first {
        site.run("config status --wait --timeout 60")?;
    }
    Ok(Some((site, machines)))
}

fn output(machine: &Machine, script: &str) -> String {
    String::from_utf8_lossy(&run(&mut machine.shell(script)).stdout).trim().to_owned()
}

/// Waits until the output of a script on the machine contains `words`.
fn shows(machine: &Machine, script: &str, words: &str) -> anyhow::Result<()> {
    let script = format!("{script}; true");
    eventually(&script, 2 * TIMEOUT, || output(machine, &script).contains(words).then_some(()))
        .with_context(|| format!("{}: no {words:?} in {:?}", machine.host.name(), output(machine, &script)))
}

fn undone(machine: &Machine) -> anyhow::Result<Arc<Event>> {
    machine.host.events().wait_for_name("config-undone", 3 * TIMEOUT).with_context(|| machine.describe())
}

/// Waits until all machines have the active configuration, with problems that contain these words; empty for none.
fn report(site: &Site, problems: &[&str]) -> anyhow::Result<()> {
    let is_reported = |status: &Value| {
        let has = |(machine, words): (&Value, &&str)| {
            machine["configured"] == status["generation"]
                && machine["state"] == if words.is_empty() { "done" } else { "failed" }
                && machine["problem"].as_str().is_some_and(|problem| problem.contains(words))
        };
        each(&status["machines"]).zip(problems).filter(|pair| has(*pair)).count() == problems.len()
    };
    site.operator.wait("config status", is_reported).map(drop)
}

#[test]
#[ignore = "verify: waits for the 45 s of a trial, as the test of each kind of change does"]
fn a_firewall_that_cuts_all_machines_off_is_undone_and_its_correction_arrives() -> anyhow::Result<()> {
    let Some((site, machines)) = boot("all-cut-off", &[""; 3])? else { return Ok(()) };
    site.write("cluster.toml", &configuration(&[firewall(ONLY_SSH).as_str(); 3]))?;
    let messages = site.operator.done("config set --yes configuration")?;
    ensure!(!messages.contains("reached no machine"), "{messages}");
    for machine in &machines {
        shows(machine, "nft list ruleset", "policy drop")?;
    }
    let change =
        format!("Configuration {} may have cut it off", site.operator.json("config status")?["generation"]);
    site.operator.wait("explain m1", |explanation| explanation["causes"][0].to_string().contains(&change))?;

    site.configure(&configuration(&[firewall(HARMLESS).as_str(); 3]))?;
    for machine in &machines {
        shows(machine, "nft list ruleset", HARMLESS)?;
        ensure!(undone(machine)?.value["entries"] == json!([FIREWALL_ENTRY]));
        site.computer.run_in(|| TcpStream::connect((machine.address, 80)))??;
    }
    report(&site, &[""; 3])
}

/// Waits until the machine has no trial of its system.
fn is_at_rest(machine: &Machine) -> anyhow::Result<()> {
    let is_over = || {
        let record: Value =
            serde_json::from_slice(&fs::read(machine.root.join("run/bootfabric/trials.json")).ok()?).ok()?;
        record["system"]["open"].is_null().then_some(())
    };
    eventually("the end of the trial", 3 * TIMEOUT, is_over).with_context(|| machine.describe())
}

#[test]
#[ignore = "verify: waits for the trial of a boot, whose rules have a test without a clock"]
fn a_boot_undoes_the_entries_that_cut_it_off_unless_the_machine_is_alone() -> anyhow::Result<()> {
    let motd = "files.'/etc/motd'.text = 'hello'\n";
    let rules = |rules: &str| firewall(rules).replace("restart = 'nftables', ", "") + motd;
    let rejecting = rules("reject").replace("hook input", "hook output");
    let entries = [NO_PORTS, &rules(ONLY_SSH), &rules(HARMLESS), &rejecting];
    let Some((site, mut machines)) = boot_as("boot-trial", &entries, true)? else { return Ok(()) };
    // Its init starts the firewall, and its service takes over.
    output(&machines[1], "nft -f /etc/nftables.conf");
    output(&machines[3], "nft -f /etc/nftables.conf");
    machines[1].restart_node()?;
    machines[2].host.port().forward(false)?;
    let [no_ports, only_ssh, alone, rejecting] = &machines[..] else { unreachable!() };

    ensure!(undone(only_ssh)?.value["entries"] == json!([FIREWALL_ENTRY]));
    shows(only_ssh, "echo \"<$(nft list ruleset; cat /etc/motd)>\"", "<hello>")?;
    undone(rejecting)?;
    undone(no_ports)?;
    shows(no_ports, "echo \"<$(cat /proc/sys/net/ipv4/ip_local_reserved_ports)>\"", "<>")?;
    is_at_rest(alone)?;
    assert_eq!(count_events(&alone.host, "config-undone"), 0);
    alone.host.port().forward(true)?;
    report(&site, &["was undone", "was undone", "", "was undone"])?;

    let is_named = |entry: &Value| entry["obstacle"] == "undone-entries" && entry["names"] == "m[1-2,4]";
    site.operator.wait("status", |status| each(&status["cold_start"]).any(is_named))?;
    site.configure(&configuration(&[&NO_PORTS.replace("1024-65535", "9999"), &rules(HARMLESS), "", ""]))?;
    shows(only_ssh, "nft list ruleset", HARMLESS)?;
    report(&site, &[""; 4])
}

/// Takes all local ports of a machine, as any user can.
fn hold_local_ports(machine: &Machine) -> anyhow::Result<Vec<TcpListener>> {
    output(machine, "echo 20000 20003 >/proc/sys/net/ipv4/ip_local_port_range");
    let hold = || {
        (20_000..=20_003).map(|port| TcpListener::bind(("0.0.0.0", port)).ok()).collect::<Option<Vec<_>>>()
    };
    let held = eventually("the ports", 2 * TIMEOUT, || machine.host.run_in(hold).ok()?)?;
    ensure!(machine.host.run_in(|| TcpStream::connect((ORIGIN, 80)))?.is_err());
    Ok(held)
}

#[test]
#[ignore = "verify: waits for the 45 s of a trial, in a network of its own"]
fn a_route_is_undone_that_locks_out_an_operator_whom_machines_cannot_dial() -> anyhow::Result<()> {
    let Some((site, machines)) = boot("locked-out", &[""; 2])? else { return Ok(()) };
    let chain = "chain in { type filter hook input priority 0; tcp flags syn / syn,ack drop; }";
    run(site.computer.command("nft").arg(format!("table ip office {{ {chain}; }}")));
    let route = format!("network.main = {{ports = 'boot', routes.'{ORIGIN}/32' = '10.77.0.254'}}");
    site.configure(&configuration(&[route.as_str(); 2]))?;
    for machine in &machines {
        ensure!(undone(machine)?.value["entries"] == json!(["network"]));
    }
    report(&site, &["network: no other node answered"; 2])
}

/// The cases share one wait.
#[test]
fn each_kind_of_change_is_undone_only_if_it_is_at_fault_and_until_it_changes() -> anyhow::Result<()> {
    let Some((site, mut machines)) = boot("trials", &[&firewall(HARMLESS), "", "", "", "", ""])? else {
        return Ok(());
    };
    let generation =
        site.operator.json("config status")?["generation"].as_u64().context("no generation")? + 1;
    let unit = "units.extra.text = \"[Service]\\nExecStart=/bin/sh\\n\"\n";
    let motd = "files.'/etc/motd'.text = 'hello'\n";
    let harmful = [&firewall(STATEFUL), &(firewall(ONLY_SSH) + unit), NO_PORTS, SMALL_MTU, motd, motd];
    let reserved = "echo \"<$(cat /proc/sys/net/ipv4/ip_local_reserved_ports)>\"";
    output(&machines[2], "echo 9999 >/proc/sys/net/ipv4/ip_local_reserved_ports");
    drop_small_mtu(&machines[3].host);
    let held_ports = hold_local_ports(&machines[5])?;
    site.configure(&configuration(&harmful))?;
    shows(&machines[4], "cat /etc/motd", "hello")?;
    machines[4].host.port().forward(false)?;
    shows(&machines[1], "nft list ruleset", "policy drop")?;
    shows(&machines[2], reserved, "<1024-65535>")?;
    machines[1].restart_node()?;
    machines[2].restart_node()?;

    let [stateful, only_ssh, no_ports, small_mtu, unplugged, with_user] = &machines[..] else {
        unreachable!()
    };
    for (machine, reason, entries) in [
        (unplugged, "no-answer", json!(["files.\"/etc/motd\""])),
        (only_ssh, "no-answer", json!([FIREWALL_ENTRY, "units.\"extra.service\""])),
        (no_ports, "no-answer", json!(["sysctl.\"net.ipv4.ip_local_reserved_ports\""])),
        (small_mtu, "no-answer", json!(["network"])),
        (stateful, "blocked", json!([FIREWALL_ENTRY])),
    ] {
        let event = undone(machine)?.value.clone();
        assert_eq!((&event["reason"], &event["entries"]), (&json!(reason), &entries));
        assert_eq!(event["generation"], generation);
    }
    let is_as_before = || {
        shows(stateful, "nft list ruleset", HARMLESS)?;
        shows(only_ssh, "echo \"<$(nft list ruleset; cat /etc/systemd/system/extra.service)>\"", "<>")?;
        shows(no_ports, reserved, "<9999>")?;
        shows(small_mtu, "cat /sys/class/net/eth0/mtu", "1500")
    };
    is_as_before()?;
    ensure!(small_mtu.host.events().wait_for_name("network-set", TIMEOUT)?.value["undone"] == true);
    // Its peers have not returned, so the change was not at fault.
    shows(unplugged, "cat /etc/motd", "hello")?;
    unplugged.host.port().forward(true)?;
    // A user who holds all local ports cannot make a machine undo a change.
    shows(with_user, "cat /etc/motd", "hello")?;
    is_at_rest(with_user)?;
    assert_eq!(count_events(&with_user.host, "config-undone"), 0);
    drop(held_ports);
    let named =
        format!("configuration {generation} cut it off, so the change was undone: correct {FIREWALL_ENTRY}");
    let problems = [&named, &named, "correct sysctl.", "network: no other node answered for 45 s", "", ""];
    report(&site, &problems)?;
    site.operator
        .wait("explain m2", |shown| shown["causes"][0].to_string().contains("with the same files"))?;
    ensure!(!no_ports.root.join("run/reboot-required").exists());
    let warned = site.operator.done("reboot m2 --dry-run")?;
    ensure!(warned.contains("a boot applies undone entries again"), "{warned}");

    // An unrelated change applies, and brings no undone entry back.
    let restarts = || [stateful, only_ssh].map(|machine| output(machine, "wc -l </run/restarts"));
    let before = restarts();
    site.configure(&(configuration(&harmful) + "[all]\nfiles.'/etc/issue'.text = 'unrelated'"))?;
    report(&site, &problems)?;
    machines.iter().try_for_each(|machine| shows(machine, "cat /etc/issue", "unrelated"))?;
    is_as_before()?;
    assert_eq!(restarts(), before);

    // The unit comes with the corrected firewall.
    let corrected = [harmful[0], &(firewall(HARMLESS) + unit), "", "", motd, motd];
    site.write("cluster.toml", &configuration(&corrected))?;
    site.run("config set --yes configuration")?;
    report(&site, &[&named, "", "", "", "", ""])?;
    only_ssh.unit("extra.service")?;

    // The operator asks for another trial, and a correction arrives during it.
    site.run("config set --yes configuration")?;
    shows(stateful, "nft list ruleset", "policy drop")?;
    site.configure(&configuration(&[""; 6]))?;
    report(&site, &[""; 6])?;
    shows(stateful, "echo \"<$(nft list ruleset)>\"", "<>")?;
    assert_eq!(count_events(&stateful.host, "config-undone"), 1);
    Ok(())
}

#[test]
#[ignore = "verify: waits for the 45 s of a trial, in two real programs"]
fn an_upgrade_continues_the_trial_and_the_refusal_of_the_last_release() -> anyhow::Result<()> {
    let old = last_release()?;
    let Some(link) = Link::new("old-trial")? else { return Ok(()) };
    let operator = link.operator("operator")?;
    // Nodes of the last release cannot join a fabric that this program creates by default.
    operator.using(&old).done("init")?;
    operator.make_parts()?;
    operator.done(&format!("image build --name test --version 1 {PARTS}"))?;
    let _origin = operator.up(&link, "origin", 1)?;
    let mut machines = Vec::new();
    for (number, name) in [(2, "during"), (3, "after")] {
        let host = link.host(name, &format!("10.77.0.{number}/22"))?;
        drop_small_mtu(&host);
        machines.push(operator.boot(&old, &host, number, &release_for(&host, ORIGIN)?, false)?);
    }
    operator.wait("config status", |status| status["done"] == 2)?;
    let set = |more: &str| operator.set_configuration(&format!("[all]\n{SMALL_MTU}{more}"));
    let has_mtu = |host: &Host, mtu: &str| {
        host.namespace().ip(&["link", "show", host.interface()]).is_ok_and(|link| link.contains(mtu))
    };
    let upgrade = |host: &Host| {
        run(&mut operator.command_on(host, &format!("node upgrade --state {}.state", host.name())))
    };
    let is_undone = |host: &Host| -> anyhow::Result<bool> {
        let set = host.events().wait_for_name("network-set", TIMEOUT + Duration::from_secs(30))?;
        Ok(set.value["undone"] == true && has_mtu(host, "mtu 1500 "))
    };
    let during = &machines[0].host;
    let after = &machines[1].host;
    set("")?;
    let is_set = |text: String| text.contains("\"is_set\": true").then_some(());
    let state = operator.path("during.state/network.json");
    eventually("the MTU changes", TIMEOUT, || is_set(std::fs::read_to_string(&state).ok()?))?;
    upgrade(during);
    ensure!(is_undone(after)?);
    let events = after.events().from_now();
    upgrade(after);
    events.wait_for_name("configured", TIMEOUT)?;
    ensure!(is_undone(during)?);

    set("files.'/etc/motd'.text = 'unrelated'")?;
    for machine in &machines {
        operator.wait_for_file(machine, "motd", Some("unrelated"))?;
        ensure!(has_mtu(&machine.host, "mtu 1500 "));
        assert_eq!(count_events(&machine.host, "network-set"), 1);
    }
    let says =
        |machine: &&Value| machine["problem"].as_str().is_some_and(|problem| problem.contains("was undone"));
    operator.wait("config status", |status| each(&status["machines"]).filter(says).count() == 2).map(drop)
}
