//! A reboot waits, or is refused, if it is known to do harm.

use std::fs;
use std::net::Ipv4Addr;

use testkit::link::{CLIENTS, Farm, PXE_CLIENT, RETRY};
use testkit::parts::has;
use testkit::{TIMEOUT, eventually};

use super::{Team, refused};

/// Starts logind on a machine, and a program that blocks a shutdown.
const INHIBIT: &str = "\
mkdir -p /run/dbus /run/systemd/system; ln -s /usr/bin/busctl /run/bin
dbus-daemon --session --fork --address=unix:path=/run/dbus/system_bus_socket
/lib/systemd/systemd-logind &
until systemd-inhibit --what=shutdown --who=backup --why=copying sleep 300; do sleep 0.1; done";

#[test]
fn a_plan_names_the_program_that_logind_lets_block_a_shutdown() -> anyhow::Result<()> {
    let Some(team) = Team::with_machines("inhibitor", 1)? else { return Ok(()) };
    let machine = &team.machines[0];
    assert_eq!(team.ann.json("reboot m1 --dry-run")?["plan"]["busy"], serde_json::json!({}));
    let mut shell = machine.host.command("nsenter");
    shell.args(["--mount", "--target", &machine.process.pid().to_string()]);
    shell.args(["unshare", "--pid", "--fork", "--kill-child", "sh", "-c", INHIBIT]);
    let _inhibitor = machine.host.spawn("inhibitor", &mut shell)?;

    let planned = team.ann.wait("reboot m1 --dry-run", |answer| answer["plan"]["busy"]["m1"].is_string())?;
    has(&planned["plan"]["busy"]["m1"].to_string(), &["inhibits a shutdown: backup (copying)"]);
    Ok(())
}

#[test]
fn a_reboot_is_refused_while_no_server_gives_addresses() -> anyhow::Result<()> {
    let Some(team) = Team::with_machines("no-addresses", 1)? else { return Ok(()) };
    let ann = &team.ann;
    ann.done("reboot m1 --dry-run")?;
    let machines = fs::read_to_string(ann.path("machines.toml"))?;
    ann.write("machines.toml", format!("{machines}subnet.'10.77.0.0/22'.dhcp = 'site'\n"));
    ann.done("config set machines.toml --yes")?;
    let farm = Farm::new(&team.link.host("clients", CLIENTS)?)?;
    eventually("the node sees that nobody answers", TIMEOUT, || {
        farm.send(1, 1, Ipv4Addr::UNSPECIFIED, &PXE_CLIENT).ok()?;
        farm.within(RETRY).for_each(drop);
        ann.shown("status").contains("Machines wait").then_some(())
    })?;

    has(&refused(ann, "reboot m1 --yes --no-wait", "harm")?, &["m1", "would get no address"]);
    Ok(())
}
