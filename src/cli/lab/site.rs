//! `bootfabric lab site`: checks that the lab's site has seen no wrong DHCP offer and no lost lease.
//!
//! The *site* simulates an existing network, with its own DHCP server, router and computers.

use std::time::Duration;

use anyhow::ensure;
use lab::daemon::request::Request;
use lab::site::Report;

use super::client::Client;
use crate::cli::output::{print_json, print_line};

/// Polling interval for the report.
const POLL: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, clap::Args)]
#[command(after_help = "\
Needs a lab with [site]. Fails if another computer got a wrong offer, or if a
running machine lost its address or its lease, since the lab started.")]
pub(super) struct Args {
    /// First wait until each running machine has run for N leases
    #[arg(long, value_name = "N", default_value_t = 0, hide_default_value = true)]
    lease_times: u16,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub(super) fn run(lab: &Client, args: &Args) -> anyhow::Result<()> {
    let report = wait(args.lease_times.into(), || lab.ask(&Request::Site))?;
    if args.json {
        print_json(&report)?;
    } else {
        print_line(&report.text())?;
    }
    ensure!(report.faults.is_empty(), "the site has seen faults: {}", report.faults.join("; "));
    ensure!(
        args.lease_times == 0 || !report.machines.is_empty(),
        "no machine runs in the site: `bootfabric lab wait healthy` waits for one"
    );
    Ok(())
}

/// Polls the report until it has a fault, or each running machine has run for `lease_times` leases.
pub(super) fn wait(lease_times: f64, ask: impl Fn() -> anyhow::Result<Report>) -> anyhow::Result<Report> {
    loop {
        let report = ask()?;
        if report.is_final(lease_times) {
            return Ok(report);
        }
        std::thread::sleep(POLL);
    }
}
