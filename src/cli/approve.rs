//! `bootfabric approve`: reads a proposed change, and executes it against the current state of the fabric.

mod check;
mod input;
mod parse;
mod policy_file;

use std::fs::File;
use std::io::{BufRead, BufReader, IsTerminal};
use std::os::fd::AsFd;
use std::path::PathBuf;

use anyhow::{Context, ensure};
use model::calendar::utc;
use model::text::Printable;
use operator::author::{Approver, Author};
use operator::decisions;
use operator::home::Home;
use operator::home::proposers::{MAX_WHY, Refusal};
use operator::policy::Right;
use operator::proposal::{self, Attachment, Proposal};
use operator::publish::now;

use self::input::{BUILD_TIMEOUT, Input, TIMEOUT};
use super::failure::Kind;
use super::secret_command::SecretArgs;
use super::session::Session;
use super::target::TargetArgs;
use super::{image, invocation, output};

/// Bytes to read at once: the capacity of a pipe.
const BUFFER: usize = 64 << 10;

#[derive(Debug, clap::Args)]
#[command(after_help = "\
A command with --propose FILE writes a proposal, and needs no key. This command
shows what the proposal would change now, asks, and signs it with your key. It
runs no recipe and no program from the proposal. The log names you both.

With --policy it asks nobody, and refuses all that the policy does not name. Use
that as a forced command in authorized_keys.
See docs/07-security/08-proposals.md.
`bootfabric log --refused` lists the proposals that were refused.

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
    /// Only check the policy, and show what it allows
    #[arg(long, requires = "policy", conflicts_with = "file")]
    check: bool,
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
    if let Some((path, Approver::Policy { proposer, policy })) =
        args.policy.as_deref().zip(by_policy.as_ref())
        && args.check
    {
        return check::run(path, proposer, policy, &args.target);
    }
    let home = args.target.home()?;
    let key = home.operator()?;
    let mut input = args.open(by_policy.as_ref())?;
    let proposal = match (read(&mut input), &by_policy) {
        (Err(error), Some(Approver::Policy { proposer, .. })) => {
            log_refusal(&home, proposer, "", "", &error);
            return Err(error);
        }
        (proposal, _) => proposal?,
    };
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
    let session = Session::of_proposal(&target, author, args.yes).with_secrets(&args.secrets);
    let Err(error) = carry_out(&session, proposal, input) else { return Ok(()) };
    let wants_json = session.wants_json();
    let has_published = session.has_published();
    let author = session.end();
    if !has_published {
        log_refusal(&home, author.proposer().unwrap_or_default(), &author.command, &author.message, &error);
    }
    if wants_json {
        output::print_failure(Kind::of(&error), &Printable::lines(&format!("{error:#}")).to_string());
    }
    Err(error)
}

/// Reads and checks a proposal up to its attachment: the image or the configuration that may follow in `input`.
fn read(input: &mut dyn BufRead) -> anyhow::Result<Proposal> {
    let proposal = Proposal::read(input)?;
    proposal.check_age(now().unwrap_or(0))?;
    parse::check_form(&proposal)?;
    Ok(proposal)
}

/// Records on this computer that the `command` of `proposer` has failed with `error`.
fn log_refusal(home: &Home, proposer: &str, command: &str, message: &str, error: &anyhow::Error) {
    let refusal = Refusal {
        refused_at: now().map(utc),
        proposer: proposer.to_owned(),
        command: command.to_owned(),
        message: message.to_owned(),
        kind: Kind::of(error).name(),
        why: Printable::line(&format!("{error:#}")).within(MAX_WHY),
    };
    if let Err(error) = home.log_refusal(&refusal) {
        eprintln!("Warning: the refusal is not logged: {error:#}");
    }
}

fn carry_out(session: &Session, mut proposal: Proposal, mut input: Box<dyn BufRead>) -> anyhow::Result<()> {
    let policy = session.author.policy();
    let files = match proposal.attachment.take() {
        Some(Attachment::Image { release, has_version, .. }) => {
            // Check the policy before reading the blobs, which may be gigabytes.
            policy.map_or(Ok(()), |policy| policy.check_build(&release.name))?;
            return image::proposed::approve(session, *release, has_version, &mut input);
        }
        Some(Attachment::Configuration { size, hash }) => {
            Some(proposal::read_configuration(&mut input, size, hash)?)
        }
        None => None,
    };
    proposal::read_end(&mut input)?;
    let request = parse::request(&proposal, files)?;
    // Check the policy first, because running the request passes its commands to a shell for a syntax check.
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
    /// Opens the proposal with read timeouts. The first byte may take hours, unless the policy forbids building images.
    fn open(&self, approver: Option<&Approver>) -> anyhow::Result<Box<dyn BufRead>> {
        let file = match self.file.as_ref().filter(|path| path.as_os_str() != "-") {
            Some(path) => File::open(path).with_context(|| format!("cannot read {}", path.display()))?,
            None => self.standard_input()?,
        };
        let cannot_build = matches!(approver, Some(Approver::Policy { policy, .. }) if !policy.rights.contains(&Right::Build));
        let first = if cannot_build { TIMEOUT } else { BUILD_TIMEOUT };
        Ok(Box::new(BufReader::with_capacity(BUFFER, Input::new(file, first, TIMEOUT))))
    }

    fn standard_input(&self) -> anyhow::Result<File> {
        let input = std::io::stdin();
        let or_check = if self.policy.is_some() { "; --check checks only the policy" } else { "" };
        ensure!(
            !input.is_terminal(),
            "name the file of the proposal, or send it to standard input{or_check}"
        );
        if !self.yes && self.policy.is_none() {
            let why = "cannot ask for confirmation while the proposal is on standard input: name its file, or add --yes";
            return Err(Kind::NeedsConfirmation.error(why));
        }
        Ok(input.as_fd().try_clone_to_owned()?.into())
    }
}
