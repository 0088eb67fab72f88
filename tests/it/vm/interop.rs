//! Real firmware next to another DHCP server and a node that gives boot files only.
//!
//! Each lab boots a BIOS and a UEFI machine at once, up to a first stage that has the release: firmware and DHCP have
//! done their part by then. The BIOS machines continue, and show what happens with little memory.

use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, ensure};
use netlab::pcap::DhcpKind;
use netlab::{Cidr, Firmware, Host, Mac, MachineSpec, Uefi, UefiBoot};
use testkit::cluster::assets::RootKind;
use testkit::cluster::{
    Boot, Cluster, HostNode, MachineNode, STEP_DEADLINE, check_not_downloaded, first_failure_of,
};
use testkit::{eventually, this_program};

const SITE: &str = "10.77.3.254/22";
/// The pool of the other DHCP server, outside of the fabric's pool.
const SITE_POOL: [&str; 2] = ["10.77.3.241", "10.77.3.249"];
/// Least memory, in steps of 32 MiB, for iPXE, the kernel, and a first stage both packed and unpacked.
const LEAST_MEMORY_MIB: u32 = 160;
/// Least memory, in steps of 32 MiB, to fetch and run the small root as well.
const SMALL_MEMORY_MIB: u32 = 320;
const UEFI_MEMORY_MIB: u32 = 384;

fn site_host(cluster: &Cluster) -> anyhow::Result<Host> {
    Ok(cluster.lab().host_at("site", SITE.parse::<Cidr>()?, cluster.switch())?)
}

fn start_dnsmasq(cluster: &Cluster, more: &[&str]) -> anyhow::Result<Host> {
    let host = site_host(cluster)?;
    let [first, last] = SITE_POOL;
    let mut command = host.command("dnsmasq");
    command.args(["--keep-in-foreground", "--log-facility=-", "--conf-file=/dev/null", "--pid-file="]);
    command.args(["--port=0", "--no-ping", "--bind-interfaces", "--interface", host.interface()]);
    command.arg(format!("--dhcp-range={first},{last},255.255.252.0,600"));
    command.arg(format!("--dhcp-leasefile={}", cluster.lab().directory().join("dnsmasq.leases").display()));
    host.spawn("dnsmasq", command.args(more))?.wait_for_log("DHCP, IP range", STEP_DEADLINE)?;
    Ok(host)
}

fn start_kea(cluster: &Cluster) -> anyhow::Result<Host> {
    let host = site_host(cluster)?;
    let directory = cluster.lab().directory();
    let [first, last] = SITE_POOL;
    let config = directory.join("kea.json");
    let text = format!(
        r#"{{"Dhcp4": {{"interfaces-config": {{"interfaces": ["{}"]}}, "lease-database": {{"type": "memfile", "persist": false}},
        "subnet4": [{{"id": 1, "subnet": "10.77.0.0/22", "pools": [{{"pool": "{first}-{last}"}}]}}],
        "loggers": [{{"name": "kea-dhcp4", "severity": "INFO", "output_options": [{{"output": "stderr"}}]}}]}}}}"#,
        host.interface()
    );
    std::fs::write(&config, text)?;
    let mut command = host.command("kea-dhcp4");
    command.env("KEA_PIDFILE_DIR", directory).env("KEA_LOCKFILE_DIR", "none").arg("-c").arg(config);
    host.spawn("kea", &mut command)?.wait_for_log("DHCP4_STARTED", STEP_DEADLINE)?;
    Ok(host)
}

/// Powers machines on at once and waits until the first stage of each has the release.
/// The settings name each machine, and its kernel command line shows that the node recognised it.
fn boot(
    cluster: &Cluster,
    origin: &HostNode,
    machines: &[(Firmware, u32)],
) -> anyhow::Result<Vec<MachineNode>> {
    let mac = |n: usize| format!("52:54:00:77:00:{n:02x}");
    let argument = |n: usize| format!("lab.test=machine{n}");
    let entry = |n| {
        format!("[node.machine{n}]\nmac = '{}'\ngroup = 'row'\nkernel-args = '{}'\n", mac(n), argument(n))
    };
    let entries: String = (0..machines.len()).map(entry).collect();
    origin.configure(&format!("[group.row]\nrack = 'r7'\n{entries}"))?;
    let power_on = |(n, (firmware, memory_mib)): (usize, &(Firmware, u32))| {
        let spec = MachineSpec::new(&format!("machine{n}"), firmware.clone()).memory_mib(*memory_mib);
        cluster.power_on_as(&spec.mac(mac(n).parse()?))
    };
    let nodes = machines.iter().enumerate().map(power_on).collect::<anyhow::Result<Vec<_>>>()?;
    for (n, node) in nodes.iter().enumerate() {
        node.wait_for("release-verified").with_context(|| node.machine.describe())?;
        ensure!(
            node.machine.console().contains(&argument(n)),
            "the kernel command line is not the machine's"
        );
        println!("{:.1} s: machine{n} has the release", cluster.lab().elapsed().as_secs_f64());
    }
    eventually("each machine announces the rack of its group", STEP_DEADLINE, || {
        let peers = origin.status().ok()?.peers;
        (peers.iter().filter(|peer| peer.rack == "r7").count() >= machines.len()).then_some(())
    })
    .with_context(|| nodes.iter().map(|node| node.machine.describe()).collect::<String>())?;
    Ok(nodes)
}

