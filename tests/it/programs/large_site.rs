//! Valgrind counts how the work of commands grows with the site.

use std::fs;

use anyhow::{Context, ensure};
use testkit::this_program;

use crate::commands::large_site::fabric;

/// Returns how many instructions each command takes for a site. Valgrind counts the same on a busy computer.
fn instructions(machines: usize) -> anyhow::Result<Vec<(&'static str, u64)>> {
    let (operator, site) = fabric(machines);
    // A template would run in a child, and valgrind cannot start that from /proc/self/exe.
    let write = |note| {
        site.write(&operator.path("site"), note);
        let file = operator.path("site/cluster.toml");
        fs::write(&file, fs::read_to_string(&file)?.replace(".template =", ".source ="))
    };
    write("first")?;
    operator.done("config set site --yes")?;
    write("second")?;
    operator.write("list.csv", site.list());
    let mut counts = Vec::new();
    for words in ["config import list.csv", "config set site --yes --all-machines", "inventory"] {
        let valgrind = "valgrind --tool=cachegrind --cache-sim=no --cachegrind-out-file=counts";
        operator.shell(&format!("{valgrind} {} {words}", this_program()));
        let report = operator.read("counts");
        let count = report.lines().find_map(|line| line.strip_prefix("summary: "));
        counts.push((words, count.context("valgrind wrote no summary")?.trim().parse()?));
    }
    Ok(counts)
}

#[test]
#[ignore = "soak: valgrind takes over half a minute of CPU time"]
fn the_work_for_each_machine_does_not_grow_with_the_site() -> anyhow::Result<()> {
    const SIZES: [usize; 3] = [10, 210, 2010];
    let [least, small, large] = SIZES.map(instructions);
    for (((words, least), (_, small)), (_, large)) in least?.into_iter().zip(small?).zip(large?) {
        let in_small = (small - least) / (SIZES[1] - SIZES[0]) as u64;
        let in_large = (large - least) / (SIZES[2] - SIZES[0]) as u64;
        // Sorted maps add a little. One search through all machines for each machine adds more.
        ensure!(
            100 * in_large <= 115 * in_small,
            "`{words}` takes {in_small} instructions for each machine of a small site, and {in_large} in a large one"
        );
        println!("`{words}`: {in_small} and {in_large} instructions for each machine");
    }
    Ok(())
}
