//! The configuration of a large site: what is signed, and how the work of commands grows.

use std::fs;
use std::process::Command;

use anyhow::{Context, ensure};
use fabric::store::{Store, StoreOptions};
use fabric::trust::{ConfigurationFiles, decode_configuration};

use testkit::large_site::{Fields, INIT, Site};
use testkit::operator::{Operator, PARTS};
use testkit::parts::run;
use testkit::this_program;

/// A fabric whose directory `site` has the files for this number of machines.
fn fabric(directory: &std::path::Path, machines: usize) -> anyhow::Result<(Operator, Site)> {
    let operator = Operator::new(this_program(), directory.to_owned())?;
    operator.done(&format!("init {}", INIT.join(" ")))?;
    let site = Site::new(machines, Fields::All);
    site.write(&operator.path("site"), "first");
    Ok((operator, site))
}

fn signed_files(operator: &Operator) -> anyhow::Result<ConfigurationFiles> {
    let store = Store::open_reader(&operator.path("home/store"), StoreOptions::default())?;
    let id = store.head(model::settings::CONFIGURATION_HEAD)?.context("no configuration")?;
    Ok(decode_configuration(&store.object(&id).context("no object")?)?)
}

/// Builds a version whose program looks like one of edition 14. Returns the messages.
fn build_old_version(operator: &Operator) -> anyhow::Result<String> {
    operator.make_parts()?;
    let mut program = fs::read(operator.path("init"))?;
    program.extend_from_slice(b"/run/bootfabric");
    // The size of its segment.
    program[96] = u8::try_from(program.len())?;
    fs::write(operator.path("init"), program)?;
    operator.done(&format!("image build --name old --version 1 {PARTS}"))
}

#[test]
fn ten_thousand_machines_are_signed_as_written_until_an_old_version_needs_copies() -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    let (operator, _) = fabric(directory.path(), 10_000)?;
    operator.done("config set site --yes")?;
    let signed = signed_files(&operator)?;
    ensure!(signed.len() == fs::read_dir(operator.path("site"))?.count(), "{:?}", signed.keys());
    for (name, content) in &signed {
        ensure!(*content == fs::read(operator.path("site").join(name))?, "{name} is not as it was written");
    }

    build_old_version(&operator)?;
    let refusal = String::from_utf8(operator.run("config set site --yes").stderr)?;
    ensure!(refusal.contains("copies for older nodes") && refusal.contains("old@1"), "{refusal}");
    Ok(())
}

#[test]
fn the_same_files_are_signed_again_for_a_version_with_an_older_program() -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    let (operator, _) = fabric(directory.path(), 10)?;
    operator.done("config set site --yes")?;
    let messages = build_old_version(&operator)?;
    ensure!(messages.contains("run `bootfabric config set` again"), "{messages}");

    ensure!(operator.json("config set site --yes")?["set"] == true, "nothing was signed");
    let for_the_version = String::from_utf8(signed_files(&operator)?["cluster.toml"].clone())?;
    ensure!(for_the_version.contains("health-checks") && !for_the_version.contains("health-timeout"));
    ensure!(operator.json("config set site --yes")?["set"] == false, "it was signed once more");
    Ok(())
}

/// Returns how many instructions each command takes for a site. Valgrind counts the same on a busy computer.
fn instructions(machines: usize) -> anyhow::Result<Vec<(&'static str, u64)>> {
    let directory = tempfile::tempdir()?;
    let (operator, site) = fabric(directory.path(), machines)?;
    // A template would run in a child, and valgrind cannot start that from /proc/self/exe.
    let write = |note| {
        site.write(&operator.path("site"), note);
        let file = operator.path("site/cluster.toml");
        fs::write(&file, fs::read_to_string(&file)?.replace(".template =", ".source ="))
    };
    write("first")?;
    operator.done("config set site --yes")?;
    write("second")?;
    fs::write(operator.path("list.csv"), site.list())?;
    let mut counts = Vec::new();
    for words in ["config import list.csv", "config set site --yes --all-machines", "inventory"] {
        let mut valgrind = Command::new("valgrind");
        valgrind.args([
            "--tool=cachegrind",
            "--cache-sim=no",
            "--cachegrind-out-file=counts",
            this_program(),
        ]);
        run(valgrind
            .args(words.split(' '))
            .args(["--fabric", "home", "--state", "state"])
            .current_dir(directory.path()));
        let report = fs::read_to_string(operator.path("counts"))?;
        let count = report.lines().find_map(|line| line.strip_prefix("summary: "));
        counts.push((words, count.context("valgrind wrote no summary")?.trim().parse()?));
    }
    Ok(counts)
}

#[test]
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
