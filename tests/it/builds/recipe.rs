//! Builds images from recipes.

mod cache;
mod complete;
mod own_apt;

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Output};

use crate::repository::manual::block_with;
use testkit::operator::{Operator, PARTS};
use testkit::this_program;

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

struct Bench {
    dir: tempfile::TempDir,
}

impl Bench {
    fn new(recipe: &str) -> Self {
        let bench = Self { dir: tempfile::tempdir().unwrap() };
        fs::write(bench.path("small.toml"), recipe).unwrap();
        fs::write(bench.path("tool"), "#!/bin/sh\n").unwrap();
        fs::write(bench.path("loader"), "loader").unwrap();
        let init = Command::new(this_program())
            .args(["init", "--fabric"])
            .arg(bench.path("fabric"))
            .output()
            .unwrap();
        assert!(init.status.success(), "{init:?}");
        bench
    }

    /// Returns a bench with [`RECIPE`], and an earlier version in which its user has another id.
    fn after_first_version() -> Self {
        let bench = Self::new(RECIPE);
        let operator = Operator::new(this_program(), bench.path("")).unwrap();
        operator.make_parts().unwrap();
        fs::create_dir_all(bench.path("root/etc")).unwrap();
        fs::write(bench.path("root/etc/passwd"), "worker:x:1234:1234::/home/worker:/bin/sh\n").unwrap();
        let output = operator.run(&format!("image build {PARTS} --name small --version 0 --fabric fabric"));
        assert!(output.status.success(), "{output:?}");
        bench
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn build(&self, more: &[&str]) -> Output {
        let mut command = Command::new(this_program());
        command.args(["image", "build", "--fast"]).arg(self.path("small.toml")).args(more);
        command.args([
            "--json",
            "--modules",
            "virtio",
            "--no-shell",
            "--program",
            "/bin/busybox",
            "--fabric",
        ]);
        command.arg(self.path("fabric"));
        command.arg("--loader").arg(format!("snponly.efi={}", self.path("loader").display()));
        command.output().unwrap()
    }

    /// Lists the root of the image in `output` with unsquashfs.
    fn root(&self, output: &Output, how: &[&str]) -> String {
        let built: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
        let store = self.path("fabric/store");
        let store =
            fabric::store::Store::open_reader(&store, fabric::store::StoreOptions::default()).unwrap();
        let blob = built["release"]["root"]["blob"].as_str().unwrap().parse().unwrap();
        let path = store.blob(&blob).unwrap().path();
        let listed = Command::new("unsquashfs").args(how).arg(path).output().unwrap();
        String::from_utf8_lossy(&listed.stdout).into_owned()
    }
}

#[test]
fn a_recipe_is_built() {
    // Building without root needs a range of user ids, which not every build host has.
    if !netlab::ready_or_skip().unwrap() {
        return;
    }
    let bench = Bench::after_first_version();
    let output = bench.build(&["--version", "1"]);
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{errors}");
    for step in ["fetching packages", "installing packages", "placing files", "packing the root"] {
        assert!(errors.contains(step), "{errors}");
    }
    let built: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!((&built["release"]["name"], &built["release"]["version"]), (&"small".into(), &"1".into()));
    let kernel = built["release"]["kernel_version"].as_str().unwrap();
    assert!(kernel.contains("cloud"), "{kernel}");
    let listing = bench.root(&output, &["-lln"]);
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
    assert_eq!(fs::read_dir(bench.path("fabric/store/builds")).unwrap().count(), 0);
}

#[test]
#[ignore = "verify: installs a real Debian twice"]
fn a_real_debian_is_the_same_with_and_without_the_cache() {
    if !netlab::ready_or_skip().unwrap() {
        return;
    }
    let bench = Bench::after_first_version();
    let build = |more: &[&str]| {
        let output = bench.build(more);
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        serde_json::from_slice::<serde_json::Value>(&output.stdout).unwrap()
    };
    let built = build(&["--version=1"]);
    fs::write(bench.path("tool"), "#!/bin/sh\nexit 0\n").unwrap();
    let reused = build(&["--version=2"]);
    let fresh = build(&["--version=3", "--no-cache"]);
    assert_eq!(
        [&built, &reused, &fresh].map(|it| it["reused_system"].as_bool().unwrap()),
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
    let refused = |recipe: &str, more: &[&str]| {
        let bench = Bench::new(recipe);
        let output = bench.build(more);
        assert_eq!(output.status.code(), Some(1), "{output:?}");
        let left = fs::read_dir(bench.path("fabric/store/builds")).map_or(0, Iterator::count);
        assert_eq!(left, 0);
        let errors = String::from_utf8(output.stderr).unwrap();
        assert!(!errors.contains("fetching"), "{errors}");
        errors
    };
    let unknown = refused("suite = 'bookworm'\npakages = []", &[]);
    assert!(unknown.contains("small.toml has errors:\n  line 2: unknown field `pakages`"), "{unknown}");
    let unnamed = refused("suite = 'bookworm'", &[]);
    assert!(unnamed.contains("--name"), "{unnamed}");
    let name = refused("suite = 'bookworm'\nname = 'NO!'\nversion = '1'", &[]);
    assert!(name.contains("name"), "{name}");
    for page in ["README.md", "docs/guide/first-boot.md"] {
        let recipe = block_with(page, "suite = ");
        let line = 1 + recipe.lines().position(|line| line.contains("AAAA…")).unwrap();
        let key = refused(&recipe, &[]);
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
    let bench =
        Bench::new(&format!("suite = 'nosuite'\nmirror = 'copy://{mirror}'\nname = 'x'\nversion = '1'\n"));
    let output = bench.build(&[]);
    let errors = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(1));
    assert!(errors.contains("`mmdebstrap` failed") && errors.contains("nosuite"), "{errors}");
    assert!(!errors.contains("set -eu"), "{errors}");
    assert_eq!(fs::read_dir(bench.path("fabric/store/builds")).unwrap().count(), 0);
}
