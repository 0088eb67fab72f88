//! A file that is not what its option says is refused or reported, and no output replaces a key.

use std::fs;

use testkit::parts::{self, KERNEL};

use crate::network::configuration::operator::{Operator, has};

const IPXE: &str = "/usr/lib/ipxe/snponly.efi";
const ROOT_KEY: &str = "fabric/keys/root.key";

pub(crate) fn words(text: &str) -> Vec<&str> {
    text.split(' ').collect()
}

/// Returns an operator with the parts of an image.
pub(crate) fn operator() -> Operator {
    let operator = Operator::new();
    parts::make(&operator.path(""));
    operator.write("root/sbin/init", "#!/bin/sh\n");
    operator
}

/// Returns the warnings of a command that succeeds.
fn warnings(operator: &Operator, command: &str) -> String {
    let output = operator.run(&words(command));
    parts::done(&output);
    let errors = String::from_utf8(output.stderr).unwrap();
    errors.lines().filter(|line| line.starts_with("Warning")).collect()
}

#[test]
fn an_image_gets_no_key_and_no_loader_for_other_firmware() {
    let operator = operator();
    let build =
        "image build root --name t --kernel kernel --modules virtio --no-shell --fast --program /bin/busybox";
    for (loader, why) in [
        (format!("snponly.efi={ROOT_KEY}"), "has a key of a fabric"),
        (format!("undionly.kpxe={IPXE}"), "a BIOS cannot start it"),
        (format!("signed.efi={IPXE}"), "reserved"),
    ] {
        has(&operator.refused(&words(&format!("{build} --loader {loader}"))), &[why]);
    }
    let said = warnings(
        &operator,
        &format!("{build} --loader a.efi=/usr/lib/ipxe/undionly.kpxe --loader b.efi={IPXE}"),
    );
    has(&said, &["is not bootfabric", "cannot start it as a.efi"]);
    assert!(!said.contains("b.efi"), "{said}");

    operator.write("root/srv/fabric/keys/root.key", fs::read(operator.path(ROOT_KEY)).unwrap());
    has(&operator.refused(&words(build)), &["/srv/fabric/keys/root.key", "could sign"]);
}

#[test]
fn a_unified_kernel_image_is_made_of_a_kernel_an_initramfs_and_a_stub() {
    let operator = operator();
    operator.ask("sh", &["-c", "cd root && find . | cpio -o -H newc | gzip >../initrd"]);
    let kernel = format!("kernel/boot/vmlinuz-{KERNEL}");
    let good = format!("image uki --kernel {kernel} --initrd initrd");
    for _ in 0..2 {
        assert_eq!(warnings(&operator, &format!("{good} -o uki.efi")), "");
    }
    for (command, why) in [
        (format!("image uki --kernel initrd --initrd {kernel} -o new"), "check --kernel"),
        (format!("image uki --kernel {kernel} --initrd {kernel} -o new"), "check --initrd"),
        (format!("image uki --kernel {kernel} --initrd {ROOT_KEY} -o new"), "has a key of a fabric"),
        (format!("{good} --stub {IPXE} -o new"), "is not a UEFI stub"),
        (format!("{good} --stub uki.efi -o new"), "has a kernel already"),
        (format!("{good} -o ./initrd"), "is also a part"),
        (format!("{good} -o {ROOT_KEY}"), "is a key of a fabric"),
    ] {
        has(&operator.refused(&words(&command)), &[why]);
    }
    assert!(!operator.path("new").exists());
    has(
        &warnings(&operator, &format!("image uki --kernel {kernel} --initrd loader -o new")),
        &["check --initrd"],
    );
}

#[test]
fn keys_and_backups_are_neither_written_to_nor_served() {
    let operator = Operator::new();
    fs::create_dir_all(operator.path("served/old")).unwrap();
    operator.done(&words("backup served/old/backup"));
    let ticket = format!("bootfabric1-{0}-{0}-5-127.0.0.1:9", "a".repeat(64));
    // Without the checks, each fails for another reason.
    let up = "up -i missing0";
    let fetch = format!("fetch {ticket} --timeout 1 --listen 127.0.0.1:0");
    for (command, why) in [
        (format!("{fetch} -o {ROOT_KEY}"), "is a key of a fabric"),
        (format!("{fetch} -o served/old/backup"), "is a backup of a fabric"),
        (format!("lab sim --nodes 2 --plot {ROOT_KEY}"), "is a key of a fabric"),
        (format!("{up} --events {ROOT_KEY}"), "is a key of a fabric"),
        (format!("init --fabric {ROOT_KEY}"), "is not a directory"),
        (format!("{up} --files ."), "has the fabric's keys"),
        (format!("{up} --files served"), "served/old/backup is a backup"),
    ] {
        has(&operator.refused(&words(&command)), &[why]);
    }
}

#[test]
fn the_secure_boot_keys_of_another_fabric_are_neither_exported_nor_switched_on() {
    let [ours, theirs] = [(); 2].map(|()| Operator::with(&["--secure-boot"]));
    let take = |name: &str| {
        let path = format!("fabric/keys/secure-boot-db.{name}");
        let own = fs::read(ours.path(&path)).unwrap();
        ours.write(&path, fs::read(theirs.path(&path)).unwrap());
        (path, own)
    };
    let (path, own) = take("crt");
    has(&ours.refused(&words("secure-boot export out")), &["is not the certificate"]);
    ours.write(&path, own);
    ours.done(&words("secure-boot off --yes"));
    take("key");
    has(&ours.refused(&words("secure-boot init")), &["db key"]);
}

#[test]
fn a_file_that_is_named_almost_like_a_toml_file_gets_a_note() {
    let operator = Operator::new();
    operator.write("site/cluster.toml", "all.files.'/etc/app.toml'.source = 'app.TOML'\n");
    for name in ["nodes.TOML", "racks/r1.toml.txt", "app.TOML", "notes.txt", "old.toml.bak"] {
        operator.write(&format!("site/{name}"), "node.n1.mac = '52:54:00:00:00:01'\n");
    }
    for command in ["config check site", "config set --yes site"] {
        let output = operator.run(&words(command));
        parts::done(&output);
        let said = String::from_utf8(output.stderr).unwrap();
        has(&said, &["nodes.TOML:1: this file is not read", "racks/r1.toml.txt:1: this file is not read"]);
        assert_eq!(said.matches("is not read").count(), 2, "{said}");
    }
}
