//! What all commands that sign have in common: the option `--message`, and their name in the log.

use std::sync::OnceLock;

use clap::{Arg, ArgMatches, Command};

/// The commands that sign. Each lets its node catch up before it reads the fabric.
const SIGNING: [&str; 41] = [
    "approve",
    "boot cancel",
    "boot once",
    "config replace",
    "config set",
    "config undo",
    "conflict keep",
    "dhcp resume",
    "dhcp stop",
    "image add",
    "image build",
    "image keep",
    "image release",
    "image rm",
    "image set",
    "image shell",
    "key add",
    "key replace",
    "key revoke",
    "machines set",
    "mark clear",
    "mark off",
    "mark repair",
    "member admit",
    "member keep-identity",
    "member revoke",
    "power cycle",
    "power off",
    "power on",
    "reboot",
    "rollout back",
    "rollout finish",
    "rollout hold",
    "rollout resume",
    "rollout skip",
    "rollout start",
    "secure-boot enrol",
    "secure-boot init",
    "secure-boot off",
    "secure-boot revoke",
    "secure-boot sign",
];
/// The commands among them that leave no entry in the log. The root key may sign without an operator's.
const WITHOUT_MESSAGE: [&str; 2] = ["key ", "power "];
const MESSAGE: &str = "message";

static CURRENT: OnceLock<Invocation> = OnceLock::new();
/// The command of the proposal that this process approves.
static APPROVED: OnceLock<Invocation> = OnceLock::new();

/// The command that this process runs.
#[derive(Debug, Default)]
pub(super) struct Invocation {
    /// Its words, such as `rollout start`.
    pub(super) command: String,
    /// What the operator says about the change.
    pub(super) message: String,
    pub(super) signs: bool,
    pub(super) wants_json: bool,
}

/// Returns the command that this process runs.
pub(super) fn current() -> &'static Invocation {
    APPROVED.get().unwrap_or_else(|| CURRENT.get_or_init(Invocation::default))
}

/// Notes that `approve` continues as the command of its proposal.
pub(super) fn approve(proposed: Invocation) {
    APPROVED.get_or_init(|| proposed);
}

/// Notes the command that the arguments select.
pub(super) fn begin(mut matches: &ArgMatches) {
    let mut words = Vec::new();
    while let Some((word, inner)) = matches.subcommand() {
        words.push(word);
        matches = inner;
    }
    let command = words.join(" ");
    let message = matches.try_get_one::<String>(MESSAGE).ok().flatten();
    CURRENT.get_or_init(|| Invocation {
        signs: SIGNING.contains(&command.as_str()),
        message: message.map(|text| operator::decisions::message(text)).unwrap_or_default(),
        wants_json: matches!(matches.try_get_one("json"), Ok(Some(true))),
        command,
    });
}

/// Adds `--message` to the commands below `group` that have it. `path` has the words that lead to it.
pub(super) fn with_messages(group: Command, path: &str) -> Command {
    if SIGNING.contains(&path) && !WITHOUT_MESSAGE.iter().any(|start| path.starts_with(start)) {
        let option = Arg::new(MESSAGE).short('m').long(MESSAGE).value_name("TEXT").help_heading(None);
        return group.arg(option.env("BOOTFABRIC_MESSAGE").hide_env(true).help("Why, for `bootfabric log`"));
    }
    group.mut_subcommands(|command| {
        let path = format!("{path} {}", command.get_name());
        with_messages(command, path.trim_start())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_signing_command_exists() {
        let program = crate::cli::command();
        for words in SIGNING {
            assert!(
                words.split(' ').try_fold(&program, |group, word| group.find_subcommand(word)).is_some(),
                "{words}"
            );
        }
    }
}
