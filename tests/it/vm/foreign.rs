//! Real firmware boots foreign images: memtest86+, Debian's installer, a script, and the local disk.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, ensure};
use netlab::{Hardware, Host, Mac, Machine};
use serde_json::{Value, json};

use testkit::cluster::assets::RootKind;
use testkit::cluster::{BOOT_DEADLINE, Boot, Cluster, HostNode, STEP_DEADLINE};
use testkit::operator::{each, get};
use testkit::parts::has;
use testkit::parts::{User, done, refused, run};
use testkit::{eventually, this_program};

const MEMTEST: &str = "image add memtest --kernel memtest86+x64.efi --cmdline console=ttyS0,115200";
/// A part of its screen.
const TESTING: &str = "Memtest86+ v";
const PRESEED: &str = "d-i preseed/early_command string echo preseeded on $(cat /proc/cmdline | sed 's/.*marker=//') >/dev/ttyS0\n";

fn mac(number: u8) -> Mac {
    Mac([0x52, 0x54, 0, 0, 5, number])
}

/// Copies the foreign programs into `directory`, and runs a shell `script` there.
fn prepare(directory: &Path, script: &str) {
    let programs = model::paths::assets_directory().join("foreign");
    assert!(programs.is_dir(), "run tests/assets.sh foreign");
    run(Command::new("sh")
        .args(["-ec", &format!("cp \"$0\"/* .\n{script}")])
        .arg(programs)
        .current_dir(directory));
}

struct Site {
    origin: HostNode,
    client: Host,
    cluster: Cluster,
}

impl Site {
    fn new(boot: Boot, script: &str) -> anyhow::Result<Option<Self>> {
        let Some(cluster) = Cluster::in_test(this_program().as_ref(), "foreign", RootKind::Busybox, boot)?
        else {
            return Ok(None);
        };
        prepare(cluster.lab().directory(), script);
        let origin = cluster.start_host("origin", cluster.make_home("origin")?, &[])?;
        let client = cluster.lab().host_at("client", "10.77.0.9/22".parse()?, cluster.switch())?;
        Ok(Some(Self { origin, client, cluster }))
    }

    fn operate(&self, line: &str) {
        let words = shlex::split(line).unwrap();
        let mut command = self.origin.command(&words.iter().map(String::as_str).collect::<Vec<_>>());
        done(&command.current_dir(self.cluster.lab().directory()).output().unwrap());
    }

    /// Gives the machines `n1`, `n2` and so on these images.
    fn assign(&self, images: &[&str]) -> anyhow::Result<()> {
        let node = |(n, image)| format!("node.n{n} = {{mac = '{}', image = '{image}'}}\n", mac(n));
        fs::write(
            self.cluster.lab().directory().join("c.toml"),
            (1..).zip(images).map(node).collect::<String>(),
        )?;
        self.operate("config set --yes c.toml");
        Ok(())
    }

    /// Powers a machine on, and waits for a text on its console.
    fn boot(&self, name: &str, number: u8, text: &str) -> anyhow::Result<Machine> {
        let spec = self.cluster.spec(name).mac(mac(number)).memory_mib(1024);
        // Under UEFI, memtest86+ needs a graphics card.
        let machine =
            self.cluster.lab().machine_with(&spec, &Hardware::default().display(), self.cluster.switch())?;
        machine.console().wait_for(text, BOOT_DEADLINE)?;
        Ok(machine)
    }

    /// Waits until a node shows that the machine `name` runs a foreign image.
    fn shows(&self, node: std::net::Ipv4Addr, name: &str, image: &str) -> anyhow::Result<()> {
        let now = || {
            serde_json::from_slice::<Value>(
                &get(&self.client, node, &format!("/fleet.json?machine={name}")).ok()?.1,
            )
            .ok()
        };
        let is_right = |explanation: &Value| {
            explanation["machine"]["state"] == "foreign" && explanation["machine"]["image"] == image
        };
        eventually(image, STEP_DEADLINE, || now().filter(is_right))
            .with_context(|| format!("{:?}", now()))
            .map(drop)
    }
}

#[test]
#[ignore = "verify: only a machine runs a foreign kernel"]
fn a_bios_boots_memtest_once_and_an_installer_from_a_neighbour() -> anyhow::Result<()> {
    // The installer comes out of an ISO image, as the guide shows.
    let iso = "xorriso -as mkisofs -r -o a.iso linux initrd.gz; mkdir iso; bsdtar -xf a.iso -C iso";
    let Some(site) = Site::new(Boot::Bios, iso)? else { return Ok(()) };
    fs::write(site.cluster.lab().directory().join("preseed.cfg"), PRESEED)?;
    site.operate(MEMTEST);
    site.operate(
        "image add installer --kernel iso/linux --initrd iso/initrd.gz --file preseed.cfg --cmdline \
         'auto=true priority=critical url={url}/preseed.cfg netcfg/no_default_route=true netcfg/get_nameservers= \
         --- console=ttyS0 quiet marker={name}/{mac}/{netmask}'",
    );
    site.assign(&["busybox", "installer"])?;
    site.operate("boot once memtest n1");
    let neighbour = site.cluster.power_on_as(&site.origin.direct("neighbour", 5, "")?)?;
    let address = neighbour.started()?.address;
    eventually("the neighbour keeps both images", BOOT_DEADLINE, || {
        let images = site.origin.status().ok()?.images;
        (images.iter().filter(|image| image.keepers == 2).count() == 2).then_some(())
    })?;
    site.origin.process.kill()?;
    site.origin.host.delete()?;

    site.boot("testing", 1, TESTING)?.delete()?;
    site.shows(address, "n1", "memtest 1")?;
    site.boot("back", 1, RootKind::Busybox.booted_text())?.delete()?;
    site.boot("installing", 2, &format!("preseeded on n2/{}/255.255.252.0", mac(2)))?;
    site.shows(address, "n2", "installer 1")
}

