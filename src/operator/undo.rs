//! Finds the configuration that `config undo` returns to. Setting it again is the plan of `config set`.

use anyhow::{Context, bail};
use fabric::id::ObjectId;
use fabric::trust::Settings;
use model::settings::MAX_EARLIER;

use crate::publish::Fabric;

/// Returns the settings that were in force before the last change of the configuration.
///
/// The first image, a new reader of a secret and a repair of the members each make a generation too, and are no such
/// change. `has_same_files` says whether settings with other signed bytes have the files of the active ones.
///
/// # Errors
/// If there was no change, or the store lacks what came before it.
pub fn previous(
    fabric: &Fabric,
    has_same_files: &dyn Fn(&Settings) -> bool,
) -> anyhow::Result<(ObjectId, Settings)> {
    let active = fabric.settings()?;
    let mut later = active.clone();
    for _ in 1..MAX_EARLIER {
        let id = later.previous.context("there is nothing to undo: the configuration has never changed")?;
        let earlier = fabric.settings_at(id).ok().with_context(|| {
            format!(
                "this computer lacks the configuration before {}: `bootfabric up` fetches it, and \
                 `bootfabric config log` lists those that are here",
                later.generation
            )
        })?;
        let is_same = earlier.subnet == active.subnet
            && (earlier.configuration == active.configuration || has_same_files(&earlier));
        if !is_same {
            return Ok((id, earlier));
        }
        later = earlier;
    }
    bail!("there is nothing to undo: the last {MAX_EARLIER} configurations have the same files")
}
