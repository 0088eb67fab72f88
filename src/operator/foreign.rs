//! The rules for giving machines a third-party image.

use std::collections::BTreeMap;

use config::configuration::Configuration;
use config::configuration::names::fold;
use model::foreign;

use crate::publish::Fabric;

/// Refuses a foreign `image` that one of the `machines` cannot boot.
pub fn check_machines<'a>(
    fabric: &Fabric,
    configuration: &Configuration,
    image: &str,
    machines: impl Iterator<Item = &'a str>,
) -> anyhow::Result<()> {
    let Some(assignment) = fabric.foreign_image(image, configuration) else { return Ok(()) };
    let mut refused = BTreeMap::<String, Vec<&str>>::new();
    for name in machines {
        if let Some(why) = assignment.obstacle(Some(name)) {
            refused.entry(why).or_default().push(name);
        }
    }
    match refused.into_iter().next() {
        Some((why, names)) => anyhow::bail!("{} cannot boot {image}: {why}", fold(names)),
        None => Ok(()),
    }
}

/// Whether the configuration gives a machine a third-party image.
pub fn is_assigned(fabric: &Fabric, configuration: &Configuration, machine: Option<&str>) -> bool {
    configuration.image_of(machine).is_some_and(|image| foreign::is_image(&fabric.heads, image))
}
