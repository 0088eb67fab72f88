//! Describes hardware in lines for people. Does no I/O.

use std::collections::BTreeMap;

use model::units::{self, human_bytes};

use super::{Card, Disk, Hardware, Memory, Module, Port, Processors};

/// A label and a text.
pub type Line = (&'static str, String);

/// The label of the line that each memory module has.
pub const MODULE: &str = "module";
const GIB: u64 = 1 << 30;

/// How much the lines say.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Detail {
    /// What equal machines have in common.
    Shared,
    /// Also serial numbers, addresses and the names that the kernel has given.
    Full,
}

/// Joins the parts that are not empty.
fn join(separator: &str, parts: &[&str]) -> String {
    parts.iter().copied().filter(|part| !part.is_empty()).collect::<Vec<_>>().join(separator)
}

/// Returns `before`, `text` and `after`, or nothing if `text` is empty.
fn around(before: &str, text: &str, after: &str) -> String {
    if text.is_empty() { String::new() } else { format!("{before}{text}{after}") }
}

/// Returns each different text with its count: `2 x …`.
fn counted(texts: impl Iterator<Item = String>) -> Vec<String> {
    let mut counts = BTreeMap::<String, usize>::new();
    texts.for_each(|text| *counts.entry(text).or_default() += 1);
    counts.iter().map(|(text, count)| format!("{count} x {text}")).collect()
}

fn memory_size(bytes: u64) -> String {
    if bytes.is_multiple_of(GIB) { format!("{} GiB", bytes / GIB) } else { format!("{} MiB", bytes >> 20) }
}

impl Hardware {
    /// Returns what is known. Labels may repeat.
    #[must_use]
    pub fn lines(&self, detail: Detail) -> Vec<Line> {
        let is_full = detail == Detail::Full;
        let own = |text: &str| if is_full { text.to_owned() } else { String::new() };
        let mut lines = vec![
            ("model", join(" ", &[&self.vendor, &self.model])),
            ("serial", own(&self.serial)),
            ("uuid", own(&self.uuid)),
            ("firmware", join(" ", &[&self.firmware, &around("(", &self.firmware_date, ")")])),
            (
                "boot",
                join(
                    ", ",
                    &[
                        &self.firmware_type,
                        &around("Secure Boot ", &self.secure_boot, ""),
                        &around("TPM ", &self.tpm, ""),
                    ],
                ),
            ),
            ("processors", self.processors.text()),
            ("memory", self.memory.text()),
        ];
        lines.extend(
            self.memory.modules.iter().map(|module| (MODULE, join(": ", &[&module.slot, &module.text()]))),
        );
        for label in ["gpu", "accelerator", "display", "network", "storage"] {
            let cards = self.cards.iter().filter(|card| card.kind == label);
            lines.extend(cards.map(|card| (label, card.text(&self.ports))));
        }
        if is_full {
            lines.extend(self.disks.iter().map(|disk| ("disk", disk.full_text())));
            lines.extend(self.ports.iter().map(|port| ("port", port.text())));
        } else {
            lines.extend(counted(self.disks.iter().map(Disk::text)).into_iter().map(|text| ("disks", text)));
        }
        let address = self.bmc.map(|address| own(&address.to_string()));
        lines.push(("bmc", address.unwrap_or_else(|| around("address unknown: ", &self.bmc_problem, ""))));
        lines.retain(|(_, text)| !text.is_empty());
        lines
    }
}

impl Processors {
    fn text(&self) -> String {
        let Self { model, sockets, cores, threads } = self;
        match *threads {
            0 => model.clone(),
            _ => format!(
                "{sockets} x {model}, {}, {}",
                units::counted(*cores, "core"),
                units::counted(*threads, "thread")
            ),
        }
    }
}

impl Memory {
    /// Returns the size of all modules in bytes; the usable memory if the firmware lists none.
    #[must_use]
    pub fn installed(&self) -> u64 {
        self.modules.iter().map(|module| module.size).reduce(u64::saturating_add).unwrap_or(self.usable)
    }

    fn text(&self) -> String {
        let installed = self.installed();
        let usable = self.usable.div_ceil(GIB);
        if self.modules.is_empty() {
            return if usable == 0 { String::new() } else { format!("about {usable} GiB") };
        }
        let modules = counted(self.modules.iter().map(Module::text)).join(", ");
        // Some firmware still lists a module that it has disabled. The kernel itself needs about a fiftieth.
        let is_short = installed.saturating_sub(self.usable) > (installed / 25).max(4 * GIB);
        let short = if is_short { format!(", but only {usable} GiB are usable") } else { String::new() };
        format!("{}: {modules}{short}", memory_size(installed))
    }
}

impl Module {
    fn text(&self) -> String {
        let speed = self.speed.map_or_default(|speed| format!("{speed} MT/s"));
        join(" ", &[&memory_size(self.size), &self.kind, &speed])
    }
}

impl Card {
    /// Describes the card with the links of its own `ports`.
    fn text(&self, ports: &[Port]) -> String {
        let lanes = match (self.pcie_lanes, self.pcie_max_lanes) {
            (Some(lanes), Some(most)) if lanes < most => format!("x{lanes} of {most}"),
            (Some(lanes), _) => format!("x{lanes}"),
            (None, _) => String::new(),
        };
        let links: Vec<String> =
            ports.iter().filter(|port| port.card == self.address).map(Port::link).collect();
        let name = join(" ", &[&around("pci:", &self.address, ""), &self.name, &around("[", &self.id, "]")]);
        join(", ", &[&name, &around("PCIe ", &join(" ", &[&self.pcie_speed, &lanes]), ""), &links.join(", ")])
    }
}

impl Port {
    fn link(&self) -> String {
        match self.speed {
            Some(speed @ 1000..) => format!("link {} Gbit/s", f64::from(speed) / 1000.0),
            Some(speed) => format!("link {speed} Mbit/s"),
            None if self.state == "no link" => self.state.clone(),
            None => around("link ", &self.state, ""),
        }
    }

    fn text(&self) -> String {
        let name = join(" ", &[&self.name, &self.mac, &around("pci:", &self.card, "")]);
        let switch =
            join(" ", &[&around("switch ", &self.switch, ""), &around("port ", &self.switch_port, "")]);
        join(", ", &[&name, &self.link(), &switch])
    }
}

impl Disk {
    fn text(&self) -> String {
        join(" ", &[&human_bytes(self.size), &self.kind, &self.model])
    }

    /// Adds the names that the configuration accepts for the disk.
    fn full_text(&self) -> String {
        let names = [around("serial:", &self.serial, ""), around("pci:", &self.controller, "")];
        join(", ", &[&join(" ", &[&self.device, &self.text()]), &names[0], &names[1]])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_that_is_listed_but_not_usable_is_named() {
        let module = Module { size: 16 * GIB, kind: "DDR4".into(), speed: Some(3200), ..Module::default() };
        let text = |usable: u64| Memory { usable: usable * GIB, modules: vec![module.clone(); 16] }.text();
        assert_eq!(text(251), "256 GiB: 16 x 16 GiB DDR4 3200 MT/s");
        assert_eq!(text(235), "256 GiB: 16 x 16 GiB DDR4 3200 MT/s, but only 235 GiB are usable");
        let huge = Module { size: u64::MAX, ..module };
        assert_eq!(Memory { usable: 0, modules: vec![huge; 2] }.installed(), u64::MAX);
    }
}
