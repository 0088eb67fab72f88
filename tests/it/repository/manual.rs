//! Generates the references of commands and configuration fields, and checks the links of the manual.
//!
//! The modules below run the manual's examples through the program, and check its promises and figures.

mod blocks;
mod commands;
mod contents;
pub(crate) mod declared;
mod examples;
mod figures;
mod first_examples;
mod interfaces;
mod pasted;
mod promises;
mod shell;
mod written_tables;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

pub(crate) use blocks::{block_with, recipe_of_readme};
use testkit::parts::run;
use testkit::this_program;

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// Compares a generated page with the committed one, or writes it.
pub(crate) fn check_generated(name: &str, page: &str) {
    if std::env::var_os("BOOTFABRIC_WRITE_DOCS").is_some() {
        fs::write(root().join(name), page).unwrap();
    }
    assert!(
        fs::read_to_string(root().join(name)).is_ok_and(|written| written == page),
        "{name} is out of date: `BOOTFABRIC_WRITE_DOCS=1 tests/run.sh up_to_date` writes it"
    );
}

fn output(words: &[&str]) -> String {
    String::from_utf8(run(Command::new(this_program()).args(words).env_clear()).stdout).unwrap()
}

/// The options that many commands have, by the beginning of their descriptions. The page describes them once.
const COMMON_OPTIONS: [(&str, &str); 10] = [
    ("--allow", "Accept a harm"),
    ("--fabric", "The fabric's directory [default: see"),
    ("--help", "Print help"),
    ("--json", "Print JSON"),
    ("--lab", "Lab to use"),
    ("--message", "Why, for"),
    ("--propose", "Only write a proposal"),
    ("--state", "The node's state directory"),
    ("--store", "The store's directory [default: the fabric's own]"),
    ("--verbose", "More log messages"),
];

/// Returns the lines of a `help` text, with only the names of the common options. Their descriptions go into `common`.
fn without_common_options(help: &str, common: &mut BTreeMap<String, String>) -> Vec<String> {
    let mut lines = Vec::new();
    let mut names = Vec::new();
    let mut place = 0;
    for line in help.lines().map(str::trim_end) {
        let (option, meaning) = line.trim_start().split_once("  ").unwrap_or_default();
        let meaning = meaning.trim_start();
        let is_it = |(name, start): &&(&str, &str)| {
            option.split([' ', '.']).any(|word| word == *name) && meaning.starts_with(start)
        };
        let known = COMMON_OPTIONS.iter().find(is_it);
        // A command may have a longer description of its own.
        match known
            .filter(|_| common.entry(option.to_owned()).or_insert_with(|| meaning.to_owned()) == meaning)
        {
            Some((name, _)) => {
                names.extend(Some(*name).filter(|name| !["--help", "--verbose"].contains(name)));
                place = lines.len();
            }
            None => lines.push(line.to_owned()),
        }
    }
    if !names.is_empty() {
        lines.insert(place, format!("  Common: {}", names.join(" ")));
    }
    let text = (lines.join("\n") + "\n\n").replace("\nOptions:\n\n", "\n");
    text.trim_end().lines().map(str::to_owned).collect()
}

/// Returns the sections of a command and of those below it.
fn command(words: &[&str], common: &mut BTreeMap<String, String>) -> String {
    let help = output(&[words, &["--help"]].concat());
    let level = if words.len() > 1 { "###" } else { "##" };
    let lines = without_common_options(&help, common);
    let mut page = format!(
        "\n{level} {}\n\n```text\n{}\n```\n",
        [&["bootfabric"], words].concat().join(" "),
        lines.join("\n")
    );
    for name in subcommands(&help) {
        page += &command(&[words, &[name]].concat(), common);
    }
    page
}

/// Whether a line of a help text begins a list of commands.
pub(crate) fn is_heading_of_commands(line: &str) -> bool {
    line.starts_with("Commands") && line.ends_with(':')
}

/// Returns the commands that a help text lists, without `help`.
pub(crate) fn subcommands(help: &str) -> Vec<&str> {
    let mut names = Vec::new();
    for paragraph in help.split("\n\n") {
        let mut lines = paragraph.lines();
        if lines.next().is_some_and(is_heading_of_commands) {
            names.extend(lines.filter_map(|line| line.split_whitespace().next()));
        }
    }
    names.retain(|name| *name != "help");
    names
}

#[test]
fn the_reference_of_commands_is_up_to_date() {
    let mut common = BTreeMap::new();
    let commands = command(&[], &mut common);
    let mut page = "# Commands\n\nThis page is generated from `--help`.\n\n## Common options\n\nEvery command has `--help` and \
                    `--verbose`. Each section names the other common options that its command has.\n\n```text\n"
        .to_owned();
    for (option, meaning) in common {
        page += &format!("{option:<22}{meaning}\n");
    }
    page += &format!("```\n{commands}");
    assert!(page.contains("### bootfabric lab fault link"));
    check_generated("docs/10-reference/01-commands.md", &page);
}

