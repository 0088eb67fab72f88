//! Checks that the tests which `tests/promises.txt` and the manual name exist.

use std::collections::BTreeSet;
use std::fs;

use super::blocks::{assert_none, pages};
use super::{declared, root};

const SECURITY_TESTS: &str = "docs/internals/security-tests.md";

fn list() -> String {
    fs::read_to_string(root().join("tests/promises.txt")).unwrap()
}

#[test]
fn the_readme_and_each_guide_have_their_promises_listed() {
    let list = list();
    let listed: BTreeSet<_> = list.lines().filter_map(|line| line.strip_prefix("## ")).collect();
    let pages = pages();
    let names = pages.iter().map(|page| page.name.as_str());
    let guides = names.filter(|name| name.starts_with("docs/0"));
    assert_eq!(listed, guides.chain(["README.md"]).collect());
}

#[test]
fn each_promise_has_tests_that_make_test_or_make_verify_runs() {
    let mut tests = declared::tests();
    tests.retain(|test| test.ignored.as_ref().is_none_or(|reason| reason.starts_with("verify: ")));
    let list = list();
    let lines: Vec<_> = list.lines().filter(|line| !line.is_empty() && !line.starts_with("# ")).collect();
    let mut mistakes = Vec::new();
    for (at, line) in lines.iter().enumerate() {
        let next = lines.get(at + 1).unwrap_or(&"## ");
        if line.starts_with("## ") {
            if next.starts_with(['#', ' ']) {
                mistakes.push(format!("no promise: {line}"));
            }
        } else if line.starts_with(' ') {
            for name in line.split_whitespace().map(|word| word.trim_start_matches('*')) {
                if !tests.iter().any(|test| test.name == name) {
                    mistakes.push(format!("neither `make test` nor `make verify` runs `{name}`"));
                }
            }
        } else if !next.starts_with(' ') {
            mistakes.push(format!("no test: {line}"));
        }
    }
    assert_none(&mistakes);
}

#[test]
fn the_tests_that_the_page_about_security_names_exist() {
    let tests = declared::tests();
    let page = pages().into_iter().find(|page| page.name == SECURITY_TESTS).unwrap();
    let mut names = page.inline_code();
    names.retain(|code| code.matches('_').count() >= 3);
    assert!(!names.is_empty());
    names.retain(|name| !tests.iter().any(|test| test.name == *name));
    assert_none(&names);
}

#[test]
fn each_attack_of_the_guide_has_a_test() {
    let guide = fs::read_to_string(root().join("docs/07-security/02-threats.md")).unwrap();
    let tests = fs::read_to_string(root().join(SECURITY_TESTS)).unwrap();
    let mut attacks = Vec::new();
    for table in guide.split("\n\n").filter(|paragraph| paragraph.starts_with("| attack")) {
        for row in table.lines().skip(2) {
            attacks.push(row.split('|').nth(1).unwrap().to_owned());
        }
    }
    assert!(!attacks.is_empty());
    attacks.retain(|attack| !tests.contains(&format!("|{attack}| `")));
    assert_none(&attacks);
}
