//! The arguments that all commands share: the subcommand's name, `--json` and `--message`.

use std::sync::OnceLock;

use clap::{Arg, ArgMatches};

pub(super) const MESSAGE: &str = "message";
/// The `display_order` that puts an option after a command's own options in the help.
pub(super) const LAST: usize = 998;

static CURRENT: OnceLock<Invocation> = OnceLock::new();

/// The command that was typed.
#[derive(Debug, Default)]
pub(super) struct Invocation {
    /// The subcommand's words, such as `rollout start`.
    pub(super) command: String,
    /// What the operator says about the change.
    pub(super) message: String,
    pub(super) wants_json: bool,
}

/// Returns the command that was typed.
pub(super) fn current() -> &'static Invocation {
    CURRENT.get_or_init(Invocation::default)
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
        message: message.map_or_default(|text| operator::decisions::message(text)),
        wants_json: matches!(matches.try_get_one("json"), Ok(Some(true))),
        command,
    });
}

/// Returns the option `--message`, for each command that leaves an entry in the log.
pub(super) fn message_option() -> Arg {
    let option = Arg::new(MESSAGE).short('m').long(MESSAGE).value_name("TEXT").help_heading(None);
    option.display_order(LAST).env("BOOTFABRIC_MESSAGE").hide_env(true).help("Why, for `bootfabric log`")
}
