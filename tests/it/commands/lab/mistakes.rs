//! `lab validate` refuses a field that would have no effect.

use std::fs;

use testkit::parts::{User, done, refused};

const LAB: &str = "\
#top
[image.base]
source = 'root'
#image
[switch.core]
#core
[switch.rack]
uplink = 'core'
[host.origin]
switch = 'core'
address = '10.77.0.2/22'
node = true
#origin
[machine.a]
switch = 'rack'
mac = '52:54:00:00:00:11'
#machine
";

/// Replacements in [`LAB`], and what the error says.
const MISTAKES: [(&[(&str, &str)], &str); 15] = [
    (&[("#core", "rate = '1mbit'")], "lab.toml:5: switch.core.rate: this is the rate of an uplink"),
    (&[("uplink = 'core'", "")], "lab.toml:7: switch.rack: its machines can reach no host"),
    (&[("node = true", "")], "needs a host that runs `bootfabric up`"),
    (&[("#origin", "[host.other]\nswitch = 'rack'\naddress = '10.77.0.2/22'")], "origin has 10.77.0.2 too"),
    (
        &[("#origin", "[host.other]\nswitch = 'rack'\noptions = ['-v']")],
        "host.other.options: these are options of",
    ),
    (&[("#origin", "options = ['--dhpc', 'off']")], "host.origin.options: unexpected argument '--dhpc'"),
    (&[("#image", "options = ['--fats']")], "image.base.options: unexpected argument '--fats'"),
    (&[("#machine", "memory = '2M'")], "machine.a.memory: no system starts with 2 MiB"),
    (
        &[("#machine", "light = true\nfirmware = 'uefi'")],
        "machine.a.firmware: a light machine has no such hardware",
    ),
    (&[("switch = 'rack'\nmac", "mac")], "machine.a.switch: specify a switch"),
    (&[("#top", "admit = 'operator'")], "admit: an open fabric admits every machine"),
    (&[("#top", "twin = true\nconfig = 'clustr'")], "bootfabric: lab.toml:2: config: there is no"),
    (&[("#top", "twin = true")], "lab.toml:1: twin: a twin needs a configuration"),
    (
        &[("#top", "config = 'cluster.toml'"), ("#machine", "address = '10.77.0.99'")],
        "machine.a.address: `config`",
    ),
    (&[("#top", "config = 'cluster.toml'"), ("#machine", "group = 'gpu'")], "machine.a.group: `config`"),
];

#[test]
fn validate_refuses_each_field_that_would_have_no_effect() {
    let user = User::new();
    fs::create_dir(user.path("root")).unwrap();
    let cluster = "[group.gpu]\n[node.n1]\nmac = '52:54:00:00:00:11'\naddress = '10.77.0.11'\n";
    fs::write(user.path("cluster.toml"), cluster).unwrap();
    let validate = |changes: &[(&str, &str)]| {
        let text = changes.iter().fold(LAB.to_owned(), |text, (old, new)| text.replace(old, new));
        fs::write(user.path("lab.toml"), text).unwrap();
        user.run(&["lab", "validate"])
    };
    done(&validate(&[("#top", "config = 'cluster.toml'"), ("#machine", "address = '10.77.0.11'")]));
    for (changes, why) in MISTAKES {
        let said = refused(&validate(changes));
        assert!(said.contains(why), "{changes:?}: {said}");
    }
}

#[test]
fn a_lab_that_needs_more_neighbours_than_the_kernel_allows_is_refused_with_the_remedy() {
    let user = User::new();
    let text = "switch.s = {}\nhost.h = { switch = 's', node = true }\n\
                machine.a = { switch = 's', light = true, count = 100, on = false }";
    fs::write(user.path("lab.toml"), text).unwrap();
    // The kernel's default, in files that only this command sees.
    let script = "cd /proc/sys/net/ipv4/neigh && mount -t tmpfs tmpfs \"$PWD\" && cd \"$PWD\" && mkdir default && \
                  echo 128 >default/gc_thresh1 && echo 512 >default/gc_thresh2 && echo 1024 >default/gc_thresh3 && \
                  exec \"$0\" lab validate \"$1\"";
    let mut validate = std::process::Command::new("unshare");
    validate.args(["--mount", "sh", "-c", script]).arg(user.path("bootfabric")).arg(user.path("lab.toml"));
    let why = refused(&validate.output().unwrap());
    assert!(why.contains("sudo sysctl -w") && why.contains("net.ipv4.neigh.default.gc_thresh3="), "{why}");
}
