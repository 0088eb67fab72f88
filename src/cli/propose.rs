//! The option `--propose`, with which a command writes a proposal for `bootfabric approve` and signs nothing.
//!
//! A proposal has the command as it was typed. Only `config set` and `image build` do a part of their work here,
//! because they read this computer's files.

use std::fs::File;
use std::io::{BufWriter, IsTerminal, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Args, Command};
use operator::proposal::{Attachment, GUARD, Proposal, START, plain_name};
use operator::publish::now;
use tempfile::NamedTempFile;

use super::failure::Kind;
use super::invocation;
use super::secret_command::SecretArgs;
use super::target::TargetArgs;

/// The name of the option.
pub(super) const OPTION: &str = "propose";
/// The two commands whose proposals have an attachment: the configuration's files, or the built image.
pub(super) const CONFIG_SET: &str = "config set";
pub(super) const IMAGE_BUILD: &str = "image build";

/// Returns the option `--propose`. With it, a command needs neither the keys nor the files of the fabric.
pub(super) fn option() -> Arg {
    let option = Arg::new(OPTION).long(OPTION).value_name("FILE").help_heading(None);
    let option = option.display_order(invocation::LAST - 1).value_parser(clap::value_parser!(PathBuf));
    option.help("Only write a proposal for `approve`")
}

/// Returns `--propose` and `--message`, for a command that can be proposed and is logged.
pub(super) fn options() -> [Arg; 2] {
    [option(), invocation::message_option()]
}

/// Whom an option of a command concerns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    /// The option is a part of the request, and travels in a proposal.
    Request,
    /// The option concerns only the proposer's own command, and stays there.
    Proposer,
    /// The option names files or programs of the computer that signs. `approve` has it too.
    Approver,
}

/// Returns whom `option` concerns.
pub(super) fn scope_of(option: &Arg) -> Scope {
    let id = option.get_id().as_str();
    let of_approver = SecretArgs::augment_args(TargetArgs::augment_args(Command::new("approve")));
    match id {
        OPTION | invocation::MESSAGE | "verbose" | "yes" | "help" => Scope::Proposer,
        "json" => Scope::Request,
        _ if of_approver.get_arguments().any(|own| own.get_id() == id) => Scope::Approver,
        _ => Scope::Request,
    }
}

/// Returns the definition of the command with these `words`.
pub(super) fn definition<'a>(program: &'a Command, words: &str) -> Option<&'a Command> {
    words.split(' ').try_fold(program, |group, word| group.find_subcommand(word))
}

/// A proposal that this process writes.
pub(super) struct Draft {
    proposal: Proposal,
    output: Output,
}

enum Output {
    Standard(File),
    /// The file gets its name when it is complete.
    Named(NamedTempFile, PathBuf),
}

impl Draft {
    /// Returns the proposal that the program's arguments ask for, if they do.
    pub(super) fn of(mut matches: &ArgMatches) -> anyhow::Result<Option<Self>> {
        while let Some((_, inner)) = matches.subcommand() {
            matches = inner;
        }
        let Ok(Some(path)) = matches.try_get_one::<PathBuf>(OPTION) else { return Ok(None) };
        let invocation = invocation::current();
        let mut proposal = Proposal {
            proposer: own_name(),
            written_at: now().context("this computer's clock is not set")?,
            message: invocation.message.clone(),
            command: invocation.command.clone(),
            options: Vec::new(),
            arguments: Vec::new(),
            attachment: None,
        };
        if proposal.command != IMAGE_BUILD {
            add_typed(&mut proposal, matches)?;
        }
        Ok(Some(Self { proposal, output: Output::open(path)? }))
    }

    /// Writes a proposal without an attachment.
    pub(super) fn write(self) -> anyhow::Result<()> {
        self.write_with(None, |_| Ok(()))
    }

