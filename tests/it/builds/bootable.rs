//! An image that was built can boot: the kernel has what its root mode needs, and its files have SELinux labels.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::process::{Command, Output};

use serde_json::Value;
use testkit::parts::{KERNEL, User, refused, run};

/// The lines that matter in the configuration of Rocky Linux 8's kernel.
const EL8: &str =
    "CONFIG_ZRAM=y\nCONFIG_EXT4_FS=y\n# CONFIG_SQUASHFS_ZSTD is not set\n# CONFIG_CRYPTO_ZSTD is not set\n";
/// The same for Rocky Linux 9.
const EL9: &str = "CONFIG_ZRAM=y\nCONFIG_XFS_FS=y\nCONFIG_EXT4_FS=y\nCONFIG_RD_ZSTD=y\nCONFIG_SECURITY_SELINUX=y\nCONFIG_LSM=\"yama,selinux\"\n";

const RULES: &str = r"
/.*                    u:r:default_t:s0
/etc(/.*)?             u:r:etc_t:s0
/etc/machine-id     -- u:r:id_t:s0
/tmp                -d u:r:tmp_t:s0
/usr/lib/modules(/.*)? u:r:modules_t:s0
/usr/lib/.*         -l u:r:link_t:s0
/usr/lib/systemd/systemd -- u:r:init_t:s0
";

/// A fabric, a kernel and a root of a user without privileges.
struct Bench(User);

impl Bench {
    fn new(config: &str) -> Self {
        let bench = Self(User::new());
        testkit::parts::make(&bench.path(""));
        bench.write(&format!("kernel/boot/config-{KERNEL}"), config);
        bench.write("root/usr/lib/systemd/systemd", "#!/bin/sh\n");
        testkit::parts::done(&bench.run(&["init"]));
        bench
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path(name)
    }

    fn write(&self, name: &str, text: &str) {
        fs::create_dir_all(self.path(name).parent().unwrap()).unwrap();
        fs::write(self.path(name), text).unwrap();
    }

    fn add_policy(&self, mode: &str) {
        self.write("root/etc/selinux/config", &format!("SELINUX={mode}\r\nSELINUXTYPE=own\r\n"));
        self.write("root/etc/selinux/own/policy/policy.33", "compiled");
        self.write("root/etc/selinux/own/contexts/files/file_contexts", RULES);
    }

    fn run(&self, args: &[&str]) -> Output {
        self.0.run(&[args, &["--json", "--fabric", "fabric"]].concat())
    }

    fn build(&self, source: &str, more: &[&str]) -> Output {
        let parts =
            "--name test --fast --kernel kernel --modules virtio --no-shell --loader snponly.efi=loader";
        let program: &[&str] = if more.contains(&"--program") { &[] } else { &["--program", "/bin/busybox"] };
        self.run(
            &[&["image", "build", source], parts.split(' ').collect::<Vec<_>>().as_slice(), program, more]
                .concat(),
        )
    }
}

fn json(output: &Output) -> Value {
    testkit::parts::done(output);
    serde_json::from_slice(&output.stdout).unwrap()
}

/// Returns the root mode of a new version, and its notes.
fn mode(output: &Output) -> (String, String) {
    let made = json(output);
    (made["release"]["root_mode"].as_str().unwrap().to_owned(), made["notes"].to_string())
}

#[test]
fn a_kernel_without_zstd_in_squashfs_gets_a_mode_that_it_can_boot() {
    if !netlab::ready_or_skip().unwrap() {
        return;
    }
    let bench = Bench::new(EL8);
    let error = refused(&bench.build("root", &["--root-mode", "overlay"]));
    assert!(error.contains("lacks CONFIG_SQUASHFS_ZSTD: use `--root-mode zram`"), "{error}");
    let (chosen, notes) = mode(&bench.build("root", &[]));
    assert!(chosen == "zram" && notes.contains("CONFIG_SQUASHFS_ZSTD"), "{chosen} {notes}");
    for change in [["--root-mode", "overlay"], ["--cmdline", "bootfabric.root=overlay"]] {
        let error = refused(&bench.run(&[&["image", "set", "test"], change.as_slice()].concat()));
        assert!(error.contains("lacks CONFIG_SQUASHFS_ZSTD"), "{error}");
    }
    assert_eq!(mode(&bench.run(&["image", "set", "test", "--cmdline", "bootfabric.zram=zstd"])).0, "tmpfs");
}

