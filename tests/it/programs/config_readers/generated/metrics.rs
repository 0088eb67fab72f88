//! Files of metrics, valid and damaged: `promtool` must read all that a node serves.

use anyhow::ensure;
use testkit::link::{Link, POOL};

use super::{Dice, Seeds};
use crate::programs::config_readers::machine::printed;

const FILES: usize = 60;

/// Returns a valid text about the metric `name`.
fn valid(dice: &mut Dice, name: &str) -> String {
    let mut lines =
        dice.some(2, &["# a comment", "", "# HELP NAME Text with \\\\, \\n and \"é\"."]).join("\n");
    lines += &format!(
        "\n{}",
        dice.pick(&["", "# TYPE NAME gauge\n", "#TYPE\tNAME  counter\n", "# TYPE NAME untyped\n"])
    );
    for number in 0..=dice.below(3) {
        let value = dice
            .many(0, 3, |dice| dice.pick(&["a", " ", "\\\"", "\\\\", "\\n", "}", ",", "é", "#", "="]))
            .concat();
        let blank = dice.pick(&["", "", " ", "\t"]);
        let labels =
            format!("{{{blank}n=\"{number}\",{blank}v{blank}={blank}\"{value}\"{}}}", dice.pick(&["", ","]));
        let sample = dice.pick(&["1", "-0.5", "1e3", "+Inf", "-Inf", "NaN", ".5", "7 1700000000000"]);
        lines += &format!("{blank}NAME{labels} {blank}{sample}{}", dice.pick(&["\n", "\r\n", " \n"]));
    }
    lines.replace("NAME", name)
}

/// Returns a text with a slip: a character more or less, or a line in another place.
fn damaged(dice: &mut Dice, text: &str) -> String {
    let mut characters: Vec<char> = text.chars().collect();
    let at = dice.below(characters.len());
    match dice.below(4) {
        0 => drop(characters.remove(at)),
        1 => characters.insert(at, dice.pick(&['"', '\\', ' ', '{', '}', ',', '\n', '-', '_', '\r', 'é'])),
        2 => characters.truncate(at),
        _ => characters.extend(dice.pick(&Vec::from_iter(text.lines())).chars()),
    }
    characters.into_iter().collect()
}

pub(super) fn run(seeds: Seeds) -> anyhow::Result<()> {
    let Some(link) = Link::new("any-metrics")? else { return Ok(()) };
    let node = link.start("node", 1, &link.make_home("any-metrics", POOL)?, &[])?;
    let directory = link.lab.directory().join("node.own/state/metrics");
    let served = link.lab.directory().join("served");
    std::fs::create_dir_all(&directory)?;
    seeds.each(|dice| {
        for number in 0..FILES {
            let text = valid(dice, &format!("m{number}x{number}:y{number}"));
            let text = if number % 3 == 0 { text } else { damaged(dice, &text) };
            std::fs::write(directory.join(format!("{number}.prom")), text)?;
        }
        let text =
            printed(node.host.command("curl").arg("-sS").arg(format!("http://{}/metrics", node.address)))?;
        for number in (0..FILES).step_by(3) {
            let file = std::fs::read_to_string(directory.join(format!("{number}.prom")))?;
            ensure!(
                text.contains(&format!("\nm{number}x{number}:y{number}{{n=\"0\"")),
                "{file:?} is skipped"
            );
        }
        std::fs::write(&served, &text)?;
        let checked = node
            .host
            .command("promtool")
            .args(["check", "metrics"])
            .stdin(std::fs::File::open(&served)?)
            .output()?;
        let numbered = (1..).zip(text.lines()).filter(|(_, line)| !line.contains("bootfabric"));
        dice.note(
            "/metrics",
            &numbered.map(|(number, line)| format!("{number} {line}\n")).collect::<String>(),
        );
        // Exit status 3 means advice on style.
        ensure!(matches!(checked.status.code(), Some(0 | 3)), "{}", String::from_utf8_lossy(&checked.stderr));
        Ok(())
    })
}
