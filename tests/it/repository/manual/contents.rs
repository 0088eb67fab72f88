//! Checks the shape of the two books: their tables of contents, and how their pages begin.

use std::fs;

use super::blocks::{Page, assert_none, pages};
use super::root;

/// The most words on the first page of a subject, which is to be enough for most users.
const MAX_OVERVIEW_WORDS: usize = 600;
/// The most words before the first example of a page.
const MAX_OPENING_WORDS: usize = 150;

/// Returns the links to those `pages` that belong into the contents of the book in `directory`.
fn links_to(pages: &[Page], directory: &str) -> Vec<String> {
    let mut links = Vec::new();
    for page in pages.iter().filter(|page| !page.name.ends_with("SUMMARY.md")) {
        let title = page.text.lines().next().unwrap().trim_prefix("# ");
        if let Some(path) = page.name.strip_prefix(directory).filter(|path| !path.starts_with("internals/")) {
            links.push(format!("[{title}]({path})"));
        }
    }
    links
}

/// Returns the links in the contents of the book in `directory`, without that to the changelog.
fn contents(directory: &str) -> Vec<String> {
    let text = fs::read_to_string(root().join(directory).join("SUMMARY.md")).unwrap();
    let links = text.lines().map(|line| line.trim_prefix("- ")).filter(|line| line.starts_with('['));
    links.filter(|link| !link.contains("CHANGELOG")).map(str::to_owned).collect()
}

#[test]
fn the_contents_of_the_manual_have_each_page_under_its_title_in_the_order_of_the_files() {
    let mut links = links_to(&pages(), "docs/");
    // `index.md` comes first.
    links.rotate_right(1);
    assert_eq!(contents("docs/"), links);
}

#[test]
fn the_contents_of_the_internals_have_each_page_under_its_title() {
    let listed = contents("docs/internals/");
    let mut missing = links_to(&pages(), "docs/internals/");
    missing.retain(|link| !listed.contains(link));
    assert_none(&missing);
}

#[test]
fn each_subject_begins_with_a_short_page_and_each_page_with_an_example() {
    let mut mistakes = Vec::new();
    for Page { name, text } in pages().iter().filter(|page| page.name.starts_with("docs/0")) {
        let opening = text.split("```").next().unwrap().split_whitespace().count();
        if opening > MAX_OPENING_WORDS {
            mistakes.push(format!("{name} has {opening} words before its first example"));
        }
        let words = text.split_whitespace().count();
        if name.rsplit('/').next().unwrap().starts_with("01-") && words > MAX_OVERVIEW_WORDS {
            mistakes.push(format!("{name} has {words} words: move rare cases to the following pages"));
        }
    }
    assert_none(&mistakes);
}
