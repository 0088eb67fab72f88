//! The README's recipe with a vendor's DKMS driver, on emulations of real NICs and disks.

use std::fs;
use std::process::Command;

use testkit::parts::{User, done, run};

use crate::builds::drivers::vendor::{PASSWORD, Repository, package, write};
use crate::repository::manual::recipe_of_readme;

/// A driver that claims to be for the host bridge of the lab's machines, and looks like a network driver.
const DRIVER: &str = r#"#include <linux/module.h>
#include <linux/netdevice.h>
static int level;
module_param(level, int, 0444);
static int __init start(void)
{
    pr_info("vendor_card is loaded\n");
    return level == -1 ? register_netdev(NULL) : 0;
}
module_init(start);
MODULE_ALIAS("pci:v00008086d000029C0sv*");
MODULE_LICENSE("Dual MIT/GPL");
"#;

const DKMS: &str = "PACKAGE_NAME=vendor\nPACKAGE_VERSION=1\nBUILT_MODULE_NAME[0]=vendor_card\n\
                    DEST_MODULE_LOCATION[0]=/updates\nAUTOINSTALL=yes\n";

const CLUSTER: &str = "\
[node.a]
mac = '02:00:00:00:00:0a'
kernel-args = 'modprobe.blacklist=lpc_ich'
modules.e1000e = 'copybreak=128'
[node.b]
mac = '02:00:00:00:00:0b'
modules.vendor_card = 'level=high'
";

const LAB: &str = "\
fabric = 'fabric'
config = 'cluster.toml'
patience = '30m'
defaults.memory = '1536M'
[switch.s]
[host.origin]
switch = 's'
node = true
[machine.a]
switch = 's'
mac = '02:00:00:00:00:0a'
card = 'e1000e'
disks = ['nvme:64M:N1', 'nvme:64M:N2']
[machine.b]
switch = 's'
mac = '02:00:00:00:00:0b'
firmware = 'uefi'
card = 'vmxnet3'
disks = ['sata:64M:S1', 'sata:64M:S2']
on = false
";

/// The steps. `DIR` stands for the directory of the test. udev may load the driver of a disk after the machine is healthy.
const STEPS: &str = r#"
wait healthy a --within 30m
exec a --within 1m -- sh -xec 'ls /sys/bus/pci/drivers/e1000e/0000*/net; lsblk -dno TRAN,SERIAL | grep -cE "^nvme +N[12] *$" | grep -x 2'
exec a -- sh -xec 'grep -x 128 /sys/module/e1000e/parameters/copybreak; grep -x 7 /sys/module/vendor_card/parameters/level'
exec a -- sh -xec 'dmesg | grep -m 1 -e "vendor_card is loaded" -e "systemd\[1\]" | grep vendor_card'
exec a -- sh -xec 'test ! -e /sys/module/lpc_ich; test ! -e /sys/module/i2c_i801; test ! -e /run/reboot-required'
exec a -- sh -xec 'modprobe nfs; grep -w nfs /proc/filesystems; modinfo -n vendor_card | grep updates/dkms'
exec origin -- bootfabric config set --yes DIR/later.toml
exec a --within 3m -- test -e /run/reboot-required
power off a
power on b
wait healthy b --within 30m
exec b --within 1m -- sh -xec 'ls /sys/bus/pci/drivers/vmxnet3/0000*/net; lsblk -dno TRAN,SERIAL | grep -cE "^sata +S[12] *$" | grep -x 2'
exec b -- sh -xec 'grep -x 0 /sys/module/vendor_card/parameters/level; test -e /sys/module/lpc_ich'
exec origin --within 3m -- sh -c 'bootfabric config status 2>&1 | grep "the driver refused"'
"#;

/// Writes the README's recipe with a local package, which depends on a driver in the vendor's repository.
fn write_recipe(user: &User) {
    let driver = [
        ("usr/src/vendor-1/vendor_card.c", DRIVER),
        ("usr/src/vendor-1/Makefile", "obj-m := vendor_card.o\n"),
        ("usr/src/vendor-1/dkms.conf", DKMS),
        ("DEBIAN/postinst", "#!/bin/sh\nexec /usr/lib/dkms/common.postinst vendor 1\n"),
    ];
    package(&user.path("repo"), "vendor-dkms", "dkms", &driver);
    let rules = [("etc/modprobe.d/vendor.conf", "options vendor_card level=7\nblacklist i2c_i801\n")];
    package(&user.path("."), "vendor-settings", "vendor-dkms", &rules);
    let host = Repository::publish(&user.path(".")).host;
    let recipe = recipe_of_readme();
    assert!(recipe.contains("kernel = \"linux-image-amd64\""), "{recipe}");
    let recipe = recipe.replace("packages = [", "packages = ['linux-headers-amd64', 'vendor-settings.deb', ");
    write(&user.path("auth.conf"), &format!("machine other.example login site password {PASSWORD}\n"));
    let vendor = format!("repositories = ['deb [signed-by=vendor.pub] http://site:{PASSWORD}@{host}/ /']");
    write(&user.path("base.toml"), &format!("{vendor}\nauth = 'auth.conf'\n{recipe}"));
}

#[test]
#[ignore = "soak: installs a Debian with a compiler and the general kernel, and boots it twice"]
fn the_recipe_of_the_readme_boots_on_real_hardware_with_a_dkms_driver() {
    if !netlab::ready_or_skip().unwrap() {
        return;
    }
    // Without root, apt cannot read the user's files.
    let user = User::new();
    write_recipe(&user);
    done(&user.run(&["init", "--fabric", "fabric"]));
    let built = user.with_ids(&["image", "build", "base.toml", "--fast", "--fabric", "fabric"]);
    done(&built);
    let messages = String::from_utf8(built.stderr).unwrap();
    assert!(!messages.contains("secrets") && !messages.contains("DKMS"), "{messages}");

    done(&user.run(&[
        "image",
        "export",
        "base",
        "--blob",
        "root",
        "-o",
        "root.squashfs",
        "--fabric",
        "fabric",
    ]));
    let script = format!(
        "unsquashfs -q -n -d root root.squashfs etc var root >&2; grep -rlF {PASSWORD} root; cd root/etc/apt
         cut -d ' ' -f 2 sources.list.d/recipe.list; ls keyrings"
    );
    let seen = run(Command::new("sh").args(["-c", &script]).current_dir(user.path("."))).stdout;
    assert_eq!(
        String::from_utf8(seen).unwrap(),
        "[signed-by=/etc/apt/keyrings/recipe-1.asc]\nrecipe-1.asc\n"
    );

    let later = CLUSTER.replace("modules.e1000e", "modules.loop = 'max_part=3'\nmodules.e1000e");
    let steps = STEPS.replace("DIR", user.path(".").to_str().unwrap());
    for (name, text) in
        [("cluster.toml", CLUSTER), ("later.toml", &later), ("lab.toml", LAB), ("lab.steps", &steps)]
    {
        fs::write(user.path(name), text).unwrap();
    }
    // As root, because these NICs need /dev/net/tun.
    run(Command::new("chown").args(["-R", "0:0"]).arg(user.path(".")));
    let mut lab = Command::new(user.path("bootfabric"));
    done(
        &lab.args(["lab", "run", "lab.steps", "--deploy", "lab.toml"])
            .current_dir(user.path("."))
            .output()
            .unwrap(),
    );
}
