//! Sets of modules that an operator can name.
//!
//! A member is the name or an alias of a module. Members that the kernel has built in are not copied. Drivers may be
//! missing, as kernels for virtual machines have few. A [`Family`] adds the drivers of a part of the kernel's tree, so
//! that a newer kernel brings the drivers for newer hardware.

use fabric::trust::Arch;

/// Whether an image can do without a module.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Need {
    /// May be missing, which the build reports.
    Expected,
    /// May be missing without a report: some kernels need no such module.
    Optional,
}

/// A group of modules of a set.
#[derive(Debug, Clone, Copy)]
pub(super) struct Group {
    pub(super) need: Need,
    /// Whether its members drive network interfaces.
    pub(super) network: bool,
    /// Whether the first stage always loads the members, even if no device matches and the kernel does not request them.
    pub(super) load: bool,
    pub(super) members: &'static [&'static str],
}

/// All drivers for one kind of device, whatever their names.
#[derive(Debug, Clone, Copy)]
pub(super) struct Family {
    /// Whether these are drivers of network interfaces.
    pub(super) network: bool,
    /// The architecture that needs the drivers; `None` for all.
    pub(super) arch: Option<Arch>,
    /// The prefixes of the aliases of the drivers' devices.
    pub(super) buses: &'static [&'static str],
    /// The directories of the drivers below `kernel/drivers/`.
    pub(super) directories: &'static [&'static str],
    /// The prefixes of paths in `directories` that are left out.
    pub(super) except: &'static [&'static str],
    /// Drivers that need one of these modules are left out.
    pub(super) unless_needing: &'static [&'static str],
    /// The kernel function that such a driver calls. It identifies a vendor's driver, which is not in the kernel's tree.
    pub(super) calls: Option<&'static str>,
}

/// A named set.
#[derive(Debug, Clone, Copy)]
pub struct ModuleSet {
    /// The name of the set.
    pub name: &'static str,
    pub(super) groups: &'static [Group],
    pub(super) families: &'static [Family],
}

/// The module sets that `--modules` accepts.
pub const SETS: [ModuleSet; 3] = [
    ModuleSet { name: "virtio", groups: &[VIRTIO_BUS, VIRTIO_NETWORK, VIRTIO_DEVICES], families: &[] },
    ModuleSet {
        name: "pc",
        groups: &[
            VIRTIO_BUS,
            VIRTIO_NETWORK,
            VIRTIO_DEVICES,
            HYPERVISOR_NETWORK,
            GIGABIT_NETWORK,
            FAST_NETWORK,
            USB_NETWORK,
            CONSOLE,
            WATCHDOGS,
        ],
        families: &[ETHERNET, USB_ADAPTERS, PHYS, ARM_ETHERNET, ARM_SERVER_ETHERNET, ARM_PLATFORM],
    },
    ModuleSet {
        name: "storage",
        groups: &[DISKS, DISK_BUSES, DISK_FILE_SYSTEMS],
        families: &[DISK_CONTROLLERS],
    },
];

/// The modules that every first stage needs.
pub(super) const ALWAYS: ModuleSet = ModuleSet {
    name: "always",
    groups: &[ROOT, LAZY_ROOT, RAM_ROOTS, NETWORK_STACK, NETWORK_LINKS, FIRMWARE],
    families: &[],
};

/// The beginnings of the aliases of PCI cards and their parts.
const PCI: &[&str] = &["pci:", "auxiliary:"];

const FAMILY: Family = Family {
    network: false,
    arch: None,
    buses: PCI,
    directories: &[],
    except: &[],
    unless_needing: &[],
    calls: None,
};

const DRIVER: Group = Group { need: Need::Expected, network: false, load: false, members: &[] };
const NETWORK: Group = Group { network: true, ..DRIVER };
const HELPER: Group = Group { need: Need::Optional, ..DRIVER };

// Optional here, because the build checks separately that the kernel has the modules that the root mode needs.
const ROOT: Group = Group { load: true, members: &["loop", "squashfs", "overlay"], ..HELPER };

// Without this module, init waits for the whole root.
const LAZY_ROOT: Group = Group { members: &["nbd"], ..HELPER };

