//! `bootfabric store`: list, check, pin and collect the content of a store.
//!
//! Here a *pin* is an operator's name that protects a blob or an object from garbage collection, as a store head does.

use clap::Subcommand;
use fabric::store::{Item, StoreError};

use super::args::{FabricArgs, NodeArgs};
use super::output::{print_json, print_line};

mod change;
mod list;
mod size;
mod verify;
mod what;

use size::Limit;

#[derive(Debug, clap::Args)]
#[command(after_help = "\
A store keeps what a head or a pin names, and everything that this refers to.
The program sets heads: `release.ID` for each version of an image, `config` and
`machines` for the settings. You set pins. Everything else is garbage, which
`gc` removes; new content removes it too when the store reaches its limit.

All commands also work while a node has the store open.")]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// List blobs, heads and pins
    Ls(ListArgs),
    /// Check the hash of everything in the store
    Verify(VerifyArgs),
    /// Remove garbage
    Gc(GcArgs),
    /// Keep an image, a blob or an object
    Pin(PinArgs),
    /// Remove a pin
    Unpin(UnpinArgs),
    /// Show or set the size limit
    Limit(LimitArgs),
}

#[derive(Debug, clap::Args)]
struct ListArgs {
    #[command(flatten)]
    common: FabricArgs,
}

#[derive(Debug, clap::Args)]
#[command(after_help = "\
Damaged chunks and objects are removed; the next `up` with a peer downloads them
again. A node that has the store open downloads damaged chunks at once, and
damaged objects at its next start.

Exit status: 0 no damage; 1 something is damaged, lost or unreadable.")]
struct VerifyArgs {
    #[command(flatten)]
    common: FabricArgs,
    #[command(flatten)]
    node: NodeArgs,
}

#[derive(Debug, clap::Args)]
struct GcArgs {
    /// Only show what would be removed
    #[arg(short = 'n', long)]
    dry_run: bool,
    #[command(flatten)]
    node: NodeArgs,
    #[command(flatten)]
    common: FabricArgs,
}

#[derive(Debug, clap::Args)]
#[command(after_help = "\
WHAT is the name of an image or a head, or the hash of a blob or an object; its
first digits are enough. Pinning an image keeps its current version.")]
struct PinArgs {
    /// Image, head or hash
    what: String,
    /// Name of the pin [default: WHAT]
    #[arg(long)]
    name: Option<String>,
    /// Note that `store ls` shows
    #[arg(long, default_value = "", hide_default_value = true)]
    reason: String,
    #[command(flatten)]
    node: NodeArgs,
    #[command(flatten)]
    common: FabricArgs,
}

#[derive(Debug, clap::Args)]
struct UnpinArgs {
    /// Name of the pin
    name: String,
    #[command(flatten)]
    node: NodeArgs,
    #[command(flatten)]
    common: FabricArgs,
}

#[derive(Debug, clap::Args)]
#[command(after_help = "\
New content that would exceed the limit removes garbage first, and fails if that
is not enough. Lowering the limit removes nothing.")]
struct LimitArgs {
    /// 20GB, 500MiB, bytes, or `none`
    size: Option<Limit>,
    #[command(flatten)]
    node: NodeArgs,
    #[command(flatten)]
    common: FabricArgs,
}

/// Runs the command.
pub(crate) fn run(args: Args) -> anyhow::Result<()> {
    match args.command {
        Command::Ls(args) => list::run(&args.common),
        Command::Verify(args) => verify::run(&args.common, &args.node),
        Command::Gc(args) => change::collect(&args.common, &args.node, args.dry_run),
        Command::Pin(args) => change::pin(args),
        Command::Unpin(args) => change::unpin(&args),
        Command::Limit(args) => change::limit(&args),
    }
}

/// Describes an item.
fn words(item: &Item) -> String {
    match item {
        Item::Blob(blob) => format!("blob    {blob}"),
        Item::Object(object) => format!("object  {object}"),
    }
}
