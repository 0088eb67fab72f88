//! Racks with a subnet each, behind a router with a DHCP relay. The server is in a subnet of its own.

use std::fmt::Write;

use netlab::{Host, Lab, LinkShape, Port, Switch};

use crate::field::{SERVER, Setup, TIMEOUT};

/// The links of a rack ÷ its uplink.
const OVERSUBSCRIPTION: u64 = 4;
/// The router's address in the server's subnet.
const ROUTER: &str = "10.77.0.2";

/// Returns the first three bytes of a rack's addresses.
pub(crate) fn prefix(rack: usize) -> String {
    format!("10.88.{rack}")
}

/// Connects the racks to the server's switch. Returns their switches, and the router's port on each.
pub(crate) fn connect(setup: &Setup, lab: &Lab, switch: &Switch, server: &Host) -> Vec<(Switch, Port)> {
    if setup.racks == 0 {
        return Vec::new();
    }
    let router = lab.host_at("router", format!("{ROUTER}/22").parse().unwrap(), switch).unwrap();
    router.run_in(|| std::fs::write("/proc/sys/net/ipv4/ip_forward", "1")).unwrap().unwrap();
    server.namespace().ip(&["route", "add", "default", "via", ROUTER]).unwrap();
    let mut relay = router.command("dnsmasq");
    relay.args(["--no-daemon", "--conf-file=/dev/null", "--port=0"]);
    let uplink = setup.rate_bit * setup.machines.div_ceil(setup.racks) as u64 / OVERSUBSCRIPTION;
    let connect = |rack| {
        let name = format!("rack{rack}");
        let address = format!("{}.1", prefix(rack));
        let switch = lab.switch(&name).unwrap();
        let port = router.connect(&switch, &name).unwrap();
        port.shape(LinkShape::rate(uplink)).unwrap();
        router.namespace().ip(&["address", "add", &format!("{address}/24"), "dev", &name]).unwrap();
        relay.arg(format!("--dhcp-relay={address},{SERVER}"));
        (switch, port)
    };
    let racks = (0..setup.racks).map(connect).collect();
    router.spawn("relay", &mut relay).unwrap().wait_for_log("DHCP relay", TIMEOUT).unwrap();
    racks
}

/// Returns the fabric's configuration.
pub(crate) fn configuration(setup: &Setup) -> String {
    let mut text = format!("subnet.'10.77.0.0/22'.routers = '{ROUTER}'\n");
    for at in (0..setup.racks).map(prefix) {
        writeln!(text, "subnet.'{at}.0/24' = {{pools = '{at}.16-{at}.250', routers = '{at}.1'}}").unwrap();
    }
    text
}
