//! Secure Boot in OVMF: enrolment, booting from another machine, rollouts, and what a hostile host offers.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use netlab::{EventLog, Firmware, Hardware, Mac, MachineSpec, Process, Switch, Uefi, UefiBoot};

use testkit::cluster::assets::{Assets, RootKind};
use testkit::cluster::{
    BOOT_DEADLINE, Boot, Cluster, HostNode, MachineNode, STEP_DEADLINE, check_not_downloaded,
};
use testkit::parts::run;
use testkit::{eventually, this_program};

const LOCKED_DOWN: &str = "Kernel is locked down from EFI Secure Boot";
/// What OVMF prints for a file that it does not start.
const NOT_STARTED: &str = "BdsDxe: failed to load";
const DENIED: &str = "Access Denied";
/// Firmware and loader keep copies of the signed image in memory.
const MEMORY_MIB: u32 = 768;

/// A fabric whose machines boot version 2, which is signed. The machine `n1` is in the rack `r1`.
struct Site {
    cluster: Cluster,
    origin: HostNode,
}

fn mac(number: u8) -> Mac {
    Mac([0x52, 0x54, 0, 0x5b, 0, number])
}

impl Site {
    fn new(name: &'static str, more: &str) -> anyhow::Result<Option<Self>> {
        let program = Path::new(this_program());
        let Some(cluster) = Cluster::in_test(program, name, RootKind::Busybox, Boot::Uefi)? else {
            return Ok(None);
        };
        // While the node runs, as in a fabric that switches Secure Boot on.
        let origin = cluster.start_host("origin", cluster.make_home("origin")?, &[])?;
        let site = Self { cluster, origin };
        for command in [
            &["secure-boot", "init"][..],
            &["secure-boot", "sign", "busybox"],
            &["image", "release", "busybox"],
        ] {
            site.origin.operate(command)?;
        }
        site.configure(more)?;
        Ok(Some(site))
    }

    /// Sets the configuration, which `more` continues, and exports the keys.
    fn configure(&self, more: &str) -> anyhow::Result<()> {
        let [keys, file] = ["keys", "cluster.toml"].map(|name| self.path(name).display().to_string());
        fs::write(&file, format!("[node.n1]\nmac = '{}'\nrack = 'r1'\n{more}", mac(1)))?;
        self.origin.operate(&["config", "set", "--yes", &file])?;
        self.origin.operate(&["secure-boot", "export", &keys]).map(drop)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.cluster.lab().directory().join(name)
    }

    /// Returns firmware that has the fabric's keys.
    fn enrolled(&self) -> anyhow::Result<Uefi> {
        Ok(Uefi::with_keys(&self.path("keys"), &self.path("enrolled.fd"))?)
    }

    fn power_on(
        &self,
        name: &str,
        number: u8,
        uefi: Uefi,
        hardware: &Hardware,
    ) -> anyhow::Result<MachineNode> {
        let mut spec =
            MachineSpec::new(name, Firmware::Uefi(uefi)).memory_mib(MEMORY_MIB).mac(mac(number)).reboots();
        spec.failures.clear();
        let machine = self.cluster.lab().machine_with(&spec, hardware, self.cluster.switch())?;
        Ok(MachineNode { name: name.to_owned(), machine })
    }

    /// Makes the next version, with `more` kernel arguments.
    fn add_version(&self, more: &str) -> anyhow::Result<String> {
        self.origin.operate(&["image", "set", "busybox", "--cmdline", &Assets::kernel_cmdline(more)])
    }

    fn part(&self, version: &str, part: &str) -> anyhow::Result<Vec<u8>> {
        let file = self.path(&format!("{version}.{part}"));
        self.origin.operate(&[
            "image",
            "export",
            version,
            "--blob",
            part,
            "-o",
            &file.display().to_string(),
        ])?;
        Ok(fs::read(file)?)
    }
}

/// Waits for the check of the signed image. Returns the image that the machine runs, and whether that needs a kexec.
fn checked(machine: &MachineNode, events: &EventLog) -> anyhow::Result<(String, bool)> {
    let event =
        events.wait_for_name("boot-checked", BOOT_DEADLINE).with_context(|| machine.machine.describe())?;
    Ok((event.text("image").context("no image")?.to_owned(), event.value["kexec"] == true))
}

#[test]
fn a_machine_starts_the_signed_image_and_gets_its_arguments_from_the_configuration() -> anyhow::Result<()> {
    let Some(site) = Site::new("secure", "kernel-args = 'lab.own=1'")? else { return Ok(()) };
    let machine = site.power_on("n1", 1, site.enrolled()?, &Hardware::default())?;
    assert_eq!(checked(&machine, machine.events())?, ("busybox@2".into(), true));
    machine.booted(RootKind::Busybox)?;
    assert_eq!(machine.count(LOCKED_DOWN), 2, "{}", machine.machine.describe());
    check_not_downloaded(machine.events(), &["first-stage"])?;
    ensure!(machine.machine.console().contains(" lab.own=1 "), "the kernel lacks the machine's arguments");
    ensure!(!site.origin.host.events().all().iter().any(|event| event.text("name") == Some("snponly.efi")));
    Ok(())
}

