//! `config set` from an older copy.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::process::{Child, Stdio};

use super::directory::computers;
use super::{add_operator, copy, refuses, wait_configured};
use testkit::operator::Operator;

const FIRST: &str = "[all]\ntimezone = 'UTC'\n";
const BOBS: &str = "users.eve.uid = 1003\n";
const ANNS: &str = "ntp = '10.77.0.1'\n";

/// Returns Ann, and Bob with a key of his own and the same store. Ann has set `FIRST` from `git.toml`.
fn colleagues(parent: &std::path::Path) -> anyhow::Result<(Operator, Operator)> {
    let [ann, bob, _] = computers(parent)?;
    add_operator(&ann, &bob, "bob")?;
    std::os::unix::fs::symlink(ann.path("home/store"), bob.path("home/store")).unwrap();
    assert_eq!(set(&ann, "git.toml", &[FIRST]), None);
    Ok((ann, bob))
}

/// Sets the `lines` from `file`. If that is refused, it names the parent, and returns the warning about undone changes.
fn set(operator: &Operator, file: &str, lines: &[&str]) -> Option<String> {
    fs::write(operator.path(file), lines.concat()).unwrap();
    let command = format!("config set --yes {}", file.split('/').next().unwrap());
    let refusal = operator.done(&command).err()?.to_string();
    let (_, parent) = refusal.rsplit_once("--parent ").expect(&refusal);
    operator.done(&format!("{command} --parent {parent}")).unwrap();
    Some(refusal.split_once(" undoes ").unwrap().1.to_owned())
}

#[test]
fn an_older_copy_names_the_operator_and_the_lines_and_a_current_one_is_quiet() -> anyhow::Result<()> {
    // Set before, written by `config get`, and never seen.
    for file in ["git.toml", "got/git.toml", "clone.toml"] {
        let parent = tempfile::tempdir().unwrap();
        let (ann, bob) = colleagues(parent.path())?;
        ann.done("config get got")?;
        assert_eq!(set(&bob, "bob.toml", &[FIRST, BOBS]), None);
        let warning = set(&ann, file, &[FIRST, ANNS]).unwrap();
        assert!(warning.contains("`bob`") && warning.contains("- all.users.eve.uid = 1003"), "{warning}");
        assert!(!warning.contains("ntp"), "{warning}");

        // Bob pulls Ann's change, and sets it. Then Ann fetches the result, and removes his line on purpose.
        assert_eq!(set(&bob, "bob.toml", &[FIRST, ANNS]), None);
        assert_eq!(set(&bob, "bob.toml", &[FIRST, ANNS, BOBS]), None);
        assert_eq!(set(&ann, file, &[FIRST, ANNS, BOBS, "users.joe.uid = 1004\n"]), None);
        bob.done("config get new")?;
        let name = fs::read_dir(bob.path("new")).unwrap().next().unwrap().unwrap().file_name();
        assert_eq!(set(&bob, &format!("new/{}", name.display()), &[FIRST, ANNS, BOBS]), None);
    }
    Ok(())
}

#[test]
fn a_script_names_the_parent_that_it_expects() -> anyhow::Result<()> {
    let parent = tempfile::tempdir().unwrap();
    let (ann, bob) = colleagues(parent.path())?;
    let got = ann.done_json("config get got")?;
    set(&bob, "bob.toml", &[FIRST, BOBS]);
    let log = ann.done_json("config log")?;
    for expected in [got["id"].as_str().unwrap(), &got["generation"].to_string()] {
        refuses(&ann, &format!("config set --yes got --parent {expected}"), "by `bob`")?;
    }
    for unknown in ["", "99"] {
        refuses(&ann, &format!("config set --yes got --parent '{unknown}'"), "is not the active")?;
    }
    assert_eq!(ann.done_json("config log")?, log);
    copy(&ann.path("got"), &ann.path("second"));
    refuses(&ann, "config set --yes second", "- all.users.eve.uid = 1003")?;
    let undone = ann.done_json(&format!("config set --yes second --parent {}", log[0]["generation"]))?;
    let id = undone["id"].as_str().unwrap();
    assert_eq!(ann.done_json(&format!("config set --yes ../bob/bob.toml --parent {id}"))?["set"], true);
    Ok(())
}

/// Starts `config set` on a terminal, and returns it with the terminal and its output once it asks.
fn asking(operator: &Operator, arguments: &str) -> (Child, File, String) {
    let pty = nix::pty::openpty(None, None).unwrap();
    let child = operator
        .command(&format!("config set {arguments}"))
        .stdin(pty.slave.try_clone().unwrap())
        .stderr(pty.slave)
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    let mut terminal = File::from(pty.master);
    let messages = read_until(&mut terminal, "[y/N] ");
    (child, terminal, messages)
}

/// Reads from a terminal up to `end`. Fails if the program exits before it writes that.
fn read_until(terminal: &mut File, end: &str) -> String {
    let mut messages = Vec::new();
    let mut byte = [0];
    while !messages.ends_with(end.as_bytes()) {
        terminal.read_exact(&mut byte).unwrap_or_else(|_| panic!("{}", String::from_utf8_lossy(&messages)));
        messages.extend(byte);
    }
    String::from_utf8(messages).unwrap()
}

#[test]
fn a_terminal_is_asked_and_a_change_during_the_question_stays() -> anyhow::Result<()> {
    let parent = tempfile::tempdir().unwrap();
    let (ann, bob) = colleagues(parent.path())?;
    fs::write(ann.path("git.toml"), [FIRST, ANNS].concat()).unwrap();
    let (mut child, mut terminal, messages) = asking(&ann, "git.toml");
    assert!(messages.ends_with("Sign it? [y/N] "), "{messages}");
    set(&bob, "bob.toml", &[FIRST, BOBS]);
    terminal.write_all(b"y\n").unwrap();
    read_until(&mut terminal, "`bob` changed `config`");
    assert_eq!(child.wait().unwrap().code(), Some(1));

    for arguments in ["git.toml", "git.toml --yes"] {
        let (mut child, mut terminal, messages) = asking(&ann, arguments);
        assert!(messages.contains("`bob`") && messages.contains("Undo these changes"), "{messages}");
        terminal.write_all(b"\n").unwrap();
        assert_eq!(child.wait().unwrap().code(), Some(1));
    }
    wait_configured(&ann, "eve")
}
