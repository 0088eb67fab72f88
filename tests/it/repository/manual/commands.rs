//! Checks the commands of the manual with the program's own parser, with bash, and against the Makefile.

use std::fs;
use std::process::Command;

use clap::error::{ContextKind, ContextValue, ErrorKind};

use super::blocks::{Block, Kind, Page, assert_none, pages, with_values};
use super::{files, output, root, shell, subcommands};

/// The page with the help texts.
const HELP: &str = "docs/10-reference/01-commands.md";

/// Inline code that begins like a command, and is none: partitions, and the words of other programs.
const NO_COMMANDS: [&str; 10] = [
    "bootfabric bios",
    "bootfabric boot a",
    "bootfabric efi",
    "bootfabric root a",
    "console --picture",
    "hardware ethernet",
    "image name",
    "node edit",
    "node name",
    "node set",
];

/// Shell text from the manual.
struct Script {
    place: String,
    text: String,
    /// Whether it is part of a sentence, which may name a command or an option without its arguments.
    is_inline: bool,
}

/// Returns the commands in a block.
fn typed(page: &Page, block: &Block) -> String {
    let joined = block.text.replace("\\\n", "");
    let lines = joined.lines();
    let commands: Vec<&str> = match block.kind {
        Kind::Shell | Kind::Ini => return block.text.clone(),
        Kind::Session => lines.filter_map(|line| line.strip_prefix("$ ")).collect(),
        Kind::Text if page.name == HELP => lines.filter_map(example_in_help).collect(),
        _ => Vec::new(),
    };
    commands.join("\n")
}

/// Returns the command in a line of a help text. Two spaces separate it from its title and its description.
fn example_in_help(line: &str) -> Option<&str> {
    let mut columns = line.split("  ").skip(1);
    columns.find(|column| column.contains("bootfabric ") && !column.contains('`'))
}

/// Returns all shell text of a page. `nouns` are the program's commands, which a sentence may write without its name.
fn scripts_of(page: &Page, nouns: &[&str]) -> Vec<Script> {
    let mut scripts = Vec::new();
    for block in page.blocks() {
        scripts.push(Script { text: typed(page, &block), place: block.place, is_inline: false });
    }
    for mut text in page.inline_code() {
        if NO_COMMANDS.contains(&text.as_str()) {
            continue;
        }
        if text.split_once(' ').is_some_and(|(first, rest)| nouns.contains(&first) && !rest.starts_with('='))
        {
            text.insert_str(0, "bootfabric ");
        }
        scripts.push(Script { place: page.name.clone(), text, is_inline: true });
    }
    scripts
}

/// Returns the shell text of all pages, and the scripts of the lab's examples.
fn scripts() -> Vec<Script> {
    let help = output(&["--help"]);
    let nouns = subcommands(&help);
    let mut scripts: Vec<_> = pages().iter().flat_map(|page| scripts_of(page, &nouns)).collect();
    for path in files("docs", "steps") {
        let text = fs::read_to_string(&path).unwrap();
        scripts.push(Script { place: path.display().to_string(), text, is_inline: false });
    }
    scripts
}

/// Returns the arguments of each call of `program`, also behind `sudo`, `ssh` or `lab exec`.
pub(super) fn calls(script: &str, program: &str) -> Vec<Vec<String>> {
    let mut calls = Vec::new();
    for words in shell::commands(&with_values(script)) {
        for (at, word) in words.iter().enumerate() {
            if word == program {
                calls.push(words[at + 1..].to_vec());
            }
        }
    }
    calls
}

/// Returns the command lines of the program in a script, without the program's name.
fn command_lines(script: &Script) -> Vec<Vec<String>> {
    let is_argument =
        |word: &String| word.starts_with(|first: char| first.is_ascii_lowercase() || first == '-');
    let mut lines = Vec::new();
    for words in calls(&script.text, "bootfabric") {
        // `lab try` passes its last options on.
        if let [lab, verb, rest @ ..] = words.as_slice()
            && [lab, verb] == ["lab", "try"]
            && let Some(dashes) = rest.iter().position(|word| word == "--")
        {
            let build = ["image", "build", "SOURCE"].map(String::from);
            lines.push([&build, &rest[dashes + 1..]].concat());
        }
        // Otherwise the word is the name of a package, a label or the like.
        if words.first().is_some_and(is_argument) {
            lines.push(words);
        }
    }
    lines
}

/// Whether the only mistake is that something is left out.
fn is_incomplete(error: &clap::Error) -> bool {
    match error.kind() {
        ErrorKind::MissingRequiredArgument
        | ErrorKind::MissingSubcommand
        | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => true,
        ErrorKind::InvalidValue => {
            error.get(ContextKind::InvalidValue) == Some(&ContextValue::String(String::new()))
        }
        _ => false,
    }
}

