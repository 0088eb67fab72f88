//! Thousands of hosts of one subnet connect to a booted machine.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::Command;

use anyhow::{Context, ensure};
use socket2::{Domain, Socket, Type};

use testkit::cluster::assets::{Assets, RootKind};
use testkit::cluster::{Boot, Cluster, STEP_DEADLINE};
use testkit::this_program;

/// Three times what the kernel's neighbour table holds by default.
const HOSTS: u32 = 3000;
const FIRST_HOST: Ipv4Addr = Ipv4Addr::new(10, 77, 16, 1);

#[test]
#[ignore = "soak: builds an image and boots a machine of its own"]
fn three_thousand_hosts_fit_the_neighbour_table_of_a_booted_machine() -> anyhow::Result<()> {
    let program = Path::new(this_program());
    let Some(cluster) = Cluster::in_test(program, "crowd", RootKind::Busybox, Boot::Bios)? else {
        return Ok(());
    };
    let home = cluster.lab().directory().join("origin.home");
    let assets = cluster.assets();
    let mut init = Command::new(program);
    init.args(["init", "--subnet", "10.77.0.0/19", "--pool", "10.77.0.10-10.77.15.250", "--fabric"]);
    ensure!(init.arg(&home).status()?.success(), "no fabric");
    let more = ["--version", "1", "--no-root-modules", "--fast", "--cmdline", &Assets::kernel_cmdline("")];
    assets.build(RootKind::Busybox, &assets.root(RootKind::Busybox)?, &home, &more)?;
    let _origin = cluster.start_host("origin", home, &[])?;
    let machine = cluster.power_on("a", None)?;
    let http = SocketAddr::from((machine.started()?.address, 80));
    machine.booted(cluster.root())?;

    let crowd = cluster.lab().host_at("crowd", "10.77.0.3/19".parse()?, cluster.switch())?;
    let route = crowd.command("ip").args(["route", "add", "local", "10.77.16.0/20", "dev", "lo"]).status()?;
    ensure!(route.success(), "no addresses for the crowd");
    crowd.run_in(|| {
        (0..HOSTS).map(|number| Ipv4Addr::from(u32::from(FIRST_HOST) + number)).try_for_each(|address| {
            let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
            socket.bind(&SocketAddr::from((address, 0)).into())?;
            socket.connect_timeout(&http.into(), STEP_DEADLINE).with_context(|| format!("from {address}"))
        })
    })??;
    let console = machine.machine.console();
    console.send("\ndmesg; echo limit=$(cat /proc/sys/net/ipv4/neigh/default/gc_thresh3)\n")?;
    console.wait_for("limit=16384", STEP_DEADLINE)?;
    ensure!(!console.text().contains("table overflow"), "{}", console.text());
    Ok(())
}
