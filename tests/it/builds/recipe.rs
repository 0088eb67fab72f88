//! Builds images from recipes.

mod cache;
mod complete;
mod own_apt;

use std::fs;

use insta::assert_snapshot;
use testkit::operator::{Operator, PARTS};
use testkit::parts::{has, json_of};

use super::{leftovers, listing};
use crate::repository::manual::block_with;

/// A small system that uses all fields.
const RECIPE: &str = r#"
name = "small"
suite = "bookworm"
packages = ["systemd-sysv", "iputils-ping"]
kernel = "linux-image-cloud-amd64"
commands = [
    "useradd -m worker",
    "cat /etc/motd > /srv/seen",
    # Attributes, hard links and owners come through the cache.
    "getcap /usr/bin/ping | grep cap_net_raw; test /usr/bin/perl -ef /usr/bin/perl5.*.0; test $(stat -c %G /etc/shadow) = shadow",
    "apt-cache show hello; test -x /usr/sbin/policy-rc.d; test -c /dev/zero; test -d /proc/self; test $SOURCE_DATE_EPOCH",
]

[[files]]
path = "/etc/motd"
content = "it's a recipe\n"

[[files]]
path = "/etc/resolv.conf"
content = "nameserver 192.0.2.53\n"

[[files]]
path = "/usr/local/bin/tool"
source = "tool"
mode = "4750"
owner = "games:2000"

[[files]]
path = "/etc/bootfabric/health.d/10-tool"
source = "tool"
mode = "0755"
"#;

const BUILD: &str = "image build --fast small.toml --modules virtio --no-shell --program /bin/busybox --loader snponly.efi=loader";

/// Returns an operator who has this `recipe`, and the files that [`RECIPE`] and [`BUILD`] name.
fn with_recipe(recipe: &str) -> Operator {
    let operator = Operator::with_fabric("");
    operator.write("small.toml", recipe);
    operator.write("tool", "#!/bin/sh\n");
    operator.write("loader", "loader");
    operator
}

/// Returns an operator with [`RECIPE`], and an earlier version in which its user has another id.
fn after_first_version() -> Operator {
    let operator = with_recipe(RECIPE);
    operator.make_parts().unwrap();
    operator.write("root/etc/passwd", "worker:x:1234:1234::/home/worker:/bin/sh\n");
    operator.done(&format!("image build {PARTS} --name small --version 0")).unwrap();
    operator
}

#[test]
fn a_recipe_is_built() {
    // Building without root needs a range of user ids, which not every build host has.
    if !netlab::ready_or_skip().unwrap() {
        return;
    }
    let operator = after_first_version();
    let output = operator.run(&format!("{BUILD} --version 1 --json"));
    let built = json_of(&output);
    has(
        &String::from_utf8_lossy(&output.stderr),
        &["fetching packages", "installing packages", "placing files", "packing the root"],
    );
    assert_eq!((&built["release"]["name"], &built["release"]["version"]), (&"small".into(), &"1".into()));
    let kernel = built["release"]["kernel_version"].as_str().unwrap();
    assert!(kernel.contains("cloud"), "{kernel}");
    let listing = listing(&operator, &built);
    let line = |name: &str| listing.lines().find(|line| line.ends_with(name)).unwrap_or_default();
    assert!(line("squashfs-root/usr/local/bin/tool").starts_with("-rwsr-x--- 5/2000"), "{listing}");
    assert!(line("squashfs-root/etc/bootfabric/health.d/10-tool").starts_with("-rwxr-xr-x"), "{listing}");
    assert!(line("squashfs-root/home/worker").contains(" 1234/"), "its uid has changed: {listing}");
    assert!(line("squashfs-root/etc/resolv.conf").contains(" 22 "), "{listing}");
    assert!(line("squashfs-root/etc/motd").starts_with("-rw-r--r-- 0/0"), "{listing}");
    assert!(listing.contains(&format!("squashfs-root/usr/lib/modules/{kernel}/kernel")), "{listing}");
    for gone in ["bootfabric-", "squashfs-root/boot/vmlinuz", "squashfs-root/etc/hostname"] {
        assert!(!listing.contains(gone), "{gone}");
    }
    assert!(line("squashfs-root/srv/seen").contains(" 14 "), "wrong size of /srv/seen: {listing}");
    derives_an_image(&operator, &built);
    assert_eq!(leftovers(&operator), 0);
}

