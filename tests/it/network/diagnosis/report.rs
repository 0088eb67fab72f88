//! `bootfabric report`, for machines in every condition.

use std::fs;
use std::net::Ipv4Addr;

use anyhow::{Context, ensure};
use netlab::{Host, Mac};

use super::{NETWORK, boot, host, up};
use crate::repository::manual::block_with;
use testkit::link::Link;
use testkit::link::{Farm, PXE_CLIENT, RETRY, mac};
use testkit::operator::Operator;
use testkit::operator::get;
use testkit::{TIMEOUT, eventually};

/// Each secret of these tests has this word.
const SECRET: &str = "hunter";
/// What a careless program may write to a log.
const LOG: &str = "the agent has started\n\
    cannot join with hunter-of-the-kernel-line\n\
    cannot get https://me:hunter1@repo.example/os?sig=hunter2\n\
    K3S_TOKEN=hunter3 root:$6$salt$hunter4\n\
    -----BEGIN OPENSSH PRIVATE KEY-----\nhunter5\n-----END OPENSSH PRIVATE KEY-----\n\
    the agent goes on\n";

/// Writes a report on `host`, and returns the file's text.
fn write_report(operator: &Operator, host: &Host, words: &[&str]) -> anyhow::Result<String> {
    let output = operator.command_on(host, "report").args(words).output()?;
    let messages = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success() && !messages.contains(SECRET), "{messages}");
    Ok(fs::read_to_string(operator.path(String::from_utf8(output.stdout)?.trim()))?)
}

fn check(report: &str, texts: &[&str]) -> anyhow::Result<()> {
    ensure!(!report.contains(SECRET), "it has a secret:\n{report}");
    for text in texts {
        ensure!(report.contains(text), "it lacks `{text}`:\n{report}");
    }
    Ok(())
}

#[test]
fn a_report_of_a_private_fabric_has_logs_and_no_secret() -> anyhow::Result<()> {
    let Some(link) = Link::new("report-private")? else { return Ok(()) };
    let operator = link.operator_with_image(&format!("{NETWORK} --private"))?;
    let m1 = host(&link, "m1", 201)?;
    operator.write("phrase", "the hunter of a secret file\n");
    operator.set_configuration(&format!(
        "[node.m1]\nmac = '{}'\nkernel-args = 'site.later=hunter-of-the-configuration'\n\
         files.'/etc/phrase' = {{secret = 'phrase'}}",
        m1.mac()
    ))?;
    let laptop = up(&link, &operator)?;
    let machine = boot(&operator, &m1, 201, true)?;
    let key = fs::read_to_string(operator.path("home/keys/root.key"))?;
    let digits = key.split_whitespace().last().context("the key is empty")?;
    let more = format!("read the hunter of a secret file\nread hunter-of-the-configuration\n{key}\n");
    operator.write("m1.state/agent.log", format!("{LOG}{more}"));
    let line = "console=ttyS1,115200 bootfabric.release=x site.join=hunter-of-the-kernel-line";
    operator.write("m1.state/kernel-line", line);

    let logs = ["console=ttyS1,115200", "site.join=[removed]", "the agent has started", "the agent goes on"];
    let session =
        block_with("docs/09-troubleshooting/06-report.md", "bootfabric report").replace("n40", "m1");
    let typed = session.lines().find_map(|line| line.strip_prefix("$ sudo bootfabric report "));
    let words: Vec<&str> = typed.context("the page has no command")?.split(' ').collect();
    let report = write_report(&operator, &laptop.host, &words)?;
    check(&report, &logs)?;
    check(&report, &["== m1: hardware", "Linux version", "node-started", "== bootfabric image show test@1"])?;
    ensure!(!report.contains(&digits[..8]), "it has the root key:\n{report}");
    let (status, _) = get(&laptop.host, machine.address, "/diagnostics.json")?;
    ensure!(status == "403", "a stranger gets {status}");

    // A machine has no directory of an operator.
    let on_machine = ["--state", "m1.state", "--fabric", "none"];
    check(&write_report(&operator, &m1, &on_machine)?, &[&logs[..], &["== m1: state"]].concat())?;
    machine.process.kill()?;
    // Without its node, the operator's directory says what is secret.
    let report = write_report(&operator, &m1, &["--state", "m1.state"])?;
    check(&report, &[&logs[..], &["== not collected", "no node answers"]].concat())
}

#[test]
fn a_report_has_the_packets_of_a_machine_that_stays_in_its_firmware() -> anyhow::Result<()> {
    let Some(link) = Link::new("report-firmware")? else { return Ok(()) };
    let operator = link.operator_with_image(NETWORK)?;
    let laptop = up(&link, &operator)?;
    let m1 = host(&link, "m1", 201)?;
    operator.set_configuration(&format!("node.m1.mac = '{}'\nnode.n1.mac = '{}'", m1.mac(), Mac(mac(1))))?;
    let other = boot(&operator, &m1, 201, false)?;

    let n1 = link.bare_host("n1")?;
    let farm = Farm::new(&n1)?;
    // iPXE has passwords among its own options.
    let options = [&PXE_CLIENT[..], b"\xaf\x08\xbf\x06hunter"].concat();
    let offered = eventually("an offer", TIMEOUT, || {
        farm.send(1, 1, Ipv4Addr::UNSPECIFIED, &options).ok()?;
        Some(farm.within(RETRY).next()?.yiaddr)
    })?;
    n1.add_address(format!("{offered}/24").parse()?)?;
    operator.wait("explain n1", |explanation| explanation["machine"]["address"] == offered.to_string())?;
    get(&n1, other.address, "/missing.efi?token=hunter")?;

    let expected = [
        "DISCOVER xid 00000001",
        "vendor class PXEClient:Arch:00007:UNDI:003000",
        "other options 97 175",
        &format!("OFFER xid 00000001, gives {offered}"),
        "netmask 255.255.255.0",
        &format!("dhcp offer {offered}"),
        "/missing.efi",
        "the kernel command line and logs of n1: it runs no node that is online",
    ];
    let report = || check(&write_report(&operator, &laptop.host, &["n1", "--output", "n1.txt"])?, &expected);
    eventually("the report is complete", TIMEOUT, || report().ok()).or_else(|_| report())?;

    check(
        &write_report(&operator, &laptop.host, &[])?,
        &["== bootfabric status --long", "== bootfabric config status"],
    )?;
    check(&write_report(&operator, &laptop.host, &["02:00:00:00:09:09"])?, &["no node remembers any"])?;
    let error = write_report(&operator, &laptop.host, &["n9"]).unwrap_err().to_string();
    ensure!(error.contains("no machine is called `n9`"), "{error}");
    let error =
        write_report(&operator, &laptop.host, &["m1", "--output", "none/m1.txt"]).unwrap_err().to_string();
    ensure!(error.contains("cannot write none/m1.txt"), "{error}");
    Ok(())
}
