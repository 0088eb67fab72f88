//! Adds an installed disk to the firmware's boot options (UEFI specification, sections 3.1.3 and 10.3.5).

use std::io;

use super::boot_nic::MAC_NODE;
use super::{GLOBAL, PERSISTENT, Variable, Variables, write};

const BOOT_ORDER: Variable = Variable { name: "BootOrder", vendor: GLOBAL };
/// The name of the option in the firmware's menu.
const DESCRIPTION: &str = "bootfabric";
/// The attribute of an option that the firmware may start.
const ACTIVE: u32 = 1;
/// Type and subtype of the device path node that names a partition.
const HARD_DRIVE_NODE: [u8; 2] = [4, 1];
/// Offset of the description in an option.
const DESCRIPTION_AT: usize = 6;

/// The partition with the boot loader, on a disk with a GPT.
#[derive(Debug, Clone, Copy)]
pub struct BootPartition {
    /// The number of the partition, from 1.
    pub number: u32,
    /// The first block of the partition.
    pub start: u64,
    /// The length of the partition in blocks.
    pub blocks: u64,
    /// The GUID of the partition, as the table stores it.
    pub guid: [u8; 16],
}

impl Variables {
    /// Adds an option for the program `file` on `partition`, or replaces that of an earlier installation.
    ///
    /// In the boot order the option comes before every other installed system. As far as that allows, it follows the NICs,
    /// because the fabric needs network boot for one-time boots and for a new installation.
    pub fn add_boot_entry(&self, partition: &BootPartition, file: &str) -> io::Result<()> {
        let stored = self.read(BOOT_ORDER)?.unwrap_or_default();
        let mut order: Vec<u16> = stored.as_chunks().0.iter().copied().map(u16::from_le_bytes).collect();
        let description = utf16(DESCRIPTION);
        let is_ours = |number: &u16| {
            let option = self.option(*number).unwrap_or_default();
            option.get(DESCRIPTION_AT..).is_some_and(|rest| rest.starts_with(&description))
        };
        let is_free = |number: &u16| !order.contains(number) && self.option(*number).is_none();
        let number = order.iter().copied().find(is_ours).or_else(|| (0..=u16::MAX).find(is_free));
        let number = number.ok_or(io::ErrorKind::StorageFull)?;
        write(&self.option_path(number), PERSISTENT, &option(partition, file))?;

        order.retain(|other| *other != number);
        // The machine has just booted from a NIC, so the current option counts as one: some firmware has its own paths for NICs.
        let current =
            order.iter().position(|other| self.current_option() == Some(*other)).map_or(0, |at| at + 1);
        let nics = order.iter().skip(current).take_while(|other| self.option_has(**other, MAC_NODE)).count();
        let disk = order.iter().position(|other| self.option_has(*other, HARD_DRIVE_NODE));
        order.insert(disk.unwrap_or(usize::MAX).min(current + nics), number);
        let order: Vec<u8> = order.into_iter().flat_map(u16::to_le_bytes).collect();
        self.write(BOOT_ORDER, PERSISTENT, &order)
    }
}

/// Encodes an `EFI_LOAD_OPTION` whose device path has a hard drive, a file, and the end.
fn option(partition: &BootPartition, file: &str) -> Vec<u8> {
    let BootPartition { number, start, blocks, guid } = partition;
    // The last two bytes say that the table is a GPT, and that the signature is a GUID.
    let drive =
        [&number.to_le_bytes()[..], &start.to_le_bytes(), &blocks.to_le_bytes(), guid, &[2, 2]].concat();
    let path = [node(HARD_DRIVE_NODE, &drive), node([4, 4], &utf16(file)), node([0x7f, 0xff], &[])].concat();
    [&ACTIVE.to_le_bytes()[..], &(path.len() as u16).to_le_bytes(), &utf16(DESCRIPTION), &path].concat()
}

fn node(kind: [u8; 2], content: &[u8]) -> Vec<u8> {
    [&kind[..], &(content.len() as u16 + 4).to_le_bytes(), content].concat()
}

fn utf16(text: &str) -> Vec<u8> {
    text.encode_utf16().chain([0]).flat_map(u16::to_le_bytes).collect()
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn efibootmgr_finds_the_disk_between_the_card_and_the_earlier_system() {
        let directory = tempfile::tempdir().unwrap();
        let variables = Variables::in_directory(directory.path());
        let nic = node([3, 11], &[7; 33]);
        for (number, name, first) in [
            (0, "debian", node(HARD_DRIVE_NODE, &[0; 38])),
            (2, "PXE", nic),
            (3, "DVD", node([1, 1], &[0; 2])),
        ] {
            let path = [first, node([0x7f, 0xff], &[])].concat();
            let option = [&[1, 0, 0, 0, path.len() as u8, 0][..], &utf16(name), &path].concat();
            write(&variables.option_path(number), PERSISTENT, &option).unwrap();
        }
        variables.write(BOOT_ORDER, PERSISTENT, &[3, 0, 2, 0, 0, 0]).unwrap();
        variables.write(Variable { name: "BootCurrent", vendor: GLOBAL }, PERSISTENT, &[2, 0]).unwrap();
        for guid in [[0x22; 16], [0x11; 16]] {
            let partition = BootPartition { number: 2, start: 0x1000, blocks: 0x20000, guid };
            variables.add_boot_entry(&partition, r"\EFI\BOOT\BOOTX64.EFI").unwrap();
        }

        let mut judge = Command::new("efibootmgr");
        judge.arg("-v").env("EFIVARFS_PATH", directory.path().join("")).env("LIBEFIVAR_OPS", "efivarfs");
        let output = judge.output().unwrap();
        let listed = String::from_utf8_lossy(&output.stdout);
        assert!(listed.contains("BootOrder: 0003,0002,0001,0000"), "{output:?}");
        let entry = "Boot0001* bootfabric\tHD(2,GPT,11111111-1111-1111-1111-111111111111,0x1000,0x20000)/";
        assert!(listed.contains(entry) && listed.contains(r"\EFI\BOOT\BOOTX64.EFI"), "{listed}");
    }
}
