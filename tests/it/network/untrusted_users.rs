//! `docs/07-security/02-threats.md`: a user on a machine, a member whose root is lost, and the computer of a revoked key.
//!
//! `vm/user.rs` repeats the user's attempts on a booted Debian.

use std::fs;
use std::net::{Ipv4Addr, UdpSocket};
use std::process::Command;

use anyhow::{Context, ensure};
use netlab::{Host, Process};
use serde_json::{Value, json};

use testkit::built_root::{Machine, Site};
use testkit::link::{Farm, PXE_CLIENT, RETRY, packet};
use testkit::operator::{ORIGIN, Operator, each};
use testkit::parts::run;
use testkit::{TIMEOUT, eventually, this_program};

const N1: &str = "node.n1.mac = '52:54:00:00:00:11'\n";
const PERSON: u32 = 1001;
const NOBODY: u32 = 65_534;

/// Listens on the port `$ARGV[0]` of all addresses, and answers each request with `$ARGV[1]`.
pub(crate) const SERVER: &str = r#"$s = IO::Socket::INET->new(LocalPort => $ARGV[0], Listen => 5, ReuseAddr => 1) or die $!;
$SIG{PIPE} = "IGNORE"; alarm 300;
while ($c = $s->accept) { sysread $c, $_, 4096; print $c "HTTP/1.0 200 OK\r\n\r\n$ARGV[1]\n"; close $c }"#;

/// Returns a private fabric with two versions and a running node.
fn site(name: &'static str, configuration: &str) -> anyhow::Result<Option<Site>> {
    let Some(site) = Site::new(name, "--private")? else { return Ok(None) };
    site.build("node")?;
    site.build("node")?;
    site.configure(configuration)?;
    site.up()?;
    Ok(Some(site))
}

/// Returns a command that runs a program of this computer as the user `uid`, in the network of `host`.
fn as_user(host: &Host, uid: u32, words: &[&str]) -> Command {
    let mut command = host.command("setpriv");
    command.args([format!("--reuid={uid}"), format!("--regid={uid}")]).arg("--clear-groups").args(words);
    command.current_dir("/");
    command
}

fn serve(host: &Host, uid: u32, port: u16, text: &str) -> anyhow::Result<Process> {
    let port = port.to_string();
    let server = host
        .spawn("user", &mut as_user(host, uid, &["perl", "-MIO::Socket::INET", "-e", SERVER, &port, text]))?;
    let listens = || !run(host.command("ss").args(["-Htln", &format!("sport = {port}")])).stdout.is_empty();
    eventually("the user's server", TIMEOUT, || listens().then_some(()))
        .with_context(|| server.describe())?;
    Ok(server)
}

#[test]
fn a_dhcp_request_of_a_user_is_ignored() -> anyhow::Result<()> {
    let Some(site) = site("user-dhcp", N1)? else { return Ok(()) };
    let farm = Farm::new(&site.link.host("firmware", "10.77.0.99/21")?)?;
    let user = site.link.host("user", "10.77.0.98/21")?.run_in(|| UdpSocket::bind("0.0.0.0:0"))??;
    let answered = eventually("an offer", TIMEOUT, || {
        user.send_to(&packet(1, 1, Ipv4Addr::UNSPECIFIED, &PXE_CLIENT), (ORIGIN, 67)).ok()?;
        farm.send(2, 1, Ipv4Addr::UNSPECIFIED, &PXE_CLIENT).ok()?;
        let clients: Vec<u32> = farm.within(RETRY).map(|reply| reply.xid).collect();
        clients.contains(&2).then_some(clients)
    })?;
    ensure!(!answered.contains(&1));
    Ok(())
}

/// Sets `/etc/motd` beside the `other` settings, and waits until the machine has it.
fn applies(site: &Site, machine: &Machine, other: &str, text: &str) -> anyhow::Result<()> {
    site.configure(&format!("{other}all.files.'/etc/motd'.text = '{text}'\n"))?;
    let has_it = || fs::read_to_string(machine.root.join("etc/motd")).ok().filter(|found| found == text);
    eventually("the change", TIMEOUT, has_it).with_context(|| machine.describe()).map(drop)
}

fn status_of(site: &Site, name: &str) -> anyhow::Result<Value> {
    let status = site.operator.json("status")?;
    each(&status["machines"])
        .find(|machine| machine["name"] == name)
        .cloned()
        .with_context(|| status.to_string())
}

