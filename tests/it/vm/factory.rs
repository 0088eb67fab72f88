//! Servers as they come from the factory: Microsoft's keys, a VLAN in the firmware, a slow link, and microcode.

use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use netlab::{EventLog, Firmware, Mac, MachineSpec, Uefi};
use serde_json::Value;

use crate::network::factory_keys::{GRUB, SHIM, signed_loaders, unpacked};
use testkit::cluster::assets::{Assets, RootKind::Busybox};
use testkit::cluster::{BOOT_DEADLINE, Boot, Cluster, HostNode, MachineNode, STEP_DEADLINE};
use testkit::operator::{each, get};
use testkit::parts::{done, run};
use testkit::{eventually, this_program};

const LOCKED_DOWN: &str = "Kernel is locked down from EFI Secure Boot";
const MEMORY_MIB: u32 = 768;
const SLOW_LINK: Duration = Duration::from_secs(20);

fn mac(number: u8) -> Mac {
    Mac([0x52, 0x54, 0, 0xfa, 0, number])
}

struct Site {
    cluster: Cluster,
    origin: HostNode,
}

impl Site {
    fn new(name: &'static str, boot: Boot) -> anyhow::Result<Option<Self>> {
        let Some(cluster) = Cluster::in_test(this_program().as_ref(), name, Busybox, boot)? else {
            return Ok(None);
        };
        let origin = cluster.start_host("origin", cluster.make_home("origin")?, &[])?;
        Ok(Some(Self { cluster, origin }))
    }

    fn path(&self, name: &str) -> PathBuf {
        self.cluster.lab().directory().join(name)
    }

    /// Returns the command that builds an image from the busybox root and the files in the directory `more`.
    fn build(&self, name: &str, more: &Path, kernel: &Path, options: &[&str]) -> anyhow::Result<Command> {
        let tar = self.path(&format!("{name}.tar"));
        fs::copy(self.cluster.assets().root(Busybox)?, &tar)?;
        run(Command::new("tar").arg("-rf").arg(&tar).arg("-C").arg(more).arg("./usr"));
        let line = Assets::kernel_cmdline("");
        let mut command = self.origin.command(&["image", "build", "--fast", "--modules", "virtio"]);
        command.args(["--name", name, "--cmdline", &line]).args(options).arg("--kernel").arg(kernel).arg(tar);
        Ok(command)
    }

    fn configure(&self, text: &str) -> anyhow::Result<()> {
        self.origin.configure(text).map(drop)
    }

    /// Waits until the status of `node` shows the machine at `address` as online, or as offline.
    fn wait_for_status(&self, node: Ipv4Addr, address: Ipv4Addr, is_online: bool) -> anyhow::Result<()> {
        eventually(&format!("{address} with online = {is_online}"), STEP_DEADLINE, || {
            let (_, body) = get(&self.origin.host, node, "/fleet.json").ok()?;
            let status: Value = serde_json::from_slice(&body).ok()?;
            let machine =
                each(&status["machines"]).find(|machine| machine["address"] == address.to_string())?;
            ((machine["online"] == true) == is_online).then_some(())
        })?;
        Ok(())
    }

    fn power_on(&self, number: u8, uefi: Uefi) -> anyhow::Result<MachineNode> {
        let spec = MachineSpec::new(&format!("n{number}"), Firmware::Uefi(uefi));
        self.cluster.power_on_as(&spec.memory_mib(MEMORY_MIB).mac(mac(number)).reboots())
    }
}

fn is_healthy(machine: &MachineNode, events: &EventLog) -> anyhow::Result<()> {
    let is_there = |event: &netlab::Event| event.is("rollout-step") && event.text("state") == Some("healthy");
    events.wait_for("healthy", BOOT_DEADLINE, is_there).with_context(|| machine.machine.describe())?;
    Ok(())
}