/// Starts a DHCP server that names no node, on a new host of `switch`. `range` is the value of dnsmasq's option.
fn site_dhcp(site: &Site, switch: &Switch, address: &str, range: &str) -> anyhow::Result<Process> {
    let host = site.cluster.lab().host_at(&format!("dhcp-{}", switch.name()), address.parse()?, switch)?;
    let mut dnsmasq = host.command("dnsmasq");
    dnsmasq.args(["--keep-in-foreground", "--log-facility=-", "--conf-file=/dev/null", "--pid-file="]);
    dnsmasq.args(["--user=root", "--port=0", "--no-ping", "--leasefile-ro", "--bind-interfaces"]);
    let server =
        host.spawn("dnsmasq", dnsmasq.args(["--interface", host.interface(), "--dhcp-range", range]))?;
    server.wait_for_log("DHCP, IP range", STEP_DEADLINE)?;
    Ok(server)
}

/// Boots the signed image as a vendor's server does: the boot entry names no NIC, and replaces the kernel command line.
/// The machine's first NIC is on a storage network with a DHCP server. Returns the errors of its first stage.
fn boot_with_two_nics(site: &Site, name: &str) -> anyhow::Result<Vec<String>> {
    let hardware = Hardware::default().boot_program(&site.path("busybox@2.signed.efi"), "boot.efi \"x -- y");
    // The second NIC gets the address that the configuration knows.
    let first = Mac([0x52, 0x54, 0, 0x5b ^ 1, 0, 1]);
    let spec = MachineSpec::new(name, Firmware::uefi()).memory_mib(MEMORY_MIB).mac(first).nics(2).reboots();
    let machine = site.cluster.lab().machine_with(&spec, &hardware, site.cluster.switch())?;
    let machine = MachineNode { name: name.to_owned(), machine };
    let storage = site.cluster.lab().switch(&format!("{name}-storage"))?;
    machine.machine.move_nic(0, &storage)?;
    let server = site_dhcp(site, &storage, "10.88.0.1/24", "10.88.0.10,10.88.0.20")?;

    assert_eq!(checked(&machine, machine.events())?, ("busybox@2".into(), true));
    server.wait_for_log("DHCPACK", STEP_DEADLINE)?;
    machine.booted(RootKind::Busybox)?;
    let words = format!("bootfabric.mac={} ", mac(1));
    let console = machine.machine.console();
    ensure!(
        console.contains(&words) && console.contains("bootfabric.name=n1"),
        "{}",
        machine.machine.describe()
    );
    let events = machine.events().all();
    let errors =
        events.iter().filter(|event| event.is("phase-failed")).filter_map(|event| event.text("error"));
    let errors = errors.map(str::to_owned).collect();
    machine.machine.kill()?;
    Ok(errors)
}

#[test]
#[ignore = "soak: two boots, each with a kexec"]
fn a_machine_finds_its_card_and_its_line_without_help_from_the_firmware() -> anyhow::Result<()> {
    let Some(site) = Site::new("cards", "")? else { return Ok(()) };
    site.part("busybox@2", "signed.efi")?;
    assert_eq!(boot_with_two_nics(&site, "direct")?, Vec::<String>::new());

    // Now neither lease names a node, so the machine has to try the wrong NIC first.
    site.origin.process.kill()?;
    let _node = site.cluster.start_host("quiet", site.origin.home.clone(), &["--dhcp", "off"])?;
    site_dhcp(&site, site.cluster.switch(), "10.77.3.254/22", "10.77.3.241,10.77.3.249,255.255.252.0")?;
    let errors = boot_with_two_nics(&site, "second-try")?;
    assert_eq!(errors.len(), 1, "{errors:?}");
    Ok(())
}

