//! The rails and the rollout of `docs/08-integrations/06-gpus.md`. The NICs are veths, which `/sys` shows at PCI addresses.

use std::fs;
use std::os::unix::fs::symlink;

use anyhow::{Context, ensure};
use serde_json::Value;

use crate::repository::manual::block_with;
use testkit::built_root::{Machine, Site};
use testkit::operator::Operator;
use testkit::parts::has;
use testkit::parts::run;
use testkit::{TIMEOUT, eventually};

pub(crate) const PAGE: &str = "docs/08-integrations/06-gpus.md";
const NODE: &str = "[node.g01]\nmac = '52:54:00:00:00:11'\naddress = '10.77.0.11'\n";
/// Prints all that the node sets. The indexes of interfaces may change.
const SETTINGS: &str = "{ ip -o link | grep -o '[a-z0-9]*@.* mtu [0-9]*' | sed 's/@[^:]*//'; ip -br -4 address | sed 's/@[^ ]*//'; \
    ip -4 route show table all; ip rule; } | tr -s ' ' | sort";

pub(crate) fn configuration() -> String {
    block_with(PAGE, "[group.gpu.network]")
}

/// Returns the PCI addresses of the page's rails.
pub(crate) fn places() -> Vec<String> {
    configuration().split("pci:").skip(1).map(|rest| rest[..12].to_owned()).collect()
}

/// Boots `g01` with this configuration.
fn boot(name: &'static str, configuration: &str) -> anyhow::Result<Option<(Site, Machine)>> {
    let Some(site) = Site::new(name, "")? else { return Ok(None) };
    site.put("usr/bin/nvidia-smi", "#!/bin/sh\ncat /cluster/gpus\n")?;
    site.build("gpu")?;
    site.build("gpu")?;
    site.configure(configuration)?;
    site.up()?;
    let machine = site.boot("g01", 11)?;
    Ok(Some((site, machine)))
}

/// Runs a script in the machine's network, with this computer's programs.
fn shell(machine: &Machine, script: &str) -> String {
    String::from_utf8(run(machine.host.command("sh").args(["-ec", script])).stdout).unwrap()
}

fn has_settings(machine: &Machine, wanted: &str) -> anyhow::Result<()> {
    eventually("the settings", TIMEOUT, || (shell(machine, SETTINGS) == wanted).then_some(()))
        .with_context(|| format!("{}\nis not\n{wanted}\n{}", shell(machine, SETTINGS), machine.describe()))
}

/// Shows a NIC in `/sys`. That counts only while an interface has this name.
fn show(site: &Site, name: &str, place: &str, mac: &str) -> anyhow::Result<()> {
    let nic = site.cluster("net").join(name);
    fs::create_dir_all(nic.join(place))?;
    symlink(place, nic.join("device"))?;
    Ok(fs::write(nic.join("address"), mac)?)
}

/// Plugs in all rails at once, with the names `PREFIX1` and so on.
fn load_driver(site: &Site, machine: &Machine, prefix: &str) -> anyhow::Result<()> {
    let mut script = String::new();
    for (number, place) in (1..).zip(places()) {
        let mac = format!("02:00:00:00:77:0{number}");
        show(site, &format!("{prefix}{number}"), &place, &mac)?;
        show(site, &format!("rail{number}"), &place, &mac)?;
        script += &format!("link add cable{number} up type veth peer {prefix}{number} address {mac}\n");
    }
    shell(machine, &format!("ip -batch - <<END\n{script}END"));
    Ok(())
}

#[test]
fn a_machine_whose_containers_come_and_go_stays_healthy_and_is_repaired() -> anyhow::Result<()> {
    let Some((site, machine)) =
        boot("churn", &format!("{NODE}network.main = {{ports = 'boot', mtu = 1400}}"))?
    else {
        return Ok(());
    };
    site.config_status("done", "")?;
    shell(&machine, "seq 200 | sed 's/.*/link add a& up type veth peer b&/' | ip -batch -");
    let churn = "for n in $(seq 5000); do ip link add x up type veth peer y; ip link set y up; ip link delete x; done";
    let churn = machine.host.spawn("containers", machine.host.command("sh").args(["-c", churn]))?;
    shell(&machine, "ip link set eth0 mtu 1300");
    eventually("the MTU", 2 * TIMEOUT, || {
        shell(&machine, "ip link show eth0").contains("mtu 1400").then_some(())
    })?;
    churn.kill()?;
    let events = machine.host.events().all();
    let has_failed =
        events.iter().any(|event| event.is("configured") && event.value["problems"] != serde_json::json!([]));
    ensure!(!has_failed, "{events:?}");
    Ok(())
}

