//! Entry point for `tests/fuzz`. The program does not call it.

use std::path::Path;

/// Verifies the backup at `path`, and asserts that its manifest survives a round trip through JSON.
/// Returns `None` if the backup is unreadable or invalid.
pub fn verify(path: &Path) -> Option<()> {
    // The closure makes a progress bar that shows nothing.
    let manifest = super::read::verify(path, &|_, _| Box::new(drop::<u64>)).ok()?.manifest;
    let again = serde_json::to_vec(&manifest).and_then(|list| serde_json::from_slice(&list));
    assert_eq!(Some(manifest), again.ok());
    Some(())
}