#[test]
#[ignore = "verify: only firmware enrols keys"]
fn a_machine_enrols_the_keys_boots_from_another_and_takes_part_in_rollouts() -> anyhow::Result<()> {
    let Some(site) = Site::new("enrol", "")? else { return Ok(()) };
    site.origin.operate(&["secure-boot", "enrol", "busybox", "--option-roms", "none", "--yes"])?;
    site.origin.operate(&["image", "release", "busybox"])?;
    let first = site.power_on("n1", 1, Uefi::secure_boot(), &Hardware::default().tpm(&site.path("tpm")))?;
    first.wait_for("keys-enrolled")?;
    assert_eq!(checked(&first, &first.events().from_now())?, ("busybox@3".into(), false));
    first.booted(RootKind::Busybox)?;
    assert_eq!(first.count(LOCKED_DOWN), 1);
    let is_known = |peer: &node::control::status::PeerStatus| peer.name == "n1" && peer.rack == "r1";
    eventually("its name and rack", STEP_DEADLINE, || {
        site.origin.status().ok()?.peers.iter().any(is_known).then_some(())
    })?;

    site.add_version("panic=1 rdinit=/none")?;
    let events = first.later_events();
    site.origin.operate(&["rollout", "start", "busybox@4", "--yes"])?;
    first.reaches(&events, "returned", BOOT_DEADLINE)?;
    assert_eq!(checked(&first, &events)?, ("busybox@3".into(), false), "the way back");

    site.add_version("lab.good=1")?;
    let events = first.later_events();
    site.origin.operate(&["rollout", "start", "busybox@5", "--yes", "--restart", "firmware"])?;
    first.reaches(&events, "healthy", BOOT_DEADLINE)?;
    assert_eq!(checked(&first, &events)?, ("busybox@5".into(), false));

    site.origin.process.kill()?;
    let second = site.power_on(
        "second",
        2,
        Uefi { boot: UefiBoot::HttpV4, ..site.enrolled()? },
        &Hardware::default(),
    )?;
    assert_eq!(checked(&second, second.events())?, ("busybox@5".into(), false));
    second.booted(RootKind::Busybox)?;
    assert_eq!(second.count(LOCKED_DOWN), 1);
    Ok(())
}

#[test]
#[ignore = "soak: two boots, each with a kexec"]
fn a_machine_of_a_private_fabric_is_admitted_once() -> anyhow::Result<()> {
    let program = Path::new(this_program());
    let Some(cluster) = Cluster::in_test(program, "sb-private", RootKind::Busybox, Boot::Uefi)? else {
        return Ok(());
    };
    let home = cluster.lab().directory().join("origin.home");
    let assets = cluster.assets();
    run(Command::new(program).args(["init", "--private", "--secure-boot", "--fabric"]).arg(&home));
    let more = ["--fast", "--no-root-modules", "--cmdline", &Assets::kernel_cmdline("")];
    assets.build(RootKind::Busybox, &assets.root(RootKind::Busybox)?, &home, &more)?;
    let site = Site { origin: cluster.start_host("origin", home, &[])?, cluster };
    site.configure("kernel-args = 'lab.own=1'")?;
    let hardware = Hardware::default().tpm(&site.path("tpm"));
    let first = site.power_on("n1", 1, site.enrolled()?, &hardware)?;
    first.wait_for("phase-waiting")?;
    eventually("the admission", STEP_DEADLINE, || site.origin.operate(&["member", "admit", "n1"]).ok())?;
    first.booted(RootKind::Busybox)?;
    first.machine.kill()?;
    let uefi = Uefi { variables: first.machine.variables().to_owned(), ..Uefi::secure_boot() };
    let again = site.power_on("again", 1, uefi, &hardware)?;
    again.booted(RootKind::Busybox)?;
    assert_eq!((again.started()?.node, again.count(LOCKED_DOWN)), (first.started()?.node, 2));
    Ok(())
}

#[test]
#[ignore = "soak: two boots"]
fn a_machine_that_cannot_enrol_says_why_and_a_bios_machine_boots_as_before() -> anyhow::Result<()> {
    let Some(site) = Site::new("no-enrol", "")? else { return Ok(()) };
    site.origin.operate(&["secure-boot", "enrol", "busybox", "--option-roms", "none", "--yes"])?;
    site.origin.operate(&["image", "release", "busybox"])?;
    // The value of a variable follows its name.
    let name: Vec<u8> = "SecureBootEnable\0".encode_utf16().flat_map(u16::to_le_bytes).collect();
    let switched_off = site.enrolled()?;
    let mut store = fs::read(&switched_off.variables)?;
    let at = store.windows(name.len()).position(|window| window == name).context("no switch")?;
    store[at + name.len()] = 0;
    fs::write(&switched_off.variables, store)?;
    let uefi = site.power_on("n1", 1, switched_off, &Hardware::default())?;
    let bios = site.cluster.power_on_as(&MachineSpec::new("bios", Firmware::Bios).memory_mib(MEMORY_MIB))?;
    for machine in [&uefi, &bios] {
        machine.booted(RootKind::Busybox)?;
    }
    let why = "no Secure Boot: the keys are enrolled, but Secure Boot is off";
    ensure!(uefi.machine.console().contains(why) && !bios.machine.console().contains(why));
    eventually("the reason in the status", STEP_DEADLINE, || {
        serde_json::to_string(&site.origin.status().ok()?).ok()?.contains(why).then_some(())
    })?;
    Ok(())
}