#[test]
fn the_rails_of_the_guide_come_late_and_return_with_their_driver() -> anyhow::Result<()> {
    let Some((site, machine)) = boot("rails", &configuration())? else { return Ok(()) };
    site.config_status("failed", "no NIC pci:0000:18:00.0")?;
    fs::create_dir(site.cluster("net"))?;
    run(&mut machine.shell("busybox mount --bind /cluster/net /sys/class/net"));
    let wait = format!("exec -a {} {}", machine::network::online::WAITER, model::paths::PROGRAM);
    let online = machine.host.spawn("online", &mut machine.shell(&wait))?;
    site.config_status("failed", "no NIC")?;
    ensure!(online.is_running(), "{}", online.describe());

    load_driver(&site, &machine, "eth")?;
    ensure!(online.wait(TIMEOUT)?.success());
    site.config_status("done", "")?;
    let configured = shell(&machine, SETTINGS);
    has(
        &configured,
        &["rail8 UP 10.88.0.11/22", "10.80.0.0/12 via 10.81.0.1 dev rail1 table 101", "lookup 103"],
    );
    assert_eq!(configured.matches("mtu 9000").count(), 8, "{configured}");

    shell(&machine, "for n in 1 2 3 4 5 6 7 8; do ip link delete rail$n; done");
    site.config_status("failed", "network.rail1: the NIC is gone")?;
    (1..=8).try_for_each(|number| fs::remove_dir_all(site.cluster(&format!("net/rail{number}"))))?;
    site.configure(&format!("{}\n[all]\nfiles.'/etc/motd'.text = 'gone'", configuration()))?;
    site.config_status("failed", "no NIC pci:0000:18:00.0")?;
    load_driver(&site, &machine, "ens")?;
    has_settings(&machine, &configured)?;
    site.config_status("done", "")?;

    // A second port at the same address is a representor, or makes the entry ambiguous.
    show(&site, "cable1", &places()[0], "02:00:00:00:78:01")?;
    for (port_name, state) in [("pf0vf0", "done"), ("p1", "failed")] {
        fs::write(site.cluster("net/cable1/phys_port_name"), port_name)?;
        site.configure(&format!("{}\n[all]\nfiles.'/etc/motd'.text = '{port_name}'", configuration()))?;
        let motd = machine.root.join("etc/motd");
        eventually("the change", TIMEOUT, || {
            fs::read_to_string(&motd).ok().filter(|text| text == port_name)
        })?;
        site.config_status(state, "")?;
        assert_eq!(shell(&machine, SETTINGS), configured);
    }
    Ok(())
}

#[test]
fn the_boot_card_returns_with_its_lease_and_a_program_that_keeps_undoing_is_reported() -> anyhow::Result<()> {
    let Some((site, mut machine)) = boot("boot-card", NODE)? else { return Ok(()) };
    let entry = "network.mgmt = {ports = 'boot', rename = true, address = '10.90.0.0/22', metric = 7, routes.default = '10.90.0.1'}";
    site.configure(&format!("{NODE}{entry}"))?;
    machine.host.events().wait_for_name("network-set", TIMEOUT)?;
    let configured = shell(&machine, SETTINGS);
    has(&configured, &["mgmt UP 10.77.0.11/21", "default via 10.90.0.1 dev mgmt metric 7"]);

    let events = machine.host.events().from_now();
    shell(&machine, "ip link delete mgmt");
    let _port = machine.host.connect(&site.link.switch, "new0")?;
    shell(&machine, "ip link set new0 down; ip link set new0 address 52:54:00:00:00:11");
    has_settings(&machine, &configured)?;
    events.wait_for_name("leased", TIMEOUT).with_context(|| machine.describe())?;
    eventually("its boot script", TIMEOUT, || site.get(machine.address, "/boot.ipxe").ok())?;

    machine.crash_node(|machine| drop(shell(machine, "ip -4 address flush dev mgmt")))?;
    has_settings(&machine, &configured)?;
    eventually("its boot script", TIMEOUT, || site.get(machine.address, "/boot.ipxe").ok())?;
    machine.restart_node()?;
    shell(&machine, "ip route flush dev mgmt");
    has_settings(&machine, &configured)?;
    let undo = "while sleep 0.1; do ip address delete 10.90.0.11/22 dev mgmt; done";
    let other = machine.host.spawn("other", machine.host.command("sh").args(["-c", undo]))?;
    site.config_status("failed", "network.mgmt: another program keeps undoing the address 10.90.0.11/22")?;
    other.kill()?;
    site.run("config set --yes configuration")?;
    has_settings(&machine, &configured)?;
    site.config_status("done", "")
}

