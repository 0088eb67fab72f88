//! The hidden command that sets a machine's clock at boot.

use super::output::print_line;

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// NTP servers
    servers: Vec<String>,
}

pub(super) fn run(args: &Args) -> anyhow::Result<()> {
    print_line(&machine::clock::set(&args.servers)?)
}
