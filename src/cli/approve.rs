//! `bootfabric approve`: reads a proposal, and runs its command on the present state of the fabric.

mod policy_file;

use std::ffi::OsString;
use std::fs::File;
use std::io::{BufRead, BufReader, IsTerminal};
use std::path::PathBuf;
use std::sync::OnceLock;

use anyhow::{Context, bail, ensure};
use clap::FromArgMatches;
use model::calendar::utc;
use model::text::Printable;
use operator::decisions;
use operator::proposal::{self, Attachment, Invalid, Proposal};
use operator::publish::now;

use self::policy_file::PolicyFile;
use super::approval::Approval;
use super::failure::Kind;
use super::invocation::{self, Invocation};
use super::propose::{self, CONFIG_SET, Class, IMAGE_BUILD};
use super::target::TargetArgs;
use super::{Cli, image};

#[derive(Debug, clap::Args)]
#[command(after_help = "\
A command with --propose FILE writes a proposal, and needs no key. This command
shows what the proposal would change now, asks, and signs it with your key. It
runs no recipe and no program from the proposal. The log names you both.

With --policy it asks nobody, and refuses all that the policy does not name. Use
that as a forced command in authorized_keys. See docs/guide/proposals.md.

Examples:
  ci$ bootfabric reboot n07 --propose reboot.proposal
  you$ bootfabric approve reboot.proposal")]
pub(crate) struct Args {
    /// The proposal [default: standard input]
    #[arg(value_name = "FILE")]
    file: Option<PathBuf>,
    /// Approve what this policy allows, without asking
    #[arg(long, value_name = "FILE")]
    policy: Option<PathBuf>,
    /// Shell command that prints the secret file {name}
    #[arg(long, value_name = "COMMAND")]
    secret_command: Option<String>,
    /// Skip confirmation
    #[arg(short, long, conflicts_with = "policy")]
    yes: bool,
    #[command(flatten)]
    target: TargetArgs,
}

pub(crate) fn run(args: &Args) -> anyhow::Result<()> {
    let policy = args.policy.as_deref().map(PolicyFile::read).transpose()?;
    args.target.home()?.operator()?;
    let mut input = args.open()?;
    let mut proposal = Proposal::read(&mut input)?;
    proposal.check_age(now().unwrap_or(0))?;
    check_form(&proposal)?;
    let proposer = policy.as_ref().map_or(&proposal.proposer, |file| &file.name).clone();
    let own = invocation::current();
    let messages = [own.message.as_str(), &proposal.message];
    let message = Vec::from_iter(messages.into_iter().filter(|it| !it.is_empty())).join("; ");
    invocation::approve(Invocation {
        command: proposal.command.clone(),
        message: decisions::message(&message),
        signs: true,
        wants_json: own.wants_json || has_option(&proposal, "json"),
    });
    match &policy {
        Some(file) => file.prepare(&mut proposal)?,
        None => introduce(&proposal),
    }

    let answer = if args.yes { OnceLock::from(true) } else { OnceLock::new() };
    let mut approval = Approval { proposer, policy: policy.map(|file| file.policy), files: None, answer };
    match proposal.attachment.take() {
        Some(Attachment::Image { release, has_version, has_ipv6 }) => {
            approval.begin();
            return image::proposed::approve(&args.target, *release, has_version, has_ipv6, &mut input);
        }
        Some(Attachment::Configuration { size, hash }) => {
            approval.files = Some(proposal::read_configuration(&mut input, size, hash)?);
            proposal.arguments = vec!["proposal".to_owned()];
        }
        None => {}
    }
    proposal::read_end(&mut input)?;
    // A question needs the standard input.
    drop(input);
    let command = args.parse(proposal)?;
    approval.begin();
    super::run(command.command)
}

fn has_option(proposal: &Proposal, name: &str) -> bool {
    proposal.options.iter().any(|(own, _)| own == name)
}

