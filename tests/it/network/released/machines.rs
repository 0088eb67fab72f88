//! The command `machines` works, stays out of the help, and names what replaces it.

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
    ensure!(!operator.help("").unwrap().contains("\n  machines "), "the help lists the command");
    Ok(())
}
