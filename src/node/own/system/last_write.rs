//! Remembers what the node has written, so that only an operator's `config set` overwrites what a person has changed.
//!
//! The node also applies its configuration again after its own restart, a new lease, or an undo. Those writes keep manual edits.

use std::path::Path;

use fabric::trust::Settings;
use linux::root_dir::RootDir;
use machine::system::Options;
use machine::system::drift::Fingerprints;
use serde::{Deserialize, Serialize};

use crate::own::trial::is_repetition;

/// File in the state directory. Only root reads it, because it has hashes of secrets.
const RECORD: &str = "written-files";

#[derive(Serialize, Deserialize)]
struct Record {
    settings: Settings,
    written: Fingerprints,
}

/// Returns how to apply `settings` after the last write. Without a record, all files are written.
pub(super) fn options(state: &Path, settings: &Settings) -> Options {
    let record = std::fs::read(state.join(RECORD)).ok().and_then(|text| serde_json::from_slice(&text).ok());
    let Some(Record { settings: before, written }) = record else { return Options::default() };
    let repairs = before.configuration != settings.configuration || is_repetition(&before, settings);
    Options { notes: None, written, repairs }
}

pub(super) fn save(state: &Path, settings: Settings, written: Fingerprints) {
    let saved = serde_json::to_vec(&Record { settings, written })
        .map_err(std::io::Error::from)
        .and_then(|text| RootDir::open(state)?.write(RECORD, &text, 0o600));
    if let Err(error) = saved {
        tracing::warn!(%error, "cannot record the written files, so the node may overwrite changes to them");
    }
}

pub(super) fn forget(state: &Path) {
    // The record exists at boot only after a soft reboot.
    let _ = std::fs::remove_file(state.join(RECORD));
}