#[test]
#[ignore = "verify: only firmware refuses what is not signed"]
fn nothing_runs_that_a_hostile_host_offers() -> anyhow::Result<()> {
    let Some(site) = Site::new("hostile", "")? else { return Ok(()) };
    site.add_version("lab.old=1")?;
    site.add_version("lab.new=1")?;
    site.origin.operate(&["image", "release", "busybox"])?;
    let [revoked, old, current] =
        ["busybox@2", "busybox@3", "busybox@4"].map(|version| site.part(version, "signed.efi"));
    let revoked = revoked?;
    let old = old?;
    let current = current?;
    let machine = site.power_on("n1", 1, site.enrolled()?, &Hardware::default())?;
    machine.booted(RootKind::Busybox)?;
    site.origin.operate(&["secure-boot", "revoke", "busybox@2", "--yes"])?;
    machine.wait_for("image-revoked")?;
    machine.machine.kill()?;
    let firmware = || Uefi { variables: machine.machine.variables().to_owned(), ..Uefi::secure_boot() };

    let mut changed = current.clone();
    changed[current.len() / 3] ^= 1;
    let mut with_shell = current.clone();
    let at = current
        .windows(20)
        .position(|bytes| bytes == b"bootfabric.hash=yes ")
        .context("no kernel command line")?;
    with_shell[at..at + 20].copy_from_slice(b"bootfabric.shell=yes");
    let kernel = site.part("busybox@4", "signed-kernel")?;
    fs::write(site.path("initrd"), "foreign")?;
    let mut uki = Command::new(site.cluster.program());
    uki.args([
        "image",
        "uki",
        "--kernel",
        "busybox@4.signed-kernel",
        "--initrd",
        "initrd",
        "-o",
        "foreign.efi",
    ]);
    run(uki.current_dir(site.cluster.lab().directory()));

    // Only the hostile host answers DHCP. An honest node remains for the machine to find.
    site.origin.process.kill()?;
    let honest = site.cluster.start_host("honest", site.origin.home.clone(), &["--dhcp", "off"])?;
    let host = site.cluster.lab().host_at("hostile", "10.77.3.254/22".parse()?, site.cluster.switch())?;
    let tftp = tempfile::tempdir_in("/tmp")?;
    let mut dnsmasq = host.command("dnsmasq");
    dnsmasq.args([
        "--keep-in-foreground",
        "--log-facility=-",
        "--conf-file=/dev/null",
        "--pid-file=",
        "--user=root",
    ]);
    dnsmasq.args([
        "--port=0",
        "--no-ping",
        "--leasefile-ro",
        "--bind-interfaces",
        "--interface",
        host.interface(),
    ]);
    dnsmasq.args([
        "--dhcp-range=10.77.3.241,10.77.3.249,255.255.252.0",
        "--dhcp-boot=offer.efi",
        "--enable-tftp",
    ]);
    dnsmasq.args(["--dhcp-option-force=12,head bootfabric.shell=yes", "--tftp-root"]).arg(tftp.path());
    host.spawn("dnsmasq", &mut dnsmasq)?.wait_for_log("DHCP, IP range", STEP_DEADLINE)?;
    let offer = |name: &str, file: &[u8]| {
        fs::write(tftp.path().join("offer.efi"), file)?;
        site.power_on(name, 1, firmware(), &Hardware::default())
    };
    for (name, file, why) in [
        ("loader", fs::read("/usr/lib/ipxe/snponly.efi")?, DENIED),
        ("changed", changed, DENIED),
        ("shell", with_shell, DENIED),
        ("foreign", fs::read(site.path("foreign.efi"))?, DENIED),
        ("revoked", revoked, DENIED),
        // Its signature is valid, and it would take any initrd.
        ("kernel", kernel, "downloaded successfully"),
    ] {
        let machine = offer(name, &file)?;
        machine.machine.console().wait_for(NOT_STARTED, BOOT_DEADLINE)?;
        eventually(why, STEP_DEADLINE, || (machine.count(why) > 0).then_some(()))
            .with_context(|| machine.machine.describe())?;
        ensure!(machine.count("Linux version") == 0, "{}", machine.machine.describe());
        machine.machine.delete()?;
    }

    let machine = offer("old", &old)?;
    // No member has seen it boot, so none vouches for it.
    let admit = || honest.operate(&["member", "admit", &machine.machine.mac().to_string()]).ok();
    eventually("the operator admits it", BOOT_DEADLINE, admit)?;
    assert_eq!(checked(&machine, machine.events())?, ("busybox@4".into(), true));
    machine.booted(RootKind::Busybox)?;
    ensure!(
        machine.count("bootfabric.shell") == 0 && machine.count("lab.new=1") > 0,
        "{}",
        machine.machine.describe()
    );
    Ok(())
}
