//! The inventory as CSV (RFC 4180), with texts that a spreadsheet does not interpret. Does no I/O.

use machine::hardware::{Detail, Hardware};

use super::Machine;

/// The names of the columns. They are an interface: add new ones at the end.
const HEADER: &str = "name,mac,vendor,model,serial,uuid,firmware,firmware_type,secure_boot,tpm,processor,\
                      sockets,cores,threads,memory_mib,memory,gpus,cards,disks,ports,bmc,switch,switch_port,problem";
/// Separates several values in a cell.
const SEPARATOR: &str = " | ";
/// The words that a spreadsheet accepts in a number, a date or a Boolean. Abbreviations such as `jan` count too.
const WORDS: &str = "e t am pm true false january february march april may june july august september october \
                     november december";

/// Returns the header and a row for each machine.
pub(super) fn lines(machines: &[Machine]) -> Vec<String> {
    [HEADER.to_owned()].into_iter().chain(machines.iter().map(row)).collect()
}

fn row(Machine { name, report }: &Machine) -> String {
    let unknown = Hardware::default();
    let hardware = report.hardware.as_ref().unwrap_or(&unknown);
    let lines = hardware.lines(Detail::Full);
    let processors = &hardware.processors;
    let joined = |texts: Vec<&str>| text(&texts.join(SEPARATOR));
    let labelled = |labels: &[&str]| {
        joined(
            lines.iter().filter(|(label, _)| labels.contains(label)).map(|(_, text)| text.as_str()).collect(),
        )
    };
    let number = |number: u64| if number == 0 { String::new() } else { number.to_string() };
    let connected = || hardware.ports.iter().filter(|port| !port.switch.is_empty());
    let mut cells = vec![text(name), report.mac.clone()];
    cells.extend(
        [&hardware.vendor, &hardware.model, &hardware.serial, &hardware.uuid, &hardware.firmware]
            .map(|value| text(value)),
    );
    cells.extend(
        [&hardware.firmware_type, &hardware.secure_boot, &hardware.tpm, &processors.model]
            .map(|value| text(value)),
    );
    cells
        .extend([processors.sockets, processors.cores, processors.threads].map(|count| number(count as u64)));
    cells.extend([
        number(hardware.memory.installed() >> 20),
        labelled(&["memory"]),
        labelled(&["gpu"]),
        labelled(&["accelerator", "display", "network", "storage"]),
        labelled(&["disk"]),
        labelled(&["port"]),
        hardware.bmc.map_or_default(|address| address.to_string()),
        joined(connected().map(|port| port.switch.as_str()).collect()),
        joined(connected().map(|port| port.switch_port.as_str()).collect()),
        text(&report.problem),
    ]);
    cells.join(",")
}

/// Returns the cell for a text. An apostrophe keeps it from being read as a formula, a number or a date.
fn text(text: &str) -> String {
    // A spreadsheet that expects semicolons would start a cell behind one, even inside quotes.
    let text = text.replace(';', ",");
    let lower = text.to_lowercase();
    let is_known = |word: &str| {
        WORDS.split(' ').any(|known| known == word || word.len() >= 3 && known.starts_with(word))
    };
    let is_value = lower.split(|c: char| !c.is_alphabetic()).all(|word| word.is_empty() || is_known(word));
    let is_formula =
        text.trim_start_matches([' ', '"']).starts_with(['=', '+', '-', '@', '＝', '＋', '－', '＠']);
    let text = if is_formula || is_value && !text.is_empty() { format!("'{text}") } else { text };
    if text.contains([',', '"']) { format!("\"{}\"", text.replace('"', "\"\"")) } else { text }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_that_a_spreadsheet_would_change_get_an_apostrophe() {
        for value in ["=A1", "+x", "-x", "@SUM(A1)", "0012345", "12E45", "1.10", "1/0/7", "1-Mar", "TRUE"] {
            assert_eq!(text(value), format!("'{value}"));
        }
        for plain in ["", "n1", "Ethernet1/7", "7XK2MD3", "2 x Xeon"] {
            assert_eq!(text(plain), plain);
        }
        assert_eq!(text("a \"b\";=1"), "\"a \"\"b\"\",=1\"");
    }

    #[test]
    fn each_value_is_below_its_title() {
        let machine = Machine::example("n1", |hardware| {
            (hardware.cards, hardware.disks, hardware.ports[0].speed) = Default::default();
        });
        assert_eq!(
            row(&machine),
            "n1,52:54:00:00:00:01,Acme,R1,S-n1,,v2,,,,,,,,65536,64 GiB: 4 x 16 GiB DDR4,,,,\
             \"n1 pci:0000:3b:00.0, switch sw1 port n1\",10.78.0.1,sw1,n1,"
        );
        let offline = Machine { name: "n2".into(), report: node::peers::hardware::Report::offline("") };
        assert_eq!(row(&offline).split(',').count(), HEADER.split(',').count());
    }
}