#[test]
#[ignore = "verify: only firmware runs shim and GRUB, and checks their signatures"]
fn with_microsofts_keys_a_machine_boots_from_a_neighbour_takes_a_rollout_and_boots_the_next()
-> anyhow::Result<()> {
    let Some(site) = Site::new("factory", Boot::Uefi)? else { return Ok(()) };
    let kernel = site.cluster.assets().kernel()?;
    done(&site.build("busybox", &signed_loaders("bookworm"), &kernel, &["--shim"])?.output()?);
    site.origin.operate(&["image", "release", "busybox"])?;
    site.origin.operate(&["image", "set", "busybox", "--cmdline", &Assets::kernel_cmdline("lab.new=1")])?;
    let neighbour = site
        .cluster
        .power_on_as(&site.origin.direct("neighbour", 5, "")?.memory_mib(MEMORY_MIB).reboots())?;
    neighbour.booted(Busybox)?;
    let address = neighbour.started()?.address;
    site.origin.process.kill()?;

    let first = site.power_on(1, Uefi::factory_keys())?;
    first.booted(Busybox)?;
    assert_eq!(first.count(LOCKED_DOWN), 1);
    assert_eq!(first.count("Secure Boot is on, through a shim"), 1);
    let first_address = first.started()?.address;
    ensure!(first.complete("root")?.iter().all(|source| source.address == address.to_string()));
    neighbour.machine.kill()?;
    // A rollout would wait for the neighbour, if it started before its death is known. Ask the machine that stays: a
    // node that has just started may show the neighbour as offline only because it has not heard of it yet.
    site.wait_for_status(first_address, address, false)?;

    let origin = site.cluster.start_host("returned", site.origin.home.clone(), &[])?;
    let site = Site { origin, ..site };
    let events = first.later_events();
    site.wait_for_status(site.origin.node.address, first_address, true)?;
    site.wait_for_status(site.origin.node.address, address, false)?;
    ensure!(site.origin.operate(&["hardware", &first_address.to_string()])?.contains("through a shim"));
    site.origin.operate(&["rollout", "start", "busybox@3", "--yes"])?;
    is_healthy(&first, &events)?;
    assert_eq!(first.count(LOCKED_DOWN), 2);
    assert_eq!(first.count("Loading from"), 1, "the rollout used kexec");
    eventually("the end of the rollout", STEP_DEADLINE, || {
        let script =
            get(&site.origin.host, site.origin.node.address, "/boot.ipxe?mac=02:00:00:00:00:01").ok()?;
        String::from_utf8(script.1).ok().filter(|script| script.contains("lab.new=1"))
    })?;
    site.origin.process.kill()?;

    let second = site.power_on(2, Uefi::factory_keys())?;
    second.booted(Busybox)?;
    assert_eq!(second.count(LOCKED_DOWN), 1);
    ensure!(second.machine.console().contains(" lab.new=1 "), "{}", second.machine.describe());
    Ok(())
}

/// The first distribution boots with Secure Boot off. The second has other files under the same names, and a lazy root.
#[test]
#[ignore = "soak: three boots, and Debian 13's kernel"]
fn each_machine_gets_the_shim_of_its_own_image() -> anyhow::Result<()> {
    let Some(site) = Site::new("shims", Boot::Uefi)? else { return Ok(()) };
    let kernel = site.cluster.assets().kernel()?;
    let bookworm = signed_loaders("bookworm");
    done(&site.build("busybox", &bookworm, &kernel, &["--shim"])?.output()?);
    let kernel = unpacked("trixie", &["linux-image-cloud-amd64"]);
    done(&site.build("later", &signed_loaders("trixie"), &kernel, &["--shim"])?.output()?);
    let menu = site.path("grub.cfg");
    fs::write(&menu, "echo The menu of the installer\nsleep 600\n")?;
    let mut add = site.origin.command(&["image", "add", "installer"]);
    add.arg("--efi")
        .arg(bookworm.join(SHIM))
        .arg(format!("--file=grubx64.efi={}", bookworm.join(GRUB).display()));
    done(&add.arg(format!("--file=grub/grub.cfg={}", menu.display())).output()?);
    for image in ["busybox", "later"] {
        site.origin.operate(&["image", "release", image])?;
    }
    site.configure(&format!(
        "all.image = 'busybox'\nnode.n2 = {{mac = '{}', image = 'later', kernel-args = 'bootfabric.hash=no bootfabric.root-cache=16M'}}\nnode.n3.mac = '{}'",
        mac(2),
        mac(3)
    ))?;
    site.origin.operate(&["boot", "once", "installer", "n3"])?;

    for (number, uefi, locked) in [(1, Uefi::default(), 0), (2, Uefi::factory_keys(), 1)] {
        let machine = site.power_on(number, uefi)?;
        machine.machine.console().wait_for(Busybox.booted_text(), BOOT_DEADLINE)?;
        assert_eq!((machine.count("Loading from"), machine.count(LOCKED_DOWN)), (1, locked));
        let is_lazy = machine.events().all().iter().any(|event| event.is("root-readable"));
        ensure!(is_lazy || number == 1, "the locked-down kernel had no lazy root");
        machine.machine.kill()?;
    }
    let foreign = site.power_on(3, Uefi::factory_keys())?;
    foreign.machine.console().wait_for("The menu of the installer", BOOT_DEADLINE)?;
    let shown = || {
        let page = get(&site.origin.host, site.origin.node.address, "/fleet.json?machine=n3").ok()?;
        serde_json::from_slice::<Value>(&page.1).ok()
    };
    eventually("a foreign machine without an order", STEP_DEADLINE, || {
        shown().filter(|explanation| {
            explanation["machine"]["state"] == "foreign"
                && explanation["machine"]["next_boot"] != "installer@1"
        })
    })
    .with_context(|| format!("{:?}", shown()))?;
    Ok(())
}