/// Checks that a machine got its address from the other server, and from the node only boot files.
fn check_proxied(cluster: &Cluster, site: &Host, node: Ipv4Addr, mac: Mac) -> anyhow::Result<()> {
    let trace = cluster.capture().trace()?;
    let mut answers = 0;
    for seen in trace.dhcp_of(mac).filter(|seen| seen.server_id() == Some(node) && seen.message.op == 2) {
        ensure!(seen.yiaddr.is_unspecified(), "the proxy gave an address: {seen:?}");
        answers += 1;
    }
    ensure!(answers > 0, "the proxy did not answer {mac}");
    let lease = trace.dhcp_of(mac).any(|seen| seen.source_mac == site.mac() && !seen.yiaddr.is_unspecified());
    ensure!(lease, "the other server gave {mac} no address");
    Ok(())
}

/// Whether a machine sent requests to port 4011.
fn asked_port_4011(cluster: &Cluster, machine: &MachineNode) -> anyhow::Result<bool> {
    let trace = cluster.capture().trace()?;
    Ok(trace.dhcp_of(machine.machine.mac()).any(|seen| seen.message.op == 1 && seen.destination_port == 4011))
}

fn uefi(boot: UefiBoot) -> Firmware {
    Firmware::Uefi(Uefi { boot, ..Uefi::default() })
}

fn cluster(name: &'static str, boot: Boot) -> anyhow::Result<Option<Cluster>> {
    Cluster::in_test(Path::new(this_program()), name, RootKind::Busybox, boot)
}

/// The node finds dnsmasq by itself, and both firmwares take the boot file from its offer. The BIOS machine has too
/// little memory for its root.
#[test]
fn d2_d11_d12_x7_bios_and_uefi_boot_beside_dnsmasq_by_the_offer_alone_and_one_lacks_memory()
-> anyhow::Result<()> {
    let Some(cluster) = cluster("dnsmasq", Boot::Bios)? else { return Ok(()) };
    let site = start_dnsmasq(&cluster, &[])?;
    // Only an old iPXE lets a machine keep its kernel.
    let files = cluster.lab().directory().join("files");
    std::fs::create_dir(&files)?;
    std::fs::copy(crate::network::factory_keys::old_ipxe(), files.join("snponly.efi"))?;
    let options = ["--dhcp", "auto", "--files", files.to_str().context("a path")?];
    let origin = cluster.start_host("origin", cluster.make_home("origin")?, &options)?;
    let machines = [(Firmware::Bios, LEAST_MEMORY_MIB), (uefi(UefiBoot::PxeV4), UEFI_MEMORY_MIB)];
    let machines = boot(&cluster, &origin, &machines)?;
    check_not_downloaded(machines[1].events(), &["first-stage", "kernel"])?;
    for machine in &machines {
        check_proxied(&cluster, &site, origin.node.address, machine.machine.mac())?;
        ensure!(!asked_port_4011(&cluster, machine)?, "{} had the file and asked port 4011", machine.name);
    }
    machines[1].machine.kill()?;
    check_lack_of_memory(&origin, &machines[0])
}