// Newer kernels have zram's compressors inside zram itself.
const RAM_ROOTS: Group = Group {
    members: &["zram", "xfs", "ext4", "crypto-lz4", "crypto-zstd", "crypto-lzo-rle", "crypto-crc32c"],
    ..HELPER
};

const NETWORK_STACK: Group = Group { load: true, members: &["af_packet", "ipv6"], ..HELPER };

// The kernel asks for them when the configuration wants such an interface.
const NETWORK_LINKS: Group = Group { members: &["bonding", "8021q", "bridge"], ..HELPER };

// For the state of Secure Boot, the node's lasting key and the log of a crash. Grace has its TPM on an SPI bus.
const FIRMWARE: Group = Group {
    members: &["efivarfs", "efi_pstore", "tpm_crb", "tpm_tis", "tpm_tis_spi", "spi_tegra210_quad"],
    ..HELPER
};

const VIRTIO_BUS: Group = Group { members: &["virtio_pci"], ..DRIVER };
const VIRTIO_NETWORK: Group = Group { members: &["virtio_net"], ..NETWORK };
const VIRTIO_DEVICES: Group =
    Group { members: &["virtio_blk", "virtio_rng", "virtio_console", "virtio_mmio"], ..HELPER };

const HYPERVISOR_NETWORK: Group = Group {
    network: true,
    members: &["vmxnet3", "hv_vmbus", "hv_netvsc", "pci_hyperv", "xen_netfront", "ena", "gve"],
    ..HELPER
};

const GIGABIT_NETWORK: Group = Group {
    members: &[
        "e1000",
        "e1000e",
        "igb",
        "igc",
        "igbvf",
        "r8169",
        "8139cp",
        "8139too",
        "tg3",
        "bnx2",
        "atl1c",
        "alx",
        "sky2",
        "forcedeth",
    ],
    ..NETWORK
};

const FAST_NETWORK: Group = Group {
    members: &[
        "ixgbe",
        "ixgbevf",
        "i40e",
        "iavf",
        "ice",
        "bnxt_en",
        "bnx2x",
        "mlx4_en",
        "mlx5_core",
        "cxgb4",
        "sfc",
        "be2net",
        "qede",
        "atlantic",
        "ionic",
    ],
    ..NETWORK
};

// All of them would exceed the size budget of the first stage. The groups above are included in any case.
const ETHERNET: Family = Family {
    network: true,
    directories: &["net/ethernet/"],
    #[rustfmt::skip]
    except: &[
        // NICs for parallel PCI.
        "3com/", "8390/", "adaptec/", "agere/", "alteon/", "amd/amd8111e", "broadcom/b44", "dec/", "dlink/", "fealnx",
        "micrel/", "natsemi/", "packetengines/", "rdc/", "silan/", "sis/", "smsc/", "sun/", "ti/", "via/",
        // Discontinued NICs for 10 Gbit/s.
        "brocade/", "cavium/", "chelsio/cxgb/", "chelsio/cxgb3/", "intel/ixgb/", "myricom/", "neterion/", "qlogic/netxen/",
        "qlogic/qla3xxx", "qlogic/qlcnic/", "sfc/falcon/", "sfc/siena/", "tehuti/",
        // Switches and network processors.
        "marvell/octeon", "marvell/prestera/", "mellanox/mlxsw/", "netronome/", "rocker/",
    ],
    unless_needing: &["cfg80211", "pcmcia"],
    calls: Some("register_netdev"),
    ..FAMILY
};

const USB_NETWORK: Group = Group {
    need: Need::Optional,
    network: true,
    load: false,
    members: &[
        "xhci_pci",
        "ehci_pci",
        "r8152",
        "asix",
        "ax88179_178a",
        "cdc_ether",
        "cdc_ncm",
        "smsc95xx",
        "lan78xx",
    ],
};

const USB_ADAPTERS: Family = Family {
    network: true,
    buses: &["usb:"],
    directories: &["net/usb/"],
    #[rustfmt::skip]
    except: &[
        // Modems and telephones.
        "cdc-phonet", "cdc_mbim", "cx82310", "hso", "huawei", "ipheth", "kalmia", "lg-vl600", "qmi_wwan", "sierra", "zaurus",
        // Cables between two computers, and adapters for USB 1.1.
        "catc", "cdc_subset", "gl620a", "kaweth", "net1080", "plusb",
    ],
    ..FAMILY
};

