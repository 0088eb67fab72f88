//! Finds the tests of all crates in their source files.

use std::fs;

use super::{files, root};

/// A test function.
pub(crate) struct Test {
    /// Its file, relative to the repository.
    pub(crate) file: String,
    pub(crate) name: String,
    /// The text in its attribute `ignore`, if `make test` leaves it out.
    pub(crate) ignored: Option<String>,
}

/// Returns the tests of the workspace.
pub(crate) fn tests() -> Vec<Test> {
    let mut tests = Vec::new();
    for directory in ["fabric", "netlab", "pxe", "src", "tests"] {
        for path in files(directory, "rs") {
            let file = path.strip_prefix(root()).unwrap().to_str().unwrap();
            tests.extend(tests_in(file, &fs::read_to_string(&path).unwrap()));
        }
    }
    tests
}

fn tests_in(file: &str, text: &str) -> Vec<Test> {
    let mut tests = Vec::new();
    let mut is_test = false;
    let mut ignored = None;
    for line in text.lines().map(str::trim) {
        if line.starts_with("#[") {
            is_test |= line.contains("test]") || line.contains("test(");
            if let Some(reason) = line.strip_prefix("#[ignore") {
                ignored = Some(reason.trim_matches([' ', '=', '"', ']']).to_owned());
            }
        } else if let Some(declared) = line.trim_prefix("async ").strip_prefix("fn ") {
            if is_test {
                let name = declared.split('(').next().unwrap_or_default();
                tests.push(Test { file: file.to_owned(), name: name.to_owned(), ignored });
            }
            is_test = false;
            ignored = None;
        }
    }
    tests
}

#[test]
fn helpers_are_no_tests_and_ignored_tests_are_marked() {
    let text = "#[tokio::test]\n#[ignore = \"x\"]\nasync fn a() {}\nfn helper() {}\n#[test]\nfn b() {}\n";
    let tests = tests_in("file", text);
    let found: Vec<_> = tests.iter().map(|test| (test.name.as_str(), test.ignored.as_deref())).collect();
    assert_eq!(found, [("a", Some("x")), ("b", None)]);
}