#[test]
fn a_user_who_requests_boot_files_takes_no_machine_out_of_a_rollout() -> anyhow::Result<()> {
    let Some(site) = site("user-curl", N1)? else { return Ok(()) };
    let machine = site.boot("n1", 11)?;
    applies(&site, &machine, N1, "first")?;
    let release = site.operator.json("image ls")?[1]["id"].as_str().context("no release")?.to_owned();
    // Each change of the configuration lets the nodes write what they have collected.
    for (round, node) in [machine.address, ORIGIN, machine.address].into_iter().enumerate() {
        let urls =
            ["boot.ipxe".to_owned(), format!("boot/{release}/started"), "report/root/forged".to_owned()];
        for path in &urls[..3 - round / 2] {
            run(as_user(&machine.host, PERSON, &["curl", "-sS", "--noproxy", "*"])
                .arg(format!("http://{node}/{path}")));
        }
        std::thread::scope(|scope| {
            let change = scope.spawn(|| applies(&site, &machine, N1, &round.to_string()));
            while !change.is_finished() {
                let seen = status_of(&site, "n1")?;
                ensure!(seen["stage"] == "running" && seen["failure"] == "", "{seen}");
            }
            change.join().unwrap()
        })?;
    }
    site.run("config status --wait")?;
    let started: Value = serde_json::from_str(&site.run("rollout start node@2 --dry-run --json")?)?;
    assert_eq!(started["left_out"], json!({}));
    assert_eq!(status_of(&site, "n1")?["stage"], "running");
    Ok(())
}

#[test]
fn a_user_on_the_ports_of_the_node_does_not_keep_it_down() -> anyhow::Result<()> {
    let Some(site) = site("user-port", N1)? else { return Ok(()) };
    for (number, port) in [(11, 7744), (12, 7745)] {
        let (host, address) = site.plug(&format!("n{}", number - 10), number)?;
        let _server = serve(&host, PERSON, port, "")?;
        let mut machine = site.boot_on(host, address)?;
        applies(&site, &machine, N1, &format!("beside {port}"))?;
        machine.restart_node()?;
        applies(&site, &machine, N1, &format!("after a handover beside {port}"))?;
        ensure!(machine.describe().contains("perl"), "no message names the program: {}", machine.describe());
    }
    Ok(())
}

#[test]
fn no_user_gets_the_port_of_the_swarm_during_a_handover() -> anyhow::Result<()> {
    const GRAB: &str = "alarm 300; select undef, undef, undef, 0.001 until IO::Socket::INET->new(LocalPort => 7744, \
                        Listen => 5, ReuseAddr => 1, ReusePort => 1)";
    let Some(site) = site("user-race", N1)? else { return Ok(()) };
    let mut machine = site.boot("n1", 11)?;
    let mut command = as_user(&machine.host, PERSON, &["perl", "-MIO::Socket::INET", "-e", GRAB]);
    let user = machine.host.spawn("user", &mut command)?;
    for text in ["one", "two"] {
        machine.restart_node()?;
        applies(&site, &machine, N1, text)?;
    }
    ensure!(user.wait(std::time::Duration::ZERO).is_err(), "the user has got the port: {}", user.describe());
    // Nothing else has kept the user from it.
    machine.power_off()?;
    ensure!(user.wait(TIMEOUT)?.success());
    Ok(())
}

#[test]
fn metrics_come_from_no_person_and_never_under_the_names_of_the_node() -> anyhow::Result<()> {
    let configuration = format!("{N1}all.units.node_exporter.text = \"[Service]\\nExecStart=/bin/true\"\n");
    let Some(site) = site("user-metrics", &configuration)? else { return Ok(()) };
    let machine = site.boot("n1", 11)?;
    for (uid, is_service) in [(PERSON, false), (NOBODY, true)] {
        let server =
            serve(&machine.host, uid, 9100, "bootfabric_images_at_risk{risk=\"no-copy\"} 77\nnode_load1 3")?;
        let metrics = site.get(machine.address, "/metrics")?;
        ensure!(metrics.contains("bootfabric_") && !metrics.contains("} 77\n"), "{metrics}");
        assert_eq!(metrics.contains("node_load1 3"), is_service, "{uid}");
        server.kill()?;
    }
    Ok(())
}

