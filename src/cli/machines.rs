//! `bootfabric machines`: aliases of `config set` and `config check`, and the active configuration as TOML.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use ::config::configuration::stored;
use clap::{Parser, Subcommand};
use model::settings;

use crate::cli::config;
use crate::cli::invocation::message_option;
use crate::cli::output::{print_json, print_line};
use crate::cli::target::TargetArgs;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// The same as `config set --yes`
    #[command(arg = message_option())]
    Set(FileArgs),
    /// The same as `config check`
    Check(FileArgs),
    /// Print the TOML of the active configuration
    Show(TargetArgs),
}

#[derive(Debug, clap::Args)]
struct FileArgs {
    /// TOML file
    #[arg(value_name = "FILE")]
    file: PathBuf,
    #[command(flatten)]
    target: TargetArgs,
}

/// The command line of `config`.
#[derive(Debug, Parser)]
struct Config {
    #[command(flatten)]
    args: config::Args,
}

pub(crate) fn run(args: &Args) -> anyhow::Result<()> {
    match &args.command {
        Command::Set(args) => {
            replaced("machines set", "config set --yes");
            run_config(&["config", "set", "--yes"], args)
        }
        Command::Check(args) => {
            replaced("machines check", "config check");
            run_config(&["config", "check"], args)
        }
        Command::Show(target) => {
            replaced("machines show", "config show");
            show(target)
        }
    }
}

/// Says on standard error what to use instead of the command `old`.
fn replaced(old: &str, new: &str) {
    eprintln!("Note: `bootfabric {old}` still works, but `bootfabric {new}` replaces it.");
}

fn run_config(command: &[&str], args: &FileArgs) -> anyhow::Result<()> {
    let TargetArgs { common, node, .. } = &args.target;
    let mut words: Vec<OsString> = command.iter().map(OsString::from).collect();
    let option = |name: &str, path: &Path| OsString::from_iter([name.as_ref(), path.as_os_str()]);
    words.extend(common.fabric.as_deref().map(|path| option("--fabric=", path)));
    words.extend(common.store.as_deref().map(|path| option("--store=", path)));
    words.extend(common.json.then(|| "--json".into()));
    words.extend([option("--state=", &node.state), "--".into(), args.file.clone().into()]);
    config::run(&Config::try_parse_from(words)?.args)
}

/// Prints the configuration as one text, which `machines set` accepts.
fn show(target: &TargetArgs) -> anyhow::Result<()> {
    let fabric = target.open()?;
    let settings = fabric.settings()?;
    let signed = settings::configuration_files(&fabric.store, &settings)?;
    let files = stored::as_written(&signed);
    let text = stored::single_text(&files)?;
    if !target.common.json {
        return print_line(text.trim_end());
    }
    let machines: serde_json::Value = toml::from_str(&text)?;
    print_json(&serde_json::json!({ "generation": settings.generation, "machines": machines, "text": text }))
}
