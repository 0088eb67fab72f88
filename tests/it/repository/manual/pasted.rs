//! Pastes the shell commands of each page into a terminal, beside a lab of light machines.
//!
//! `pasted.sh` makes the cluster that the pages assume. `pasted.toml` has what a page assumes besides, and says why a
//! command cannot run there. The reader is a user without root, so no command can change this computer.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::Mutex;

use serde::Deserialize;
use testkit::parts::User;

use super::blocks::{Kind, Page, assert_none, pages};
use super::root;

/// How many pages run at the same time. They mostly wait for machines.
const READERS: usize = 4;

/// Reasons, by some words of the commands that they apply to.
type Reasons = BTreeMap<String, String>;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
struct Notes {
    /// Shell commands that run before those of the page.
    before: String,
    /// The lines that do not run.
    skip: Reasons,
    /// The blocks that do not run.
    skip_blocks: Reasons,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct AllNotes {
    all: Notes,
    /// By the page's path below `docs`.
    page: BTreeMap<String, Notes>,
}

fn read(name: &str) -> String {
    fs::read_to_string(root().join("tests/it/repository/manual").join(name)).unwrap()
}

fn guides() -> Vec<Page> {
    pages().into_iter().filter(|page| page.name.starts_with("docs/0")).collect()
}

/// Returns the shell blocks of a page, with each command on one line.
fn shell_blocks(page: &Page) -> Vec<String> {
    let blocks = page.blocks().into_iter().filter(|block| block.kind == Kind::Shell);
    blocks.map(|block| block.text.replace("\\\n", "")).collect()
}

impl AllNotes {
    fn read() -> Self {
        toml::from_str(&read("pasted.toml")).unwrap()
    }

    /// Returns what the reader of `page` runs; `None` if no command of the page can run.
    fn script(&self, page: &Page) -> Option<String> {
        let none = Notes::default();
        let own = self.page.get(page.name.trim_prefix("docs/")).unwrap_or(&none);
        let mut commands = String::new();
        for block in shell_blocks(page) {
            if self.all.skip_blocks.keys().chain(own.skip_blocks.keys()).any(|words| block.contains(words)) {
                continue;
            }
            for line in block.lines().filter(|line| !line.is_empty()) {
                if !self.all.skip.keys().chain(own.skip.keys()).any(|words| line.contains(words)) {
                    commands += &format!("{line}\n");
                }
            }
        }
        (!commands.is_empty()).then(|| format!("{}\n{}\n{commands}", read("pasted.sh"), own.before))
    }
}

/// Runs the `script` of a page at a terminal, and answers each question with yes. Returns the output if it fails.
fn paste(page: &Page, script: &str) -> Option<String> {
    let user = User::new();
    for (block, number) in page.blocks().iter().zip(1..) {
        user.write(&format!("blocks/{number:03}"), &block.text);
    }
    user.write("page.sh", script);
    let terminal = "yes | head -n 50 | timeout 600 script -qec 'bash -e page.sh' /dev/null";
    let output = user.other(Path::new("/bin/sh")).args(["-c", terminal]).output().unwrap();
    user.run(&["lab", "destroy"]);
    (!output.status.success()).then(|| format!("{}:\n{}", page.name, String::from_utf8_lossy(&output.stdout)))
}

#[test]
#[ignore = "verify: deploys a lab for each page"]
fn the_commands_of_each_page_work_when_they_are_pasted() {
    if !netlab::ready_or_skip().unwrap() {
        return;
    }
    let notes = AllNotes::read();
    let only = std::env::var("PAGE").unwrap_or_default();
    let pages: Vec<_> = guides().into_iter().filter(|page| page.name.contains(&only)).collect();
    assert!(!pages.is_empty(), "no page has `{only}` in its path");
    let queue = Mutex::new(pages.into_iter());
    let next = || queue.lock().unwrap().next();
    let follow_pages = || -> Vec<String> {
        std::iter::from_fn(next).filter_map(|page| paste(&page, &notes.script(&page)?)).collect()
    };
    let failures: Vec<String> = std::thread::scope(|scope| {
        let readers = [(); READERS].map(|()| scope.spawn(follow_pages));
        readers.into_iter().flat_map(|reader| reader.join().unwrap()).collect()
    });
    assert_none(&failures);
}

#[test]
fn each_command_that_is_not_pasted_is_still_in_the_manual() {
    let notes = AllNotes::read();
    let guides = guides();
    let mut mistakes = Vec::new();
    let of_pages = notes.page.iter().map(|(name, own)| (name.as_str(), own));
    for (name, own) in of_pages.chain([("", &notes.all)]) {
        let text: String =
            guides.iter().filter(|page| page.name.ends_with(name)).flat_map(shell_blocks).collect();
        if text.is_empty() {
            mistakes.push(format!("pasted.toml: `{name}` is no page with commands"));
        }
        for words in own.skip.keys().chain(own.skip_blocks.keys()).filter(|words| !text.contains(*words)) {
            mistakes.push(format!("pasted.toml: no command of `{name}` has `{words}`"));
        }
    }
    assert_none(&mistakes);
}