/// Checks that a machine reports the required and the available memory before it downloads the root, and that the node
/// which it booted from reports the failure too. Powers the machine off.
fn check_lack_of_memory(origin: &HostNode, small: &MachineNode) -> anyhow::Result<()> {
    let (error, remedy) = first_failure_of(small.events(), "memory")?;
    let numbers = error.split_whitespace().filter(|word| word.parse::<u64>().is_ok()).count();
    assert!(numbers >= 2 && error.contains("MiB") && remedy.contains("memory"), "{error} / {remedy}");
    let fetched =
        small.events().all().iter().any(|event| event.is("progress") && event.text("role") == Some("root"));
    assert!(!fetched, "the root was being fetched");
    let mac = small.machine.mac().to_string();
    let is_report = |event: &netlab::Event| event.is("machine-failed") && event.text("mac") == Some(&mac);
    let reported = origin.host.events().wait_for("the machine's failure", STEP_DEADLINE, is_report)?;
    assert_eq!((reported.text("phase"), reported.text("error")), (Some("memory"), Some(error.as_str())));
    // The status has the latest attempt, and the available memory differs between attempts.
    let boots = origin.status()?.boots;
    let attempts = small.events().all();
    let errors =
        attempts.iter().filter(|event| event.is("phase-failed")).filter_map(|event| event.text("error"));
    let stages: Vec<_> = errors.map(|error| format!("memory failed: {error}")).collect();
    let shown = boots.iter().any(|boot| stages.contains(&boot.stage));
    assert!(shown, "the status shows none of {stages:?}: {boots:?}");
    small.machine.kill()?;
    let explained = eventually("the node shows the log", STEP_DEADLINE, || {
        let explained = origin.ask(&["explain", &mac, "--log"]).output().ok()?;
        explained.status.success().then_some(explained.stdout)
    })?;
    let log = String::from_utf8_lossy(&explained);
    assert!(log.contains("bootfabric: memory failed: ") && log.contains("Run /init"), "{log}");
    Ok(())
}

/// The node makes UEFI firmware ask port 4011. The BIOS machine has hardly enough memory for its root.
#[test]
#[ignore = "verify: only firmware asks port 4011"]
fn d1_d4_d5_x7_bios_and_uefi_boot_beside_kea_by_port_4011() -> anyhow::Result<()> {
    let Some(cluster) = cluster("kea", Boot::Bios)? else { return Ok(()) };
    let site = start_kea(&cluster)?;
    let origin = cluster.start_host("origin", cluster.make_home("origin")?, &["--dhcp", "proxy-4011"])?;
    let machines = [(Firmware::Bios, SMALL_MEMORY_MIB), (uefi(UefiBoot::PxeV4), UEFI_MEMORY_MIB)];
    let nodes = boot(&cluster, &origin, &machines)?;
    for machine in &nodes {
        check_proxied(&cluster, &site, origin.node.address, machine.machine.mac())?;
    }
    ensure!(asked_port_4011(&cluster, &nodes[1])?, "the UEFI machine did not ask port 4011");
    nodes[0].booted(cluster.root())?;
    Ok(())
}

/// The time from power-on to the request for the boot script.
fn time_to_script(cluster: &Cluster, name: &str) -> anyhow::Result<Duration> {
    let began = SystemTime::now().duration_since(UNIX_EPOCH)?;
    let node = cluster.power_on(name, None)?;
    let mac = node.machine.mac();
    let asked = cluster.capture().wait_for("a request for the boot script", STEP_DEADLINE, |trace| {
        let address = trace.dhcp_of(mac).filter(|seen| seen.kind == DhcpKind::Ack).last()?.yiaddr;
        trace
            .requests_for("boot.ipxe")
            .find(|request| request.client == address && request.time > began)
            .map(|request| request.time)
    })?;
    node.machine.kill()?;
    Ok(asked.saturating_sub(began))
}

/// Boots the same ROM from a node and from dnsmasq. With dnsmasq it waits for a proxy offer and for an IPv6 router.
#[test]
#[ignore = "bench: the time to the boot script, beside that with dnsmasq"]
fn d13_ipxe_asks_for_its_script_without_waiting_for_others() -> anyhow::Result<()> {
    let Some(cluster) = cluster("waits", Boot::Bios)? else { return Ok(()) };
    let origin = cluster.start_host("origin", cluster.make_home("origin")?, &["--dhcp", "full"])?;
    let without = time_to_script(&cluster, "a")?;
    origin.process.kill()?;
    let script = format!("--dhcp-boot=http://{}/boot.ipxe", SITE.parse::<Cidr>()?.addr());
    let site = start_dnsmasq(&cluster, &[&script])?;
    // The request is enough: the kernel accepts the connection.
    let _listener = site.run_in(|| TcpListener::bind("0.0.0.0:80"))??;
    let with = time_to_script(&cluster, "b")?;
    println!(
        "power-on to script: {:.2} s from a node, {:.2} s from dnsmasq",
        without.as_secs_f64(),
        with.as_secs_f64()
    );
    ensure!(without * 3 <= with, "{without:?} is more than a third of {with:?}");
    Ok(())
}
