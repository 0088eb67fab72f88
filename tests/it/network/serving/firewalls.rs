//! Real firewalls block the node, and judge the command that it prints.

use anyhow::{Context, ensure};
use testkit::{TIMEOUT, eventually};

use crate::network::serving::{BUS, Laptop, boot, install};

/// Starts the node behind a firewall, and runs the command that the node prints.
fn follow_the_remedy(laptop: &Laptop, program: &str) -> anyhow::Result<()> {
    let node = laptop.up("")?;
    let remedy = laptop.wait_until_explained(
        "firewall blocks 67/udp, 69/udp, 4011/udp, 80/tcp, 7744/tcp, 7745/tcp on eth0",
    )?;
    ensure!(boot(&laptop.client).is_err(), "the firewall blocks nothing");
    let command = remedy.split('`').nth(1).context("there is no command")?;
    ensure!(command.starts_with(&format!("sudo {program} ")), "{remedy}");
    node.wait_for_log(command, TIMEOUT)?;
    ensure!(!node.log_tail().contains("Power them on"), "{}", node.describe());

    laptop.run(&format!("PATH=/usr/sbin:/usr/bin:$PATH; {command}"))?;
    node.wait_for_log("Power them on", TIMEOUT)?;
    laptop.wait_until_it_serves().map(drop)
}

fn enable_ufw(laptop: &Laptop) -> anyhow::Result<()> {
    let set_up = "cp /usr/share/ufw/iptables/*.rules /etc/ufw; printf 'ENABLED=no\\nLOGLEVEL=off\\n' >/etc/ufw/ufw.conf
        printf 'IPT_SYSCTL=\\nIPT_MODULES=\\n' >>/etc/default/ufw; /usr/sbin/ufw --force enable";
    laptop.run(&format!("{}\n{set_up}", install("ufw"))).map(drop)
}

#[test]
fn the_command_that_up_prints_opens_ufw() -> anyhow::Result<()> {
    let Some(laptop) = Laptop::new("own-ufw")? else { return Ok(()) };
    enable_ufw(&laptop)?;
    follow_the_remedy(&laptop, "ufw")
}

#[test]
fn one_command_opens_a_ufw_that_also_denies_outgoing_packets() -> anyhow::Result<()> {
    let Some(laptop) = Laptop::new("ufw-outgoing")? else { return Ok(()) };
    enable_ufw(&laptop)?;
    laptop.run("/usr/sbin/ufw default deny outgoing")?;
    let _node = laptop.up("")?;
    let remedy = laptop.wait_until_explained("outgoing replies")?;
    laptop.run(&format!(
        "PATH=/usr/sbin:$PATH; {}",
        remedy.split('`').nth(1).context("there is no command")?
    ))?;
    laptop.wait_until_it_serves().map(drop)
}

#[test]
fn ufw_is_not_blamed_for_another_table_that_drops() -> anyhow::Result<()> {
    let Some(laptop) = Laptop::new("ufw-and-table")? else { return Ok(()) };
    enable_ufw(&laptop)?;
    laptop.run(
        "/usr/sbin/ufw allow in on eth0
         nft 'table inet filter { chain input { type filter hook input priority 0; policy drop; iif lo accept; }; }'",
    )?;
    let _node = laptop.up("")?;
    let remedy = laptop.wait_until_explained("firewall blocks 67/udp")?;
    ensure!(remedy.contains("nft list ruleset") && !remedy.contains("ufw allow"), "{remedy}");
    Ok(())
}

#[test]
fn the_command_that_up_prints_opens_firewalld() -> anyhow::Result<()> {
    let Some(laptop) = Laptop::new("own-firewalld")? else { return Ok(()) };
    laptop.run(&format!("{}\n{BUS}", install("firewalld")))?;
    let daemon = "exec /usr/bin/python3 /usr/sbin/firewalld --nofork --nopid --log-target console";
    let firewalld = laptop.host.spawn("firewalld", &mut laptop.shell(daemon))?;
    eventually("firewalld runs", TIMEOUT, || laptop.run("/usr/bin/firewall-cmd --state").ok())
        .with_context(|| firewalld.describe())?;
    follow_the_remedy(&laptop, "firewall-cmd")
}

#[test]
fn the_command_that_up_prints_opens_nftables() -> anyhow::Result<()> {
    let Some(laptop) = Laptop::new("own-nftables")? else { return Ok(()) };
    laptop.run(
        "nft 'table inet filter { chain input { type filter hook input priority 0; policy drop; iif lo accept; }; }'",
    )?;
    follow_the_remedy(&laptop, "nft")
}

#[test]
fn the_command_that_up_prints_opens_iptables() -> anyhow::Result<()> {
    let Some(laptop) = Laptop::new("own-iptables")? else { return Ok(()) };
    laptop.run("iptables -A INPUT -i lo -j ACCEPT; iptables -A INPUT -j REJECT")?;
    follow_the_remedy(&laptop, "iptables")
}

#[test]
fn a_machine_that_gets_through_refutes_a_rule_that_drops_only_probes() -> anyhow::Result<()> {
    let Some(laptop) = Laptop::new("broadcast-rule")? else { return Ok(()) };
    laptop.run(
        "nft 'table ip f { chain i { type filter hook input priority 0; udp dport 67 accept; pkttype broadcast drop; }; }'",
    )?;
    let node = laptop.up("")?;
    laptop.wait_until_explained("firewall blocks 69/udp")?;
    boot(&laptop.client)?;
    node.wait_for_log("Power them on", TIMEOUT)?;
    laptop.wait_until_it_serves().map(drop)
}
