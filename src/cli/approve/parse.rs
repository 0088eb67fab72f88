//! Turns a proposal into a [`Request`].
//!
//! A proposal contains a command as it was typed, so the program's clap definitions parse it. Only the request leaves
//! this module, and a request cannot name a file, a program or a node of this computer.

use anyhow::{Context, anyhow};
use clap::FromArgMatches;
use fabric::trust::ConfigurationFiles;
use model::text::Printable;
use operator::proposal::{Attachment, Invalid, Proposal};
use operator::request::Request;

use crate::cli::propose::{self, CONFIG_SET, IMAGE_BUILD, Scope};
use crate::cli::{Cli, Command, boot, config, conflict, dhcp, image, mark, member, power, rollout};

/// Rejects a proposal whose command, options or attachment `--propose` would never write.
/// An unexpected command or option is reported as `Invalid::Later`: written by a later version of bootfabric.
pub(super) fn check_form(proposal: &Proposal) -> Result<(), Invalid> {
    let Proposal { command, options, arguments, attachment, .. } = proposal;
    let program = crate::cli::command();
    let definition = propose::definition(&program, command).ok_or(Invalid::Later)?;
    let find = |name: &str| definition.get_arguments().find(|option| option.get_long() == Some(name));
    // The log and the policy know a command by its name, and not by an alias.
    let is_alias = command.rsplit(' ').next() != Some(definition.get_name());
    let is_of_request =
        |name: &str| find(name).is_some_and(|option| propose::scope_of(option) == Scope::Request);
    if is_alias || find(propose::OPTION).is_none() || !options.iter().all(|(name, _)| is_of_request(name)) {
        return Err(Invalid::Later);
    }
    let fits = match attachment {
        Some(Attachment::Configuration { .. }) => command == CONFIG_SET && arguments.is_empty(),
        Some(Attachment::Image { .. }) => {
            command == IMAGE_BUILD && arguments.is_empty() && options.is_empty()
        }
        None => command != CONFIG_SET && command != IMAGE_BUILD,
    };
    if fits { Ok(()) } else { Err(Invalid::Damaged("its command and its content do not match".to_owned())) }
}

/// Returns the request of `proposal`. `files` are those of its configuration.
pub(super) fn request(proposal: &Proposal, files: Option<ConfigurationFiles>) -> anyhow::Result<Request> {
    let mut words = vec!["bootfabric".to_owned()];
    words.extend(proposal.command.split(' ').map(str::to_owned));
    for (name, value) in &proposal.options {
        words.push(value.as_ref().map_or_else(|| format!("--{name}"), |value| format!("--{name}={value}")));
    }
    words.push("--".to_owned());
    words.extend(proposal.arguments.iter().cloned());
    if files.is_some() {
        // `config set` requires a PATH, so pass a dummy. The request uses `files` instead.
        words.push("proposal".to_owned());
    }
    let parsed = crate::cli::command().try_get_matches_from(words);
    let typed = parsed.and_then(|matches| Cli::from_arg_matches(&matches)).map_err(|error| {
        let text = error.to_string();
        let why = text.lines().next().unwrap_or_default().trim_start_matches("error: ");
        anyhow!(
            "cannot run the proposed command: {}. Correct it, and write a new proposal",
            Printable::line(why)
        )
    })?;
    let request = match &typed.command {
        Command::Boot(args) => boot::request(args),
        Command::Config(args) => config::request(args, files)?,
        Command::Conflict(args) => conflict::request(args),
        Command::Dhcp(args) => Some(dhcp::request(args)),
        Command::Image(args) => image::request(args),
        Command::Mark(args) => Some(mark::request(args)),
        Command::Member(args) => member::request(args),
        Command::Power(args) => power::request(args),
        Command::Reboot(args) => Some(args.request()),
        Command::Rollout(args) => rollout::request(args)?,
        _ => None,
    };
    request.context(Invalid::Later)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn proposal(command: &str, options: &[&str], arguments: &[&str]) -> Proposal {
        Proposal {
            proposer: "ci".into(),
            written_at: 0,
            message: String::new(),
            command: command.into(),
            options: options.iter().map(|name| ((*name).into(), Some("1".into()))).collect(),
            arguments: arguments.iter().map(|word| (*word).into()).collect(),
            attachment: None,
        }
    }

    #[test]
    fn no_proposal_can_name_files_or_programs_of_the_approver() {
        assert!(check_form(&proposal("reboot", &["max-down"], &[])).is_ok());
        for option in
            ["fabric", "store", "state", "secret-command", "propose", "root-key", "fabric=x --reason", ""]
        {
            assert!(check_form(&proposal("reboot", &[option], &[])).is_err(), "{option}");
        }
        for command in ["config set", "image build", "image shell", "key add", "approve", "reboot --state x"]
        {
            assert!(check_form(&proposal(command, &[], &[])).is_err(), "{command}");
        }
    }

    #[test]
    fn every_command_that_can_be_proposed_parses_into_a_request() {
        let program = crate::cli::command();
        let mut commands = vec![(String::new(), &program)];
        let mut count = 0;
        while let Some((words, command)) = commands.pop() {
            let below = |inner: &clap::Command| format!("{words} {}", inner.get_name()).trim().to_owned();
            commands.extend(command.get_subcommands().map(|inner| (below(inner), inner)));
            if words == IMAGE_BUILD
                || command.get_arguments().all(|option| option.get_id() != propose::OPTION)
            {
                continue;
            }
            let arguments = match words.as_str() {
                CONFIG_SET | "member keep-identity" => 0,
                _ => command.get_positionals().count(),
            };
            let files = (words == CONFIG_SET).then(ConfigurationFiles::new);
            let parsed = request(&proposal(&words, &[], &vec!["1"; arguments]), files);
            assert!(parsed.is_ok(), "{words}: {parsed:?}");
            count += 1;
        }
        assert!(count >= 26, "{count}");
    }
}
