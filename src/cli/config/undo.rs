//! `bootfabric config undo`: sets the files of an earlier configuration again, as `config set` does.

use operator::request::{Request, UndoConfig};

use super::load::CheckArgs;
use crate::cli::allow::AllowArgs;
use crate::cli::target::TargetArgs;

/// Options of `config undo`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
The earlier files are signed again, with the checks and the question of
`config set`. Your own files stay as they are. After an undo, the next one needs
--to. While a change goes in waves, the command takes that one back.

Examples:
  bootfabric config undo           take back the last change
  bootfabric config undo --to 12   return to configuration 12")]
pub(super) struct Args {
    /// A generation or id [default: the one before]
    #[arg(long, value_name = "GENERATION")]
    to: Option<String>,
    #[command(flatten)]
    checks: CheckArgs,
    #[command(flatten)]
    pub(super) target: TargetArgs,
    /// Skip confirmation
    #[arg(short, long)]
    pub(super) yes: bool,
    /// Fail unless this id or generation is active
    #[arg(long, value_name = "ID")]
    parent: Option<String>,
    #[command(flatten)]
    allow: AllowArgs,
}

impl Args {
    pub(super) fn request(&self) -> Request {
        Request::UndoConfig(UndoConfig {
            to: self.to.clone(),
            checks: self.checks.into(),
            parent: self.parent.clone(),
            allowed: self.allow.harms.clone(),
        })
    }
}
