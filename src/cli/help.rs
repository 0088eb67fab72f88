//! Shapes what clap prints: the headings of the list of commands, the short help, and tips after a typing error.
//!
//! Nothing here changes which arguments the program accepts.

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue};
use clap::{ArgMatches, Command};
use config::vocabulary;

/// The headings of `bootfabric --help`, each with its commands.
///
/// Each heading begins with "Commands": the scripts in `packaging` find the lists by that word.
const HEADINGS: [(&str, &[&str]); 7] = [
    ("Commands to get started", &["init", "image", "up", "lab"]),
    (
        "Commands to watch machines",
        &["status", "explain", "page", "events", "hardware", "inventory", "report"],
    ),
    (
        "Commands to change what machines run",
        &["config", "rollout", "upgrade", "boot", "approve", "log", "conflict"],
    ),
    ("Commands for power and maintenance", &["reboot", "power", "console", "bmc", "mark", "dhcp"]),
    ("Commands for keys and backups", &["key", "member", "secure-boot", "backup", "restore"]),
    ("Commands for this computer", &["node", "disks", "store", "completions"]),
    ("Commands to copy files", &["seed", "fetch"]),
];

/// The options that `--help` lists and `-h` leaves out, in every command that has them.
const RARE_OPTIONS: [&str; 19] = [
    "all-machines",
    "allow-private-keys",
    "firmware",
    "limit",
    "loader",
    "max-connections",
    "max-downloads",
    "module-dir",
    "no-firmware",
    "no-root-modules",
    "no-secrets",
    "no-shell",
    "plain-http",
    "program",
    "retry-timeout",
    "root-key",
    "state",
    "store",
    "tool",
];

/// Lists the commands of `program` under [`HEADINGS`]. clap itself has only one heading for all commands.
pub(super) fn with_headings(program: Command) -> Command {
    let header = program.get_styles().get_header();
    let literal = program.get_styles().get_literal();
    let visible = program.get_subcommands().filter(|command| !command.is_hide_set());
    let width = visible.map(|command| command.get_name().len()).max().unwrap_or(0);

    let mut template = String::from("{about-with-newline}\n{usage-heading} {usage}\n");
    for (heading, names) in HEADINGS {
        template.push_str(&format!("\n{header}{heading}:{header:#}\n"));
        for command in names.iter().filter_map(|name| program.find_subcommand(name)) {
            let name = command.get_name();
            let summary = command.get_about().cloned().unwrap_or_default();
            template.push_str(&format!("  {literal}{name:<width$}{literal:#}  {summary}\n"));
        }
    }
    template.push_str(&format!("\n{header}Options:{header:#}\n"));
    template.push_str("{options}{after-help}");
    program.help_template(template)
}

/// Parses the command line `words`, which begin with the program's name.
///
/// # Errors
/// The message for wrong arguments, or the help or version that the words ask for.
pub(super) fn parse(mut program: Command, words: &[OsString]) -> Result<ArgMatches, clap::Error> {
    let wants_full_help = words.iter().any(|word| word == "--help" || word == "help");
    if !wants_full_help {
        program = hide_rare_options(program);
    }
    let mut parsed = program.try_get_matches_from_mut(words);
    if let Err(error) = &mut parsed {
        correct_tips(error, &program, words);
    }
    parsed
}

/// Hides the [`RARE_OPTIONS`] from the help and the usage lines of `command` and of all commands below it.
///
/// clap's `hide_short_help` is not used, because it makes `--help` print at least three lines for each option.
fn hide_rare_options(mut command: Command) -> Command {
    let mut hidden = Vec::new();
    command = command.mut_args(|option| match option.get_long() {
        Some(name) if RARE_OPTIONS.contains(&name) => {
            hidden.push(format!("--{name}"));
            option.hide(true)
        }
        _ => option,
    });
    if !hidden.is_empty() {
        let mut text = format!("`--help` also describes {}.", hidden.join(", "));
        if let Some(rest) = command.get_after_help() {
            text.push_str(&format!("\n\n{rest}"));
        }
        command = command.after_help(text);
    }
    command.mut_subcommands(hide_rare_options)
}