/// Makes a disk from which both firmwares print a text, a script, and two initrds that need each other.
const OTHERS: &str = r#"echo 'on the local disk' | mkfs.vfat -m - -C disk 8192
printf 'echo on the local disk\nsleep 600\n' >grub.cfg; mkdir -p EFI/BOOT
grub-mkimage -O x86_64-efi -p / -c grub.cfg -o EFI/BOOT/BOOTX64.EFI echo sleep; mcopy -s -i disk EFI ::
printf '#!ipxe\ndhcp\necho script of ${bootfabric-name}\nchain memtest86+x64.efi console=ttyS0,115200\n' >a.ipxe
cp /bin/busybox "$0"/../kernel/current/boot/vmlinuz-* .; mv vmlinuz-* vmlinuz; echo busybox | cpio -oH newc | gzip >one
printf '#!/busybox sh\necho both initrds; /busybox sleep 600\n' >init; chmod +x init; echo init | cpio -oH newc | gzip >two"#;

#[test]
#[ignore = "soak: ten starts of the firmware"]
fn both_firmwares_start_the_local_disk_a_script_and_two_initrds() -> anyhow::Result<()> {
    for (boot, of_efi) in [(Boot::Bios, "the image needs UEFI"), (Boot::Uefi, TESTING)] {
        let Some(site) = Site::new(boot, OTHERS)? else { return Ok(()) };
        site.operate("image add script --script a.ipxe --file memtest86+x64.efi");
        site.operate(
            "image add two --kernel vmlinuz --initrd one --initrd two --cmdline 'console=ttyS0 quiet'",
        );
        site.operate("image add program --efi memtest86+x64.efi --cmdline console=ttyS0,115200");
        site.assign(&["local-disk", "script", "two", "program"])?;

        let spec =
            site.cluster.spec("n1").mac(mac(1)).disk(&site.cluster.lab().directory().join("disk")).reboots();
        let machine = site.cluster.power_on_as(&spec)?.machine;
        // The lab puts disks before the network.
        machine.console().wait_for("on the local disk", BOOT_DEADLINE)?;
        let devices = machine.monitor("qom-list", &json!({ "path": "/machine/peripheral-anon" }))?;
        let disk =
            each(&devices).find(|device| device["type"] == "child<virtio-blk-pci>").context("no disk")?;
        let path = format!("/machine/peripheral-anon/{}", disk["name"].as_str().unwrap());
        machine.monitor("qom-set", &json!({ "path": path, "property": "bootindex", "value": 9 }))?;
        machine.monitor("system_reset", &json!({}))?;
        for text in ["loading local-disk", "on the local disk"] {
            machine.console().wait_for(text, BOOT_DEADLINE)?;
        }
        machine.delete()?;
        site.shows(site.origin.node.address, "n1", "local-disk")?;

        let machine = site.boot("n2", 2, TESTING)?;
        ensure!(machine.console().contains("script of n2"));
        machine.delete()?;
        site.boot("n3", 3, "both initrds")?.delete()?;
        site.boot("n4", 4, of_efi)?.delete()?;
        site.shows(site.origin.node.address, "n2", "script 1")?;
    }
    Ok(())
}

#[test]
#[ignore = "soak: three starts of the firmware, and a timeout"]
fn an_unprivileged_user_tries_a_foreign_image() {
    let user = User::new();
    prepare(&user.path(""), "");
    for line in ["init", "secure-boot init", MEMTEST] {
        done(&user.run(&line.split(' ').collect::<Vec<_>>()));
    }
    has(&refused(&user.run(&["lab", "try", "memtest"])), &["--expect"]);
    let tried = user.run(&["lab", "try", "memtest", "--expect", TESTING]);
    done(&tried);
    has(&String::from_utf8_lossy(&tried.stdout), &["memtest works on BIOS and UEFI"]);
    // Only iPXE prints this.
    let tried = user.run(&["lab", "try", "memtest", "--expect", "loading memtest", "--patience", "40"]);
    refused(&tried);
    has(&String::from_utf8_lossy(&tried.stdout), &["did not print"]);
}
