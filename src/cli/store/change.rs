//! Commands that change a store: directly, or through the node that has it open.

use anyhow::{Context, bail, ensure};
use fabric::store::{GcReport, LockMode, Pin, Store, StoreOptions};
use model::units::human_bytes;
use node::control::Request;
use node::control::store::{Done, StoreChange, StoreRequest, apply};

use super::{
    FabricArgs, LimitArgs, NodeArgs, PinArgs, StoreError, UnpinArgs, print_json, print_line, what, words,
};

/// `store gc`.
pub(super) fn collect(common: &FabricArgs, node: &NodeArgs, dry_run: bool) -> anyhow::Result<()> {
    let report = if dry_run {
        common.read()?.garbage()?
    } else {
        match change(common, node, StoreChange::Collect)? {
            Done::Collected(report) => report,
            other => bail!("unexpected answer from the node: {other:?}"),
        }
    };
    if common.json { print_json(&report) } else { show(&report, dry_run) }
}

/// `store pin`.
pub(super) fn pin(args: PinArgs) -> anyhow::Result<()> {
    let (item, name) = what::find(&args.common, &args.what)?;
    let pin = Pin { name: args.name.unwrap_or(name), item, reason: args.reason };
    change(&args.common, &args.node, StoreChange::Pin(pin.clone()))?;
    if args.common.json {
        return print_json(&pin);
    }
    print_line(&format!("pin {} keeps {}", pin.name, pin.item))
}

/// `store unpin`.
pub(super) fn unpin(args: &UnpinArgs) -> anyhow::Result<()> {
    let done = change(&args.common, &args.node, StoreChange::Unpin { name: args.name.clone() })?;
    if done != Done::Unpinned(true) {
        let pins = args.common.read()?.pins()?;
        let names: Vec<_> = pins.iter().map(|pin| pin.name.as_str()).collect();
        bail!(
            "there is no pin `{}` (there {})",
            args.name.escape_default(),
            if names.is_empty() { "is none".to_owned() } else { format!("are {}", names.join(", ")) }
        );
    }
    if args.common.json {
        return print_json(&serde_json::json!({ "removed": args.name }));
    }
    print_line(&format!("pin {} removed; what it kept stays until `bootfabric store gc`", args.name))
}

/// `store limit`.
pub(super) fn limit(args: &LimitArgs) -> anyhow::Result<()> {
    if let Some(limit) = args.size {
        change(&args.common, &args.node, StoreChange::Limit { bytes: limit.0 })?;
    }
    let store = args.common.read()?;
    let limit = store.limit();
    let used = store.used()?;
    if args.common.json {
        return print_json(&serde_json::json!({ "limit": limit, "used": used }));
    }
    let words = limit.map_or_else(|| "no limit".to_owned(), |limit| format!("limit {}", human_bytes(limit)));
    print_line(&format!("{words}, {} in use", human_bytes(used)))?;
    if limit.is_some_and(|limit| limit < used) {
        eprintln!(
            "The store exceeds this limit: it accepts nothing new until `bootfabric store gc` or `image rm` makes room."
        );
    }
    Ok(())
}

/// Makes a change, through the node if it has the store open.
fn change(common: &FabricArgs, node: &NodeArgs, change: StoreChange) -> anyhow::Result<Done> {
    let path = common.path()?;
    ensure!(Store::exists(&path), StoreError::NoStore { dir: path });
    let options = StoreOptions { lock: LockMode::Fail, ..StoreOptions::default() };
    match Store::open(&path, options) {
        Ok(store) => Ok(apply(&store, change)?),
        Err(locked @ StoreError::Locked { .. }) => through_node(&path, node, change)
            .with_context(|| format!("{locked}; if that is a node, name its state directory with --state")),
        Err(error) => Err(error.into()),
    }
}

pub(super) fn through_node(
    path: &std::path::Path,
    node: &NodeArgs,
    change: StoreChange,
) -> anyhow::Result<Done> {
    let store = std::fs::canonicalize(path).with_context(|| format!("cannot find {}", path.display()))?;
    node.ask(&Request::Store(StoreRequest { store, change }), None)
}

fn show(report: &GcReport, dry_run: bool) -> anyhow::Result<()> {
    for freed in &report.freed {
        print_line(&format!("  {:>9}  {}", human_bytes(freed.bytes), words(&freed.item)))?;
    }
    let blobs = report.freed_blobs().count();
    let objects = report.freed.len() - blobs;
    let (would, kept) = if dry_run { ("would be ", "would stay") } else { ("", "kept") };
    print_line(&format!(
        "{} {would}freed: {blobs} blobs, {objects} objects; {} {kept}",
        human_bytes(report.freed_bytes),
        human_bytes(report.kept_bytes)
    ))?;
    if dry_run {
        eprintln!("What a running node is adding or downloading at this moment is kept too.");
    }
    Ok(())
}
