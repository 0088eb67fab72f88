//! `image build` takes roots and kernels as distributions publish them.

use std::process::Command;

use insta::assert_snapshot;
use serde_json::Value;
use testkit::operator::Operator;
use testkit::parts::{KERNEL, has, run};
use testkit::small_disk::small_disk;
use testkit::this_program;

pub(crate) const OPTIONS: &str = "--name x --modules virtio_net --program init --no-shell --no-firmware --fast \
    --loader undionly.kpxe=loader --loader snponly.efi=loader";

/// Returns an operator whose directory has a `root`, a `kernel` of the version `$V`, and what `script` makes.
pub(crate) fn operator(script: &str) -> anyhow::Result<Operator> {
    let operator = Operator::with_fabric("");
    operator.make_parts()?;
    operator.shell(&format!("V={KERNEL}; {script}"));
    Ok(operator)
}

fn build(operator: &Operator, source: &str) -> anyhow::Result<Value> {
    operator.json(&format!("image build {source} {OPTIONS}"))
}

/// Lists the root of the newest version.
pub(crate) fn listing(operator: &Operator) -> anyhow::Result<String> {
    let _ = std::fs::remove_file(operator.path("root.squashfs"));
    operator.done("image export x --blob root -o root.squashfs")?;
    Ok(operator.shell("unsquashfs -ll root.squashfs"))
}

#[test]
fn a_bootc_root_gives_its_kernel_and_secrets_through_hard_links_and_gets_its_homes() -> anyhow::Result<()> {
    let operator = operator(
        r"cd root; mkdir -p usr etc/systemd/system sysroot/ostree/repo/objects; mkdir -m 750 etc/site
        cp -a ../kernel/lib usr; cp ../kernel/boot/vmlinuz-$V usr/lib/modules/$V/vmlinuz; echo token: 1 >etc/site/login
        cp -al usr etc sbin sysroot/ostree/repo/objects; ln -s /dev/null etc/systemd/system/getty.target
        ln -s var/roothome root; ln -s var/home home; ln -s ../var/usrlocal usr/local; ln -s run/media media
        tar -cf ../bootc.tar sysroot etc sbin usr root home media",
    )?;
    let built = build(&operator, "bootc.tar")?;
    assert_eq!(built["release"]["kernel_version"], KERNEL);
    assert_eq!(built["secrets"][0]["path"], "etc/site/login");
    has(&built["notes"].to_string(), &["systemctl unmask getty.target"]);
    let listing = listing(&operator)?;
    let mode = |path: &str| {
        listing.lines().find(|line| line.ends_with(&format!("squashfs-root{path}"))).map(|line| &line[..10])
    };
    assert_eq!(mode("/var/roothome"), Some("drwx------"), "{listing}");
    assert_eq!([mode("/var/home"), mode("/var/usrlocal")], [Some("drwxr-xr-x"); 2], "{listing}");
    assert_eq!(mode("/etc/site"), Some("drwxr-x---"), "{listing}");
    assert!(!listing.contains("objects/"), "{listing}");
    Ok(())
}

