//! Compares a policy with a fabric, so that a misspelt name shows before the first proposal.

use config::configuration::folder::secret_names;
use config::configuration::names::fold;
use config::configuration::rules::check_drain;
use config::configuration::words::misspelt;
use fabric::heads::Heads;
use fabric::trust::Head;
use model::builds;
use model::names::version_of;
use rollout::ALL;
use serde::Serialize;

use crate::loaded::LoadedConfig;
use crate::policy::{Policy, Right, matches};

/// What a policy means in a fabric. Field names are an interface.
#[derive(Debug, Default, Serialize)]
pub struct Review {
    /// The listed machines that it covers, as a list with ranges.
    pub machines: String,
    /// The secrets of the configuration that it opens.
    pub secrets: Vec<String>,
    /// The entries of the policy that must be mistakes, such as a group that does not exist.
    pub errors: Vec<String>,
    /// The entries that match nothing yet, but may do so later.
    pub notes: Vec<String>,
}

impl Policy {
    /// Reviews it with the `active` configuration and the images in `heads`.
    #[must_use]
    pub fn review(&self, active: &LoadedConfig, heads: &Heads) -> Review {
        let configuration = &*active.configuration;
        let machines = fold(configuration.names().filter(|name| self.covers(configuration, Some(name))));
        let mut review = Review { machines, ..Review::default() };

        for group in self.groups.iter().filter(|group| *group != ALL) {
            if !configuration.has_group(group) {
                let advice = advice(group, configuration.group_names(), "correct it, or add its section");
                review.errors.push(format!("groups: there is no group `{group}`: {advice}"));
            } else if configuration.members(group).is_empty() {
                review.notes.push(format!("groups: no machine is in `{group}` yet"));
            }
        }

        let versions = builds::with_prefix(heads, "version/").map(|(known, ..)| &known.head);
        let images: Vec<&str> = versions.filter_map(image_of).collect();
        for image in self.images.iter().filter(|image| !images.contains(&image.as_str())) {
            let advice = advice(image, images.iter().copied(), "correct it, or build its first version");
            let list =
                if self.rights.contains(&Right::Build) { &mut review.notes } else { &mut review.errors };
            list.push(format!("images: there is no image `{image}`: {advice}"));
        }

        let secrets = secret_names(&active.files);
        review.secrets = secrets.iter().filter(|name| self.has_secret(name)).cloned().collect();
        for pattern in &self.secrets {
            if pattern.trim_suffix('*').contains('*') {
                review.errors.push(format!("secrets: `{pattern}` may have a `*` only at its end"));
            } else if !secrets.iter().any(|name| matches(pattern, name)) {
                review.notes.push(format!("secrets: the configuration has no secret `{pattern}` yet"));
            }
        }

        review.errors.extend(check_drain(&self.commands.drain).err().map(|why| format!("drain: {why}")));
        review
    }
}

fn image_of(head: &Head) -> Option<&str> {
    version_of(head).map(|(image, ..)| image)
}

fn advice<'a>(name: &str, known: impl IntoIterator<Item = &'a str>, otherwise: &str) -> String {
    misspelt(name, known.into_iter())
        .map_or_else(|| otherwise.to_owned(), |suggestion| format!("did you mean `{suggestion}`?"))
}
