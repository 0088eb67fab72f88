//! `lab validate` refuses a field that would have no effect.

use std::fs;

use insta::assert_snapshot;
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

/// Replacements in [`LAB`], each of which is a mistake.
const MISTAKES: [&[(&str, &str)]; 14] = [
    &[("#core", "rate = '1mbit'")],
    &[("uplink = 'core'", "")],
    &[("node = true", "")],
    &[("#origin", "[host.other]\nswitch = 'rack'\naddress = '10.77.0.2/22'")],
    &[("#origin", "[host.other]\nswitch = 'rack'\noptions = ['-v']")],
    &[("#origin", "options = ['--dhpc', 'off']")],
    &[("#image", "options = ['--fats']")],
    &[("#machine", "memory = '2M'")],
    &[("#machine", "light = true\nfirmware = 'uefi'")],
    &[("switch = 'rack'\nmac", "mac")],
    &[("#top", "twin = true\nconfig = 'clustr'")],
    &[("#top", "twin = true")],
    &[("#top", "config = 'cluster.toml'"), ("#machine", "address = '10.77.0.99'")],
    &[("#top", "config = 'cluster.toml'"), ("#machine", "group = 'gpu'")],
];

#[test]
fn validate_refuses_each_field_that_would_have_no_effect() {
    let user = User::new();
    fs::create_dir(user.path("root")).unwrap();
    let cluster = "[group.gpu]\n[node.n1]\nmac = '52:54:00:00:00:11'\naddress = '10.77.0.11'\n";
    user.write("cluster.toml", cluster);
    let validate = |changes: &[(&str, &str)]| {
        let text = changes.iter().fold(LAB.to_owned(), |text, (old, new)| text.replace(old, new));
        user.write("lab.toml", text);
        user.run(&["lab", "validate"])
    };
    done(&validate(&[("#top", "config = 'cluster.toml'"), ("#machine", "address = '10.77.0.11'")]));
    assert_snapshot!(
        MISTAKES.map(|changes| format!("# {changes:?}\n{}\n", refused(&validate(changes)))).concat()
    );
}

#[test]
fn a_lab_that_needs_more_neighbours_than_the_kernel_allows_is_refused_with_the_remedy() {
    let user = User::new();
    let text = "switch.s = {}\nhost.h = { switch = 's', node = true }\n\
                machine.a = { switch = 's', light = true, count = 100, on = false }";
    user.write("lab.toml", text);
    // The kernel's default, in files that only this command sees.
    let script = "cd /proc/sys/net/ipv4/neigh && mount -t tmpfs tmpfs \"$PWD\" && cd \"$PWD\" && mkdir default && \
                  echo 128 >default/gc_thresh1 && echo 512 >default/gc_thresh2 && echo 1024 >default/gc_thresh3 && \
                  exec \"$0\" lab validate \"$1\"";
    let mut validate = std::process::Command::new("unshare");
    validate.args(["--mount", "sh", "-c", script]).arg(user.path("bootfabric")).arg(user.path("lab.toml"));
    let why = refused(&validate.output().unwrap());
    assert!(why.contains("sudo sysctl -w") && why.contains("net.ipv4.neigh.default.gc_thresh3="), "{why}");
}
