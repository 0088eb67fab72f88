//! Draws a topology: a tree of switches and the nodes attached to them.

use std::fmt::Write;

use crate::page::escape;
use crate::topology::Topology;

/// Height of a row, and indentation per level.
const ROW: usize = 34;
const LEVEL: usize = 44;
const WIDTH: usize = 640;

const STYLE: &str = "\
svg{--ink:#1f2328;--dim:#59636e;--line:#afb8c1;--page:#fff;--switch:#ddf4ff;--host:#fff8c5;--machine:#dafbe1}\
@media(prefers-color-scheme:dark){svg{--ink:#e6edf3;--dim:#9198a1;--line:#57606a;--page:#0d1117;--switch:#0c2d6b;--host:#4d3800;--machine:#033a16}}\
text{font:14px system-ui,sans-serif;fill:var(--ink)}.dim{fill:var(--dim)}path{stroke:var(--line);fill:none;stroke-width:1.5}\
.page{fill:var(--page)}.switch{fill:var(--switch)}.host{fill:var(--host)}.machine{fill:var(--machine)}";

/// A switch, host or machine in the tree.
struct Row {
    depth: usize,
    /// The row of the switch that it is attached to.
    above: Option<usize>,
    kind: &'static str,
    name: String,
    details: String,
}

fn rows(topology: &Topology) -> Vec<Row> {
    let mut rows = Vec::new();
    for (name, _) in topology.switch.iter().filter(|(_, switch)| switch.uplink.is_none()) {
        add_switch(topology, name.get_ref(), None, 0, &mut rows);
    }
    rows
}

fn add_switch(topology: &Topology, name: &str, above: Option<usize>, depth: usize, rows: &mut Vec<Row>) {
    let own = topology.switch.get(name);
    let rate = own.and_then(|switch| switch.rate).map_or(String::new(), |rate| rate.to_string());
    let at = rows.len();
    rows.push(Row { depth, above, kind: "switch", name: name.to_owned(), details: rate });
    let mut add = |kind, name: &str, details: String| {
        rows.push(Row { depth: depth + 1, above: Some(at), kind, name: name.to_owned(), details });
    };
    for (host, text) in &topology.host {
        if text.switch.get_ref().0.iter().any(|switch| switch == name) {
            let addresses = text.address.as_ref().map_or(String::new(), |all| all.get_ref().0.join(", "));
            let details = if text.node { format!("node {addresses}") } else { addresses };
            add("host", host.get_ref(), details.trim().to_owned());
        }
    }
    for machine in topology.machines().iter().filter(|machine| machine.text.switch.get_ref() == name) {
        let firmware = topology.firmware_of(machine.text);
        let firmware =
            if topology.is_light(machine.text) { "light".to_owned() } else { format!("{firmware:?}") };
        let arch = if topology.is_arm64(machine.text) { "arm64, " } else { "" };
        let memory = topology.memory_of(machine.text);
        add(
            "machine",
            &machine.name,
            format!("{arch}{firmware}, {memory} MiB").to_lowercase().replace("mib", "MiB"),
        );
    }
    for (lower, switch) in &topology.switch {
        if switch.uplink.as_ref().is_some_and(|above| above.get_ref() == name) {
            add_switch(topology, lower.get_ref(), Some(at), depth + 1, rows);
        }
    }
}

/// Returns the topology as an SVG document.
#[must_use]
pub fn svg(topology: &Topology) -> String {
    let rows = rows(topology);
    let height = rows.len() * ROW + 24;
    let mut out = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {WIDTH} {height}\" width=\"{WIDTH}\" role=\"img\">\n\
         <title>{}</title>\n<style>{STYLE}</style>\n<rect class=\"page\" width=\"{WIDTH}\" height=\"{height}\" rx=\"6\"/>\n",
        escape(topology.name())
    );
    for (number, row) in rows.iter().enumerate() {
        let x = 16 + row.depth * LEVEL;
        let y = 12 + number * ROW;
        if let Some(above) = row.above {
            let from = 12 + above * ROW + ROW - 6;
            let side = x - LEVEL + 18;
            // Writing to a string cannot fail.
            let _ = writeln!(out, "<path d=\"M{side} {from}V{}H{x}\"/>", y + 14);
        }
        let width = 24 + 9 * row.name.chars().count();
        let kind = row.kind;
        let name = escape(&row.name);
        let details = escape(&row.details);
        let _ = writeln!(
            out,
            "<rect class=\"{kind}\" x=\"{x}\" y=\"{y}\" width=\"{width}\" height=\"28\" rx=\"5\"/><text x=\"{}\" y=\"{}\">{name}</text>\
             <text class=\"dim\" x=\"{}\" y=\"{}\">{details}</text>",
            x + 12,
            y + 19,
            x + width + 10,
            y + 19
        );
    }
    out.push_str("</svg>");
    out
}

/// Returns the topology in Mermaid's language, which many wikis draw.
#[must_use]
pub fn mermaid(topology: &Topology) -> String {
    let rows = rows(topology);
    let mut out = "graph TD".to_owned();
    for row in &rows {
        let shape = if row.kind == "switch" { ["([", "])"] } else { ["[", "]"] };
        let _ = write!(out, "\n  {}{}\"{}\"{}", row.name, shape[0], row.name, shape[1]);
        if let Some(above) = row.above.and_then(|above| rows.get(above)) {
            let rate = if row.kind == "switch" && !row.details.is_empty() {
                format!("|{}|", row.details)
            } else {
                String::new()
            };
            let _ = write!(out, "\n  {} ---{rate} {}", above.name, row.name);
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn everything_is_connected_to_its_switch() {
        let text = "[switch.core]\n[switch.rack]\nuplink = 'core'\nrate = '75mbit'\n\
                    [host.origin]\nswitch = 'core'\naddress = '10.0.0.1/24'\n[machine.a]\nswitch = 'rack'\ncount = 2\n";
        let topology = Topology::parse("lab.toml", text, Path::new("/")).unwrap();
        let drawn = mermaid(&topology);
        for line in ["core --- origin", "core ---|75mbit| rack", "rack --- a2"] {
            assert!(drawn.contains(line), "{drawn}");
        }
        let picture = svg(&topology);
        assert_eq!(picture.matches("<path").count(), 4, "{picture}");
        assert!(picture.contains("bios, 1024 MiB"), "{picture}");
    }
}
