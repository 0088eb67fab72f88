//! Removes what is left of labs whose process was killed or crashed.

use std::fs;

use crate::manifest::Manifest;
use crate::netns::Namespace;
use crate::{Error, Result, state};

/// Removes the namespaces, processes and directories of labs whose owner has ended. [`crate::Lab::new`] does this too.
///
/// Returns the ids of these labs.
///
/// # Errors
/// When the manifests cannot be read. What cannot be removed is logged and tried again next time.
pub fn sweep_stale() -> Result<Vec<String>> {
    let directory = state::directory()?;
    let mut swept = Vec::new();
    for entry in fs::read_dir(directory).map_err(Error::file("read", directory))? {
        let path = entry.map_err(Error::file("read", directory))?.path();
        if path.extension().is_none_or(|extension| extension != "json") {
            continue;
        }
        match Manifest::load(&path) {
            Ok(manifest) if manifest.owner.is_alive() => {}
            Ok(manifest) => match remove(&manifest) {
                Ok(()) => swept.push(manifest.id),
                Err(error) => {
                    tracing::warn!(lab = manifest.id, ?error, "a part of a stale lab could not be removed");
                }
            },
            // Another process has just removed it.
            Err(_) if !path.exists() => {}
            Err(error) => tracing::warn!(
                ?error,
                "a lab's manifest is damaged: remove its namespaces (`ip netns`) by hand"
            ),
        }
    }
    Ok(swept)
}

fn remove(manifest: &Manifest) -> Result<()> {
    for name in &manifest.namespaces {
        Namespace::named(name).delete()?;
    }
    for directory in &manifest.directories {
        remove_directory(directory)?;
    }
    manifest.remove()
}

/// Removes a directory with its content, if it exists.
pub(crate) fn remove_directory(directory: &std::path::Path) -> Result<()> {
    match fs::remove_dir_all(directory) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(Error::file("remove", directory)(error))
        }
        _ => Ok(()),
    }
}
