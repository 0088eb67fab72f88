//! Images for servers as they come from the factory: shim, loaders, microcode, and the tools of other distributions.
//! `vm::factory` boots them.

mod built;
mod changes;
mod firmware;

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Command;

use anyhow::ensure;
use netlab::Host;

use crate::builds::with_parts;
use crate::network::foreign_images::{path_in, script};
use testkit::link::{CLIENTS, Link, udhcpc};
use testkit::operator::{ORIGIN, Operator, PARTS, get};
use testkit::parts::{self, KERNEL};
use testkit::parts::{has, succeeded};
use testkit::this_program;

const BUILD: &str = "image build root --name t --modules virtio --no-shell --fast --program /bin/busybox";
pub(crate) const SHIM: &str = "usr/lib/shim/shimx64.efi.signed";
pub(crate) const GRUB: &str = "usr/lib/grub/x86_64-efi-signed/grubnetx64.efi.signed";

/// Returns a directory with these Debian packages, which are downloaded once.
pub(crate) fn unpacked(suite: &str, packages: &[&str]) -> PathBuf {
    let directory = model::paths::assets_directory().join(format!("{suite}-{}", packages.join("-")));
    fs::create_dir_all(directory.parent().unwrap()).unwrap();
    let lock = fs::File::create(directory.with_extension("lock")).unwrap();
    lock.lock().unwrap();
    if !directory.exists() {
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/unpack.sh");
        parts::run(Command::new(script).args([suite, "amd64"]).arg(&directory).args(packages));
    }
    directory
}

/// Returns Debian 12's iPXE for UEFI, which is from 2019.
pub(crate) fn old_ipxe() -> PathBuf {
    unpacked("bookworm", &["ipxe"]).join("usr/lib/ipxe/snponly.efi")
}

pub(crate) fn signed_loaders(suite: &str) -> PathBuf {
    unpacked(suite, &["shim-signed", "grub-efi-amd64-signed"])
}

/// Returns what a command that succeeds says on standard error.
fn notes(operator: &Operator, command: &str) -> String {
    let output = operator.run(command);
    parts::done(&output);
    String::from_utf8(output.stderr).unwrap()
}

fn exported(operator: &Operator, blob: &str) -> Vec<u8> {
    let _ = fs::remove_file(operator.path(blob));
    operator.done(&format!("image export t --blob {blob} -o {blob}")).unwrap();
    fs::read(operator.path(blob)).unwrap()
}

#[test]
fn a_shim_is_taken_from_the_root_and_must_accept_grub_and_kernel() {
    let operator = with_parts();
    let signed = signed_loaders("bookworm");
    let kernel = model::paths::assets_directory().join("kernel/current");
    let build = format!("{BUILD} --no-root-modules --shim --kernel");
    let with_signed = format!("{build} {}", kernel.display());
    has(&operator.refused(&with_signed).unwrap(), &["no signed shim", "shim-x64", "--loader shim=PATH"]);
    operator.write("root/boot/efi/EFI/rocky/shimx64.efi", fs::read(signed.join(SHIM)).unwrap());
    has(&operator.refused(&with_signed).unwrap(), &["no signed grub"]);
    operator.write("root/boot/efi/EFI/rocky/grubx64.efi", fs::read(old_ipxe()).unwrap());
    has(&operator.refused(&with_signed).unwrap(), &["has not signed GRUB"]);
    let grub = fs::read(signed.join(GRUB)).unwrap();
    let mut revoked = grub.clone();
    let generation = grub.windows(6).rposition(|window| window == b"\ngrub,").unwrap() + 6;
    revoked[generation] = b'1';
    operator.write("root/boot/efi/EFI/rocky/grubx64.efi", revoked);
    has(&operator.refused(&with_signed).unwrap(), &["has revoked"]);
    operator.write("root/boot/efi/EFI/rocky/grubx64.efi", &grub);
    has(&operator.refused(&format!("{build} kernel")).unwrap(), &["has not signed the kernel"]);

    operator.shell("tar -C root -cf root.tar .");
    has(&notes(&operator, &with_signed.replace("build root", "build root.tar")), &["stops no attacker"]);
    assert!(exported(&operator, "grub") == grub);

    let named = format!("--defaults --kernel kernel --loader shim={}", signed.join(SHIM).display());
    has(&notes(&operator, &format!("{BUILD} {named}")), &["only if `loaders`"]);
    operator.write("other", "any loader");
    for name in ["shim", "grub"] {
        notes(&operator, &format!("{BUILD} --defaults --kernel kernel --loader {name}=other"));
        assert_eq!(exported(&operator, name), b"any loader");
    }
    has(&notes(&operator, &format!("{BUILD} {named} --shim")), &["has not signed the kernel"]);

    let unsigned = unpacked("bookworm", &["shim-unsigned"]).join("usr/lib/shim/shimx64.efi");
    operator.write("root/boot/efi/EFI/rocky/shimx64.efi", fs::read(unsigned).unwrap());
    has(
        &operator.refused(&format!("{with_signed} --defaults")).unwrap(),
        &["Microsoft has not signed the shim"],
    );
}

