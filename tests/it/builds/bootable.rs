//! An image that was built can boot: the kernel has what its root mode needs, and its files have SELinux labels.

use std::fs;
use std::os::unix::fs::symlink;
use std::process::Output;

use insta::assert_snapshot;
use testkit::parts::{self, KERNEL, User, done, json_of, refused};

/// The lines that matter in the configuration of Rocky Linux 8's kernel.
const EL8: &str =
    "CONFIG_ZRAM=y\nCONFIG_EXT4_FS=y\n# CONFIG_SQUASHFS_ZSTD is not set\n# CONFIG_CRYPTO_ZSTD is not set\n";
/// The lines that matter in the configuration of Rocky Linux 9's kernel.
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

/// Returns a user without privileges, who has a fabric, a root, and a kernel with this `config`.
fn user_with(config: &str) -> User {
    let user = User::new();
    parts::make(&user.path(""));
    user.write(&format!("kernel/boot/config-{KERNEL}"), config);
    user.write("root/usr/lib/systemd/systemd", "#!/bin/sh\n");
    done(&user.run(&["init"]));
    user
}

fn add_policy(user: &User) {
    user.write("root/etc/selinux/config", "SELINUX=enforcing\r\nSELINUXTYPE=own\r\n");
    user.write("root/etc/selinux/own/policy/policy.33", "compiled");
    user.write("root/etc/selinux/own/contexts/files/file_contexts", RULES);
}

/// Runs `bootfabric image WORDS --json`.
fn image(user: &User, words: &str) -> Output {
    user.command(&["image"]).args(words.split_whitespace()).arg("--json").output().unwrap()
}

fn build(user: &User, words: &str) -> Output {
    let parts = "--name test --fast --kernel kernel --modules virtio --no-shell --loader snponly.efi=loader";
    let program = if words.contains("--program") { "" } else { "--program /bin/busybox" };
    image(user, &format!("build {parts} {program} {words}"))
}

/// Returns the error of a command that has failed, as the JSON of its standard output has it.
fn error(output: &Output) -> String {
    refused(output);
    let printed: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    format!("{:#}\n", printed["error"])
}

/// Returns the root mode of a new version, and its notes.
fn mode(output: &Output) -> (String, String) {
    let made = json_of(output);
    (made["release"]["root_mode"].as_str().unwrap().to_owned(), made["notes"].to_string())
}

#[test]
fn a_kernel_without_zstd_in_squashfs_gets_a_mode_that_it_can_boot() {
    if !netlab::ready_or_skip().unwrap() {
        return;
    }
    let user = user_with(EL8);
    let mut errors = error(&build(&user, "root --root-mode overlay"));
    let (chosen, notes) = mode(&build(&user, "root"));
    assert!(chosen == "zram" && notes.contains("CONFIG_SQUASHFS_ZSTD"), "{chosen} {notes}");
    for change in ["--root-mode overlay", "--cmdline bootfabric.root=overlay"] {
        errors += &error(&image(&user, &format!("set test {change}")));
    }
    assert_snapshot!(errors);
    assert_eq!(mode(&image(&user, "set test --cmdline bootfabric.zram=zstd")).0, "tmpfs");
}

#[test]
fn what_needs_no_root_is_checked_before_a_recipe_runs() {
    if !netlab::ready_or_skip().unwrap() {
        return;
    }
    let user = user_with(EL8);
    // Running it would fail with another error: there is no such mirror.
    user.write("node.toml", "suite = \"bookworm\"\nmirror = \"file:///nowhere\"\n");
    let wrong = ["--program /bin/sh", "--tool /nowhere/tool", "--modules nosuch", "--root-mode overlay"];
    assert_snapshot!(wrong.map(|more| error(&build(&user, &format!("node.toml {more}")))).concat());
}

#[test]
fn an_enforcing_image_gets_a_mode_that_keeps_labels() {
    if !netlab::ready_or_skip().unwrap() {
        return;
    }
    let user = user_with(EL9);
    user.write("root/etc/selinux/config", "SELINUX=enforcing\n");
    let mut errors = error(&build(&user, "root"));
    add_policy(&user);
    errors += &error(&build(&user, "root --root-mode tmpfs"));
    assert_eq!(mode(&build(&user, "root")).0, "zram");
    let set = |args: &str| image(&user, &format!("set test {args}"));
    assert_snapshot!(errors + &error(&set("--root-mode overlay")));
    let (kept, notes) = mode(&set("--root-mode overlay --cmdline enforcing=0"));
    assert!(kept == "overlay" && notes.contains("many denials"), "{kept} {notes}");
    let (chosen, notes) = mode(&set("--cmdline quiet"));
    assert!(chosen == "zram" && notes.contains("lacks the module `bootfabric`"), "{chosen} {notes}");
}

#[test]
fn files_get_the_labels_of_the_roots_own_policy_whatever_the_source_has() {
    if !netlab::ready_or_skip().unwrap() {
        return;
    }
    let user = user_with(EL9);
    add_policy(&user);
    user.write("root/.autorelabel", "");
    symlink("systemd/systemd", user.path("root/usr/lib/link")).unwrap();
    fs::hard_link(user.path("root/usr/lib/systemd/systemd"), user.path("root/init")).unwrap();
    let root = |source: &str| json_of(&build(&user, source))["release"]["root"]["blob"].clone();
    let plain = root("root");
    // The label that the directory has on another computer.
    xattr::set(user.path("root/etc"), "security.selinux", b"system_u:object_r:tmp_t:s0\0").unwrap();
    assert_eq!(root("root"), plain);
    user.shell("tar --xattrs '--xattrs-include=*' -C root -cf root.tar .");
    root("root.tar");

    for version in ["test@1", "test@3"] {
        let file = format!("{version}.squashfs");
        json_of(&image(&user, &format!("export {version} --blob root -o {file}")));
        let out = user.path(version);
        user.shell(&format!("unsquashfs -d {version} {file}"));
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
