//! Two architectures in one fabric, with images that no machine can boot. `vm::arm64` boots real ones.

use std::fs;
use std::net::Ipv4Addr;
use std::process::Command;
use std::time::Instant;

use insta::assert_snapshot;
use serde_json::{Value, json};
use testkit::link::{CLIENTS, Farm, Link, RETRY};
use testkit::operator::{ORIGIN, Operator, PARTS, each, get};
use testkit::parts::{KERNEL, has, refused, run};
use testkit::{TIMEOUT, eventually, this_program};

use crate::network::foreign_images::script;
use crate::network::page::explain::boot;

/// The options of `image build` for the files of [`make_parts`].
pub(crate) const ARM: &str = "--arch arm64 arm/root --kernel arm/kernel --modules virtio_net --program arm/init \
    --no-shell --no-firmware --loader ipxe-arm64.efi=loader";
/// The DHCP options of arm64 firmware: for PXE, and for HTTP boot.
const PXE: &[u8] = b"\x3c\x20PXEClient:Arch:00011:UNDI:003000\x5d\x02\x00\x0b";
const HTTP: &[u8] = b"\x3c\x21HTTPClient:Arch:00019:UNDI:003000\x5d\x02\x00\x13";
const N7: &str = "02:bf:00:00:00:07";

/// Returns an operator with a new fabric, and with parts for both architectures.
fn operator() -> anyhow::Result<Operator> {
    let operator = Operator::with_fabric("");
    operator.make_parts()?;
    make_parts(&operator)?;

    Ok(operator)
}

/// Makes the parts for arm64 in `arm`. Their kernel has pages of 64 KiB.
pub(crate) fn make_parts(operator: &Operator) -> anyhow::Result<()> {
    let arm = Operator::new(this_program(), operator.path("arm"))?;
    arm.make_parts()?;
    let mut program = fs::read(arm.path("init"))?;
    program[18] = 183;
    ["init", "root/sbin/init"].iter().try_for_each(|name| fs::write(arm.path(name), &program))?;
    let mut kernel = [&b"MZ"[..], &[0; 0x36], b"ARM\x64\0\0\0\0Linux version ", KERNEL.as_bytes()].concat();
    kernel[0x18] = 0b110;
    fs::write(arm.path(&format!("kernel/boot/vmlinuz-{KERNEL}")), kernel)?;
    Ok(())
}

fn build(operator: &Operator, options: &str) -> anyhow::Result<String> {
    operator.done(&format!("image build --name os {options}"))
}

pub(crate) fn id_of(operator: &Operator, image: &str) -> anyhow::Result<String> {
    Ok(operator.json(&format!("image show {image}"))?["id"].as_str().unwrap().to_owned())
}