#[test]
fn microcode_comes_first_and_uncompressed() {
    let operator = with_parts();
    operator.write("root/usr/lib/firmware/intel-ucode/06-8f-08", "of intel");
    operator.write("root/usr/lib/firmware/intel-ucode/06-8f-07", "of intel");
    let caveats = "root/usr/share/microcode_ctl/ucode_with_caveats";
    for (model, line) in
        [("06-2d-07", ""), ("06-4e-03", "disable early late"), ("06-55-04", "#disable early")]
    {
        operator.write(&format!("{caveats}/intel/intel-ucode/{model}"), format!("old {model}, "));
        operator.write(&format!("{caveats}/intel-{model}/intel-ucode/{model}"), format!("new {model}, "));
        operator.write(
            &format!("{caveats}/intel-{model}/config"),
            format!("model GenuineIntel {model}\n{line}\n"),
        );
    }
    operator.write("root/etc/microcode_ctl/ucode_with_caveats/disallow-intel-06-2d-07", "");
    let intel = "old 06-2d-07, old 06-4e-03, new 06-55-04, of intel";
    operator.write("root/usr/lib/firmware/amd-ucode/microcode_amd_fam19h.bin", "of amd");
    operator.shell("tar -C root -cf root.tar .");
    for source in ["root", "root.tar"] {
        let build = format!("{BUILD} -v --kernel kernel").replace("build root", &format!("build {source}"));
        has(&operator.printed(&build).unwrap(), &["microcode"]);
        exported(&operator, "first-stage");
        for (file, content) in [("GenuineIntel", intel), ("AuthenticAMD", "of amd")] {
            let path = format!("kernel/x86/microcode/{file}.bin");
            assert_eq!(operator.shell(&format!("cpio -i --to-stdout -F first-stage {path}")), content);
        }
        has(&operator.printed("image show t").unwrap(), &["microcode", "program"]);
    }
    operator.done(&format!("{BUILD} --kernel kernel --no-firmware")).unwrap();
    assert!(!exported(&operator, "first-stage").starts_with(b"070701"));
}

#[test]
fn a_build_needs_no_program_that_packs() {
    let operator = with_parts();
    for name in ["broken/mksquashfs", "broken/tar2sqfs"] {
        operator.write(name, "#!/bin/sh\nexit 1\n");
        fs::set_permissions(operator.path(name), fs::Permissions::from_mode(0o755)).unwrap();
    }
    operator.write("root/etc/one", "text");
    fs::hard_link(operator.path("root/etc/one"), operator.path("root/etc/two")).unwrap();
    let path = format!("{}:{}", operator.path("broken").display(), std::env::var("PATH").unwrap());
    let mut build = operator.tool(this_program());
    succeeded(&build.env("PATH", path).args(BUILD.split(' ')).args(["--kernel", "kernel"]).output().unwrap());
    operator.done("image export t --blob root -o packed").unwrap();
    assert_eq!(operator.shell("unsquashfs -cat packed etc/two"), "text");
    has(&operator.shell("unsquashfs -l packed"), &[&format!("{KERNEL}/kernel/virtio_net.ko")]);
}

#[test]
fn the_loaders_of_enterprise_linux_are_found_and_an_old_ipxe_is_named() {
    let operator = with_parts();
    // A copy of the program has no loaders beside it.
    fs::copy(this_program(), operator.path("program")).unwrap();
    operator.write("ipxe/undionly.kpxe", "for a BIOS");
    operator.write("ipxe/ipxe-snponly-x86_64.efi", fs::read(old_ipxe()).unwrap());
    operator.write("s.ipxe", "#!ipxe\nshell\n");
    let script = "mount -t tmpfs none /usr/share; cp -r ipxe /usr/share; mount -t tmpfs none /usr/lib/ipxe
                  for own in /usr/lib/bootfabric /usr/local/lib/bootfabric; do [ ! -d $own ] || mount -t tmpfs none $own; done
                  ./program image add t --script s.ipxe 2>&1";
    has(
        &succeeded(&operator.tool("unshare").args(["-rm", "sh", "-ec", script]).output().unwrap()),
        &["from before 2023", "VLAN", "initrd"],
    );
    let shown: serde_json::Value = operator.done_json("image show t").unwrap();
    assert_eq!(shown["release"]["loaders"][0]["blob"]["size"], "for a BIOS".len());

    let recent = unpacked("trixie", &["ipxe"]).join("usr/lib/ipxe/snponly.efi");
    let messages =
        notes(&operator, &format!("image add t --script s.ipxe --loader snponly.efi={}", recent.display()));
    assert!(!messages.contains("2023"), "{messages}");
}