#[test]
fn what_needs_no_root_is_checked_before_a_recipe_runs() {
    if !netlab::ready_or_skip().unwrap() {
        return;
    }
    let bench = Bench::new(EL8);
    // Running it would fail with another error: there is no such mirror.
    bench.write("node.toml", "suite = \"bookworm\"\nmirror = \"file:///nowhere\"\n");
    for (more, words) in [
        (["--program", "/bin/sh"], "is not statically linked"),
        (["--tool", "/nowhere/tool"], "/nowhere/tool"),
        (["--modules", "nosuch"], "`nosuch` is neither a set"),
        (["--root-mode", "overlay"], "lacks CONFIG_SQUASHFS_ZSTD"),
    ] {
        let error = refused(&bench.build("node.toml", &more));
        assert!(error.contains(words), "{error}");
    }
}

#[test]
fn an_enforcing_image_gets_a_mode_that_keeps_labels() {
    if !netlab::ready_or_skip().unwrap() {
        return;
    }
    let bench = Bench::new(EL9);
    bench.write("root/etc/selinux/config", "SELINUX=enforcing\n");
    let error = refused(&bench.build("root", &[]));
    assert!(error.contains("no complete policy in /etc/selinux/targeted"), "{error}");
    bench.add_policy("enforcing");
    let error = refused(&bench.build("root", &["--root-mode", "tmpfs"]));
    assert!(error.contains("use `--root-mode zram`, or add `enforcing=0`"), "{error}");
    assert_eq!(mode(&bench.build("root", &[])).0, "zram");
    let set = |args: &[&str]| bench.run(&[&["image", "set", "test"], args].concat());
    assert!(refused(&set(&["--root-mode", "overlay"])).contains("lacks the module `bootfabric`"));
    let (kept, notes) = mode(&set(&["--root-mode", "overlay", "--cmdline", "enforcing=0"]));
    assert!(kept == "overlay" && notes.contains("many denials"), "{kept} {notes}");
    let (chosen, notes) = mode(&set(&["--cmdline", "quiet"]));
    assert!(chosen == "zram" && notes.contains("lacks the module `bootfabric`"), "{chosen} {notes}");
}

#[test]
fn files_get_the_labels_of_the_roots_own_policy_whatever_the_source_has() {
    if !netlab::ready_or_skip().unwrap() {
        return;
    }
    let bench = Bench::new(EL9);
    bench.add_policy("enforcing");
    bench.write("root/.autorelabel", "");
    symlink("systemd/systemd", bench.path("root/usr/lib/link")).unwrap();
    fs::hard_link(bench.path("root/usr/lib/systemd/systemd"), bench.path("root/init")).unwrap();
    let root = |source: &str| json(&bench.build(source, &[]))["release"]["root"]["blob"].clone();
    let plain = root("root");
    // The label that the directory has on another computer.
    xattr::set(bench.path("root/etc"), "security.selinux", b"system_u:object_r:tmp_t:s0\0").unwrap();
    assert_eq!(root("root"), plain);
    run(Command::new("tar")
        .current_dir(bench.path(""))
        .args("--xattrs --xattrs-include=* -C root -cf root.tar .".split(' ')));
    root("root.tar");

    for version in ["test@1", "test@3"] {
        let file = format!("{version}.squashfs");
        json(&bench.run(&["image", "export", version, "--blob", "root", "-o", &file]));
        let out = bench.path(version);
        run(Command::new("unsquashfs").arg("-d").arg(&out).arg(bench.path(&file)));
        let module = format!("usr/lib/modules/{KERNEL}/kernel/virtio_net.ko");
        for (path, kind) in [
            ("usr", "default"),
            ("etc", "etc"),
            ("etc/machine-id", "id"),
            ("tmp", "tmp"),
            ("init", "init"),
            ("usr/lib/link", "link"),
            (&module, "modules"),
        ] {
            let label = xattr::get(out.join(path), "security.selinux").unwrap().unwrap_or_default();
            assert_eq!(String::from_utf8_lossy(&label), format!("u:r:{kind}_t:s0\0"), "{version} {path}");
        }
        assert!(!out.join(".autorelabel").exists());
    }
}
