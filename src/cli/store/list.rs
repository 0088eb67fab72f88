//! `bootfabric store ls`.

use std::collections::BTreeMap;
use std::path::PathBuf;

use fabric::id::ObjectId;
use fabric::store::{BlobInfo, Item, Pin, Root, Store};
use model::text::Table;
use model::units::human_bytes;
use serde::Serialize;

use super::{FabricArgs, print_json, print_line};
use crate::cli::output::print_table;

/// The content of a store.
#[derive(Debug, Serialize)]
struct Listing {
    path: PathBuf,
    /// The store's size limit in bytes.
    limit: Option<u64>,
    /// Bytes that count against the limit.
    used: u64,
    blobs: Vec<Line>,
    objects: usize,
    heads: Vec<Head>,
    pins: Vec<Pin>,
}

#[derive(Debug, Serialize)]
struct Line {
    #[serde(flatten)]
    info: BlobInfo,
    held_chunks: u32,
    /// The heads and pins that keep it; none if unknown.
    kept_by: Option<Vec<Root>>,
}

#[derive(Debug, Serialize)]
struct Head {
    name: String,
    object: ObjectId,
}

pub(super) fn run(common: &FabricArgs) -> anyhow::Result<()> {
    let listing = list(&common.read()?)?;
    if common.json { print_json(&listing) } else { show(&listing) }
}

fn list(store: &Store) -> anyhow::Result<Listing> {
    let kept: Option<BTreeMap<Item, Vec<Root>>> = match store.garbage() {
        Ok(report) => Some(report.kept.into_iter().map(|kept| (kept.item, kept.why)).collect()),
        Err(error) => {
            eprintln!("Cannot find out what keeps the blobs: {:#}", anyhow::Error::from(error));
            None
        }
    };
    let line = |info: BlobInfo| {
        let item = Item::Blob(info.reference.blob);
        let held_chunks = store.blob(&info.reference.blob).map_or(0, |blob| blob.have().count());
        Line {
            held_chunks,
            kept_by: kept.as_ref().map(|kept| kept.get(&item).cloned().unwrap_or_default()),
            info,
        }
    };
    Ok(Listing {
        path: store.path().into(),
        limit: store.limit(),
        used: store.used()?,
        blobs: store.blobs().into_iter().map(line).collect(),
        objects: store.objects()?.len(),
        heads: store.heads()?.into_iter().map(|(name, object)| Head { name, object }).collect(),
        pins: store.pins()?,
    })
}

fn show(listing: &Listing) -> anyhow::Result<()> {
    let limit =
        listing.limit.map_or_else(|| "no limit".to_owned(), |limit| format!("limit {}", human_bytes(limit)));
    print_line(&format!("{}: {}, {limit}", listing.path.display(), human_bytes(listing.used)))?;
    print_line(&format!("\nblobs ({})", listing.blobs.len()))?;
    let mut blobs = Table::indented().right(&[0, 1]);
    let mut heads = Table::indented();
    let mut pins = Table::indented();
    for Line { info, kept_by, .. } in &listing.blobs {
        let size = info.reference.size;
        let share = (info.held_bytes.saturating_mul(100)).checked_div(size).unwrap_or(100);
        let kept_by = match kept_by.as_deref() {
            None => String::new(),
            Some([]) => "garbage".to_owned(),
            Some(why) => why.iter().map(ToString::to_string).collect::<Vec<_>>().join(", "),
        };
        blobs.row(&[&human_bytes(size), &format!("{share} %"), &info.reference.blob, &kept_by]);
    }
    print_table(&blobs)?;
    print_line(&format!("\nheads ({})", listing.heads.len()))?;
    for head in &listing.heads {
        heads.row(&[&head.name, &"object", &head.object]);
    }
    print_table(&heads)?;
    print_line(&format!("\npins ({})", listing.pins.len()))?;
    for pin in &listing.pins {
        pins.row(&[&pin.name, &super::words(&pin.item), &pin.reason]);
    }
    print_table(&pins)?;
    print_line(&format!("\nobjects: {}", listing.objects))
}
