//! A loader, a kernel or a key that is not what its option says is refused or reported.

use std::fs;

use insta::assert_snapshot;
use testkit::operator::Operator;
use testkit::parts::{KERNEL, has};

use crate::builds::with_parts;
use crate::commands::wrong_files::ROOT_KEY;

const IPXE: &str = "/usr/lib/ipxe/snponly.efi";

/// Returns the warnings of a command that succeeds.
fn warnings(operator: &Operator, words: &str) -> String {
    operator.done(words).unwrap().lines().filter(|line| line.starts_with("Warning")).collect()
}

#[test]
fn an_image_gets_no_key_and_no_loader_for_other_firmware() {
    let operator = with_parts();
    let build =
        "image build root --name t --kernel kernel --modules virtio --no-shell --fast --program /bin/busybox";
    for (loader, why) in [
        (format!("snponly.efi={ROOT_KEY}"), "has a key of a fabric"),
        (format!("undionly.kpxe={IPXE}"), "a BIOS cannot start it"),
        (format!("signed.efi={IPXE}"), "reserved"),
    ] {
        has(&operator.refused(&format!("{build} --loader {loader}")).unwrap(), &[why]);
    }
    let messages = warnings(
        &operator,
        &format!("{build} --loader a.efi=/usr/lib/ipxe/undionly.kpxe --loader b.efi={IPXE}"),
    );
    has(&messages, &["is not bootfabric", "cannot start it as a.efi"]);
    assert!(!messages.contains("b.efi"), "{messages}");

    operator.write("root/srv/fabric/keys/root.key", fs::read(operator.path(ROOT_KEY)).unwrap());
    has(&operator.refused(build).unwrap(), &["/srv/fabric/keys/root.key", "could sign"]);
}

#[test]
fn a_unified_kernel_image_is_made_of_a_kernel_an_initramfs_and_a_stub() {
    let operator = with_parts();
    operator.shell("cd root && find . | cpio -o -H newc | gzip >../initrd");
    let kernel = format!("kernel/boot/vmlinuz-{KERNEL}");
    let good = format!("image uki --kernel {kernel} --initrd initrd");
    for _ in 0..2 {
        assert_eq!(warnings(&operator, &format!("{good} -o uki.efi")), "");
    }
    let commands = [
        format!("image uki --kernel initrd --initrd {kernel} -o new"),
        format!("image uki --kernel {kernel} --initrd {kernel} -o new"),
        format!("image uki --kernel {kernel} --initrd {ROOT_KEY} -o new"),
        format!("{good} --stub {IPXE} -o new"),
        format!("{good} --stub uki.efi -o new"),
        format!("{good} -o ./initrd"),
        format!("{good} -o {ROOT_KEY}"),
    ];
    assert_snapshot!(commands.map(|words| operator.transcript(&words)).concat());
    assert!(!operator.path("new").exists());
    has(
        &warnings(&operator, &format!("image uki --kernel {kernel} --initrd loader -o new")),
        &["check --initrd"],
    );
}

#[test]
fn the_secure_boot_keys_of_another_fabric_are_neither_exported_nor_switched_on() {
    let [ours, theirs] = [(); 2].map(|()| Operator::with_fabric("--secure-boot"));
    let take = |name: &str| {
        let path = format!("home/keys/secure-boot-db.{name}");
        let own = fs::read(ours.path(&path)).unwrap();
        ours.write(&path, fs::read(theirs.path(&path)).unwrap());
        (path, own)
    };
    let (path, own) = take("crt");
    has(&ours.refused("secure-boot export out").unwrap(), &["is not the certificate"]);
    ours.write(&path, own);
    ours.done("secure-boot off --yes").unwrap();
    take("key");
    has(&ours.refused("secure-boot init").unwrap(), &["db key"]);
}
