//! `up` warns if this computer's neighbour table is too small for the fabric.

use testkit::TIMEOUT;
use testkit::link::*;
use testkit::this_program;

/// Shows the kernel's default limits, which a network namespace lacks.
const WITH_LIMITS: &str = r#"mount -t tmpfs tmpfs /proc/sys/net/ipv4/neigh && cd /proc/sys/net/ipv4/neigh || exit 1
mkdir default; echo 128 >default/gc_thresh1; echo 512 >default/gc_thresh2; echo 1024 >default/gc_thresh3
exec "$@""#;

#[test]
fn up_names_the_settings_that_a_large_pool_needs() -> anyhow::Result<()> {
    let Some(link) = Link::new("neighbours")? else { return Ok(()) };
    let start = |name: &str, address: &str, options: &str| {
        let operator = link.operator(name)?;
        operator.done(&format!("init {options}"))?;
        put_image(&operator.path("home"))?;
        let host = link.host(name, address)?;
        let mut up = host.command("unshare");
        up.args(["--mount", "sh", "-c", WITH_LIMITS, "sh", this_program()]);
        up.args("up --dhcp off --interface eth0 --events".split(' ')).arg(host.events_path());
        up.arg("--fabric").arg(operator.path("home")).arg("--state").arg(operator.path("state"));
        anyhow::Ok(Node::started(host.clone(), host.spawn("up", &mut up)?)?.process)
    };
    let small = start("small", "10.77.0.2/22", "")?;
    let large = start("large", "10.78.0.2/19", "--subnet 10.78.0.0/19 --pool 10.78.0.10-10.78.15.250")?;
    let remedy = "`sysctl -w net.ipv4.neigh.default.gc_thresh1=1024 net.ipv4.neigh.default.gc_thresh2=4096 \
                  net.ipv4.neigh.default.gc_thresh3=8192`";
    large.wait_for_log(remedy, TIMEOUT)?;
    let log = std::fs::read_to_string(small.log_path())?;
    assert!(!log.contains("neighbour table"), "{log}");
    Ok(())
}
