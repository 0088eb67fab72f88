//! The commands of earlier releases work, stay out of the help, and name what replaces them.

use std::fs;

use anyhow::ensure;

use testkit::operator::Operator;
use testkit::this_program;

#[test]
fn machines_signs_without_asking_and_shows_the_text() -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    let operator = Operator::new(this_program(), directory.path().to_owned())?;
    operator.done("init")?;
    let text = "# The first machine\n[node.n1]\nmac = \"52:54:00:00:00:01\"\n";
    fs::write(operator.path("-file"), text)?;
    for (old, new) in
        [("check -- -file", "config check"), ("set -- -file", "config set --yes"), ("show", "config show")]
    {
        let output = operator.run(&format!("machines {old}"));
        let message = String::from_utf8(output.stderr)?;
        ensure!(
            output.status.success() && message.contains(&format!("`bootfabric {new}` replaces")),
            "{message}"
        );
    }
    ensure!(operator.run("machines show").stdout == text.as_bytes(), "the text differs");
    let shown = operator.json("machines show")?;
    ensure!(
        shown["generation"] == 2 && shown["machines"]["node"]["n1"]["mac"] == "52:54:00:00:00:01",
        "{shown}"
    );

    fs::write(operator.path("empty"), "")?;
    ensure!(operator.json("machines set empty")?["nodes"] == 0, "an empty file removes all machines");
    for (parent, hidden) in [("", "machines"), ("lab", "demo"), ("lab", "sweep")] {
        ensure!(
            !operator.help(parent).unwrap().contains(&format!("\n  {hidden} ")),
            "the help lists {hidden}"
        );
    }
    Ok(())
}

#[test]
fn lab_demo_and_lab_sweep_name_what_replaces_them() -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    let mut demo = std::process::Command::new(this_program());
    demo.args(["lab", "demo", "--firmware", "uefi", "--root", "debian-ssh", "--keep", "kept"]);
    let demo = demo.current_dir(&directory).env("BOOTFABRIC_ASSETS", directory.path()).output()?;
    let message = testkit::parts::refused(&demo);
    for words in ["`bootfabric lab try IMAGE` replaces", "debian-root.tar", "`make assets`"] {
        ensure!(message.contains(words), "{message}");
    }
    if netlab::ready_or_skip()? {
        let message = Operator::new(this_program(), directory.path().to_owned())?.done("lab sweep")?;
        ensure!(message.contains("`bootfabric lab destroy` replaces"), "{message}");
    }
    Ok(())
}