/// Starts a node with the image `t`, and returns a client that the configuration lists with the image `tool`.
/// The shell script `prepare` makes the files for the `options` of `image add`.
fn client_of_tool(link: &Link, prepare: &str, options: &str) -> anyhow::Result<Host> {
    let operator = link.operator_with_parts("")?;
    operator.done(&format!("image build --name t --fast {PARTS}"))?;
    parts::run(operator.other("sh").args(["-ec", prepare]));
    operator.done(&format!("image add tool {options}"))?;
    let client = link.host("client", CLIENTS)?;
    operator.set_configuration(&format!("node.n1 = {{mac = '{}', image = 'tool'}}", client.mac()))?;
    operator.up(link, "origin", 1)?;
    Ok(client)
}

fn download(client: &Host, path: &str) -> anyhow::Result<Vec<u8>> {
    let (code, body) = get(client, ORIGIN, path)?;
    ensure!(code == "200", "{path}: {code}");
    Ok(body)
}

#[test]
fn a_foreign_image_has_its_own_loader_and_initrds_that_a_kernel_can_join() -> anyhow::Result<()> {
    let prepare = "printf '070701 odd.' >one; printf 070701second >two; printf special >own";
    let options =
        format!("--kernel kernel/boot/vmlinuz-{KERNEL} --initrd one --initrd two --loader undionly.kpxe=own");
    let Some(link) = Link::new("initrds")? else { return Ok(()) };
    let client = client_of_tool(&link, prepare, &options)?;
    let script = script(&client, ORIGIN, &client.mac().to_string(), "initrd2")?;
    assert_eq!(download(&client, path_in(&script, "files/initrd1"))?, b"070701 odd.\0");
    assert_eq!(download(&client, path_in(&script, "files/initrd2"))?, b"070701second");
    assert_eq!(download(&client, "/undionly.kpxe")?, b"special");
    assert_eq!(download(&client, "/snponly.efi")?, b"loader", "only a named loader replaces the fabric's");
    Ok(())
}

#[test]
fn a_foreign_shim_finds_the_files_of_its_image_at_the_top() -> anyhow::Result<()> {
    let shim = signed_loaders("bookworm").join(SHIM);
    let prepare = "mkdir -p tree/grub; printf second >tree/grubx64.efi; printf menu >tree/grub/grub.cfg";
    let options = format!("--efi {} --file .=tree", shim.display());
    let Some(link) = Link::new("top")? else { return Ok(()) };
    let client = client_of_tool(&link, prepare, &options)?;
    script(&client, ORIGIN, &client.mac().to_string(), "program.efi")?;
    assert!(download(&client, "/shimx64.efi")? == fs::read(&shim)?);
    assert_eq!(download(&client, "/grubx64.efi")?, b"second");
    assert_eq!(download(&client, "/grub/grub.cfg")?, b"menu");
    assert!(download(&client, "/grub/other.cfg").is_err());

    let alone = notes(&Operator::with_fabric(""), &format!("image add t --efi {}", shim.display()));
    has(&alone, &["is a shim", "--file grubx64.efi=PATH"]);
    Ok(())
}

/// GRUB speaks TFTP, and takes its address from a lease.
#[test]
fn only_firmware_that_has_a_lease_and_asks_by_tftp_gets_the_shim() -> anyhow::Result<()> {
    let path = signed_loaders("bookworm").join(SHIM);
    let shim = fs::read(&path)?;
    let options = format!("--efi {} --file grubx64.efi=second", path.display());
    let Some(link) = Link::new("shim")? else { return Ok(()) };
    let client = client_of_tool(&link, "printf second >second", &options)?;
    script(&client, ORIGIN, &client.mac().to_string(), "program.efi")?;
    let boot_file = |protocol: &str| {
        let url = format!("{protocol}://{ORIGIN}/boot.efi");
        let output = client.command("curl").args(["-sSf", "--max-time", "20", &url]).output()?;
        parts::done(&output);
        anyhow::Ok(output.stdout)
    };
    assert!(boot_file("tftp")? == b"loader", "a machine without a lease gets iPXE");

    let address = udhcpc(&client)?;
    client.namespace().ip(&["-4", "address", "flush", "dev", client.interface()])?;
    client.add_address(format!("{address}/22").parse()?)?;
    assert!(boot_file("tftp")? == shim);
    assert!(boot_file("http")? == b"loader");
    Ok(())
}
