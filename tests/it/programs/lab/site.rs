//! The parts of the lab's site, judged by hosts. No machine boots here: `vm::site` does that.

use std::fs;

use insta::assert_snapshot;
use serde_json::Value;
use testkit::parts::{User, done, refused};
use testkit::{TIMEOUT, eventually};

const LAB: &str = "\
name = 'guests'
site = { switch = 'office', spanning-tree = '1h' }
switch.office = {}
switch.desk.uplink = 'office'
host.new = { switch = 'desk', address = '172.20.2.1/20' }
host.web = { switch = 'office', address = '172.20.2.2/20', blocked = '0s', run = 'exec busybox httpd -f -h /etc' }
host.laptop = { switch = 'desk', blocked = '1s' }
[host.rogue]
switch = 'desk'
address = '10.9.0.1/24'
blocked = '0s'
on = false
run = 'exec dnsmasq -d -C /dev/null --port=0 --no-ping --dhcp-leasefile=/run/leases --dhcp-range=10.9.0.50,10.9.0.60'
";

/// What udhcpc runs: prints the lease.
const ON_LEASE: &str =
    "#!/bin/sh\n[ $1 != bound ] || echo \"$ip/$mask $lease s via $router, $dns for $search\"\n";

/// With a netmask of 22 bits, the laptop sends through the router, and the web server answers directly.
const SCRIPT: &str = "\
exec new -- sh -c '! ping -c 1 -W 1 172.20.0.254'
exec laptop -- sh -c 'ip address add 172.20.15.1/20 dev eth0 && ip route add default via 172.20.0.254'
exec laptop --within 60s -- busybox wget -q -O /dev/null http://172.20.2.2/passwd
exec laptop --within 60s -- ping -c 1 -W 1 203.0.113.1
exec laptop --within 60s -- sh -c 'busybox nslookup outside.campus.example 172.20.0.253 | grep 203.0.113.1'
exec laptop -- sh -c 'ip -4 address flush eth0 && ip address add 172.20.15.1/22 dev eth0'
exec laptop -- ip route replace default via 172.20.0.254 dev eth0 onlink
exec laptop --within 60s -- ping -c 1 -W 1 172.20.2.2
exec laptop -- sh -c '! busybox wget -T 2 -q -O /dev/null http://172.20.2.2/passwd'
site
";

#[test]
fn a_site_has_its_own_leases_router_and_spanning_tree_and_reports_a_wrong_offer() {
    if !netlab::ready_or_skip().unwrap() {
        return;
    }
    let user = User::new();
    user.write("lab.toml", LAB);
    user.write("site.steps", SCRIPT);
    user.write("on-lease", ON_LEASE);
    fs::set_permissions(user.path("on-lease"), std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
    done(&user.run(&["lab", "deploy", "lab.toml"]));
    let client =
        format!("busybox udhcpc -nqf -t 60 -T 1 -O search -i eth0 -s {}", user.path("on-lease").display());
    let lease = user.run(&["lab", "exec", "laptop", "--", "sh", "-c", &client]);
    let script = user.run(&["lab", "run", "site.steps"]);
    let quiet = user.run(&["lab", "site", "--json"]);
    let no_machine = user.run(&["lab", "site", "--lease-times", "1"]);
    let rogue = user.run(&["lab", "power", "on", "rogue"]);
    let fails = || Some(user.run(&["lab", "site"])).filter(|output| !output.status.success());
    let wrong = eventually("the site reports a wrong offer", TIMEOUT, fails);
    done(&user.run(&["lab", "destroy"]));

    let text = String::from_utf8_lossy(&lease.stdout);
    let expected = "/20 120 s via 172.20.0.254, 172.20.0.253 for site.example campus.example\n";
    assert!(text.starts_with("172.20.") && text.ends_with(expected), "{lease:?}");
    done(&script);
    let report: Value = serde_json::from_slice(&quiet.stdout).unwrap();
    assert!(report["wrong_offers"] == 0 && report["other_leases"].as_u64() > Some(0), "{report}");
    assert!(refused(&no_machine).contains("no machine runs in the site"));
    done(&rogue);
    let why = refused(&wrong.unwrap());
    assert!(why.contains("10.9.0.1 sent the address 10.9.0."), "{why}");
}

#[test]
fn steps_that_a_lab_cannot_take_are_refused_before_it_starts() {
    let user = User::new();
    user.write("lab.toml", super::LAB);
    user.write("wrong.steps", "site\nscreen a\n");
    assert_snapshot!(refused(&user.run(&["lab", "validate", "lab.toml", "wrong.steps"])));
}