#[test]
fn each_source_keeps_the_health_checks_and_loses_the_state_of_a_machine() -> anyhow::Result<()> {
    // umoci and `image shell` need root, as the lab does.
    if !netlab::ready_or_skip()? {
        return Ok(());
    }
    const KEPT: [&str; 2] = ["etc/bootfabric/health.d/10-gpus", "etc/bootfabric/functions.sh"];
    const LEFT_OUT: [&str; 5] = [
        "etc/bootfabric/configured",
        "etc/bootfabric/configured.lock",
        "etc/bootfabric/.configured.bootfabric",
        "etc/ssh/ssh_host_ed25519_key",
        "var/lib/bootfabric/keys/root.key",
    ];
    let files = [KEPT.as_slice(), &LEFT_OUT].concat().join(" ");
    let put = format!(
        "for file in {files}; do busybox mkdir -p ${{file%/*}}; : >$file; busybox chmod 755 $file; done"
    );
    let operator = operator(&format!(
        "mkdir root/bin root/etc; cp /bin/busybox root/bin; cp -a root plain; (cd root; {put})
        tar -C root -cf root.tar .
        umoci init --layout layout; umoci new --image layout:x; umoci insert --image layout:x root /"
    ))?;
    let check = |source: &str| {
        let listing = listing(&operator)?;
        std::fs::remove_file(operator.path("root.squashfs"))?;
        let line = |path: &str| listing.lines().find(|line| line.ends_with(&format!("squashfs-root/{path}")));
        for path in KEPT {
            assert!(line(path).is_some_and(|line| line.starts_with("-rwxr-xr-x")), "{source}: {listing}");
        }
        for path in LEFT_OUT {
            assert_eq!(line(path), None, "{source}");
        }
        anyhow::Ok(())
    };
    for source in ["root", "root.tar", "oci:layout:x"] {
        build(&operator, &format!("{source} --kernel kernel"))?;
        check(source)?;
    }
    build(&operator, "plain --kernel kernel")?;
    operator.done(&format!("image shell x -- busybox sh -ec '{put}'"))?;
    check("image shell")?;
    // A change of nothing but a check makes a version too.
    operator.done(&format!("image shell x -- busybox rm {}", KEPT[0]))?;
    assert!(!listing(&operator)?.contains(KEPT[0]));
    Ok(())
}