    /// Writes the proposal with an `attachment`, whose bytes come from `attach`. An attachment replaces the positional arguments.
    pub(super) fn write_with(
        mut self,
        attachment: Option<Attachment>,
        attach: impl FnOnce(&mut dyn Write) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        if attachment.is_some() {
            self.proposal.arguments.clear();
        }
        self.proposal.attachment = attachment;
        let write = |file: &File| {
            let mut output = BufWriter::new(file);
            self.proposal.write(&mut output)?;
            attach(&mut output)?;
            anyhow::Ok(output.flush()?)
        };
        match self.output {
            Output::Standard(file) => match write(&file) {
                Err(error) if is_broken_pipe(&error) => anyhow::bail!(
                    "the command after the pipe has ended before it read the whole proposal: see its message"
                ),
                written => written.context("cannot write the proposal to standard output"),
            },
            Output::Named(file, path) => {
                let failed = || format!("cannot write {}", path.display());
                write(file.as_file()).with_context(failed)?;
                file.persist(&path).map_err(|error| error.error).with_context(failed)?;
                eprintln!(
                    "Nothing is signed yet. On an operator's computer: bootfabric approve {}",
                    path.display()
                );
                Ok(())
            }
        }
    }
}

fn is_broken_pipe(error: &anyhow::Error) -> bool {
    let mut causes = error.chain().filter_map(|cause| cause.downcast_ref::<std::io::Error>());
    causes.any(|cause| cause.kind() == std::io::ErrorKind::BrokenPipe)
}

impl Output {
    fn open(path: &Path) -> anyhow::Result<Self> {
        if path == Path::new("-") {
            let output = std::io::stdout();
            ensure!(
                !output.is_terminal(),
                "a proposal is no text for a terminal: name a file, or use a pipe"
            );
            let file = File::from(output.as_fd().try_clone_to_owned()?);
            // What this process and its children print must not become a part of the proposal.
            nix::unistd::dup2_stdout(std::io::stderr())?;
            return Ok(Self::Standard(file));
        }
        // Renaming would replace a device such as /dev/stdout.
        let is_file = std::fs::symlink_metadata(path).map_or(true, |found| found.is_file());
        ensure!(is_file, "{} is no regular file: name one, or use `--propose -`", path.display());
        ensure!(
            is_replaceable(path),
            "{} exists and is no proposal, so it was not replaced: name a new file after --propose",
            path.display()
        );
        let directory =
            path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
        let file =
            tempfile::Builder::new().permissions(PermissionsExt::from_mode(0o666)).tempfile_in(directory);
        Ok(Self::Named(file.with_context(|| format!("cannot write {}", path.display()))?, path.to_owned()))
    }
}

/// Whether the file at `path` is missing, empty or an earlier proposal, so that it may be replaced.
fn is_replaceable(path: &Path) -> bool {
    let mut start = Vec::new();
    match File::open(path).and_then(|file| file.take(GUARD.len() as u64).read_to_end(&mut start)) {
        Ok(_) => GUARD.as_bytes().starts_with(&start) || start.starts_with(START.as_bytes()),
        Err(_) => !path.exists(),
    }
}

/// Returns `USER@HOST`.
fn own_name() -> String {
    let user = ["SUDO_USER", "USER"].into_iter().find_map(|name| std::env::var(name).ok());
    let uid = nix::unistd::getuid();
    let user = user.or_else(|| Some(nix::unistd::User::from_uid(uid).ok()??.name));
    let user = user.unwrap_or_else(|| uid.to_string());
    let host = nix::unistd::gethostname().unwrap_or_default();
    plain_name(&format!("{user}@{}", host.to_string_lossy().split('.').next().unwrap_or_default()))
}

/// Adds the options and arguments of the command line.
fn add_typed(proposal: &mut Proposal, matches: &ArgMatches) -> anyhow::Result<()> {
    let mut program = super::command();
    program.build();
    let command = definition(&program, &proposal.command).context("this command cannot be proposed")?;
    for argument in command.get_arguments() {
        let id = argument.get_id().as_str();
        if !matches.ids().any(|known| known == id)
            || matches.value_source(id) != Some(ValueSource::CommandLine)
        {
            continue;
        }
        let values =
            matches.get_raw(id).into_iter().flatten().map(|value| value.to_string_lossy().into_owned());
        let Some(name) = argument.get_long() else {
            proposal.arguments.extend(values);
            continue;
        };
        match scope_of(argument) {
            Scope::Proposer => {}
            Scope::Approver => {
                bail!(
                    Kind::Usage.error(format!("--{name} is up to the approver: leave it out with --propose"))
                );
            }
            Scope::Request if argument.get_action().takes_values() => {
                proposal.options.extend(values.map(|value| (name.to_owned(), Some(value))));
            }
            Scope::Request => proposal.options.push((name.to_owned(), None)),
        }
    }
    Ok(())
}
