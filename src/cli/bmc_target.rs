//! Code that the BMC commands share: options, the selection of machines, and results grouped by outcome.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use bmc::failure::Failure;
use bmc::fleet::{self, Fleet};
use bmc::vault::Vault;
use config::configuration::Configuration;
use config::configuration::names::fold;
use indicatif::{ProgressBar, ProgressStyle};
use operator::marks::MarkedMachines;
use operator::request::BmcPace;
use serde_json::{Value, json};

use super::marked_machines;
use super::target::TargetArgs;
use super::time;

/// Default of `--timeout`, in seconds.
pub(super) const TIMEOUT: u64 = 10;
/// Longest `--timeout`, in seconds.
const MAX_TIMEOUT: u32 = 3600;
/// Default of `--limit`. Each BMC takes a thread, and a dead one keeps it for the whole timeout.
const LIMIT: u16 = 128;
/// Highest `--limit`: each BMC takes up to six of the usual 1,024 file descriptors at first, and then two.
const MAX_LIMIT: i64 = 400;

/// Options of commands that talk to many BMCs.
#[derive(Debug, clap::Args)]
pub(super) struct PaceArgs {
    /// Most BMCs to work on at once
    #[arg(long, value_name = "N", default_value_t = LIMIT, value_parser = clap::value_parser!(u16).range(1..=MAX_LIMIT))]
    limit: u16,
    /// Timeout for each answer of a BMC
    #[arg(long, value_name = "TIME", default_value_t = TIMEOUT, value_parser = parse_timeout)]
    timeout: u64,
}

/// Parses the timeout for a BMC, and returns seconds.
pub(super) fn parse_timeout(text: &str) -> Result<u64, String> {
    time::seconds_in(text, 1..=MAX_TIMEOUT).map(u64::from)
}

impl From<&PaceArgs> for BmcPace {
    fn from(args: &PaceArgs) -> Self {
        Self { limit: args.limit, timeout: args.timeout }
    }
}

impl From<BmcPace> for PaceArgs {
    fn from(BmcPace { limit, timeout }: BmcPace) -> Self {
        Self { limit, timeout }
    }
}

impl PaceArgs {
    pub(super) fn timeout(&self) -> Duration {
        Duration::from_secs(self.timeout)
    }

    /// Calls `work` for each name, with a progress bar on a terminal.
    pub(super) fn each<T: Send>(&self, names: &[String], work: &(dyn Fn(&str) -> T + Sync)) -> Vec<T> {
        let style = ProgressStyle::with_template("{bar:30} {pos} of {len} machines  {elapsed}");
        let bar = ProgressBar::new(names.len() as u64)
            .with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()));
        bar.enable_steady_tick(Duration::from_millis(200));
        let results = fleet::each(names, self.limit.into(), &|name| {
            let result = work(name);
            bar.inc(1);
            result
        });
        bar.finish_and_clear();
        results
    }
}

/// The active configuration, and what this computer knows about its BMCs.
pub(super) struct Bmcs {
    pub(super) configuration: Arc<Configuration>,
    pub(super) vault: Vault,
}

impl Bmcs {
    pub(super) fn open(target: &TargetArgs) -> anyhow::Result<Self> {
        let fabric = target.open()?;
        let configuration = fabric.configuration(&fabric.settings()?);
        let configuration =
            configuration.context("this program is too old for the configuration: update it")?;
        Ok(Self { configuration, vault: Vault::of(&target.home()?) })
    }

    /// Returns the machines of a `RANGE` argument.
    pub(super) fn select(&self, range: &str) -> anyhow::Result<Vec<String>> {
        let names = self.configuration.select(range).map_err(anyhow::Error::msg)?;
        ensure!(!names.is_empty(), "`{range}` has no machines in the active configuration");
        Ok(names)
    }

    pub(super) fn fleet(&self, names: &[String], timeout: Duration) -> anyhow::Result<Fleet> {
        Fleet::new(self.vault.clone(), &self.configuration, names, timeout)
    }
}

/// Folds names into a host list.
pub(super) fn folded(names: &[String]) -> String {
    fold(names.iter().map(String::as_str))
}

/// Says which certificates the `fleet` has pinned at their first use.
pub(super) fn note_pins(fleet: &Fleet) {
    let pinned = fleet.newly_pinned();
    if !pinned.is_empty() {
        eprintln!("note: pinned the certificates of {}", folded(&pinned));
    }
}

/// Returns a line for each different result, with its machines. Failures come last.
pub(super) fn lines<'a>(
    results: impl Iterator<Item = (&'a String, Result<String, &'a Failure>)>,
) -> Vec<String> {
    let mut alike = BTreeMap::<Result<String, String>, Vec<&str>>::new();
    for (name, result) in results {
        alike.entry(result.map_err(|failure| format!("FAILED: {failure}"))).or_default().push(name);
    }
    alike.into_iter().map(|(Ok(text) | Err(text), names)| format!("{}: {text}", fold(names))).collect()
}

/// Returns the field `error` of a machine in JSON.
pub(super) fn error_json<T>(result: &Result<T, Failure>) -> Value {
    match result {
        Ok(_) => Value::Null,
        Err(failure) => json!({ "kind": failure.kind(), "message": failure.to_string() }),
    }
}

/// Returns the machines that are marked as off or in repair, whose failures do not fail the command.
/// Returns none if all `results` are successes, or if the marks cannot be read.
pub(super) fn excuses<T>(
    target: &TargetArgs,
    names: &[String],
    results: &[Result<T, Failure>],
) -> MarkedMachines {
    if results.iter().all(Result::is_ok) {
        return MarkedMachines::default();
    }
    marked_machines::find(target, names).unwrap_or_default()
}

/// Fails if a machine that is not `marked` has failed. If all machines are marked, each failure counts.
/// Prints a hint if several BMCs timed out, because they may have one cause.
pub(super) fn verdict<T>(
    names: &[String],
    results: &[Result<T, Failure>],
    marked: MarkedMachines,
) -> anyhow::Result<()> {
    let late = results.iter().filter(|result| result.as_ref().is_err_and(Failure::is_timeout)).count();
    if late > 1 {
        eprintln!(
            "note: {late} BMCs timed out: if this computer or its network is slow, lower --limit, or raise --timeout"
        );
    }
    let marked = marked.unless_all(names.iter().map(String::as_str));
    let failing = names.iter().zip(results).filter(|(_, result)| result.is_err());
    let failed =
        marked_machines::count_failures(&marked, failing.map(|(name, _)| name.as_str()), "have failed");
    ensure!(failed == 0, "{failed} of {} machines failed", results.len());
    Ok(())
}