#[test]
fn a_part_for_the_other_architecture_is_refused_with_its_name() -> anyhow::Result<()> {
    let operator = operator()?;
    let files = format!(
        "cp -r arm/root driver; install -D init driver/lib/modules/{KERNEL}/extra/gpu.ko; xz driver/lib/*/*/*/gpu.ko
         cp -r arm/kernel mixed; cp init mixed/lib/modules/{KERNEL}/kernel/virtio_net.ko
         mkdir -p deb/DEBIAN; printf 'Package: a\\nVersion: 1\\nArchitecture: amd64\\n' >deb/DEBIAN/control; dpkg-deb -b deb a.deb
         printf 'suite = \"bookworm\"\\npackages = [\"a.deb\"]' >deb.toml
         printf 'suite = \"bookworm\"\\narch = \"arm\"' >typo.toml
         printf 'suite = \"bookworm\"\\narch = \"arm64\"' >arm.toml; ln -s /bin/false arch-test"
    );
    operator.shell(&files);
    let cases = [
        (ARM, "arm/root", "root"),
        (ARM, "arm/kernel", "kernel"),
        (ARM, "arm/init", "init"),
        (ARM, "arm/root", "driver"),
        (ARM, "arm/kernel", "mixed"),
        (ARM, "--no-shell", "--tool /bin/sh"),
        (ARM, "=loader", "=/usr/lib/ipxe/snponly.efi"),
        (ARM, "arm/root", "deb.toml"),
        (ARM, "arm/root", "typo.toml"),
        (ARM, "--no-shell", "--disk"),
        (ARM, "--no-shell", "--cmdline bootfabric.disk=serial:A"),
        (PARTS, "root --kernel", "arm/root --kernel"),
        (PARTS, " kernel", " arm/kernel"),
        (PARTS, " init", " arm/init"),
    ];
    let error = |(options, old, new): (&str, &str, &str)| {
        let output = operator.run(&format!("image build --name os {}", options.replace(old, new)));
        format!("# {new}\n{}\n", refused(&output))
    };
    assert_snapshot!(cases.map(error).concat());
    // A computer that has neither the program nor the emulator.
    let bare = |options: &str| {
        let line = format!(
            "for d in /usr/lib/bootfabric /usr/local/lib/bootfabric; do [ ! -d $d ] || mount -t tmpfs none $d; done
             cp $0 program; PATH=$PWD:$PATH ./program image build arm.toml --fabric home --name os {options}"
        );
        refused(&operator.other("unshare").args(["-m", "sh", "-c", &line, this_program()]).output().unwrap())
    };
    has(&bare(""), &["make build ARCH=arm64 && sudo make install ARCH=arm64"]);
    has(&bare("--program arm/init --loader ipxe-arm64.efi=loader"), &["apt-get install qemu-user-static"]);
    operator.done("secure-boot init")?;
    has(&build(&operator, ARM).unwrap_err().to_string(), &["Secure Boot is not supported on aarch64"]);
    assert_eq!(operator.json("image ls")?, json!([]));
    Ok(())
}

/// Checks that the build refuses the kernel in the directory `assets` without its end.
pub(crate) fn refuses_a_cut_kernel(operator: &Operator, assets: &str, options: &str) {
    let copy =
        "mkdir -p cut/boot; cp -r $0/lib/. cut/lib; head -c -3000000 $0/boot/vmlinuz* >cut/boot/vmlinuz";
    let kernel = model::paths::assets_directory().join(assets);
    run(Command::new("sh").args(["-ec", copy]).arg(kernel).current_dir(&operator.directory));
    has(
        &build(operator, &format!("{options} --kernel cut")).unwrap_err().to_string(),
        &["vmlinuz` is cut off"],
    );
}

#[test]
fn a_kernel_that_is_cut_off_is_refused() -> anyhow::Result<()> {
    refuses_a_cut_kernel(&operator()?, "kernel/current", "root");
    Ok(())
}

#[test]
fn both_architectures_share_the_versions_of_an_image() -> anyhow::Result<()> {
    let operator = operator()?;
    let released = || {
        let all = operator.json("image ls").unwrap();
        each(&all)
            .filter(|version| version["released"] == true)
            .map(|version| json!([version["version"], version["arch"]]))
            .collect::<Value>()
    };
    (0..160).try_for_each(|number| fs::write(operator.path(&format!("arm/root/{number}")), "x"))?;
    build(&operator, PARTS)?;
    has(&build(&operator, ARM)?, &["joins that for x86_64 in os@1"]);
    assert_eq!(released(), json!([["1", "aarch64"], ["1", "x86_64"]]));
    has(&operator.refused("secure-boot init")?, &["Secure Boot is not supported on aarch64"]);
    has(&operator.done("image show os/amd64")?, &["image show os@1/aarch64"]);
    // Each small file takes a page.
    let line = &operator.json("image show os/arm64")?["release"]["cmdline"];
    assert_eq!(line, "console=tty0 console=ttyAMA0,115200 bootfabric.unpacked=11");

    has(&build(&operator, PARTS)?, &["os@2 does not exist for aarch64 yet"]);
    has(&operator.done("image release os")?, &["does not exist for aarch64", "still boot os@1"]);
    assert!(!operator.done("image set os --cmdline quiet --program init")?.contains("a copy of"));
    has(
        &operator.done("image set os/arm64 --cmdline quiet --program arm/init")?,
        &["a copy of os@1, because os@2 does not exist for aarch64"],
    );
    build(&operator, &format!("{ARM} --version 2"))?;
    assert_eq!(released(), json!([["2", "x86_64"], ["1", "aarch64"]]));
    assert_eq!(
        operator.json("image diff os@1 os@3/arm64")?["from"]["release"],
        id_of(&operator, "os@1/arm64")?
    );
    operator.done("image release os")?;
    assert_eq!(released(), json!([["3", "aarch64"], ["3", "x86_64"]]));
    has(
        &build(&operator, &format!("{ARM} --version 2")).unwrap_err().to_string(),
        &["image rm os@2/aarch64"],
    );
    Ok(())
}

