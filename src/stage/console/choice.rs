//! Chooses the terminals on which a person may be watching the boot.

use std::fs;
use std::path::{Path, PathBuf};

use linux::module_index::rules::parameters;
use model::kernel_cmdline::Parsed;

use super::firmware_port;
use super::terminal::Device;

/// The virtual terminal that the screen shows.
const SCREEN: &str = "tty0";

/// Kernel arguments with which an operator turns all consoles off.
const SILENT: [&str; 4] = ["console=null", "console=ttynull", "console=", "console=\"\""];

/// The terminals of a machine.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Choice {
    /// The terminal behind `/dev/console`.
    pub(super) main: Option<PathBuf>,
    /// All terminals, each once.
    pub(super) devices: Vec<Device>,
}

/// Chooses among the terminals of the machine whose `/sys` is below `root`. `line` is its kernel command line.
pub(super) fn of_machine(root: &Path, line: &str) -> Choice {
    let sys = root.join("sys");
    let path = |name: &str| root.join("dev").join(name);
    let active = fs::read_to_string(sys.join("class/tty/console/active")).unwrap_or_default();
    let consoles: Vec<&str> = active.split_whitespace().collect();
    let mut devices: Vec<Device> =
        consoles.iter().map(|name| Device { path: path(name), baud: None }).collect();
    // `/dev/console` is the last in the list.
    let main = devices.last().map(|device| device.path.clone());
    if parameters(line).any(|word| SILENT.contains(&word)) {
        return Choice { main, devices };
    }
    if !consoles.iter().any(|name| is_virtual_terminal(name)) && sys.join("class/tty").join(SCREEN).exists() {
        devices.push(Device { path: path(SCREEN), baud: None });
    }
    let events = Parsed::read(line).line.events;
    if let Some(port) = firmware_port::find(&sys)
        && !consoles.contains(&port.name.as_str())
        && events != Some(Path::new("/dev").join(&port.name))
        && !parameters(line).any(|word| word == "acpi=nospcr")
    {
        devices.push(Device { path: path(&port.name), baud: Some(port.baud) });
    }
    Choice { main, devices }
}

fn is_virtual_terminal(name: &str) -> bool {
    name.strip_prefix("tty").is_some_and(|number| number.parse::<u8>().is_ok())
}

#[cfg(test)]
mod tests {
    use super::firmware_port::tests::{pc, spcr, write};
    use super::*;

    /// Lists the terminals of a PC whose firmware names its second port.
    fn chosen(active: &str, line: &str) -> String {
        let root = tempfile::tempdir().unwrap();
        let sys = root.path().join("sys");
        pc(&sys, &spcr(0x2f8, 6));
        write(&sys, "class/tty/console/active", active);
        write(&sys, "class/tty/tty0/active", "tty1\n");
        let choice = of_machine(root.path(), line);
        assert_eq!(
            choice.main,
            active.split_whitespace().last().map(|name| root.path().join("dev").join(name))
        );
        let show = |device: &Device| {
            let baud = device.baud.map_or_default(|baud| format!(",{baud}"));
            format!("{}{baud}", device.path.file_name().unwrap().display())
        };
        choice.devices.iter().map(show).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn the_screen_and_the_port_of_the_firmware_join_the_consoles_once() {
        assert_eq!(chosen("tty0 ttyS0\n", "console=tty0 console=ttyS0,115200"), "tty0 ttyS0 ttyS1,57600");
        assert_eq!(chosen("ttyS1\n", "console=ttyS1,9600"), "ttyS1 tty0");
        assert_eq!(chosen("tty1\n", "console=tty1"), "tty1 ttyS1,57600");
        assert_eq!(chosen("", ""), "tty0 ttyS1,57600");
    }

    #[test]
    fn the_operator_keeps_a_port_free() {
        assert_eq!(chosen("tty0\n", "bootfabric.events=/dev/ttyS1"), "tty0");
        assert_eq!(chosen("tty0\n", "acpi=nospcr\n"), "tty0");
        assert_eq!(chosen("ttynull0\n", "console=null"), "ttynull0");
    }
}
