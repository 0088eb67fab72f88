//! Reads the pages of the manual, and finds their code: fenced blocks, indented blocks and inline code.

use std::fs;

use super::{files, root};

/// The first words that make an indented block a shell script. Any other block needs a fence with a language.
const PROGRAMS: [&str; 7] = ["bootfabric", "echo", "git", "make", "mkdir", "sudo", "tests/run.sh"];

/// What a block contains.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Shell,
    /// Commands behind `$ `, and their output.
    Session,
    /// A configuration, a recipe or a lab file, or a part of one.
    Toml,
    /// A template that an earlier block names.
    Template,
    /// A script for `lab run`.
    Steps,
    /// A list for `config import`.
    Csv,
    /// Settings of another program, which may contain commands.
    Ini,
    Yaml,
    /// Output, a drawing, or a file that only another program reads.
    Text,
    Unknown,
}

pub(super) struct Block {
    /// The page and the line, for messages.
    pub(super) place: String,
    pub(super) kind: Kind,
    pub(super) text: String,
}

pub(super) struct Page {
    /// Its path, relative to the repository.
    pub(super) name: String,
    pub(super) text: String,
}

/// Returns the README and all pages below `docs`.
pub(super) fn pages() -> Vec<Page> {
    let mut paths = files("docs", "md");
    paths.push(root().join("README.md"));
    paths.sort();
    let mut pages = Vec::new();
    for path in paths {
        let name = path.strip_prefix(root()).unwrap().display().to_string();
        pages.push(Page { name, text: fs::read_to_string(&path).unwrap() });
    }
    pages
}

/// Returns the text of the first block of a page that contains `words`.
pub(crate) fn block_with(name: &str, words: &str) -> String {
    let page = Page { name: name.to_owned(), text: fs::read_to_string(root().join(name)).unwrap() };
    let block = page.blocks().into_iter().find(|block| block.text.contains(words));
    block.unwrap_or_else(|| panic!("no block of {name} has `{words}`")).text
}

/// Returns the recipe of the README, with a real SSH key in place of the placeholder.
pub(crate) fn recipe_of_readme() -> String {
    with_values(&block_with("README.md", "suite = "))
}

impl Page {
    pub(super) fn blocks(&self) -> Vec<Block> {
        let mut blocks = Vec::new();
        let mut lines = self.text.lines().zip(1..).peekable();
        let mut previous = "";
        while let Some((line, number)) = lines.next() {
            let place = format!("{}:{number}", self.name);
            let content = line.trim_start();
            let indent = &line[..line.len() - content.len()];
            let unindented = |line: &str| format!("{}\n", line.trim_prefix(indent));
            if content.starts_with("```") || content.starts_with("~~~") {
                let (fence, language) = content.split_at(3);
                let inside = lines.by_ref().take_while(|(line, _)| line.trim() != fence);
                let text = inside.map(|(line, _)| unindented(line)).collect();
                blocks.push(Block { place, kind: of_language(language), text });
            } else if previous.is_empty() && indent.len() >= 4 {
                let mut text = unindented(line);
                while let Some((line, _)) = lines.next_if(|(line, _)| line.starts_with("    ")) {
                    text += &unindented(line);
                }
                blocks.push(Block { place, kind: self.kind_of_indented(&text), text });
            }
            previous = line;
        }
        blocks
    }

    fn kind_of_indented(&self, text: &str) -> Kind {
        if text.split_whitespace().next().is_some_and(|word| PROGRAMS.contains(&word)) {
            Kind::Shell
        } else if self.name.starts_with("docs/internals/") {
            Kind::Text
        } else {
            Kind::Unknown
        }
    }

    /// Returns all text between backticks, also that in blocks: help texts and messages name commands in this way.
    pub(super) fn inline_code(&self) -> Vec<String> {
        let mut code = Vec::new();
        for paragraph in self.text.replace("```", "").split("\n\n") {
            code.extend(paragraph.split('`').skip(1).step_by(2).map(|span| span.replace('\n', " ")));
        }
        code
    }
}

fn of_language(language: &str) -> Kind {
    match language {
        "sh" => Kind::Shell,
        "console" => Kind::Session,
        "toml" => Kind::Toml,
        "jinja" => Kind::Template,
        "steps" => Kind::Steps,
        "csv" => Kind::Csv,
        "ini" => Kind::Ini,
        "yaml" => Kind::Yaml,
        "text" | "diff" | "dockerfile" | "json" | "rust" => Kind::Text,
        _ => Kind::Unknown,
    }
}

/// Replaces the words that stand for a value of the reader's own, where the program checks that value.
pub(super) fn with_values(text: &str) -> String {
    const SSH_KEY: &str = "AAAAC3NzaC1lZDI1NTE5AAAAIKzJbRxiagF+Mud1Vv09zdzDm5BQ5iDVVccmw2AfJJbH";
    /// The public key of the first test in RFC 8032, section 7.1.
    const OPERATOR_KEY: &str = "d75a980182b10ab7d54bfed3c964073a0ee172f3daa62325af021a68f707511a";
    let ticket = format!("bootfabric1-{0}-{0}-5-10.77.0.1:7744", "a".repeat(64));
    text.replace("AAAA…", SSH_KEY)
        .replace("5c1f…", OPERATOR_KEY)
        .replace("PUBLIC-KEY", OPERATOR_KEY)
        .replace("TICKET", &ticket)
        .replace("ADDRESS", "10.77.0.23")
}

/// Fails with all `mistakes` at once.
#[track_caller]
pub(super) fn assert_none(mistakes: &[String]) {
    assert!(mistakes.is_empty(), "\n{}\n", mistakes.join("\n"));
}

/// Returns the blocks that would escape their check.
fn unchecked(page: &Page) -> Vec<String> {
    let mut mistakes = Vec::new();
    for Block { place, kind, text } in page.blocks() {
        if kind == Kind::Unknown {
            mistakes.push(format!("{place}: give this block a fence, and a language of `of_language`"));
        }
        if matches!(kind, Kind::Shell | Kind::Session) && text.replace("<<<", "").contains("<<") {
            mistakes.push(format!("{place}: show the file in a block of its own, not as a here-document"));
        }
    }
    mistakes
}

#[test]
fn every_block_is_of_a_known_kind() {
    assert_none(&pages().iter().flat_map(unchecked).collect::<Vec<_>>());
}

#[test]
fn a_block_that_would_escape_its_check_is_found() {
    for text in ["```\na = 1\n```", "```tml\n```", "Write:\n\n    [node.n1]", "```sh\ncat >a <<END\nEND\n```"]
    {
        let page = Page { name: "page.md".into(), text: text.into() };
        assert_eq!(unchecked(&page).len(), 1, "{text}");
    }
}
