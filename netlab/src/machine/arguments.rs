//! Turns a [`MachineSpec`] into QEMU's command line. Does no input or output.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use super::{Accel, DiskBus, Firmware, Hardware, MachineSpec, Nic, UefiBoot, cable};
use crate::Mac;

/// Returns QEMU's name for the cable of the NIC `number`.
pub(super) fn netdev(number: u8) -> String {
    format!("n{number}")
}

/// TCG's cache of translated code. Only the part in use takes memory. QEMU translates everything again when it is full.
const TCG_CACHE_MIB: u32 = 256;
/// The emulated processor, without features that are slow to emulate: with ERMS and FSRM Linux copies memory byte by
/// byte, and LA57 adds a level to the page tables.
const TCG_CPU: &str = "max,erms=off,fsrm=off,la57=off";
/// The core of Ampere Altra. It has all three page sizes, and no pointer authentication, which is slow to emulate.
const ARM64_CPU: &str = "neoverse-n1";

/// How long OVMF waits before HTTP boot over IPv6, which fails at once while its link-local address is tentative.
const HTTP_V6_WAIT_MILLIS: u32 = 3000;

/// PCI slot of the first disk of a [`Hardware`].
const FIRST_DISK_SLOT: usize = 8;

/// Files of a machine. QEMU runs in the lab's directory.
pub(super) struct Files {
    /// Path prefix of the event port, which reads from `PORT.in` and writes to `PORT.out`.
    pub(super) port: PathBuf,
    pub(super) variables: String,
    pub(super) monitor: PathBuf,
    /// Path prefix of the vhost-user sockets, if the machine's cables are in user space.
    pub(super) wires: Option<PathBuf>,
    /// The control socket of its TPM, if it has one.
    pub(super) tpm: Option<PathBuf>,
}

/// Returns the name of the tap for a NIC.
pub(super) fn tap(number: u8) -> String {
    format!("tap{number}")
}

/// Returns QEMU's arguments. Standard input and output are the console.
pub(super) fn arguments(
    spec: &MachineSpec,
    hardware: &Hardware,
    mac: Mac,
    accel: Accel,
    files: &Files,
) -> Vec<OsString> {
    let mut args = Arguments::default();
    args.add("-name", &spec.name);
    args.add("-accel", &accelerator(accel));
    let (board, cpu, graphics, tpm) = if hardware.is_arm64 {
        ("virt,gic-version=3", ARM64_CPU, "virtio-gpu-pci", "tpm-tis-device")
    } else {
        ("q35", if accel == Accel::Tcg { TCG_CPU } else { "max" }, "VGA", "tpm-crb")
    };
    args.add("-cpu", cpu);
    // Without graphics SeaBIOS and iPXE write to the first serial port. OVMF always does.
    let memory = spec.memory_mib;
    let shared = if files.wires.is_some() { ",memory-backend=ram" } else { "" };
    let screen = if hardware.lacks_serial_console { "on" } else { "off" };
    args.add("-machine", &format!("{board},graphics={screen}{shared}"));
    args.add("-m", &memory.to_string());
    if files.wires.is_some() {
        args.add("-object", &format!("memory-backend-memfd,id=ram,share=on,size={memory}M"));
    }
    if hardware.has_two_nodes {
        for (node, size) in [(0, memory / 2), (1, memory - memory / 2)] {
            args.add("-object", &format!("memory-backend-ram,id=node{node},size={size}M"));
            args.add("-numa", &format!("node,nodeid={node},cpus={node},memdev=node{node}"));
        }
    }
    args.add("-smp", &processors(spec.cpus, accel));
    args.all(&["-display", "none", "-vga", "none", "-nodefaults", "-no-user-config"]);
    if !spec.reboots {
        args.all(&["-no-reboot"]);
    }
    if let Some(uuid) = &spec.uuid {
        args.add("-uuid", uuid);
    }
    if let Some(clock) = &spec.clock {
        args.add("-rtc", &format!("base={clock}"));
    }
    serial_ports(&mut args, hardware, files);
    args.add("-chardev", &format!("socket,id=qmp,server=on,wait=off,path={}", escaped(&files.monitor)));
    args.add("-mon", "chardev=qmp,mode=control");
    network(&mut args, files, 0, &netdev(0));
    // Firmware ignores devices without an index if others have one. A kernel that QEMU loads comes first anyway.
    let disks = spec.disks.len() + hardware.disks.len();
    let ordered = (disks > 0 || hardware.is_arm64) && !matches!(spec.firmware, Firmware::Kernel(_));
    let place = |number: usize| if ordered { format!(",bootindex={number}") } else { String::new() };
    let rom = rom(&spec.firmware, hardware.nic);
    args.add("-device", &format!("{}{rom}{}", nic(hardware.nic, files, &netdev(0), mac), place(disks)));
    for number in 1..spec.nics {
        let id = netdev(number);
        let place = 0x10 + number;
        let Mac([a, b, c, d, e, f]) = mac;
        let mac = Mac([a, b, c, d ^ number, e, f]);
        network(&mut args, files, number, &id);
        args.add("-device", &format!("{},addr={place:#x},romfile=", nic(hardware.nic, files, &id, mac)));
    }
    for (number, path) in spec.disks.iter().enumerate() {
        disk(&mut args, number, path, &place(number));
    }
    further_disks(&mut args, hardware, spec.disks.len(), place);
    if hardware.display {
        args.add("-device", &format!("{graphics},addr=0x1e"));
    }
    if let Some(socket) = &files.tpm {
        args.add("-chardev", &format!("socket,id=tpm,path={}", escaped(socket)));
        args.add("-tpmdev", "emulator,id=tpm,chardev=tpm");
        args.add("-device", &format!("{tpm},tpmdev=tpm"));
    }
    if let Some((program, options)) = &hardware.program {
        args.path("-kernel", program);
        args.add("-append", options);
    }
    firmware(&mut args, &spec.firmware, hardware, files);
    args.0
}

