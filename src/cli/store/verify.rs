//! `bootfabric store verify`: checks the hashes of a store's content, and looks for *gaps*: items that a head names and
//! the store lacks. A gap is either *lost*, or only *absent*, because no node needs to fetch every image.

use std::io;

use anyhow::bail;
use fabric::store::{LockMode, Store, StoreOptions, VerifyReport};
use model::units::human_bytes;
use node::control::store::StoreChange;
use operator::home::gaps::{self, Gap};

use super::change::through_node;
use super::{FabricArgs, NodeArgs, StoreError, print_json, print_line};
use crate::cli::transfer_bar::TransferBar;

pub(super) fn run(common: &FabricArgs, node: &NodeArgs) -> anyhow::Result<()> {
    let store = open(common)?;
    let total = store.blobs().iter().map(|info| info.held_bytes).sum();
    let bar = TransferBar::new("checking blobs", total);
    let report = store.verify(&|bytes| bar.set(bytes))?;
    drop(bar);
    let gaps = gaps_of(common, &store)?;
    let names =
        |is_lost| gaps.iter().filter(|gap| gap.is_lost == is_lost).map(|gap| &gap.what).collect::<Vec<_>>();
    let lost = names(true);
    let absent = names(false);
    if common.json {
        let mut value = serde_json::to_value(&report)?;
        value["lost"] = serde_json::json!(lost);
        value["absent"] = serde_json::json!(absent);
        print_json(&value)?;
    } else {
        show(&report, lost.is_empty())?;
        lost.iter().try_for_each(|what| print_line(&format!("  lost    {what}")))?;
        absent.iter().try_for_each(|what| print_line(&format!("  absent  {what}")))?;
    }
    if report.is_clean() {
        let remedy = "`bootfabric up --peer …` fetches what running machines have, or restore a backup";
        return gaps::refuse_lost(&gaps, &format!("the store {}", store.path().display()), remedy);
    }
    let found = format!(
        "damage in the store {}: {} blobs and {} objects",
        store.path().display(),
        report.damaged.len(),
        report.damaged_objects.len()
    );
    if store.is_reader() {
        let blobs = report.damaged.iter().map(|damage| damage.blob).collect();
        let repairs = through_node(store.path(), node, StoreChange::Verify { blobs }).is_ok();
        if repairs && report.damaged_objects.is_empty() {
            bail!("{found}. The node downloads the damaged chunks from its peers");
        }
        if repairs {
            bail!("{found}. Restart the node, which then downloads the damaged objects from its peers");
        }
        bail!(
            "{found}. Nothing was changed: restart the node, which downloads the damaged parts from its peers"
        );
    }
    bail!(
        "{found}. The damaged parts were removed: `bootfabric up --peer …` downloads them again, or build the image again, \
         or restore a backup into a new directory"
    )
}

/// Returns what the heads name and `store` lacks, if it is the store of the fabric's directory.
fn gaps_of(common: &FabricArgs, store: &Store) -> anyhow::Result<Vec<Gap>> {
    if common.store.is_some() {
        return Ok(Vec::new());
    }
    let Ok(trust_root) = common.home().and_then(|home| home.trust_root()) else { return Ok(Vec::new()) };
    // A store of release 0.1.0 has no signed heads until a command converts it.
    if store.signed_heads().is_ok_and(|signed| signed.is_empty()) {
        return Ok(Vec::new());
    }
    gaps::of_store(store, trust_root)
}

/// Opens the store for writing if possible, so that damage can be removed.
fn open(common: &FabricArgs) -> anyhow::Result<Store> {
    // First as a reader, which does not create a store.
    let reader = common.read()?;
    let options = StoreOptions { lock: LockMode::Fail, ..StoreOptions::default() };
    match Store::open(reader.path(), options) {
        Ok(store) => Ok(store),
        Err(StoreError::Locked { .. }) => {
            eprintln!("Another process has the store open: damage is only reported, to you and to its node.");
            Ok(reader)
        }
        Err(StoreError::Io { source, .. })
            if matches!(
                source.kind(),
                io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem
            ) =>
        {
            eprintln!("The store is read-only: damage is only reported.");
            Ok(reader)
        }
        Err(error) => Err(error.into()),
    }
}

fn show(report: &VerifyReport, is_whole: bool) -> anyhow::Result<()> {
    let verdict = if report.is_clean() && is_whole { "no damage" } else { "DAMAGED" };
    print_line(&format!("{} blobs, {}: {verdict}", report.blobs, human_bytes(report.bytes)))?;
    for damage in &report.damaged {
        print_line(&format!(
            "  blob    {}  {} of {} chunks damaged  {}",
            damage.blob,
            damage.bad,
            damage.held,
            damage.path.display()
        ))?;
    }
    report.damaged_objects.iter().try_for_each(|object| print_line(&format!("  object  {object}  damaged")))
}
