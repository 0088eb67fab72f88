//! Compares the measured figures of the README with the tables of `docs/internals/benchmarks.md`.

use std::fs;

use super::blocks::assert_none;
use super::{prose, root};

/// A figure of the README, and the cell that it comes from.
struct Figure {
    /// The README's words, with `{}` for the number.
    words: &'static str,
    /// A part of the row's first cell.
    row: &'static str,
    column: &'static str,
}

const LARGE_ROOT: &str = "MB at 100 Mbit/s";
const SMALL_ROOT: &str = "MB at 1000 Mbit/s";
const LOGIN: &str = "bootfabric, after an earlier boot";
const WHOLE_ROOT: &str = "the whole root";
const SIMULATED: &str = "`--nodes 100 --rate 25gbit`";

const FIGURES: &[Figure] = &[
    Figure { words: "their root after {} s with bootfabric", row: "bootfabric", column: WHOLE_ROOT },
    Figure { words: "after {} s with dnsmasq and nginx", row: "dnsmasq and nginx", column: WHOLE_ROOT },
    Figure { words: "the program takes about {} minutes", row: "`make build`", column: "minutes" },
    Figure { words: "**{} s** after an earlier boot", row: LARGE_ROOT, column: LOGIN },
    Figure { words: ", {} s at its first", row: LARGE_ROOT, column: "first boot of the image" },
    Figure { words: "| {} s (`live-boot`)", row: LARGE_ROOT, column: "`live-boot`" },
    Figure { words: "The same with a root of {} MB", row: SMALL_ROOT, column: "seconds until the login" },
    Figure { words: "at 1 Gbit/s | {} s", row: SMALL_ROOT, column: LOGIN },
    Figure { words: "| {} s (`live-boot` again)", row: SMALL_ROOT, column: "`live-boot`" },
    Figure { words: "has its root of {} MB", row: "MB to download", column: "root" },
    Figure { words: "firmware and kernel | **{} s**", row: "bootfabric", column: WHOLE_ROOT },
    Figure { words: "| {} s (dnsmasq and nginx)", row: "dnsmasq and nginx", column: WHOLE_ROOT },
    Figure { words: "without CPU time | **{} s**", row: SIMULATED, column: "last root" },
    Figure { words: "| {} s (simulated)", row: SIMULATED, column: "last root, central server" },
    Figure { words: "knew it after {} s", row: "have lost power", column: "200 real nodes" },
    Figure { words: "32 systems in namespaces in {} s", row: "`thirty_two`", column: "result" },
];

/// A number with one of these units counts as a measured figure.
const UNITS: [&str; 14] =
    ["ms", "s", "seconds", "minutes", "hours", "kB", "MB", "GB", "TB", "KiB", "MiB", "GiB", "%", "times"];
/// Requirements, and the sizes that a scenario sets.
const NOT_MEASURED: [&str; 3] = ["6 GB of disk and 4 GB of memory", "a root of 1 GB", "its root of 1 GiB"];

fn read(name: &str) -> String {
    fs::read_to_string(root().join(name)).unwrap()
}

fn cells(line: &str) -> Vec<&str> {
    line.trim_matches('|').split('|').map(str::trim).collect()
}

/// Returns the first number of a cell as the README gives it: a whole number, unless it is below 1.
fn number_in(page: &str, row: &str, column: &str) -> String {
    let mut found = Vec::new();
    for paragraph in page.split("\n\n") {
        let mut rows = paragraph.lines().filter(|line| line.starts_with('|')).map(cells);
        let Some(header) = rows.next() else { continue };
        let Some(position) = header.iter().position(|name| *name == column) else { continue };
        found.extend(rows.filter(|cells| cells[0].contains(row)).map(|cells| cells[position]));
    }
    let [cell] = found[..] else { panic!("the row `{row}` and the column `{column}` select {found:?}") };
    let number: f64 = cell.split(' ').next().unwrap().parse().expect(cell);
    if number < 1.0 { number.to_string() } else { number.round().to_string() }
}

/// Returns each number in `text` that has one of the [`UNITS`].
fn measures(text: &str) -> Vec<String> {
    let is_separator = |c: char| !c.is_alphanumeric() && !"./%".contains(c);
    let words: Vec<&str> = text.split(is_separator).filter(|word| !word.is_empty()).collect();
    let mut measures = Vec::new();
    for pair in words.windows(2) {
        let unit = pair[1].trim_end_matches('.').trim_end_matches("/s");
        if pair[0].parse::<f64>().is_ok() && UNITS.contains(&unit) {
            measures.push(format!("{} {unit}", pair[0]));
        }
    }
    measures
}

/// Returns the figures of `readme` that differ from `page`, or that have no cell in it.
fn mistakes(readme: &str, page: &str, figures: &[Figure]) -> Vec<String> {
    let mut mistakes = Vec::new();
    let mut unchecked = readme.to_owned();
    for figure in figures {
        let words = figure.words.replace("{}", &number_in(page, figure.row, figure.column));
        if !readme.contains(&words) {
            mistakes.push(format!("the README must say: {words}"));
        }
        unchecked = unchecked.replace(&words, " ");
    }
    for words in NOT_MEASURED {
        unchecked = unchecked.replace(words, " ");
    }
    for measure in measures(&unchecked) {
        mistakes.push(format!("no cell of `FIGURES` has the README's {measure}"));
    }
    mistakes
}

#[test]
fn each_figure_of_the_readme_is_that_of_a_table() {
    let readme = prose(&root().join("README.md"));
    assert_none(&mistakes(&readme, &read("docs/internals/benchmarks.md"), FIGURES));
}

#[test]
fn the_chart_of_the_readme_shows_the_times_of_its_table() {
    let page = read("docs/internals/benchmarks.md");
    let chart = read("docs/internals/cold-start.svg");
    for side in ["bootfabric", "dnsmasq and nginx"] {
        let mark = format!(">{} s<", number_in(&page, side, WHOLE_ROOT));
        assert!(chart.contains(&mark), "docs/internals/cold-start.svg lacks {mark} for {side}");
    }
}

#[test]
fn a_figure_that_differs_or_has_no_table_is_found() {
    let page = "| | old | new |\n|---|---|---|\n| a boot | 9 | 31.9 (29.5–32.4) |\n";
    let figures = [Figure { words: "boots in **{} s**", row: "boot", column: "new" }];
    let check = |readme| mistakes(readme, page, &figures);
    assert_none(&check("It boots in **32 s** at 100 Mbit/s."));
    assert_eq!(check("It boots in **31 s**.")[0], "the README must say: boots in **32 s**");
    assert_eq!(
        check("It boots in **32 s**, and stops in 0.5 s."),
        ["no cell of `FIGURES` has the README's 0.5 s"]
    );
}