/// Describes a NIC.
fn nic(model: Nic, files: &Files, id: &str, mac: Mac) -> String {
    // With vhost-user, QEMU 7.2 crashes when Linux masks an interrupt of a NIC that has several.
    let interrupts = if files.wires.is_some() { ",vectors=0" } else { "" };
    let device = match model {
        Nic::Virtio => "virtio-net-pci",
        Nic::E1000e => "e1000e",
        Nic::Vmxnet3 => "vmxnet3",
    };
    format!("{device},netdev={id},mac={mac}{interrupts}")
}

/// Adds the backend of NIC `number`: a tap or a vhost-user socket.
fn network(args: &mut Arguments, files: &Files, number: u8, id: &str) {
    match &files.wires {
        None => {
            args.add("-netdev", &format!("tap,id={id},ifname={},script=no,downscript=no", tap(number)));
        }
        Some(wires) => {
            let socket = escaped(&cable::socket(wires, number));
            args.add("-chardev", &format!("socket,id=wire{number},path={socket}"));
            args.add("-netdev", &format!("vhost-user,id={id},chardev=wire{number}"));
        }
    }
}

fn accelerator(accel: Accel) -> String {
    match accel {
        Accel::Kvm => "kvm".into(),
        Accel::Tcg => format!("tcg,tb-size={TCG_CACHE_MIB}"),
    }
}

/// Describes the processors. QEMU 7.2 emulates no memory barriers if `maxcpus` is 1. Virtio devices
/// run on other threads and need them: a lost notification can stop a disk or a NIC for good.
fn processors(count: u8, accel: Accel) -> String {
    match accel {
        Accel::Kvm => count.to_string(),
        Accel::Tcg => format!("{count},maxcpus={}", count.max(2)),
    }
}