/// The node's own configuration is served as a file, with a first peer that has only the kernel.
#[test]
#[ignore = "soak: one boot"]
fn grub_takes_the_first_stage_from_the_next_node() -> anyhow::Result<()> {
    let Some(site) = Site::new("next-node", Boot::Uefi)? else { return Ok(()) };
    let kernel = site.cluster.assets().kernel()?;
    done(&site.build("busybox", &signed_loaders("bookworm"), &kernel, &["--shim"])?.output()?);
    site.origin.operate(&["image", "release", "busybox"])?;
    site.configure(&format!("node.n1 = {{mac = '{}', address = '10.77.0.8'}}", mac(1)))?;
    let address = site.origin.node.address;
    let asker = site.cluster.lab().host_at("asker", "10.77.0.9/22".parse()?, site.cluster.switch())?;
    let text = eventually("the configuration", STEP_DEADLINE, || {
        String::from_utf8(get(&asker, address, "/grub/grub.cfg").ok()?.1)
            .ok()
            .filter(|text| text.contains("linux"))
    })?;
    let path = text.split(['(', ')', ' ']).find(|word| word.ends_with("/kernel")).context("no kernel")?;
    let copy = site.path(&format!("partial{path}"));
    fs::create_dir_all(copy.parent().context("no directory")?)?;
    fs::write(copy, get(&asker, address, path)?.1)?;
    let mut tftp = asker.command("dnsmasq");
    tftp.args(["--no-daemon", "--port=0", "--enable-tftp", "--conf-file=/dev/null", "--tftp-root"]);
    let _tftp = asker.spawn("tftp", tftp.arg(site.path("partial")))?;
    fs::create_dir_all(site.path("files/grub"))?;
    let text = text.replace("=10.77.0.9/", "=10.77.0.8/").replace("for peer in", "for peer in 10.77.0.9");
    site.origin.process.kill()?;
    let files = site.path("files").display().to_string();
    let origin = site.cluster.start_host("returned", site.origin.home.clone(), &["--files", &files])?;
    let text = text.replace(&address.to_string(), &origin.node.address.to_string());
    fs::write(site.path("files/grub/grub.cfg"), text)?;

    let machine = site.power_on(1, Uefi::factory_keys())?;
    machine.booted(Busybox)?;
    assert_eq!(machine.count("Loading from"), 2);
    Ok(())
}

