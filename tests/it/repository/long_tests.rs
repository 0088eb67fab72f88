//! Each test that `make test` leaves out says which command runs it, and why.

use std::collections::BTreeSet;
use std::process::Command;

use testkit::parts::run;

use crate::repository::manual::declared;
use crate::repository::packages::SOURCES;

/// The kinds that `tests/run.sh` finds by their names.
const LISTED: [&str; 3] = ["verify", "bench", "archive"];
/// The other long tests, and what is no test.
const OTHERS: [&str; 3] = ["soak", "child", "tool"];

#[test]
fn each_long_test_has_a_reason_and_belongs_to_one_command() {
    let mut ignored = Vec::new();
    for test in declared::tests() {
        let Some(text) = test.ignored else { continue };
        let kind = LISTED.into_iter().chain(OTHERS).find(|kind| text.starts_with(&format!("{kind}: ")));
        let advice = format!(
            "{}: write #[ignore = \"KIND: reason\"], as docs/internals/contributing.md says",
            test.name
        );
        ignored.push((test.name, kind.expect(&advice)));
    }
    for wanted in LISTED {
        let listed = run(Command::new(format!("{SOURCES}/tests/long.sh")).arg(wanted));
        let listed = String::from_utf8(listed.stdout).unwrap();
        let listed: BTreeSet<&str> = listed.lines().collect();
        assert!(!listed.is_empty(), "no test is of the kind {wanted}");
        for (name, kind) in &ignored {
            assert_eq!(listed.contains(name.as_str()), *kind == wanted, "{wanted}: {name}");
        }
    }
}