/// Builds a second image on the real Debian `base`, with a package of the archive and a package file.
fn derives_an_image(operator: &Operator, base: &serde_json::Value) {
    operator.shell(
        "mkdir -p p/DEBIAN; printf 'Package: own\\nVersion: 1\\nArchitecture: all\\nDepends: hello\\nMaintainer: x\\nDescription: x\\n' \
         >p/DEBIAN/control; dpkg-deb -Znone -b p own.deb",
    );
    operator.write("auth.conf", "machine example.org login site password chestnut\n");
    operator.write(
        "gpu.toml",
        "name = 'gpu'\nfrom = 'small'\npackages = ['tree', 'own.deb']\nauth = 'auth.conf'\ncmdline = 'quiet'\n\
         program = '/bin/busybox'\ncommands = ['hello >/srv/hello', 'cat /etc/kind']\n\
         [[files]]\npath = '/etc/kind'\ncontent = 'gpu'\nowner = 'worker'\n\
         [[files]]\npath = '/etc/resolv.conf'\ncontent = 'nameserver 10.77.0.1'",
    );
    let built = operator.done_json("image build gpu.toml").unwrap();
    assert_eq!(
        (&built["release"]["name"], &built["release"]["kernel"]),
        (&"gpu".into(), &base["release"]["kernel"])
    );
    assert!(built["release"]["cmdline"].as_str().unwrap().starts_with("quiet "), "{built}");
    let reused = &built["reused"];
    assert!(
        reused["from"] == "small@1"
            && reused["bytes"].as_u64() > reused["new_bytes"].as_u64().map(|new| 10 * new),
        "{reused}"
    );
    let listing = listing(operator, &built);
    has(
        &listing,
        &["root/usr/bin/tree", "root/srv/hello", "root/srv/seen", "root/etc/kind", "root/etc/resolv.conf"],
    );
    for gone in ["bootfabric-", "policy-rc.d\n", "auth.conf.d/recipe", "_Packages", "recipe.list"] {
        assert!(!listing.replace("README.policy-rc.d", "").contains(gone), "{gone}");
    }

    // The package has new content, and the version that the base has.
    operator.shell("touch p/rebuilt; dpkg-deb -Znone -b p own.deb");
    operator.write("next.toml", "name = 'next'\nfrom = 'gpu'\npackages = ['own.deb']\nprogram = '/bin/busybox'\ncommands = ['ls /rebuilt']");
    operator.done("image build next.toml").unwrap();
}

#[test]
#[ignore = "verify: installs a real Debian twice"]
fn a_real_debian_is_the_same_with_and_without_the_cache() {
    if !netlab::ready_or_skip().unwrap() {
        return;
    }
    let operator = after_first_version();
    let build = |more: &str| operator.done_json(&format!("{BUILD} {more}")).unwrap();
    let built = build("--version=1");
    operator.write("tool", "#!/bin/sh\nexit 0\n");
    let reused = build("--version=2");
    let fresh = build("--version=3 --no-cache");
    assert_eq!(
        [&built, &reused, &fresh].map(|build| build["reused_system"].as_bool().unwrap()),
        [false, true, false]
    );
    assert_ne!(reused["release"]["root"], built["release"]["root"]);
    for blob in ["root", "kernel", "first_stage"] {
        assert!(fresh["release"][blob].is_object());
        assert_eq!(reused["release"][blob], fresh["release"][blob], "two builds of a recipe differ");
    }
}

#[test]
fn mistakes_are_reported_before_anything_is_fetched() {
    let refused = |recipe: &str| {
        let operator = with_recipe(recipe);
        let errors = operator.refused(BUILD).unwrap();
        let left = fs::read_dir(operator.path("home/store/builds")).map_or(0, Iterator::count);
        assert_eq!(left, 0);
        assert!(!errors.contains("fetching"), "{errors}");
        errors
    };
    let recipes = [
        "suite = 'bookworm'\npakages = []",
        "suite = 'bookworm'",
        "suite = 'bookworm'\nname = 'NO!'\nversion = '1'",
    ];
    assert_snapshot!(recipes.map(refused).concat());
    for page in ["README.md", "docs/01-getting-started/01-first-boot.md"] {
        let recipe = block_with(page, "suite = ");
        let line = 1 + recipe.lines().position(|line| line.contains("AAAA…")).unwrap();
        let key = refused(&recipe);
        assert!(key.contains(&format!("line {line}: `/root/.ssh/authorized_keys`")), "{key}");
        assert!(key.contains("is a placeholder") && key.contains(".pub file"), "{key}");
    }
}

#[test]
fn errors_of_mmdebstrap_are_reported() {
    if !netlab::ready_or_skip().unwrap() {
        return;
    }
    let empty = tempfile::tempdir().unwrap();
    let mirror = empty.path().display();
    let operator =
        with_recipe(&format!("suite = 'nosuite'\nmirror = 'copy://{mirror}'\nname = 'x'\nversion = '1'\n"));
    let errors = operator.refused(BUILD).unwrap();
    assert!(errors.contains("`mmdebstrap` failed") && errors.contains("nosuite"), "{errors}");
    assert!(!errors.contains("set -eu"), "{errors}");
    assert_eq!(leftovers(&operator), 0);
}