#[test]
fn a_configuration_is_checked_against_both_releases() -> anyhow::Result<()> {
    let operator = operator()?;
    for (root, user) in [("root", "pc"), ("arm/root", "arm")] {
        operator.write(
            &format!("{root}/etc/passwd"),
            format!("root:x:0:0::/:/bin/sh\n{user}:x:9:0::/:/bin/sh\n"),
        );
        operator.write(&format!("{root}/etc/group"), "root:x:0:\n");
    }
    build(&operator, PARTS)?;
    build(&operator, ARM)?;
    let check = |owner: &str| {
        operator.write("c.toml", format!("all.files.'/etc/a' = {{text = 'a', owner = '{owner}'}}"));
        operator.transcript("config check c.toml")
    };
    assert_snapshot!(["pc", "arm", "neither"].map(check).concat());
    Ok(())
}

#[test]
fn kernel_arguments_that_install_an_arm64_machine_are_refused() -> anyhow::Result<()> {
    let operator = operator()?;
    let mut shown = String::new();
    build(&operator, ARM)?;
    for argument in ["bootfabric.root=disk", "bootfabric.disk=serial:A"] {
        shown += &operator.transcript(&format!("image set os --program arm/init --cmdline {argument}"));
    }
    operator.write("c.toml", "all.kernel-args = 'bootfabric.root=disk bootfabric.disk=serial:A'");
    shown += &operator.transcript("config check c.toml");
    shown += &operator.transcript("config set --yes c.toml");
    build(&operator, PARTS)?;
    shown += &operator.transcript("config check c.toml");
    assert_snapshot!(shown);
    Ok(())
}

#[test]
fn a_machine_is_told_that_it_has_no_release_and_then_gets_its_own_from_every_node() -> anyhow::Result<()> {
    let operator = operator()?;
    let Some(link) = Link::new("arches")? else { return Ok(()) };
    build(&operator, PARTS)?;
    let origin = operator.up(&link, "origin", 1)?;
    let farm = Farm::new(&link.host("clients", CLIENTS)?)?;
    let offers = |options, file: &str| {
        eventually(file, TIMEOUT, || {
            farm.send(9, 1, Ipv4Addr::UNSPECIFIED, options).unwrap();
            farm.next(Instant::now() + RETRY).filter(|offer| offer.file.ends_with(file))
        })
    };
    offers(PXE, "bootfabric-has-no-image-for-arm64.efi")?;
    let n7 = boot(&link, &farm, 7, PXE, &["/bootfabric-has-no-image-for-arm64.efi"])?;
    let why = "the image `os` does not exist for aarch64";
    let arm = format!("{N7}&arch=arm64");
    let explained =
        operator.wait(&format!("explain {N7}"), |explanation| explanation["machine"]["detail"] == why)?;
    assert_eq!(
        (&explained["machine"]["state"], &explained["machine"]["arch"]),
        (&json!("failed"), &json!("aarch64"))
    );
    has(&explained["causes"].to_string(), &["--arch arm64"]);
    script(&n7, ORIGIN, &arm, &format!("echo bootfabric: {why}"))?;

    // The loader of an image that no machine boots is on no other node before somebody asks for it.
    operator.done(&format!("image build --name unused {ARM}"))?;
    let x86 = id_of(&operator, "os")?;
    let pc = operator.boot(this_program().as_ref(), &link.host("pc", "10.77.0.2/22")?, 2, &x86, false)?;
    script(&n7, pc.address, N7, &x86)?;
    assert_eq!(get(&n7, pc.address, "/ipxe-arm64.efi")?, ("200".into(), b"loader".into()));

    build(&operator, ARM)?;
    let own = id_of(&operator, "os/arm64")?;
    script(&n7, pc.address, &arm, &own)?;
    origin.process.kill()?;
    offers(PXE, "ipxe-arm64.efi")?;
    offers(HTTP, "http://10.77.0.2/ipxe-arm64.efi")?;
    assert!(get(&n7, pc.address, &format!("/boot/{own}/kernel"))?.1.starts_with(b"MZ"));
    Ok(())
}

