//! The real servers of a site: Kea, alone or as a pair, and radvd.

use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};

use anyhow::Context;
use netlab::{Host, Process};
use serde_json::{Value, json};

use crate::TIMEOUT;

/// Numbers the processes, because each needs a log of its own.
static STARTS: AtomicU32 = AtomicU32::new(1);

fn process_name(program: &str) -> String {
    format!("{program}{}", STARTS.fetch_add(1, Ordering::Relaxed))
}

/// Returns the directory for the files of a host's servers. They outlast a power failure.
fn directory_of(host: &Host) -> anyhow::Result<PathBuf> {
    let directory = host.events_path().with_extension("servers");
    fs::create_dir_all(&directory)?;
    Ok(directory)
}

/// Returns the file with the leases of the Kea on `host`.
pub fn kea_leases(host: &Host) -> anyhow::Result<PathBuf> {
    Ok(directory_of(host)?.join("leases.csv"))
}

/// Starts Kea with these `settings` of its DHCPv4 server.
pub fn kea(host: &Host, mut settings: Value) -> anyhow::Result<Process> {
    let directory = directory_of(host)?;
    settings["interfaces-config"] = json!({"interfaces": [host.interface()]});
    settings["lease-database"] = json!({"type": "memfile", "name": kea_leases(host)?, "lfc-interval": 0});
    let file = directory.join("kea-dhcp4.conf");
    fs::write(&file, json!({"Dhcp4": settings}).to_string())?;
    let mut command = host.command("kea-dhcp4");
    command.arg("-c").arg(file).env("KEA_PIDFILE_DIR", &directory).env("KEA_LOCKFILE_DIR", "none");
    // From 2.6.3 on, Kea refuses leases and libraries in other directories than these.
    command.env("KEA_DHCP_DATA_DIR", directory).env("KEA_HOOKS_PATH", kea_hooks()?);
    let process = host.spawn(&process_name("kea"), &mut command)?;
    process.wait_for_log("DHCP4_STARTED", TIMEOUT)?;
    Ok(process)
}

/// Adds to Kea's `settings` that it has the `role` "primary" or "standby" in the `pair` of these addresses.
///
/// A running standby takes over only when two clients show a wait of more than two seconds.
pub fn in_pair(mut settings: Value, role: &str, pair: [Ipv4Addr; 2]) -> anyhow::Result<Value> {
    let peer =
        |role: &str, address| json!({"name": role, "role": role, "url": format!("http://{address}:8001/")});
    let availability = json!({
        "this-server-name": role,
        "mode": "hot-standby",
        "heartbeat-delay": 1000,
        "max-response-delay": 3000,
        "max-ack-delay": 2000,
        "max-unacked-clients": 1,
        "multi-threading": {
            "enable-multi-threading": true,
            "http-dedicated-listener": true,
            "http-listener-threads": 1,
            "http-client-threads": 1,
        },
        "peers": [peer("primary", pair[0]), peer("standby", pair[1])],
    });
    let hooks = kea_hooks()?;
    settings["multi-threading"] = json!({"enable-multi-threading": true, "thread-pool-size": 1});
    settings["hooks-libraries"] = json!([
        {"library": hooks.join("libdhcp_lease_cmds.so")},
        {"library": hooks.join("libdhcp_ha.so"), "parameters": {"high-availability": [availability]}},
    ]);
    Ok(settings)
}

/// Finds Kea's libraries: where tests/setup.sh has unpacked them, or where Debian installs them.
fn kea_hooks() -> anyhow::Result<PathBuf> {
    let hooks = format!("usr/lib/{}-linux-gnu/kea/hooks", std::env::consts::ARCH);
    let path = std::env::var_os("PATH").unwrap_or_default();
    let unpacked =
        std::env::split_paths(&path).map(|bin| bin.with_file_name("kea-dhcp4-server").join(&hooks));
    let mut places = unpacked.chain([Path::new("/").join(&hooks)]);
    places.find(|place| place.is_dir()).context("Kea has no hook libraries: run tests/setup.sh test")
}

/// Makes `host` an IPv6 router, from whose `prefix` hosts make their own addresses.
pub fn radvd(host: &Host, prefix: &str) -> anyhow::Result<Process> {
    let directory = directory_of(host)?;
    host.run_in(|| fs::write("/proc/sys/net/ipv6/conf/all/forwarding", "1"))??;
    let settings = format!(
        "interface {} {{ AdvSendAdvert on; MinRtrAdvInterval 3; MaxRtrAdvInterval 4; AdvDefaultLifetime 600; prefix {prefix} {{}}; }};\n",
        host.interface()
    );
    fs::write(directory.join("radvd.conf"), settings)?;
    let mut command = host.command("radvd");
    command.args(["--nodaemon", "--logmethod", "stderr", "--config"]).arg(directory.join("radvd.conf"));
    let process =
        host.spawn(&process_name("radvd"), command.arg("--pidfile").arg(directory.join("radvd.pid")))?;
    process.wait_for_log("started", TIMEOUT)?;
    Ok(process)
}
