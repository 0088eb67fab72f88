//! Prints the tables of crowds.

use crate::arena::{Case, Crowd, Figures, SLOW_PART};
use crate::counts;
use crate::crowd::Results;
use crate::table::{self, figure, figure_of};

pub(crate) fn print(all: &[Results]) {
    if all.is_empty() {
        return;
    }
    print_times(all);
    print_costs(all);
}

fn print_times(all: &[Results]) {
    table::header(&[
        "crowd",
        "program",
        "time ÷ (S/B)",
        "copies sent by the seeder",
        "CPU seconds per GiB delivered",
        "% of the cores busy",
    ]);
    for results in all {
        let ours: Vec<Figures> = results.ours.iter().map(|run| run.figures).collect();
        table::row(&title(&results.crowd), &cells_of("bootfabric", &results.crowd, &ours));
        for (rival, theirs) in &results.theirs {
            table::row("", &cells_of(&rival.name(), &results.crowd, theirs));
            let ratios: Vec<Figures> =
                ours.iter().zip(theirs).map(|(ours, theirs)| ratio(ours, theirs)).collect();
            let cpu = figure_of(&ratios, 2, |ratio| ratio.cpu);
            table::row(
                "",
                &["ratio".to_owned(), times(&results.crowd, &ratios), String::new(), cpu, String::new()],
            );
        }
    }
}

fn ratio(ours: &Figures, theirs: &Figures) -> Figures {
    Figures {
        last: ours.last / theirs.last,
        stragglers: ours.stragglers.zip(theirs.stragglers).map(|(ours, theirs)| ours / theirs),
        lost: None,
        copies: ours.copies / theirs.copies,
        cpu: ours.cpu / theirs.cpu,
        busy: ours.busy / theirs.busy,
    }
}

fn cells_of(program: &str, crowd: &Crowd, runs: &[Figures]) -> Vec<String> {
    vec![
        program.to_owned(),
        times(crowd, runs),
        figure_of(runs, 2, |run| run.copies),
        figure_of(runs, 1, |run| run.cpu),
        figure_of(runs, 0, |run| run.busy),
    ]
}

/// Formats the time of the ordinary nodes, and what is special about the crowd.
fn times(crowd: &Crowd, runs: &[Figures]) -> String {
    let mut text = figure_of(runs, 2, |run| run.last);
    let stragglers: Vec<f64> = runs.iter().filter_map(|run| run.stragglers).collect();
    if !stragglers.is_empty() {
        let who = if crowd.case.has_late_half() { "the late half" } else { "the slow one" };
        text.push_str(&format!(", {who} {}", figure(&stragglers, 2)));
    }
    let lost: Vec<f64> = runs.iter().filter_map(|run| run.lost).collect();
    if !lost.is_empty() {
        text.push_str(&format!(", with {} % lost", figure(&lost, 2)));
    }
    text
}

/// Prints the counts of the crowds that start at once and keep their seeder.
fn print_costs(all: &[Results]) {
    let mut has_header = false;
    for results in all.iter().filter(|results| results.crowd.case == Case::AtOnce) {
        let runs = &results.ours;
        let counts = counts::total(runs.iter().flat_map(|run| run.counts.clone()), runs.len() as f64);
        if !has_header {
            let mut columns = vec!["for each MiB delivered"];
            columns.extend(counts.iter().map(|(name, _)| name.as_str()));
            columns.push("MiB of memory of a node, beyond its file");
            table::header(&columns);
            has_header = true;
        }
        let mut cells: Vec<String> = counts.iter().map(|(_, count)| format!("{count:.1}")).collect();
        cells.push(figure_of(runs, 0, |run| run.memory));
        table::row(&title(&results.crowd), &cells);
    }
}

fn title(crowd: &Crowd) -> String {
    let nodes = if crowd.nodes == 1 { "1 node".to_owned() } else { format!("{} nodes", crowd.nodes) };
    let event = match crowd.case {
        Case::AtOnce => String::new(),
        Case::HalfLate => "; half join at half time".to_owned(),
        Case::OneSlow => format!("; one link has 1/{SLOW_PART} of that rate"),
        Case::Lossy => "; all links lose frames".to_owned(),
        Case::SeederKilled => "; the seeder is killed when each chunk has left it".to_owned(),
        Case::HalfLateAndSeederKilled => "; half join late, and the seeder is killed".to_owned(),
    };
    format!("{nodes}, {} MiB at {} Mbit/s{event}", crowd.size >> 20, crowd.rate_bit / 1_000_000)
}