/// Returns the command lines that the program refuses, each with the reason.
fn refused(scripts: &[Script]) -> Vec<String> {
    let mut program = bootfabric::cli::command().no_binary_name(true);
    let mut mistakes = Vec::new();
    for script in scripts {
        for words in command_lines(script) {
            let Err(error) = program.try_get_matches_from_mut(&words) else { continue };
            let is_help = error.exit_code() == 0;
            let is_accepted = is_help || (script.is_inline && is_incomplete(&error));
            if !is_accepted {
                mistakes.push(format!("{}: bootfabric {}\n{error}", script.place, words.join(" ")));
            }
        }
    }
    mistakes
}

#[test]
fn the_program_accepts_every_command_line() {
    let scripts = scripts();
    assert!(scripts.iter().flat_map(command_lines).count() > 500);
    assert_none(&refused(&scripts));
}

#[test]
fn a_wrong_command_line_would_be_found() {
    for text in [
        "```sh\nssh n1 sudo bootfabric status --jsno | jq .\n```",
        "```sh\nid=\"$(bootfabric config gte work)\"\n```",
        "```console\n$ bootfabric rollout start node@2 \\\n    --soak soon\n```",
        "    bootfabric image release",
        "    bootfabric lab exec a1 -- bootfabric statsu",
        "    bootfabric lab try node.toml -- --arch mips",
        "Run `bootfabric up\n--dhcp half`.",
        "Run `rollout stop`.",
        "```text\nExamples:\n  bootfabric init --privat    create a fabric\n```",
    ] {
        let page = Page { name: HELP.into(), text: text.into() };
        assert_eq!(refused(&scripts_of(&page, &["rollout"])).len(), 1, "{text}");
    }
}

/// Returns the names of `command` and the commands below it that have `--json`, each after `above`.
fn with_json(above: &str, command: &clap::Command) -> Vec<String> {
    let name = format!("{above} {}", command.get_name()).trim().to_owned();
    let below = command.get_subcommands().filter(|below| !below.is_hide_set());
    let mut names: Vec<String> = below.flat_map(|subcommand| with_json(&name, subcommand)).collect();
    if command.get_arguments().any(|option| option.get_long() == Some("json") && !option.is_hide_set()) {
        names.push(name);
    }
    names
}

#[test]
fn the_reference_of_json_has_every_command_that_prints_it() {
    let page = fs::read_to_string(root().join("docs/10-reference/03-json.md")).unwrap();
    let mut names = with_json("", &bootfabric::cli::command().name(""));
    assert!(names.contains(&"conflict keep".to_owned()), "{names:?}");
    names.retain(|name| !page.contains(&format!("`{name}`")) && !page.contains(&format!("`{name} ")));
    assert_none(&names);
}

/// Returns the commands below `command` that have no further ones, each after `above`.
fn leaves(above: &str, command: &clap::Command) -> Vec<String> {
    let name = format!("{above} {}", command.get_name()).trim().to_owned();
    let below = command.get_subcommands().filter(|below| !below.is_hide_set());
    let names: Vec<String> = below.flat_map(|below| leaves(&name, below)).collect();
    if names.is_empty() { vec![name] } else { names }
}

#[test]
fn the_benchmark_has_every_command() {
    let steps = fs::read_to_string(root().join("tests/bench/site/steps.txt")).unwrap();
    let has = |line: &str, name: &str| match line.strip_prefix("- ").and_then(|rest| rest.split_once(':')) {
        Some((words, _)) => format!("{name} ").starts_with(&format!("{words} ")),
        None => !line.starts_with(['+', '#']) && format!("{line} ").contains(&format!("bootfabric {name} ")),
    };
    let mut names = leaves("", &bootfabric::cli::command().name(""));
    assert!(names.contains(&"image cache ls".to_owned()), "{names:?}");
    names.retain(|name| !steps.lines().any(|line| has(line, name)));
    assert_none(&names);
}

#[test]
fn bash_accepts_every_shell_block() {
    let mut mistakes = Vec::new();
    for page in pages() {
        for block in page.blocks().iter().filter(|block| matches!(block.kind, Kind::Shell | Kind::Session)) {
            let read = Command::new("bash").args(["-n", "-c", &typed(&page, block)]).output().unwrap();
            if !read.status.success() {
                mistakes.push(format!("{}: {}", block.place, String::from_utf8_lossy(&read.stderr)));
            }
        }
    }
    assert_none(&mistakes);
}

#[test]
fn every_target_of_make_exists() {
    let makefile = fs::read_to_string(root().join("Makefile")).unwrap();
    let mut named = 0;
    let mut mistakes = Vec::new();
    for script in scripts() {
        let words = calls(&script.text, "make").concat();
        for target in words.iter().filter(|word| !word.contains('=') && !word.starts_with('-')) {
            named += 1;
            if !makefile.contains(&format!("\n{target}:")) {
                mistakes.push(format!("{}: the Makefile has no target `{target}`", script.place));
            }
        }
    }
    assert!(named > 0);
    assert_none(&mistakes);
}
