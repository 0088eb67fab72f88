//! Checks whether the container runtimes of an image can store their layers.

use linux::squashfs::excerpt::Excerpt;

use crate::container_stores::is_in_layer;
use crate::system::plan::containers::Stores;

/// Returns warnings about the layer directories, as pairs of the configuration field to change and the message.
pub(super) fn notes(stores: &Stores, image: &Excerpt) -> Vec<(String, String)> {
    let mut notes = stores.warnings.clone();
    for store in &stores.on_root {
        if image.files_below(store).into_iter().any(is_in_layer) {
            notes.push(format!(
                "{store} stays on the root, because the image has containers in it, and an overlay root cannot hold \
                 new layers: list it in `directories`, or empty it in the image"
            ));
        }
    }
    notes.into_iter().map(|note| ("scratch".to_owned(), note)).collect()
}
