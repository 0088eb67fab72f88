//! Finds machines that cannot boot the third-party image that the configuration gives them.

use std::collections::{BTreeMap, HashMap};

use fabric::trust::ConfigurationFiles;

use super::Kind;
use super::places::Places;
use crate::assignment::Assignment;
use crate::configuration::text::Texts;
use crate::configuration::{Configuration, Problem};

/// Returns one problem for each third-party image and each reason why machines cannot boot it.
///
/// `files` are the sources of `configuration`. `open` looks up an image by name, and returns it only if it is a third-party one.
pub fn foreign_images<'a>(
    configuration: &Configuration,
    files: &ConfigurationFiles,
    open: &dyn Fn(&str) -> Option<Assignment<'a>>,
) -> Vec<Problem> {
    let mut images = HashMap::new();
    let mut refused = BTreeMap::<_, Vec<_>>::new();
    // The machine `None` stands for all unlisted machines, if they may boot.
    for machine in configuration.names().map(Some).chain(configuration.allows_strangers().then_some(None)) {
        if let Some(image) = configuration.image_of(machine)
            && let Some(assignment) = images.entry(image).or_insert_with(|| open(image))
            && let Some(why) = assignment.obstacle(machine)
        {
            refused.entry((image, why)).or_default().push(machine);
        }
    }
    // The files only tell where a problem is, so they are not read unless there is one.
    let Some(Ok(texts)) = (!refused.is_empty()).then(|| Texts::of(files)) else { return Vec::new() };
    let places = Places::new(&texts);
    let problem = |((_, why), machines)| Kind { machines }.problem(configuration, &places, "image", why);
    refused.into_iter().map(problem).collect()
}