/// Refuses what `--propose` never writes. Only listed options reach the parser, so none can name a file of this computer.
fn check_form(proposal: &Proposal) -> Result<(), Invalid> {
    let Proposal { command, options, arguments, attachment, .. } = proposal;
    let is_known =
        |name: &str| matches!(propose::class_of(name), Some(Class::Plain | Class::Hook | Class::ForPerson));
    if !propose::COMMANDS.contains(&command.as_str()) || !options.iter().all(|(name, _)| is_known(name)) {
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

/// Shows the proposer and the command to a person.
fn introduce(Proposal { proposer, written_at, message, command, options, arguments, .. }: &Proposal) {
    let mut words = Vec::from_iter(arguments.iter().map(|word| quoted(word)));
    for (name, value) in options {
        words.push(format!("--{name}"));
        words.extend(value.as_deref().map(quoted));
    }
    eprintln!("Proposal of {}, from somebody who says they are {proposer}:", utc(*written_at));
    eprintln!("  {}", format!("bootfabric {command} {}", words.join(" ")).trim_end());
    if !message.is_empty() {
        eprintln!("  \"{}\"", decisions::message(message));
    }
    if options.iter().any(|(name, _)| propose::class_of(name) == Some(Class::Hook)) {
        eprintln!("Machines would run its --drain, --health or --resume as root.");
    }
}

/// Returns a word with quotes if it needs them. Every character of it is visible.
fn quoted(word: &str) -> String {
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "@%,._-/[]:".contains(letter);
    if !word.is_empty() && word.chars().all(is_plain) { word.to_owned() } else { format!("{word:?}") }
}

impl Args {
    fn open(&self) -> anyhow::Result<Box<dyn BufRead>> {
        let Some(path) = self.file.as_ref().filter(|path| path.as_os_str() != "-") else {
            ensure!(
                !std::io::stdin().is_terminal(),
                "name the file of the proposal, or send it to standard input"
            );
            if !self.yes && self.policy.is_none() {
                let why = "cannot ask for confirmation while the proposal is on standard input: name its file, or add --yes";
                return Err(Kind::NeedsConfirmation.error(why));
            }
            return Ok(Box::new(std::io::stdin().lock()));
        };
        let file = File::open(path).with_context(|| format!("cannot read {}", path.display()))?;
        Ok(Box::new(BufReader::new(file)))
    }

    /// Returns the command of `proposal`, with the options of this computer.
    fn parse(&self, proposal: Proposal) -> anyhow::Result<Cli> {
        let program = super::command();
        let definition = propose::definition(&program, &proposal.command).context(Invalid::Later)?;
        let TargetArgs { common, node, .. } = &self.target;
        let secret_command = self.secret_command.as_ref().map(OsString::from);
        let with_value = [
            ("fabric", common.fabric.clone().map(OsString::from)),
            ("store", common.store.clone().map(OsString::from)),
            ("state", Some(node.state.clone().into())),
            ("secret-command", secret_command),
        ];
        // The approval asks in place of the command. Without --parent, a proposal must not undo what it has not seen.
        let flags = [
            ("yes", true),
            ("json", common.json && !has_option(&proposal, "json")),
            ("no-undo", !has_option(&proposal, "parent") && !has_option(&proposal, "no-undo")),
        ];
        let has = |name| definition.get_arguments().any(|argument| argument.get_long() == Some(name));

        let mut words = vec![OsString::from("bootfabric")];
        words.extend(proposal.command.split(' ').map(OsString::from));
        for (name, value) in with_value.into_iter().filter(|(name, _)| has(name)) {
            words.extend(value.map(|value| OsString::from_iter([format!("--{name}=").into(), value])));
        }
        for (name, _) in flags.into_iter().filter(|(name, is_set)| *is_set && has(name)) {
            words.push(format!("--{name}").into());
        }
        for (name, value) in proposal.options {
            words.push(value.map_or_else(|| format!("--{name}"), |value| format!("--{name}={value}")).into());
        }
        words.push("--".into());
        words.extend(proposal.arguments.into_iter().map(OsString::from));
        match program.try_get_matches_from(words).and_then(|matches| Cli::from_arg_matches(&matches)) {
            Ok(command) => Ok(command),
            Err(error) => {
                let text = error.to_string();
                let why = text.lines().next().unwrap_or_default().trim_start_matches("error: ");
                bail!(
                    "cannot run the proposed command: {}. Correct it, and write a new proposal",
                    Printable::line(why)
                )
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_proposal_can_name_files_or_programs_of_the_approver() {
        let proposal = |command: &str, option: &str| Proposal {
            proposer: "ci".into(),
            written_at: 0,
            message: String::new(),
            command: command.into(),
            options: vec![(option.into(), Some("x".into()))],
            arguments: Vec::new(),
            attachment: None,
        };
        assert!(check_form(&proposal("reboot", "max-down")).is_ok());
        for option in
            ["fabric", "store", "state", "secret-command", "propose", "root-key", "fabric=x --reason", ""]
        {
            assert!(check_form(&proposal("reboot", option)).is_err(), "{option}");
        }
        for command in ["config set", "image build", "image shell", "key add", "approve", "reboot --state x"]
        {
            assert!(check_form(&proposal(command, "max-down")).is_err(), "{command}");
        }
    }
}