#[test]
fn a_shell_cannot_change_the_name_servers_of_its_computer() -> anyhow::Result<()> {
    if !netlab::ready_or_skip()? {
        return Ok(());
    }
    let operator =
        operator("mkdir etc root/bin root/etc; cp /bin/busybox root/bin; echo '# ours' >etc/resolv.conf")?;
    build(&operator, "root --kernel kernel")?;
    let mut shell = Command::new("unshare");
    shell.args(["--mount", "sh", "-ec", r#"mount --bind etc /etc; exec "$@""#, "sh", this_program()]);
    shell.args(["image", "shell", "x", "--fabric", "home", "--state", "state", "--", "busybox", "sh", "-ec"]);
    shell.arg("busybox cat /etc/resolv.conf; echo '# theirs' >/etc/resolv.conf");
    let output = shell.current_dir(&operator.directory).output()?;
    assert_eq!(operator.read("etc/resolv.conf"), "# ours\n");
    assert!(!output.status.success() && output.stdout == b"# ours\n", "{output:?}");
    Ok(())
}

#[test]
fn a_tar_that_is_cut_between_members_or_continues_behind_its_end_is_refused() -> anyhow::Result<()> {
    let operator = operator(
        "tar -C root -cf root.tar sbin/init; head -c 1024 root.tar >cut.tar; cat root.tar root.tar >twice.tar",
    )?;
    let error = |source| operator.refused(&format!("image build {source} --kernel kernel {OPTIONS}"));
    assert_snapshot!(error("cut.tar")? + &error("twice.tar")?);
    assert_eq!(operator.json("image ls")?, Value::Array(Vec::new()));
    Ok(())
}

#[test]
fn what_a_root_cannot_hold_is_named_and_widens_no_access() -> anyhow::Result<()> {
    if !netlab::ready_or_skip()? {
        return Ok(());
    }
    let operator = operator("mv root plain")?;
    // The temporary directory may lie on an overlay, which refuses to hold the marks of another one.
    let _disk = small_disk(&operator.path("root"), "16m");
    // The list is that of `setfacl -m u:33:rw` on a file with mode 0600.
    let script = r#"cp -aT plain root; cd root; mkdir -p bin var/layer/replaced; cp /bin/busybox bin; mknod var/layer/removed c 0 0; echo >key
        chown 1000 sbin/init; chmod -x sbin/init; python3 -c 'import os, struct
os.setxattr("var/layer/replaced", "trusted.overlay.opaque", b"y")
os.setxattr("key", "system.posix_acl_access", struct.pack("<I" + "HHi" * 5, 2, 1,6,-1, 2,6,33, 4,0,-1, 16,6,-1, 32,0,-1))'
        tar --acls -cf ../acls.tar .; tar --xattrs -cf ../xattrs.tar ."#;
    operator.shell(script);
    for source in ["acls.tar", "xattrs.tar", "root"] {
        let notes = build(&operator, &format!("{source} --kernel kernel"))?["notes"].to_string();
        has(
            &notes,
            &["access control lists of /key", "/var/layer/removed", "/sbin/init belongs to user 1000"],
        );
        has(&notes, &["cannot start the init /sbin/init"]);
        assert_eq!(notes.contains("/var/layer/replaced"), source != "acls.tar", "{notes}");
        let listing = listing(&operator)?;
        assert!(
            listing.lines().any(|line| line.starts_with("-rw------- ") && line.ends_with("/key")),
            "{listing}"
        );
    }
    let saved =
        operator.shell(&format!("umask 077; {} image shell x --json -- busybox touch /new", this_program()));
    has(&saved, &["/var/layer/removed", "belongs to user 1000"]);
    assert!(
        listing(&operator)?.lines().any(|line| line.starts_with("-rw-r--r-- ") && line.ends_with("/new"))
    );
    Ok(())
}

#[test]
fn holes_are_no_memory_and_pzstd_is_zstd() -> anyhow::Result<()> {
    let operator = operator(
        "mkdir -p root/var/log; truncate -s 1200G root/var/log/lastlog; truncate -s 64M root/holes
        tar --sparse -C root -cf - . | pzstd -q >root.tar.zst",
    )?;
    for source in ["root", "root.tar.zst"] {
        let built = build(&operator, &format!("{source} --kernel kernel"))?;
        let line = built["release"]["cmdline"].as_str().unwrap();
        let mebibytes = line.rsplit('=').next().unwrap();
        assert_eq!(mebibytes, "1", "{line}");
    }
    has(&listing(&operator)?, &["67108864"]);
    Ok(())
}

#[test]
fn a_kernel_may_come_in_several_packages_and_under_other_names() -> anyhow::Result<()> {
    let operator = operator(
        r#"mkdir -p packages image binary/lib/modules/$V modules; cp -a kernel/lib modules
        cp kernel/boot/vmlinuz-$V binary/lib/modules/$V/vmlinuz
        for name in image binary modules; do
            mkdir $name/DEBIAN
            printf 'Package: %s\nVersion: 1\nArchitecture: all\nMaintainer: x\nDescription: x\n' $name >$name/DEBIAN/control
            dpkg-deb -b $name packages/$name.deb
        done
        cp -a modules suse; cp kernel/boot/vmlinuz-$V suse/lib/modules/$V/Image
        cp -a kernel own; mv own/boot/vmlinuz-$V own/boot/vmlinux-$V"#,
    )?;
    for kernel in ["packages", "packages/binary.deb --kernel packages/modules.deb", "suse", "own"] {
        assert_eq!(
            build(&operator, &format!("root --kernel {kernel}"))?["release"]["kernel_version"],
            KERNEL
        );
    }
    let mut shown = String::new();
    for kernel in [
        "packages/image.deb",
        "packages/binary.deb",
        "packages/binary.deb --kernel own",
        "kernel --arch amd64/v2",
    ] {
        shown += &operator.refused(&format!("image build root --kernel {kernel} {OPTIONS}"))?;
    }
    assert_snapshot!(shown);
    Ok(())
}

#[test]
fn every_example_that_installs_a_package_reads_the_lists_first() {
    let manual = concat!(env!("CARGO_MANIFEST_DIR"), "/docs");
    let examples =
        run(Command::new("grep").args(["-rhE", "image shell.*apt.*(install|upgrade)", manual])).stdout;
    for example in String::from_utf8(examples).unwrap().lines() {
        has(example, &["apt-get update &&"]);
    }
}

#[test]
fn the_guide_shows_the_containerfile_that_is_tried() {
    let file = include_str!("../../../docs/examples/containers/rocky.Containerfile");
    has(include_str!("../../../docs/02-images/06-enterprise-linux.md"), &[file]);
}