#[test]
fn a_rollout_of_a_mixed_group_names_the_missing_release() -> anyhow::Result<()> {
    let operator = operator()?;
    let Some(link) = Link::new("mixed")? else { return Ok(()) };
    [PARTS, ARM, PARTS].iter().try_for_each(|parts| build(&operator, parts).map(drop))?;
    let origin = operator.up(&link, "origin", 1)?;
    let pc = link.host("pc", "10.77.0.2/22")?;
    let _pc = operator.boot(this_program().as_ref(), &pc, 2, &id_of(&operator, "os@1")?, false)?;
    let kernel = format!("/boot/{}/kernel", id_of(&operator, "os@1/arm64")?);
    eventually("the kernel", TIMEOUT, || {
        get(&origin.host, ORIGIN, &kernel).ok().filter(|response| response.0 == "200")
    })?;
    boot(&link, &Farm::new(&link.host("clients", CLIENTS)?)?, 7, PXE, &[&kernel])?;
    operator.wait(&format!("explain {N7}"), |explanation| explanation["machine"]["image"] == "os 1")?;
    operator.wait("explain pc", |explanation| explanation["machine"]["state"] == "running")?;
    has(&String::from_utf8(operator.run("status").stdout)?, &["running, os 1 x86_64"]);

    let why = operator.refused("rollout start os@2 --yes")?;
    has(&why, &["os@2 does not exist for aarch64", N7, "--arch arm64 --version 2"]);
    for (image, warns) in [("os@2", true), ("os", false)] {
        operator.write("c.toml", format!("all.image = '{image}'"));
        assert_eq!(
            operator.done("config set --yes c.toml")?.contains(&format!("{N7} would find no version")),
            warns
        );
    }
    operator.done("image add tool --efi /usr/lib/ipxe/snponly.efi")?;
    has(&operator.refused(&format!("boot once tool {N7}"))?, &["tool@1 does not exist for aarch64"]);
    build(&operator, ARM)?;
    operator.done("rollout start os@2 --dry-run")?;
    operator.done("image rm os@1/arm64 --force")?;
    has(&operator.refused("rollout start os@2 --yes")?, &["roll back", "os@1 does not exist for aarch64"]);
    Ok(())
}

#[test]
fn an_upgrade_names_the_missing_program_of_an_architecture_and_continues_with_it() -> anyhow::Result<()> {
    let operator = operator()?;
    build(&operator, PARTS)?;
    build(&operator, ARM)?;
    let mut second = fs::read(operator.path("arm/init"))?;
    *second.last_mut().unwrap() ^= 1;
    operator.write("arm/second", second);
    let old = id_of(&operator, "os/arm64")?;
    // Beside a checkout, the program would find its sibling for arm64.
    fs::copy(this_program(), operator.path("bootfabric"))?;
    let operator = operator.using(operator.path("bootfabric"));

    let upgrade = "upgrade --yes --all-off --program /bin/busybox";
    has(&operator.done(upgrade)?, &["os@1/aarch64 will keep an earlier program", "make install ARCH=arm64"]);
    assert_eq!(id_of(&operator, "os/arm64")?, old);
    let done = operator.done_json(&format!("{upgrade} --program arm/second"))?;
    assert_eq!((&done["versions"], &done["left_out"]), (&json!(["os@1"]), &json!([])));
    assert_ne!(id_of(&operator, "os/arm64")?, old);
    Ok(())
}