/// Adds the console and the event port.
fn serial_ports(args: &mut Arguments, hardware: &Hardware, files: &Files) {
    if !hardware.lacks_serial_console {
        args.add("-chardev", "stdio,id=console,signal=off");
        args.add("-serial", "chardev:console");
    }
    args.add("-chardev", &format!("pipe,id=events,path={}", escaped(&files.port)));
    if hardware.is_arm64 {
        arm64_devices(args, hardware);
    } else if hardware.lacks_serial_console {
        // `-serial` would make the event port the first serial port.
        args.add("-device", "isa-serial,chardev=events,index=1");
    } else {
        args.add("-serial", "chardev:events");
    }
}

/// Adds the devices that the arm64 board lacks: more serial ports, a random number generator and, if needed, SATA.
fn arm64_devices(args: &mut Arguments, hardware: &Hardware) {
    // The unused first port makes the event port `ttyS1`.
    args.add("-chardev", "null,id=unused");
    args.add("-device", "pci-serial-2x,chardev1=unused,chardev2=events,addr=0x1c");
    // Without random numbers, newer firmware does not start its network.
    args.add("-device", "virtio-rng-pci,addr=0x1d");
    if hardware.disks.iter().any(|disk| disk.bus == DiskBus::Sata) {
        args.add("-device", "ich9-ahci,id=ide,addr=0x1f");
    }
}

/// Adds a virtio disk whose serial number is the beginning of its file's name.
fn disk(args: &mut Arguments, number: usize, path: &Path, place: &str) {
    let stem = path.file_stem().map_or_default(|stem| stem.to_string_lossy().replace(',', ""));
    let serial: String = stem.chars().take(Hardware::MAX_SERIAL).collect();
    drive(args, number, path);
    args.add("-device", &format!("virtio-blk-pci,drive=disk{number},serial={serial}{place}"));
}

/// Adds the disks of `hardware`, numbered from `first`. `place` returns the `bootindex` option for a disk's number, if any.
fn further_disks(args: &mut Arguments, hardware: &Hardware, first: usize, place: impl Fn(usize) -> String) {
    let mut sata_ports = 0..;
    for (index, disk) in hardware.disks.iter().enumerate() {
        let number = first + index;
        let slot = FIRST_DISK_SLOT + index;
        let device = match disk.bus {
            DiskBus::Virtio => format!("virtio-blk-pci,addr={slot:#x}"),
            DiskBus::Nvme => format!("nvme,addr={slot:#x}"),
            DiskBus::Sata => format!("ide-hd,bus=ide.{}", sata_ports.next().unwrap_or(0)),
        };
        let serial = disk.serial.replace(',', ",,");
        drive(args, number, &disk.path);
        args.add("-device", &format!("{device},drive=disk{number},serial={serial}{}", place(number)));
    }
}

/// Adds the file of a disk. Flushes of the guest do not wait for the real disk: its data need not survive a power loss.
fn drive(args: &mut Arguments, number: usize, path: &Path) {
    args.add("-drive", &format!("if=none,id=disk{number},format=raw,cache=unsafe,file={}", escaped(path)));
}

/// Disables the NIC's option ROM (iPXE) unless the firmware needs it. OVMF has a driver of its own only for virtio.
fn rom(firmware: &Firmware, nic: Nic) -> &'static str {
    match (firmware, nic) {
        (Firmware::Uefi(_), Nic::Virtio) | (Firmware::Kernel(_), _) => ",romfile=",
        (Firmware::Bios | Firmware::Uefi(_), _) => "",
    }
}

