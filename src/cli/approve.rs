//! `bootfabric approve`: reads a proposal, and carries its request out on the present state of the fabric.

mod parse;
mod policy_file;

use std::fs::File;
use std::io::{BufRead, BufReader, IsTerminal};
use std::path::PathBuf;

use anyhow::{Context, ensure};
use model::calendar::utc;
use operator::author::{Approver, Author};
use operator::decisions;
use operator::proposal::{self, Attachment, Proposal};
use operator::publish::now;

use super::config::SecretArgs;
use super::failure::Kind;
use super::session::Session;
use super::target::TargetArgs;
use super::{image, invocation, output};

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
    #[command(flatten)]
    secrets: SecretArgs,
    /// Skip confirmation
    #[arg(short, long, conflicts_with = "policy")]
    yes: bool,
    #[command(flatten)]
    target: TargetArgs,
}

pub(crate) fn run(args: &Args) -> anyhow::Result<()> {
    let by_policy = args.policy.as_deref().map(policy_file::read).transpose()?;
    let key = args.target.home()?.operator()?;
    let mut input = args.open()?;
    let proposal = Proposal::read(&mut input)?;
    proposal.check_age(now().unwrap_or(0))?;
    parse::check_form(&proposal)?;
    let approver = by_policy.unwrap_or_else(|| {
        introduce(&proposal);
        Approver::Person { proposer: proposal.proposer.clone() }
    });
    let messages = [invocation::current().message.as_str(), &proposal.message];
    let message = Vec::from_iter(messages.into_iter().filter(|text| !text.is_empty())).join("; ");
    let author = Author {
        key: Ok(key),
        approver,
        command: proposal.command.clone(),
        message: decisions::message(&message),
    };

    let mut target = args.target.clone();
    target.common.json |= proposal.options.iter().any(|(name, _)| name == "json");
    let session = Session::of_proposal(&target, author, args.yes).with_secrets(args.secrets.clone());
    carry_out(&session, proposal, input).inspect_err(|error| {
        if session.wants_json() {
            output::print_failure(Kind::of(error), &format!("{error:#}"));
        }
    })
}

fn carry_out(session: &Session, mut proposal: Proposal, mut input: Box<dyn BufRead>) -> anyhow::Result<()> {
    let policy = session.author.policy();
    let files = match proposal.attachment.take() {
        Some(Attachment::Image { release, has_version, has_ipv6 }) => {
            // Before the blobs are read, which may be gigabytes.
            policy.map_or(Ok(()), |policy| policy.check_build(&release.name))?;
            return image::proposed::approve(session, *release, has_version, has_ipv6, &mut input);
        }
        Some(Attachment::Configuration { size, hash }) => {
            Some(proposal::read_configuration(&mut input, size, hash)?)
        }
        None => None,
    };
    proposal::read_end(&mut input)?;
    // A question needs the standard input.
    drop(input);
    let request = parse::request(&proposal, files)?;
    // Before a shell checks the syntax of the request's commands.
    policy.map_or(Ok(()), |policy| policy.check_request(&request, &proposal.command))?;
    if policy.is_none() && request.commands().named().iter().any(|(_, command)| !command.is_empty()) {
        eprintln!("Machines would run its --drain, --health or --resume as root.");
    }
    session.run(request)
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
}