#[test]
fn a_member_with_the_hardware_address_of_another_machine_is_not_that_machine() -> anyhow::Result<()> {
    // n1 runs on another address than its fixed one, which `inventory` prints only while it is online.
    let listed =
        "node.n1 = {mac = '52:54:00:00:00:11', address = '10.77.0.41'}\nnode.n2.mac = '52:54:00:00:00:12'\n";
    let Some(site) = site("impostor", listed)? else { return Ok(()) };
    let n1 = site.boot("n1", 11)?;
    let n2 = site.boot("n2", 12)?;
    ensure!(site.run("inventory")?.contains("n1 ansible_host=10.77.0.11"));
    let mut steps = site.start_rollout("rollout start node@2")?;
    steps.reach("restarting")?;
    site.operator.wait("rollout status", |rollouts| rollouts[0]["machines"][0]["state"] == "restarting")?;
    n1.power_off()?;
    site.explains("n1", |machine| machine["up"] != true)?;

    let impostor = site.reset_as(n2, 11)?;
    assert_eq!(impostor.version, "node@2");
    steps.reach("healthy")?;
    // Its state has arrived when the one after it has.
    applies(&site, &impostor, listed, "later")?;
    let generation = site.operator.json("config log")?[0]["generation"].clone();
    site.operator.wait("status", |status| {
        each(&status["machines"]).any(|machine| machine["configured"] == generation)
    })?;
    let canary = &site.operator.json("rollout status")?[0]["machines"][0];
    let is_down = ["restarting", "starting", "checking"].iter().any(|state| canary["state"] == *state);
    ensure!(canary["name"] == "n1" && is_down, "{canary}");
    assert_eq!(canary["online"], false);
    assert_eq!(status_of(&site, "n1")?["online"], false);
    ensure!(site.run("inventory")?.contains("n1 ansible_host=10.77.0.41"));
    Ok(())
}

#[test]
fn the_pause_of_a_revoked_member_ends() -> anyhow::Result<()> {
    let Some(site) = site("revoked-hold", N1)? else { return Ok(()) };
    let n1 = site.boot("n1", 11)?;
    let _n2 = site.boot("n2", 12)?;
    site.start_rollout("rollout start node@2")?;
    let hold = format!("{} rollout hold", model::paths::PROGRAM);
    eventually("a pause", TIMEOUT, || {
        n1.shell(&hold).env("HOME", "/").output().ok().filter(|output| output.status.success())
    })?;
    site.operator.wait("rollout status", |rollouts| rollouts[0]["held_by_member"] == true)?;
    site.run("member revoke n1")?;
    site.operator.wait("rollout status", |rollouts| rollouts[0]["held_by_member"] != true).map(drop)
}

#[test]
fn revoking_a_key_ends_the_membership_of_its_computer_and_names_the_secrets() -> anyhow::Result<()> {
    let Some(site) = site("revoked-key", N1)? else { return Ok(()) };
    let with_secret = format!("{N1}all.files.'/etc/munge.key'.secret = 'munge.key'\n");
    site.write("munge.key", "the old secret")?;
    site.configure(&with_secret)?;
    let machine = site.boot("n1", 11)?;
    let ci = Operator::new(this_program(), site.link.lab.directory().join("ci"))?;
    let public = ci.json("key request")?["key"].as_str().context("no key")?.to_owned();
    let grant = site.run(&format!("key add ci {public}"))?;
    ci.done(&format!("key accept {}", grant.split_whitespace().last().context("no grant")?))?;
    let runner = site.link.host("runner", "10.77.0.3/21")?;
    run(&mut ci.command_on(&runner, &format!("restore --peer {ORIGIN}")));
    let _node = ci.up_on(&runner)?;
    let is_member = |listing: &Value| {
        each(&listing["members"]).any(|member| member["name"] == "runner" && member["live"] == true)
    };
    site.operator.wait("member ls", is_member)?;

    let revoked = site.operator.json("key revoke ci --yes")?;
    assert_eq!((&revoked["withdrawn"], &revoked["secrets"]), (&json!(["runner"]), &json!(["munge.key"])));
    ci.wait("status", |status| {
        status["refused"].is_string() && each(&status["peers"]).all(|peer| peer["connected"] == false)
    })?;
    site.write("munge.key", "the new secret")?;
    applies(&site, &machine, &with_secret, "changed")?;
    ci.done("config get got")?;
    assert_eq!(fs::read_to_string(ci.path("got/munge.key"))?, "the old secret");
    Ok(())
}

#[test]
fn a_report_lacks_the_words_of_secret_and_of_encrypted_files() -> anyhow::Result<()> {
    let Some(site) = site("report-secret", N1)? else { return Ok(()) };
    let mut machine = site.boot("n1", 11)?;
    site.write("shared", "login ann password walnutgarden\n")?;
    site.write("own", "chestnutmeadow\n")?;
    site.configure(&format!(
        "{N1}[all.files]\n'/etc/shared'.secret = 'shared'\n'/etc/own'.encrypted = 'own'\n"
    ))?;
    let crash =
        json!({ "seconds_before_start": 5, "lines": ["app read walnutgarden", "app read chestnutmeadow"] });
    fs::write(machine.root.join("run/bootfabric/crash.json"), crash.to_string())?;
    machine.restart_node()?;
    let read = || site.run("report n1 --output -").ok().filter(|report| report.contains("app read"));
    let report = eventually("a report with the log", TIMEOUT, read)?;
    assert_eq!(report.matches("app read [removed]").count(), report.matches("app read").count(), "{report}");
    Ok(())
}