fn firmware(args: &mut Arguments, firmware: &Firmware, hardware: &Hardware, files: &Files) {
    match firmware {
        Firmware::Bios if hardware.retries_boot => args.add("-boot", "order=n,reboot-timeout=1000"),
        Firmware::Bios => args.add("-boot", "order=n"),
        Firmware::Uefi(uefi) => {
            args.add("-boot", &uefi_boot_options(uefi.boot, hardware));
            if uefi.needs_smm() {
                args.add("-machine", "smm=on");
                args.add("-global", "driver=cfi.pflash01,property=secure,value=on");
                args.add("-global", "ICH9-LPC.disable_s3=1");
            }
            let code = escaped(&uefi.code);
            args.add("-drive", &format!("if=pflash,unit=0,format=raw,readonly=on,file={code}"));
            let variables = escaped(Path::new(&files.variables));
            args.add("-drive", &format!("if=pflash,unit=1,format=raw,file={variables}"));
            let without: &[&str] = match uefi.boot {
                UefiBoot::PxeV4 => &["IPv6PXESupport"],
                UefiBoot::HttpV4 => &["IPv4PXESupport", "IPv6PXESupport"],
                UefiBoot::PxeV6 => &["IPv4Support", "IPv4PXESupport"],
                UefiBoot::HttpV6 => &["IPv4Support", "IPv4PXESupport", "IPv6PXESupport"],
            };
            for feature in without {
                args.add("-fw_cfg", &format!("name=opt/org.tianocore/{feature},string=n"));
            }
        }
        Firmware::Kernel(direct) => {
            args.path("-kernel", &direct.kernel);
            if let Some(initrd) = &direct.initrd {
                args.path("-initrd", initrd);
            }
            args.add("-append", &direct.command_line);
        }
    }
}

/// Returns the value of `-boot` for UEFI.
fn uefi_boot_options(boot: UefiBoot, hardware: &Hardware) -> String {
    let wait = if boot == UefiBoot::HttpV6 { HTTP_V6_WAIT_MILLIS } else { 0 };
    if hardware.is_arm64 {
        // The arm64 board does not support `order=n`, and its firmware would wait five seconds for a key.
        format!("menu=on,splash-time={wait}")
    } else if wait > 0 {
        format!("order=n,menu=on,splash-time={wait}")
    } else {
        "order=n".to_owned()
    }
}

/// Escapes a path inside a list of options, in which QEMU reads two commas as one.
pub(super) fn escaped(path: &Path) -> String {
    path.to_string_lossy().replace(',', ",,")
}

#[derive(Default)]
struct Arguments(Vec<OsString>);

impl Arguments {
    fn add(&mut self, option: &str, value: &str) {
        self.0.extend([option.into(), value.into()]);
    }

    fn path(&mut self, option: &str, path: &Path) {
        self.0.extend([option.into(), path.into()]);
    }

