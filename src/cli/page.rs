//! `bootfabric page`: serves the fabric's status page on the loopback interface.

use std::path::PathBuf;

use fleet::feed::Changes;
use node::control::fleet::Query;
use node::control::page::local::{LocalNodes, LocalPage};

use super::args::NodeArgs;
use super::output::print_line;

#[derive(Debug, clap::Args)]
#[command(after_help = "\
Each node serves the page at http://ADDRESS/ by itself, without logs and
hardware, unless only operators admit machines. This command shows all of it, at
a secret address that is valid until the command ends.

From another computer:
  ssh -t -L 8044:localhost:8044 NODE sudo bootfabric page --port 8044")]
pub(crate) struct Args {
    /// The port on 127.0.0.1 [default: any free one]
    #[arg(long, value_name = "PORT")]
    port: Option<u16>,
    #[command(flatten)]
    node: NodeArgs,
}

pub(crate) fn run(args: &Args) -> anyhow::Result<()> {
    args.node.ask_fleet::<Changes>(Query::Changes { since: None, wait: 0 })?;
    serve(vec![args.node.state.clone()], args.port, |_| ())
}

/// Serves the page of the first node that answers, until a signal ends the program.
/// `states` are the state directories of the nodes. `started` gets the page's URL.
pub(super) fn serve(
    states: Vec<PathBuf>,
    port: Option<u16>,
    started: impl FnOnce(&str),
) -> anyhow::Result<()> {
    super::runtime()?.block_on(async {
        let page = LocalPage::serve(LocalNodes(states), port.unwrap_or(0))?;
        print_line(&page.url)?;
        eprintln!("Open this address in a browser. Ctrl-C ends the page.");
        started(&page.url);
        super::until_stopped(std::future::pending()).await
    })
}