// Network drivers request these by the id of the chip on the NIC.
const PHYS: Family = Family { buses: &[""], directories: &["net/phy/", "net/mdio/", "net/pcs/"], ..FAMILY };

// The ports that are part of the processor.
const ARM_ETHERNET: Family = Family {
    network: true,
    arch: Some(Arch::Aarch64),
    buses: &["of:", "acpi", "platform:", "fsl-mc:"],
    directories: &["net/ethernet/"],
    ..FAMILY
};

// The on-chip ports of ThunderX and Octeon appear as PCI devices.
const ARM_SERVER_ETHERNET: Family = Family {
    buses: PCI,
    directories: &["net/ethernet/cavium/thunder/", "net/ethernet/marvell/octeontx2/"],
    ..ARM_ETHERNET
};

// The platform drivers that on-chip ports, PCI and USB need on a machine with a device tree. No module depends on them.
const ARM_PLATFORM: Family = Family {
    network: false,
    #[rustfmt::skip]
    directories: &[
        "clk/", "dma/ti/", "gpio/", "i2c/busses/", "i2c/muxes/", "interconnect/", "mailbox/", "mfd/", "nvmem/",
        "pci/controller/", "phy/", "pinctrl/", "pmdomain/", "regulator/", "reset/", "soc/fsl/", "soc/rockchip/",
        "usb/dwc2/", "usb/dwc3/", "usb/host/",
    ],
    // The clocks of telephones and tablets, and of cameras, displays and sound.
    #[rustfmt::skip]
    except: &[
        "mediatek/clk-mt6", "mediatek/clk-mt8", "qcom/cam", "qcom/disp", "qcom/gpu", "qcom/lpass", "qcom/mmcc", "qcom/video",
    ],
    unless_needing: &["drm", "snd", "videodev"],
    ..ARM_ETHERNET
};

const CONSOLE: Group = Group {
    members: &[
        "usbhid",
        "hid_generic",
        "atkbd",
        "i8042",
        "hyperv_keyboard",
        "uhci_hcd",
        "ohci_pci",
        "xhci_pci_renesas",
        "simplefb",
        "simpledrm",
    ],
    ..HELPER
};

// Watchdogs reset a machine that hangs in a new version. Distributions do not load them by themselves.
pub(super) const WATCHDOGS: Group = Group {
    members: &["wdat_wdt", "iTCO_wdt", "lpc_ich", "i2c_i801", "sp5100_tco", "i6300esb", "hpwdt", "sbsa_gwdt"],
    ..HELPER
};

const DISKS: Group = Group {
    members: &[
        "nvme",
        "ahci",
        "sd_mod",
        "sr_mod",
        "usb_storage",
        "uas",
        "virtio_blk",
        "virtio_scsi",
        "ata_piix",
        "megaraid_sas",
        "mpt3sas",
        "mmc_block",
        "sdhci_pci",
    ],
    ..DRIVER
};

// NVMe behind Intel's Volume Management Device, and the disks of hypervisors.
const DISK_BUSES: Group = Group { members: &["vmd", "hv_storvsc", "xen_blkfront", "mptspi"], ..HELPER };

// Local disks only: no Fibre Channel and no iSCSI. Parallel SCSI and ATA are left out as well.
const DISK_CONTROLLERS: Family = Family {
    directories: &["scsi/", "ata/", "nvme/host/", "message/fusion/"],
    except: &["pata_"],
    unless_needing: &["scsi_transport_fc", "scsi_transport_iscsi", "scsi_transport_spi", "pcmcia"],
    calls: Some("scsi_add_host_with_dma"),
    ..FAMILY
};

const DISK_FILE_SYSTEMS: Group = Group {
    members: &["ext4", "xfs", "btrfs", "vfat", "nls_cp437", "nls_ascii", "nls_iso8859_1", "dm_mod"],
    ..HELPER
};

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_unique_and_every_set_has_members() {
        for set in SETS.iter().chain([&ALWAYS]) {
            assert!(set.groups.iter().all(|group| !group.members.is_empty()), "{}", set.name);
        }
        let names: std::collections::BTreeSet<_> = SETS.iter().map(|set| set.name).collect();
        assert_eq!(names.len(), SETS.len());
    }
}