    fn all(&mut self, args: &[&str]) {
        self.0.extend(args.iter().map(OsString::from));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::{DirectKernel, Uefi};

    fn line(spec: &MachineSpec) -> String {
        line_with(spec, &Hardware::default())
    }

    fn line_with(spec: &MachineSpec, hardware: &Hardware) -> String {
        let files = Files {
            port: "/run/a.port".into(),
            variables: "a.vars.fd".into(),
            monitor: "/run/x,y.qmp".into(),
            wires: None,
            tpm: None,
        };
        let args = arguments(spec, hardware, Mac::numbered(7), Accel::Tcg, &files);
        args.iter().map(|word| word.to_str().unwrap()).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn bios_uses_the_rom_and_boots_from_the_network() {
        let line = line(&MachineSpec::new("a", Firmware::Bios).uuid("u-u").reboots());
        assert!(line.contains("virtio-net-pci,netdev=n0,mac=02:4e:4c:00:00:07 -boot order=n"), "{line}");
        assert!(line.contains("-uuid u-u") && line.contains("/run/x,,y.qmp"), "{line}");
        assert!(
            line.contains("q35,graphics=off ") && !line.contains("-no-reboot") && !line.contains("romfile"),
            "{line}"
        );
    }

    #[test]
    fn an_emulated_machine_has_room_for_a_second_processor() {
        let spec = MachineSpec::new("a", Firmware::Bios);
        assert!(line(&spec).contains("-smp 1,maxcpus=2 "));
        assert!(line(&spec.cpus(4)).contains("-smp 4,maxcpus=4 "));
    }

    #[test]
    fn further_cards_have_fixed_places_and_no_rom() {
        let line = line(&MachineSpec::new("a", Firmware::Bios).nics(2));
        let nic = "ifname=tap1,script=no,downscript=no -device virtio-net-pci,netdev=n1,mac=02:4e:4c:01:00:07,addr=0x11,romfile=";
        assert!(line.contains(nic), "{line}");
    }

    #[test]
    fn disks_come_before_the_network() {
        let line = line(&MachineSpec::new("a", Firmware::Bios).disk(Path::new("/lab/a,1.disk")));
        assert!(line.contains("mac=02:4e:4c:00:00:07,bootindex=1 "), "{line}");
        assert!(
            line.contains("file=/lab/a,,1.disk -device virtio-blk-pci,drive=disk0,serial=a1,bootindex=0"),
            "{line}"
        );
    }

    #[test]
    fn uefi_has_flash_and_no_rom() {
        let plain = line(&MachineSpec::new("a", Firmware::uefi()));
        assert!(
            plain.contains("virtio-net-pci,netdev=n0,mac=02:4e:4c:00:00:07,romfile= -boot order=n"),
            "{plain}"
        );
        assert!(
            plain.contains("unit=1,format=raw,file=a.vars.fd") && plain.contains("OVMF_CODE_4M.fd"),
            "{plain}"
        );
        assert!(
            plain.contains("opt/org.tianocore/IPv6PXESupport,string=n") && !plain.contains("IPv4PXE"),
            "{plain}"
        );
        let http = Uefi { boot: UefiBoot::HttpV4, ..Uefi::default() };
        let http = line(&MachineSpec::new("a", Firmware::Uefi(http)));
        assert!(http.contains("IPv4PXESupport,string=n"), "{http}");
    }

    #[test]
    fn uefi_over_ipv6_has_no_ipv4_and_waits_only_for_http_boot() {
        for uefi in [Uefi::default(), Uefi::secure_boot()] {
            for (boot, is_http) in [(UefiBoot::PxeV6, false), (UefiBoot::HttpV6, true)] {
                let line = line(&MachineSpec::new("a", Firmware::Uefi(Uefi { boot, ..uefi.clone() })));
                assert!(line.contains("/IPv4Support,string=n"), "{line}");
                assert_eq!(line.contains("/IPv6PXESupport,string=n"), is_http, "{line}");
                assert_eq!(line.contains("menu=on,splash-time=3000"), is_http, "{line}");
            }
        }
    }

    #[test]
    fn a_kernel_is_given_with_its_files() {
        let direct = DirectKernel::new(Path::new("/k,1"), Path::new("/i"), "console=ttyS0 quiet");
        let line = line(&MachineSpec::new("a", Firmware::Kernel(direct)).memory_mib(256));
        assert!(line.ends_with("-kernel /k,1 -initrd /i -append console=ttyS0 quiet"), "{line}");
        assert!(line.contains("-m 256") && line.contains("-no-reboot"), "{line}");
    }

    #[test]
    fn an_explicit_kernel_boots_before_disks() {
        let direct = DirectKernel::new(Path::new("/k"), Path::new("/i"), "quiet");
        let spec = MachineSpec::new("a", Firmware::Kernel(direct)).disk(Path::new("/lab/a.disk"));
        let line = line(&spec);
        assert!(line.contains("drive=disk0,serial=a") && !line.contains("bootindex"), "{line}");
    }

    #[test]
    fn real_cards_keep_their_rom_and_disks_have_fixed_places() {
        let disks = [(DiskBus::Sata, "a"), (DiskBus::Nvme, "b,1"), (DiskBus::Sata, "c")];
        let hardware = disks.iter().fold(Hardware::default().nic(Nic::E1000e), |hardware, (bus, serial)| {
            hardware.disk(*bus, Path::new("/d"), serial)
        });
        let line = line_with(&MachineSpec::new("a", Firmware::uefi()).disk(Path::new("/first")), &hardware);
        for device in [
            "e1000e,netdev=n0,mac=02:4e:4c:00:00:07,bootindex=4 ",
            "ide-hd,bus=ide.0,drive=disk1,serial=a,bootindex=1 ",
            "nvme,addr=0x9,drive=disk2,serial=b,,1,bootindex=2 ",
            "ide-hd,bus=ide.1,drive=disk3,serial=c,bootindex=3 ",
        ] {
            assert!(line.contains(device), "{device}: {line}");
        }
    }
}