/// Improves clap's tips after an unknown subcommand.
///
/// If the word is a command of another tool, this suggests our equivalent. Otherwise it drops hidden names from the suggestions.
fn correct_tips(error: &mut clap::Error, program: &Command, words: &[OsString]) {
    let Some(ContextValue::String(mistyped)) = error.get(ContextKind::InvalidSubcommand) else { return };
    let mut group = program;
    let mut path = String::new();
    for word in words.iter().skip(1).take_while(|word| *word != mistyped.as_str()) {
        if let Some(command) = group.find_subcommand(word) {
            group = command;
            path = format!("{path}{} ", command.get_name());
        }
    }
    let verb = vocabulary::for_verb(mistyped).filter(|verb| group.find_subcommand(verb).is_some());
    let ours = vocabulary::for_command(&format!("{path}{mistyped}")).map(str::to_owned);
    if let Some(ours) = ours.or(verb.map(|verb| format!("{path}{verb}"))) {
        error.remove(ContextKind::SuggestedSubcommand);
        let tip = format!("use `bootfabric {ours}`");
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
        return;
    }
    let Some(ContextValue::Strings(mut similar)) = error.remove(ContextKind::SuggestedSubcommand) else {
        return;
    };
    similar.retain(|name| is_listed(group, name));
    if similar.is_empty() {
        // clap prints an empty line for its empty list of further tips.
        error.remove(ContextKind::Suggested);
    } else {
        error.insert(ContextKind::SuggestedSubcommand, ContextValue::Strings(similar));
    }
}

/// Whether the help of `group` shows `name`, as a command or as an alias.
fn is_listed(group: &Command, name: &str) -> bool {
    let Some(command) = group.find_subcommand(name) else { return false };
    let is_shown = command.get_name() == name || command.get_visible_aliases().any(|alias| alias == name);
    is_shown && !command.is_hide_set()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::command;

    /// Returns the help or the error that the program prints for these arguments.
    fn printed(arguments: &str) -> String {
        let words: Vec<OsString> = format!("bootfabric {arguments}").split(' ').map(OsString::from).collect();
        parse(command(), &words).unwrap_err().to_string()
    }

    /// Returns `group` and all commands below it.
    fn all_commands(group: &Command) -> Vec<&Command> {
        let mut all = vec![group];
        all.extend(group.get_subcommands().flat_map(all_commands));
        all
    }

    #[test]
    fn every_visible_command_stands_under_exactly_one_heading() {
        let program = command();
        let visible = program.get_subcommands().filter(|command| !command.is_hide_set());
        let mut visible: Vec<&str> = visible.map(Command::get_name).collect();
        let mut under_headings = HEADINGS.map(|(_, names)| names).concat();
        visible.sort_unstable();
        under_headings.sort_unstable();
        assert_eq!(under_headings, visible);

        assert!(HEADINGS.iter().all(|(heading, _)| heading.starts_with("Commands ")));
        let help = printed("--help");
        assert!(help.contains("\nCommands to get started:\n  init         Create a fabric\n"), "{help}");
    }

    #[test]
    fn only_the_full_help_describes_rare_options() {
        let short = printed("config get -h");
        assert!(short.contains("--fabric <DIR>") && !short.contains("--store <DIR>"), "{short}");
        assert!(short.contains("`--help` also describes --store, --state."), "{short}");
        for arguments in ["config get --help", "help config get"] {
            let full = printed(arguments);
            assert!(full.contains("--store <DIR>") && full.contains("--state <DIR>"), "{full}");
        }
    }

    #[test]
    fn every_rare_option_exists_and_is_optional() {
        let program = command();
        let options: Vec<_> = all_commands(&program).into_iter().flat_map(Command::get_arguments).collect();
        for name in RARE_OPTIONS {
            let found: Vec<_> = options.iter().filter(|option| option.get_long() == Some(name)).collect();
            assert!(!found.is_empty() && found.iter().all(|option| !option.is_required_set()), "--{name}");
        }
    }

    #[test]
    fn every_group_that_lists_has_ls() {
        let program = command();
        let lists = |command: &Command| {
            command.get_about().is_some_and(|about| about.to_string().starts_with("List "))
        };
        for group in program.get_subcommands().flat_map(all_commands) {
            if group.get_subcommands().any(lists) {
                assert!(is_listed(group, "ls"), "{}", group.get_name());
            }
        }
    }

    #[test]
    fn tips_name_only_commands_that_the_help_lists() {
        for (arguments, hidden) in [("machine", "'machines'"), ("-v lab keeps", "'keep'")] {
            let error = printed(arguments);
            assert!(error.contains("unrecognized subcommand") && !error.contains(hidden), "{error}");
        }
        for (arguments, listed) in [("config imprt", "'import'"), ("rollout paus", "'pause'")] {
            let error = printed(arguments);
            assert!(error.contains(listed), "{error}");
        }
    }
}