/// Describes the values that a schema allows.
fn values(schema: &Value) -> String {
    let either = |all: &Value, each: fn(&Value) -> String| {
        all.as_array().map(|all| all.iter().map(each).collect::<Vec<_>>().join(" or "))
    };
    if let Some((_, name)) = schema["$ref"].as_str().and_then(|path| path.rsplit_once('/')) {
        return format!("[{name}](#{name})");
    }
    if let Some(entry) = schema.get("additionalProperties").filter(|entry| entry.is_object()) {
        return format!("table of {}", values(entry));
    }
    let name =
        |kind: &Value| kind.as_str().unwrap_or("any").replace("object", "table").replace("array", "list");
    let choices = ["anyOf", "oneOf", "allOf"].iter().find_map(|key| either(&schema[key], values));
    choices
        .or_else(|| either(&schema["enum"], |value| format!("`{value}`")))
        .or_else(|| schema.get("const").map(|value| format!("`{value}`")))
        .or_else(|| either(&schema["type"], name))
        .unwrap_or_else(|| name(&schema["type"]))
}

/// Returns the table of the fields of `schema`, without those that it shares with `base`.
fn fields(schema: &Value, base: &Value) -> String {
    let own = schema["properties"]
        .as_object()
        .unwrap()
        .iter()
        .filter(|(name, _)| base["properties"].get(name).is_none());
    own.fold("| field | value | meaning |\n|---|---|---|\n".to_owned(), |table, (name, field)| {
        let meaning = field["description"].as_str().unwrap_or_default().replace('|', "\\|");
        format!("{table}| `{name}` | {} | {meaning} |\n", values(field))
    })
}

#[test]
fn the_reference_of_configuration_fields_is_up_to_date() {
    let schema: Value = serde_json::from_str(&output(&["config", "schema"])).unwrap();
    let mut page = "# Configuration fields\n\nThis page is generated from `bootfabric config schema`. \
                    [Machines and groups](../03-configuration/02-machines.md) has examples.\n\n"
        .to_owned();
    page += &fields(&schema, &Value::Null);
    for (name, definition) in schema["definitions"].as_object().unwrap() {
        let base = [("node", "layer"), ("group", "layer"), ("layer", "system")]
            .into_iter()
            .find_map(|(derived, base)| (derived == name).then_some(base));
        let more = base.map_or_default(|base| format!("It also has all fields of [{base}](#{base}).\n\n"));
        page += &format!(
            "\n## {name}\n\n{more}{}",
            fields(definition, &schema["definitions"][base.unwrap_or_default()])
        );
    }
    check_generated("docs/10-reference/02-fields.md", &page);
}

/// Returns the files below `directory` whose names have this `ending`.
pub(crate) fn files(directory: &str, ending: &str) -> Vec<PathBuf> {
    let found = run(Command::new("find").arg(root().join(directory)).args(["-name", &format!("*.{ending}")]));
    String::from_utf8(found.stdout).unwrap().lines().map(PathBuf::from).collect()
}

/// Returns a page without its fenced blocks.
fn prose(page: &Path) -> String {
    fs::read_to_string(page).unwrap().split("```").step_by(2).collect()
}

/// Returns the anchors of a page: those of its headings, as mdBook and GitHub make them, and those written in HTML.
fn anchors(page: &Path) -> BTreeSet<String> {
    let anchor = |line: &str| {
        let title = line.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        title.chars().filter(|c| c.is_alphanumeric() || "-_".contains(*c)).collect()
    };
    let text = prose(page);
    let of_headings = text.lines().filter(|line| line.starts_with('#')).map(anchor);
    let in_html = text.split("<a id=\"").skip(1).filter_map(|rest| rest.split('"').next());
    of_headings.chain(in_html.map(str::to_owned)).collect()
}

/// Whether `make docs` publishes this file.
fn is_in_book(file: &Path) -> bool {
    let parts = ["docs", "CHANGELOG.md"].map(|name| root().join(name).canonicalize().unwrap());
    file.canonicalize().is_ok_and(|file| parts.iter().any(|part| file.starts_with(part)))
}

fn broken_links(page: &Path) -> Vec<String> {
    let is_broken = |link: &&str| {
        let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
        let target = if file.is_empty() { page.to_owned() } else { page.with_file_name(file) };
        let leaves_book = is_in_book(page) && !is_in_book(&target);
        !link.contains("://")
            && (!target.exists() || leaves_book || !anchor.is_empty() && !anchors(&target).contains(anchor))
    };
    prose(page)
        .split("](")
        .skip(1)
        .filter_map(|rest| rest.split(')').next())
        .filter(is_broken)
        .map(str::to_owned)
        .collect()
}

#[test]
fn no_link_is_broken() {
    for page in
        files("docs", "md").into_iter().chain(["README.md", "CHANGELOG.md"].map(|name| root().join(name)))
    {
        assert_eq!(broken_links(&page), [""; 0], "{}", page.display());
    }
}

#[test]
fn a_broken_link_would_be_found() {
    let page = tempfile::NamedTempFile::new().unwrap();
    fs::write(&page, "# The `a`, b\n[1](#the-a-b) [2](#c) [3](no-such.md)\n```\n# c\n```").unwrap();
    assert_eq!(broken_links(page.path()), ["#c", "no-such.md"]);
}

#[test]
fn the_pages_that_the_program_names_exist() {
    let sources: String = files("src", "rs").iter().map(|file| fs::read_to_string(file).unwrap()).collect();
    let words = sources
        .split(|c: char| !c.is_ascii_alphanumeric() && !"/-.".contains(c))
        .map(|word| word.trim_end_matches('.'));
    let pages: BTreeSet<&str> =
        words.filter(|word| word.starts_with("docs/") && word.ends_with(".md")).collect();
    assert!(pages.contains("docs/02-images/02-recipes.md"));
    pages.iter().for_each(|page| assert!(root().join(page).exists(), "{page}"));
}
