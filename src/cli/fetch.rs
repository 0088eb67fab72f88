//! `bootfabric fetch`: downloads a file from all machines that have it.

use std::net::SocketAddrV4;
use std::path::PathBuf;
use std::time::Duration;

use model::event::Events;
use model::limits::Rate;
use model::units::human_bytes;
use node::distribute::Ticket;
use node::distribute::address::ListenAt;
use node::distribute::fetch::{Plan, fetch};
use node::distribute::node::Setup;
use operator::home::secret_files::refuse_as_output;

use super::output::print_line;
use super::time;
use super::transfer_bar::TransferBar;

#[derive(Debug, clap::Args)]
#[command(after_help = "\
Downloads from the machine that printed the ticket and from all others that are
downloading the same file. FILE appears when it is complete and verified. A stopped
download continues when you run the same command again.

FILE can be a disk (/dev/sdX): its content is overwritten and verified.

Needs no fabric. Exit status 0 only if the whole file is verified.")]
pub(crate) struct Args {
    /// The ticket that `bootfabric seed` printed
    #[arg(value_name = "TICKET")]
    ticket: Ticket,
    /// Output file or disk
    #[arg(short, long, value_name = "FILE")]
    output: PathBuf,
    /// Address of another machine (repeatable)
    #[arg(long = "peer", value_name = "IP:PORT")]
    peers: Vec<SocketAddrV4>,
    /// Address, :PORT or both to listen on
    #[arg(long, value_name = "ADDR", default_value = "0.0.0.0:0", hide_default_value = true)]
    listen: ListenAt,
    /// Upload limit, as 400mbit or 50MB
    #[arg(long, value_name = "RATE")]
    upload_limit: Option<Rate>,
    /// Print `done`, then serve until stopped
    #[arg(long)]
    seed_after: bool,
    /// Timeout without data
    #[arg(long, value_name = "TIME", default_value = "1m", value_parser = time::seconds)]
    timeout: u32,
    /// Rack of this machine
    #[arg(long, value_name = "NAME", default_value = "", hide_default_value = true, value_parser = super::rack)]
    rack: String,
    /// Print events as JSON lines
    #[arg(long)]
    json: bool,
}

pub(crate) fn run(args: Args) -> anyhow::Result<()> {
    refuse_as_output(&args.output)?;
    super::transfer_runtime()?.block_on(run_async(args))
}

async fn run_async(args: Args) -> anyhow::Result<()> {
    let events = Events::new();
    if args.json {
        events.add_sink(Box::new(std::io::stdout()));
    }
    let total = args.ticket.blob.size;
    let name = args.output.display().to_string();
    let bar = TransferBar::new(&format!("fetching {name}"), total);
    let peers: Vec<SocketAddrV4> = args.peers.into_iter().chain(args.ticket.peers.iter().copied()).collect();
    let plan = Plan {
        setup: Setup {
            listen: args.listen,
            own: args.listen.own(&peers),
            peers,
            upload_limit: args.upload_limit,
            rack: args.rack,
        },
        ticket: args.ticket,
        output: args.output,
        timeout: Duration::from_secs(args.timeout.max(1).into()),
    };
    let arrived = fetch(&plan, &events, &|progress| bar.update(progress)).await?;
    drop(bar);
    eprintln!("{name}: {}, complete and verified", human_bytes(total));
    if args.seed_after {
        if !args.json {
            print_line("done")?;
        }
        super::until_stopped(std::future::pending()).await?;
    }
    arrived.stop().await;
    Ok(())
}
