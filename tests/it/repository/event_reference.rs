//! The docs agree with the code. The unit tests of the node check the routes and metrics of `docs/10-reference/04-routes.md`.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use model::event::Event;
use serde_json::{Value, json};

use crate::network::released::interface::events;

const PAGE: &str = include_str!("../../../docs/10-reference/04-routes.md");

#[test]
fn the_reference_lists_exactly_the_events_and_their_fields() {
    let (_, tables) = PAGE.split_once("\n## Events\n").unwrap();
    let row = |line: &str| -> Vec<String> {
        let cells = line.split(" | ").take(2);
        let mut words: Vec<_> =
            cells.flat_map(|cell| cell.split('`').skip(1).step_by(2)).map(Into::into).collect();
        words[1..].sort();
        words
    };
    let listed: BTreeSet<_> = tables.lines().filter(|line| line.starts_with("| `")).map(row).collect();

    let of_sample = |line: &String| -> Vec<String> {
        let sample: Value = serde_json::from_str(line.strip_prefix("event ").unwrap()).unwrap();
        // The program itself names the fields.
        let Value::Object(mut fields) = json!(serde_json::from_value::<Event>(sample).unwrap()) else {
            panic!("{line}")
        };
        let name = fields.remove("event").unwrap().as_str().unwrap().to_owned();
        [name].into_iter().chain(fields.keys().cloned().collect::<BTreeSet<_>>()).collect()
    };
    let real: BTreeSet<_> =
        events(include_str!("../../../src/model/event.rs")).unwrap().iter().map(of_sample).collect();

    assert!(real == listed, "add to the page: {:?}\nremove from it: {:?}", &real - &listed, &listed - &real);
}

#[test]
fn the_source_files_that_the_docs_name_exist() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut named = 0;
    for page in crate::repository::manual::files("docs", "md") {
        let text = fs::read_to_string(&page).unwrap();
        let is_source = |word: &&str| {
            ["src/", "fabric/", "pxe/", "netlab/", "tests/"].iter().any(|start| word.starts_with(start))
                && word.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || "/._-".contains(c))
        };
        for path in text.split('`').filter(is_source) {
            assert!(root.join(path).exists(), "{} names {path}", page.display());
            named += 1;
        }
    }
    assert!(named > 0);
}
