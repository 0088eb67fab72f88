//! Finds the serial port that the firmware uses as its console. That is the one that a BMC forwards.
//!
//! Linux does not do that for us. On x86 it makes no console from the ACPI table SPCR by default. On arm64 it does, but it
//! ignores the device tree's `stdout-path` as soon as the kernel command line has a `console=`.

use std::fs;
use std::path::{Path, PathBuf};

use linux::little_endian::{u32_at, u64_at};

/// Offsets in the Serial Port Console Redirection table. The precise rate exists from revision 4 on.
const ADDRESS: usize = 44;
const BAUD_CODE: usize = 58;
const PRECISE_BAUD: usize = 80;

/// The speed if the firmware names none. Linux would open the port at 9600 baud.
const USUAL_BAUD: u32 = 115_200;

/// A serial port.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Port {
    /// The port's name in Linux: `ttyS1`.
    pub(super) name: String,
    pub(super) baud: u32,
}

/// Finds the port in `sys`, the machine's `/sys`. Returns `None` if the firmware names none, or it has no driver.
pub(super) fn find(sys: &Path) -> Option<Port> {
    of_acpi(sys).or_else(|| of_device_tree(sys))
}

fn of_acpi(sys: &Path) -> Option<Port> {
    let table = fs::read(sys.join("firmware/acpi/tables/SPCR")).ok()?;
    // The address is 0 while console redirection is off.
    let address = u64_at(&table, ADDRESS).filter(|address| *address != 0)?;
    let baud = match (u32_at(&table, PRECISE_BAUD), table.get(BAUD_CODE)?) {
        (Some(precise @ 1..), _) => precise,
        (_, 3) => 9600,
        (_, 4) => 19200,
        (_, 6) => 57600,
        _ => USUAL_BAUD,
    };
    let name = terminal(sys, |tty| {
        ["port", "iomem_base"].iter().any(|file| hexadecimal(&tty.join(file)) == Some(address))
    })?;
    Some(Port { name, baud })
}

/// Reads `stdout-path`: a path or an alias, and options after a colon (Devicetree Specification 0.4, section 3.6).
fn of_device_tree(sys: &Path) -> Option<Port> {
    let tree = sys.join("firmware/devicetree/base");
    let property = |path: PathBuf| Some(fs::read_to_string(path).ok()?.trim_end_matches('\0').to_owned());
    let value = property(tree.join("chosen/stdout-path"))?;
    let (place, options) = value.split_once(':').unwrap_or((&value, ""));
    let path =
        if place.starts_with('/') { place.to_owned() } else { property(tree.join("aliases").join(place))? };
    let node = tree.join(path.trim_start_matches('/')).canonicalize().ok()?;
    let name = terminal(sys, |tty| {
        // Since Linux 6.5 there are further devices between a terminal and its hardware.
        let device = tty.canonicalize().unwrap_or_default();
        let own = device.ancestors().find_map(|device| device.join("of_node").canonicalize().ok());
        own.as_ref() == Some(&node)
    })?;
    let baud = options.split(|c: char| !c.is_ascii_digit()).next().and_then(|digits| digits.parse().ok());
    Some(Port { name, baud: baud.unwrap_or(USUAL_BAUD) })
}

/// Returns the name of the terminal whose directory `fits`.
fn terminal(sys: &Path, fits: impl Fn(&Path) -> bool) -> Option<String> {
    let mut terminals = fs::read_dir(sys.join("class/tty")).ok()?.flatten();
    terminals.find(|entry| fits(&entry.path()))?.file_name().into_string().ok()
}

fn hexadecimal(file: &Path) -> Option<u64> {
    u64::from_str_radix(fs::read_to_string(file).ok()?.trim().strip_prefix("0x")?, 16).ok()
}

#[cfg(test)]
pub(super) mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    pub(in crate::console) fn write(sys: &Path, path: &str, content: impl AsRef<[u8]>) {
        fs::create_dir_all(sys.join(path).parent().unwrap()).unwrap();
        fs::write(sys.join(path), content).unwrap();
    }

    /// Makes a table of revision 2.
    pub(in crate::console) fn spcr(address: u64, baud_code: u8) -> Vec<u8> {
        let mut table = vec![0; 80];
        table[44..52].copy_from_slice(&address.to_le_bytes());
        table[58] = baud_code;
        table
    }

    /// Makes the `/sys` of a PC with two ports in I/O space and one in memory.
    pub(in crate::console) fn pc(sys: &Path, table: &[u8]) {
        write(sys, "firmware/acpi/tables/SPCR", table);
        for (name, port, memory) in [("ttyS0", "3F8", "0"), ("ttyS1", "2F8", "0"), ("ttyS4", "0", "FEDC9000")]
        {
            write(sys, &format!("class/tty/{name}/port"), format!("0x{port}\n"));
            write(sys, &format!("class/tty/{name}/iomem_base"), format!("0x{memory}\n"));
        }
    }

    fn found(sys: &Path) -> String {
        find(sys).map_or_default(|port| format!("{},{}", port.name, port.baud))
    }

    #[test]
    fn the_acpi_table_names_a_port_by_its_address() {
        for (table, expected) in [
            (spcr(0x2f8, 7), "ttyS1,115200"),
            (spcr(0x3f8, 3), "ttyS0,9600"),
            (spcr(0xfedc_9000, 0), "ttyS4,115200"),
            ([spcr(0x2f8, 0), 921_600_u32.to_le_bytes().into()].concat(), "ttyS1,921600"),
            (spcr(0, 7), ""),
            (spcr(0x3e8, 7), ""),
            (spcr(0x2f8, 7)[..55].to_vec(), ""),
        ] {
            let sys = tempfile::tempdir().unwrap();
            pc(sys.path(), &table);
            assert_eq!(found(sys.path()), expected);
        }
    }

    #[test]
    fn the_device_tree_names_a_port_by_its_path_or_alias() {
        let directory = tempfile::tempdir().unwrap();
        let sys = directory.path();
        let tree = sys.join("firmware/devicetree/base");
        fs::create_dir_all(sys.join("class/tty")).unwrap();
        for (name, node) in [("ttyS0", "serial@a000"), ("ttyS2", "serial@b000")] {
            let device = sys.join("devices").join(node);
            write(&tree, &format!("soc/{node}/name"), "serial\0");
            write(&device, &format!("a:0/a:0.0/tty/{name}/dev"), "4:64\n");
            symlink(tree.join("soc").join(node), device.join("of_node")).unwrap();
            symlink(device.join("a:0/a:0.0/tty").join(name), sys.join("class/tty").join(name)).unwrap();
        }
        write(&tree, "aliases/serial2", "/soc/serial@b000\0");
        for (value, expected) in [
            ("serial2:1500000n8\0", "ttyS2,1500000"),
            ("/soc/serial@a000\0", "ttyS0,115200"),
            ("serial7\0", ""),
        ] {
            write(&tree, "chosen/stdout-path", value);
            assert_eq!(found(sys), expected);
        }
    }
}
