//! The PCI devices that matter to an operator, and their names.

use std::collections::HashMap;
use std::fs;
use std::path::Path;

use super::{Card, entries, file_name, text};

/// Where distributions keep the names of PCI devices.
const DATABASES: [&str; 2] = ["/usr/share/misc/pci.ids", "/usr/share/hwdata/pci.ids"];
/// Vendors that are named even without that file. The first three make GPUs.
const VENDORS: [(&str, &str); 7] = [
    ("10de", "NVIDIA"),
    ("1002", "AMD"),
    ("8086", "Intel"),
    ("15b3", "Mellanox"),
    ("14e4", "Broadcom"),
    ("144d", "Samsung"),
    ("1af4", "virtio"),
];

/// Lists the cards in `directory`, without bridges, the rest of the chipset, and virtual functions.
pub(super) fn cards(directory: &Path) -> Vec<Card> {
    entries(directory)
        .iter()
        .filter(|device| !device.join("physfn").exists())
        .filter_map(|device| card(device))
        .collect()
}

fn card(sys: &Path) -> Option<Card> {
    let number = |name| text(sys, name).trim_start_matches("0x").to_owned();
    let class = number("class");
    let vendor = number("vendor");
    let kind = match (class.get(..2)?, class.get(2..4)?) {
        ("01", _) | ("0c", "04") => "storage",
        ("02", _) | ("0c", "06") => "network",
        // The VGA device of a BMC is no GPU.
        ("03", "00") if !VENDORS.iter().take(3).any(|(id, _)| *id == vendor) => "display",
        ("03", _) => "gpu",
        ("12", _) | ("0b", "40") => "accelerator",
        _ => return None,
    };
    let speed = text(sys, if kind == "gpu" { "max_link_speed" } else { "current_link_speed" });
    let lanes = |name| text(sys, name).parse::<u32>().ok().filter(|lanes| (1..=32).contains(lanes));
    Some(Card {
        address: file_name(sys),
        kind: kind.to_owned(),
        id: format!("{vendor}:{}", number("device")),
        name: String::new(),
        driver: fs::read_link(sys.join("driver")).map_or_default(|driver| file_name(&driver)),
        pcie_speed: speed.split_once(" GT/s").map_or_default(|(speed, _)| format!("{speed} GT/s")),
        pcie_lanes: lanes("current_link_width"),
        pcie_max_lanes: lanes("max_link_width"),
    })
}

/// Names cards from this computer's `pci.ids`, so that equal cards get equal names whatever image they run. Blocks.
pub fn name_cards<'a>(cards: impl Iterator<Item = &'a mut Card>) {
    let mut cards = cards.peekable();
    if cards.peek().is_none() {
        return;
    }
    let database = DATABASES.iter().find_map(|path| fs::read(path).ok()).unwrap_or_default();
    let database = String::from_utf8_lossy(&database);
    let mut names = HashMap::new();
    for card in cards {
        card.name.clone_from(names.entry(card.id.clone()).or_insert_with(|| name(&database, &card.id)));
    }
}

/// Looks up `VENDOR:DEVICE`. In the `database` each vendor is followed by its devices, indented by a tab.
fn name(database: &str, id: &str) -> String {
    let (vendor, device) = id.split_once(':').unwrap_or_default();
    let after = |line: &str, id: &str| Some(line.strip_prefix(id)?.strip_prefix("  ")?.to_owned());
    let mut lines = database.lines().filter(|line| !line.starts_with('#'));
    let listed = lines.find_map(|line| after(line, vendor));
    let mut devices = lines.map_while(|line| line.strip_prefix('\t'));
    let device = devices.find_map(|line| after(line, device));
    let short = VENDORS.iter().find(|(id, _)| *id == vendor).map(|(_, name)| (*name).to_owned());
    short.or(listed).into_iter().chain(device).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hardware::tests::tree;

    #[test]
    fn gpus_are_told_from_the_screen_of_a_bmc_and_keep_their_speed_while_idle() {
        let sys = tree(&[
            ("0000:00:01.0/class", "0x060400"),
            ("0000:02:00.0/class", "0x030000"),
            ("0000:02:00.0/vendor", "0x1a03"),
            ("0000:02:00.0/current_link_speed", "Unknown"),
            ("0000:17:00.0/class", "0x030200"),
            ("0000:17:00.0/vendor", "0x10de"),
            ("0000:17:00.0/device", "0x20b5"),
            ("0000:17:00.0/current_link_speed", "2.5 GT/s PCIe"),
            ("0000:17:00.0/max_link_speed", "16.0 GT/s PCIe"),
            ("0000:17:00.0/current_link_width", "8"),
            ("0000:17:00.0/max_link_width", "16"),
            ("0000:3b:00.2/class", "0x020000"),
            ("0000:3b:00.2/physfn", ""),
        ]);
        let [screen, gpu] = <[Card; 2]>::try_from(cards(sys.path())).unwrap();
        assert_eq!([screen.kind, screen.pcie_speed], ["display", ""]);
        assert_eq!([gpu.kind, gpu.id, gpu.pcie_speed], ["gpu", "10de:20b5", "16.0 GT/s"]);
        assert_eq!((gpu.pcie_lanes, gpu.pcie_max_lanes), (Some(8), Some(16)));
    }

    #[test]
    fn a_device_is_looked_up_below_its_own_vendor() {
        let database = "aaaa  First\n# note\n\t0001  One\n\t\t0002 0002  Board\nbbbb  Second\n\t0002  Two\n";
        let names = ["aaaa:0001", "aaaa:0002", "bbbb:0002", "10de:0001", "cccc:0001"];
        assert_eq!(names.map(|id| name(database, id)), ["First One", "First", "Second Two", "NVIDIA", ""]);
    }
}
