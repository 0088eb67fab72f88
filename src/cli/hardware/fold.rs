//! Formats the output of `bootfabric hardware`. Does no I/O.
//!
//! For each model it shows the most common hardware once, and for the other machines only their differences from that.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use config::configuration::names::fold;
use machine::hardware::{Detail, Hardware, Line, MODULE};
use model::text::Table;

use super::Machine;

/// Most differing memory modules that are listed. Beyond that, the line for the whole memory says more.
const MAX_MODULES: usize = 8;

/// Machines with identical hardware: they have the same `lines`.
struct Kind<'a> {
    lines: Vec<Line>,
    names: Vec<&'a str>,
}

impl Kind<'_> {
    fn title(&self) -> String {
        let folded = fold(self.names.iter().copied());
        if self.names.len() == 1 { folded } else { format!("{folded} ({} machines)", self.names.len()) }
    }
}

/// Returns the output for the machines that have reported. The differences come last, where a terminal shows them.
pub(super) fn lines(machines: &[Machine]) -> Vec<String> {
    let reported: Vec<(&str, &Hardware)> = machines
        .iter()
        .filter_map(|machine| Some((machine.name.as_str(), machine.report.hardware.as_ref()?)))
        .collect();
    let mut output = match reported.as_slice() {
        [] => return Vec::new(),
        [(name, hardware)] => {
            let lines = hardware.lines(Detail::Full);
            return [(*name).to_owned()]
                .into_iter()
                .chain(lines.iter().map(|line| shown(' ', line)))
                .collect();
        }
        several => table(several),
    };
    let mut models = BTreeMap::<_, BTreeMap<Vec<Line>, Vec<&str>>>::new();
    for &(name, hardware) in &reported {
        let kinds = models.entry((&hardware.vendor, &hardware.model)).or_default();
        kinds.entry(hardware.lines(Detail::Shared)).or_default().push(name);
    }
    let mut differences = Vec::new();
    for kinds in models.into_values() {
        let mut kinds: Vec<Kind<'_>> =
            kinds.into_iter().map(|(lines, names)| Kind { lines, names }).collect();
        // Of two kinds that are equally common, the one with more parts is more likely to be complete.
        kinds
            .sort_by_key(|kind| (Reverse((kind.names.len(), kind.lines.len())), kind.names.first().copied()));
        let Some((usual, others)) = kinds.split_first() else { continue };
        output.extend([String::new(), usual.title()]);
        output.extend(usual.lines.iter().filter(|(label, _)| *label != MODULE).map(|line| shown(' ', line)));
        for other in others {
            let verb = if other.names.len() == 1 { "differs" } else { "differ" };
            let title = format!("{} {verb} from {}", other.title(), fold(usual.names.iter().copied()));
            differences.extend([String::new(), title]);
            differences.extend(difference(&usual.lines, &other.lines));
        }
    }
    output.extend(differences);
    output
}

fn shown(sign: char, (label, text): &Line) -> String {
    format!("{sign} {label:<11} {text}")
}

/// Returns the lines that only `usual` has, with `-`, and those that only `other` has, with `+`.
fn difference(usual: &[Line], other: &[Line]) -> Vec<String> {
    let lacking = usual.iter().filter(|line| !other.contains(line)).map(|line| ('-', line));
    let added = other.iter().filter(|line| !usual.contains(line)).map(|line| ('+', line));
    let mut all: Vec<(char, &Line)> = lacking.chain(added).collect();
    let modules = all.iter().filter(|(_, (label, _))| *label == MODULE).count();
    if modules > MAX_MODULES && all.iter().any(|(_, (label, _))| *label == "memory") {
        all.retain(|(_, (label, _))| *label != MODULE);
    }
    all.sort_by_key(|(_, line)| usual.iter().chain(other).position(|(label, _)| *label == line.0));
    all.into_iter().map(|(sign, line)| shown(sign, line)).collect()
}

/// Returns a table of what is unique to each machine: serial number, BMC address and switch ports.
fn table(machines: &[(&str, &Hardware)]) -> Vec<String> {
    let mut table = Table::titled(&["NAME", "SERIAL", "BMC", "SWITCH PORT"]);
    for (name, hardware) in machines {
        let ports = hardware.ports.iter().filter(|port| !port.switch.is_empty());
        let ports: Vec<String> = ports.map(|port| format!("{} {}", port.switch, port.switch_port)).collect();
        let bmc = hardware.bmc.map_or_default(|address| address.to_string());
        let or_dash = |cell: String| if cell.is_empty() { "-".to_owned() } else { cell };
        table.row(&[name, &or_dash(hardware.serial.clone()), &or_dash(bmc), &or_dash(ports.join(", "))]);
    }
    table.lines()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_module_and_a_slow_link_stand_out() {
        let machines = [
            Machine::example("n1", |_| ()),
            Machine::example("n2", |hardware| {
                hardware.memory.modules.remove(2);
            }),
            Machine::example("n3", |hardware| hardware.bmc = None),
            Machine::example("n4", |hardware| hardware.ports[0].speed = Some(2500)),
            Machine::example("n10", |_| ()),
        ];
        let expected = "\
NAME  SERIAL  BMC        SWITCH PORT
n1    S-n1    10.78.0.1  sw1 n1
n2    S-n2    10.78.0.1  sw1 n2
n3    S-n3    -          sw1 n3
n4    S-n4    10.78.0.1  sw1 n4
n10   S-n10   10.78.0.1  sw1 n10

n[1,3,10] (3 machines)
  model       Acme R1
  firmware    v2
  memory      64 GiB: 4 x 16 GiB DDR4
  network     pci:0000:3b:00.0 Mellanox [15b3:1017], link 25 Gbit/s
  disks       1 x 480.0 GB ssd

n4 differs from n[1,3,10]
- network     pci:0000:3b:00.0 Mellanox [15b3:1017], link 25 Gbit/s
+ network     pci:0000:3b:00.0 Mellanox [15b3:1017], link 2.5 Gbit/s

n2 differs from n[1,3,10]
- memory      64 GiB: 4 x 16 GiB DDR4
+ memory      48 GiB: 3 x 16 GiB DDR4
- module      B1: 16 GiB DDR4";
        assert_eq!(lines(&machines).join("\n"), expected);
        let alone = lines(&machines[..1]).join("\n");
        assert!(
            alone.contains("/dev/n1 480.0 GB ssd, serial:n1\n") && alone.contains("switch sw1 port n1"),
            "{alone}"
        );
    }
}