/// This computer's kernel need not have VLANs, so a first machine routes between the origin and the neighbour.
/// OVMF's driver has no room for the tag of a full frame.
#[test]
#[ignore = "soak: three boots"]
fn a_machine_with_a_vlan_in_its_uefi_boots() -> anyhow::Result<()> {
    let Some(site) = Site::new("uefi-vlan", Boot::Uefi)? else { return Ok(()) };
    site.configure(&format!(
        "[subnet.'10.90.0.0/24']\npools = '10.90.0.16-10.90.0.99'\nrouters = '10.90.0.1'\n\
         [node.n1]\nmac = '{}'\nkernel-args = 'bootfabric.vlan=100'\noptions.mtu = 1496\n\
         [node.neighbour]\nmac = '52:54:00:d1:ec:03'\n\
         [node.router]\nmac = '52:54:00:d1:ec:02'\nnetwork.tagged = {{on = 'boot', vlan = 100, address = '10.90.0.1/24'}}\n",
        mac(1)
    ))?;
    site.origin.host.namespace().ip(&["route", "add", "10.90.0.0/24", "via", "10.77.0.2"])?;
    let router =
        site.cluster.power_on_as(&site.origin.direct("router", 2, "sysctl.net.ipv4.ip_forward=1")?)?;
    router.booted(Busybox)?;
    let line = "bootfabric.vlan=100 bootfabric.gateway=10.90.0.1";
    let neighbour =
        site.cluster.power_on_as(&site.origin.direct_at("neighbour", 3, "10.90.0.3/24", line)?)?;
    neighbour.booted(Busybox)?;
    neighbour.started()?;
    site.origin.process.kill()?;
    router.machine.kill()?;

    let machine = site.power_on(1, Uefi::with_vlan(mac(1), 100, &site.path("vlan.fd"))?)?;
    machine.booted(Busybox)?;
    assert_eq!(machine.started()?.address.octets()[..3], [10, 90, 0]);
    Ok(())
}

#[test]
#[ignore = "soak: two boots that wait for their link"]
fn a_machine_with_a_slow_link_boots_from_the_network_and_from_its_disk() -> anyhow::Result<()> {
    let Some(cluster) = Cluster::in_test(this_program().as_ref(), "slow-link", Busybox, Boot::Bios)? else {
        return Ok(());
    };
    let home = cluster.make_disk_home("origin", "bootfabric.root=disk bootfabric.disk=/dev/vda")?;
    let origin = cluster.start_host("origin", home, &[])?;
    origin.operate(&["member", "admit", &mac(1).to_string()])?;
    let boot = |name: &str| {
        let machine = cluster.power_on_with_disk(name, mac(1), &cluster.lab().directory().join("a.disk"))?;
        machine.machine.delay_link(": first stage", SLOW_LINK)?;
        machine.machine.console().wait_for(Busybox.booted_text(), BOOT_DEADLINE)?;
        ensure!(machine.machine.console().contains("waiting for a link, 1"), "the link was not slow");
        ensure!(!machine.events().all().iter().any(|event| event.is("phase-failed")));
        let address = machine.started()?.address;
        machine.machine.kill()?;
        anyhow::Ok(address)
    };
    let last = boot("installs")?;
    origin.process.kill()?;
    let _other = cluster.lab().host_at("other", format!("{last}/22").parse()?, cluster.switch())?;
    assert_ne!(boot("from-disk")?, last, "another host has that address");
    Ok(())
}

/// A guest loads no microcode. But the kernel unpacks the same archive, and so shows that it is well-formed.
#[test]
#[ignore = "soak: one boot"]
fn an_image_with_microcode_boots() -> anyhow::Result<()> {
    let Some(site) = Site::new("microcode", Boot::Bios)? else { return Ok(()) };
    let microcode = site.path("more/usr/lib/firmware/intel-ucode");
    fs::create_dir_all(&microcode)?;
    fs::write(microcode.join("06-8f-08"), "seven b")?;
    let mut build = site.build("busybox", &site.path("more"), &site.cluster.assets().kernel()?, &[])?;
    done(&build.output()?);
    site.origin.operate(&["image", "release", "busybox"])?;
    let machine = site.cluster.power_on("n1", None)?;
    machine.booted(Busybox)?;
    assert_eq!(machine.count("Initramfs unpacking failed"), 0);
    testkit::cluster::check_not_downloaded(machine.events(), &["first-stage"])
}