#[test]
fn plans_for_rails_that_cannot_work_are_refused() {
    let operator = Operator::with_fabric("");
    for ([one, two], words) in [
        (
            ["address = '10.80.0.0/16', table = 1", "address = '10.80.0.0/16', table = 2"],
            "rail1 and rail2 have the address",
        ),
        (["routes.'10.80.0.0/12' = '10.81.0.1'", "routes.'10.80.0.0/12' = '10.82.0.1'"], "its own `metric`"),
        (["routes.default = '10.81.0.1', metric = 1", "routes.default = '10.82.0.1', metric = 2"], ""),
        (
            ["address = '10.81.0.0/31', routes.default = '10.81.0.1'", "mtu = 9000"],
            "g1 and g2 have the address",
        ),
        (["address = '10.81.0.1/31'", "mtu = 9000"], "g1 and g2 have the address"),
        (
            ["address = '10.81.0.0/22'", "address = '10.82.0.0/22', routes.default = '10.81.0.1'"],
            "in the subnet of rail1",
        ),
        (["address = '192.168.100.1/30'", "mtu = 9000"], ""),
        (["address = '10.77.0.0/22'", "address = '10.78.0.0/22'"], ""),
    ] {
        let text = format!(
            "node.'g[1-2]'.address = '10.77.0.11-10.77.0.12'\nall.network.rail1 = {{ports = 'pci:0000:01:00.0', {one}}}\n\
             all.network.rail2 = {{ports = 'pci:0000:02:00.0', {two}}}"
        );
        operator.write("cluster.toml", text);
        let check = "config check cluster.toml";
        has(
            &if words.is_empty() {
                operator.printed(check).unwrap()
            } else {
                operator.refused(check).unwrap()
            },
            &[words],
        );
    }
    let shared = |more: [&str; 2]| {
        let rail = |n: usize| {
            format!(
                "network.r{n} = {{ports = 'pci:0000:0{n}:00.0', address = '10.80.{n}.9/16'{}}}\n",
                more[n]
            )
        };
        operator.write("cluster.toml", format!("{NODE}{}{}", rail(0), rail(1)));
        operator.run("config check cluster.toml")
    };
    has(&String::from_utf8_lossy(&shared(["", ""]).stderr), &["same subnet", "its own `table`"]);
    assert!(shared([", table = 1", ", table = 2"]).status.success());
}

#[test]
fn the_rollout_of_the_guide_reboots_as_the_group_says_and_has_separate_limits() -> anyhow::Result<()> {
    let without_rails: Vec<_> =
        configuration().lines().filter(|line| !line.contains("pci:")).map(str::to_owned).collect();
    let text = without_rails.join("\n").replace("health-timeout = 900", "health-timeout = 1");
    let Some((site, machine)) = boot("gpu-rollout", &text)? else { return Ok(()) };
    let command = block_with(PAGE, "rollout start");
    let command = format!("{} --dry-run", command.trim().trim_start_matches("sudo bootfabric "));
    has(&site.run(&command)?, &["reboots through its firmware", "may drain for 3 d"]);
    let plan: Value = serde_json::from_str(&site.run(&format!("{command} --json"))?)?;
    assert_eq!([&plan["rollout"]["drain_timeout"], &plan["rollout"]["patience"]], [259_200, 1200]);

    let limits = "--drain 'echo $BOOTFABRIC_TIMEOUT >/cluster/drain' --drain-timeout 1h --patience 10 --health 'busybox sleep 9'";
    let mut steps = site.start_rollout(&format!("rollout start gpu@2 --group gpu {limits}"))?;
    steps.reach("restarting")?;
    assert_eq!(fs::read_to_string(site.cluster("drain"))?, "3600\n");
    let _machine = site.reboot(machine)?;
    has(&steps.reach("failed")?, &["not healthy after 10 s", "timed out after 1 s"]);
    Ok(())
}

#[test]
fn the_build_and_the_check_name_the_image_s_settings_for_cards_and_too_long_arguments() -> anyhow::Result<()>
{
    let Some(site) = Site::new("own-cards", "")? else { return Ok(()) };
    site.put("etc/netplan/50-site.yaml", "network:\n  ethernets:\n    lan: {set-name: lan0}\n")?;
    site.put("etc/netplan/60-plain.yaml", "network:\n  ethernets:\n    other: {dhcp4: true} # mtu: 9000\n")?;
    let parts = testkit::operator::PARTS;
    let built =
        site.operator.run(&format!("image build --name gpu --fast {parts} --cmdline {}", "i".repeat(400)));
    site.write("cluster.toml", &format!("{NODE}kernel-args = '{}'", "a".repeat(800)))?;
    let checked = site.operator.run("config check configuration");
    for output in [built, checked] {
        let messages = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert!(
            output.status.success() && messages.contains("in /etc/netplan/50-site.yaml do not apply"),
            "{messages}"
        );
    }
    site.up()?;
    let _machine = site.boot("g01", 11)?;
    let refusal = site.configure(&format!("{NODE}kernel-args = '{}'", "a".repeat(1000))).unwrap_err();
    has(&refusal.to_string(), &["with those of the image; the limit is 1300"]);
    Ok(())
}
