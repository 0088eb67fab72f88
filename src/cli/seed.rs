//! `bootfabric seed`: serves files to many machines, without a fabric.
//!
//! It prints a *ticket* for each file: the file's hashes and size, and this computer's addresses, for `bootfabric fetch`.

use std::net::SocketAddrV4;
use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context, ensure};
use fabric::content::BlobRef;
use fabric::store::{LockMode, Store, StoreOptions};
use model::event::{self, Event, Events};
use model::limits::Rate;
use model::units::human_bytes;
use node::distribute::Ticket;
use node::distribute::address::ListenAt;
use node::distribute::node::{FileNode, Setup};

use super::output::print_line;
use super::transfer_bar::TransferBar;

#[derive(Debug, clap::Args)]
#[command(after_help = "\
Prints a ticket for each file. `bootfabric fetch TICKET -o FILE` on other machines
downloads it, from this machine and from each other. Do not change the files while
they are served.

When the other machines together have a complete copy, this is reported, and you
may stop this command. Needs no root and no fabric.")]
pub(crate) struct Args {
    /// Files to serve
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Address, :PORT or both to listen on
    #[arg(long, value_name = "ADDR", default_value = "0.0.0.0:0", hide_default_value = true)]
    listen: ListenAt,
    /// Upload limit, as 400mbit or 50MB
    #[arg(long, value_name = "RATE")]
    upload_limit: Option<Rate>,
    /// Rack of this machine
    #[arg(long, value_name = "NAME", default_value = "", hide_default_value = true, value_parser = super::rack)]
    rack: String,
    /// Print events as JSON lines
    #[arg(long)]
    json: bool,
}

pub(crate) fn run(args: &Args) -> anyhow::Result<()> {
    super::transfer_runtime()?.block_on(seed(args))
}

async fn seed(args: &Args) -> anyhow::Result<()> {
    let events = Events::new();
    let mut first_copies = events.subscribe();
    if args.json {
        events.add_sink(Box::new(std::io::stdout()));
    }
    let scratch = linux::work_dir::WorkDir::temporary().context("cannot make a temporary directory")?;
    let options = StoreOptions { durable: false, lock: LockMode::Fail, ..StoreOptions::default() };
    let store = Store::open(scratch.path(), options)?;
    let mut files = Vec::new();
    for file in &args.files {
        files.push(index(&store, file).await?);
    }
    let setup = Setup {
        listen: args.listen,
        own: args.listen.own(&[]),
        peers: Vec::new(),
        upload_limit: args.upload_limit,
        rack: args.rack.clone(),
    };
    let node = FileNode::start(&setup, store.clone(), &events).await?;
    let peers = args.listen.reachable(node.port())?;
    for (file, indexed) in args.files.iter().zip(files) {
        serve(args, &node, file, indexed, &peers, &events).await?;
    }
    super::until_stopped(async {
        while let Some(record) = event::next(&mut first_copies).await {
            if matches!(record.event, Event::FirstCopyOut { .. }) && !args.json {
                eprintln!("the other machines have a complete copy: you may stop this command");
            }
        }
    })
    .await?;
    node.stop().await;
    Ok(())
}

/// The result of indexing a file.
struct Indexed {
    reference: BlobRef,
    millis: u64,
}

async fn index(store: &Store, file: &Path) -> anyhow::Result<Indexed> {
    let begun = Instant::now();
    let metadata = std::fs::metadata(file).with_context(|| format!("cannot read {}", file.display()))?;
    ensure!(metadata.is_file(), "{} is not a file: pack directories with tar first", file.display());
    let bar = TransferBar::new(&format!("indexing {}", file.display()), metadata.len());
    let store = store.clone();
    let path = file.to_owned();
    let reference =
        tokio::task::spawn_blocking(move || store.lend_file(&path, &|bytes| bar.set(bytes))).await??;
    Ok(Indexed { reference, millis: event::millis(begun.elapsed()) })
}

async fn serve(
    args: &Args,
    node: &FileNode,
    file: &Path,
    indexed: Indexed,
    peers: &[SocketAddrV4],
    events: &Events,
) -> anyhow::Result<()> {
    let Indexed { reference, millis } = indexed;
    node.exchange.seed(&reference.blob).await?;
    let ticket = Ticket { blob: reference, peers: peers.to_vec() };
    let name = file.display().to_string();
    eprintln!("serving {name}, {}, indexed in {millis} ms", human_bytes(reference.size));
    events.emit(Event::Seeding {
        ticket: ticket.to_string(),
        file: name,
        blob: reference.blob.to_string(),
        bytes: reference.size,
        index_millis: millis,
    });
    if args.json { Ok(()) } else { print_line(&ticket.to_string()) }
}
