//! `bootfabric lab page`: serves the status page of a lab's fabric on the loopback interface.
//!
//! A browser cannot reach the lab's network, so the data comes from the control sockets of the lab's hosts.

use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::ensure;
use lab::daemon::request::{NodeStatus, Request};
use node::control::{is_served, socket_path};

use super::client::Client;
use crate::cli::page::serve;

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// The port on 127.0.0.1 [default: any free one]
    #[arg(long, value_name = "PORT")]
    port: Option<u16>,
    /// Print the address, and start no browser
    #[arg(long)]
    no_open: bool,
}

pub(super) fn run(lab: &Client, args: &Args) -> anyhow::Result<()> {
    let nodes: Vec<NodeStatus> = lab.ask(&Request::Inspect)?;
    let states = nodes.iter().filter_map(|node| node.environment.get("BOOTFABRIC_STATE"));
    let states: Vec<PathBuf> = states.map(PathBuf::from).collect();
    ensure!(
        states.iter().any(|state| is_served(&socket_path(state)).unwrap_or(false)),
        "the page comes from a host with `node = true`, and none is running: see `bootfabric lab inspect`"
    );
    let has_desktop = ["DISPLAY", "WAYLAND_DISPLAY"].iter().any(|name| std::env::var_os(name).is_some());
    // The URL is secret. Other users can read a browser's arguments, so pass it in a private file that redirects.
    let link = tempfile::Builder::new().suffix(".html").tempfile_in(&lab.directory)?;
    serve(states, args.port, |url| {
        let open = || {
            std::fs::write(link.path(), format!("<meta http-equiv=\"refresh\" content=\"0; url={url}\">\n"))?;
            Command::new("xdg-open").arg(link.path()).stdin(Stdio::null()).stdout(Stdio::null()).spawn()
        };
        if has_desktop
            && !args.no_open
            && let Err(error) = open()
        {
            eprintln!("No browser was started: xdg-open: {error}");
        }
    })
}
