//! `bootfabric image rm`: removes versions that no machine needs.

use std::collections::BTreeSet;

use fabric::trust::Arch;
use image::versions::{self, Version};
use model::units::human_bytes;
use operator::request::Request;

use super::outlook;
use crate::cli::output::print_line;
use crate::cli::session::Pending;
use crate::cli::target::TargetArgs;

#[derive(Debug, clap::Args)]
pub(super) struct RemoveArgs {
    /// NAME (all versions) or NAME@VERSION; /ARCH may follow
    #[arg(value_name = "IMAGE")]
    name: String,
    /// Remove it even if machines boot it or are loading it
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    pub(super) target: TargetArgs,
}

impl RemoveArgs {
    pub(super) fn request(&self) -> Request {
        Request::RemoveVersions { selector: self.name.clone(), force: self.force }
    }
}

pub(in crate::cli) fn present(pending: &Pending<'_>, removed: &[Version]) -> anyhow::Result<()> {
    let session = pending.session;
    let freed = pending.commit()?.unwrap_or_default().freed;
    if let Some(version) = removed.iter().find(|version| version.released && !version.is_booted()) {
        let versions = versions::list(&session.open()?)?;
        let next = match versions
            .iter()
            .find(|other| other.released && other.name == version.name && other.arch == version.arch)
        {
            Some(successor) => format!("{} from the rollout takes its place", successor.label()),
            None => "`bootfabric image release` chooses another one".to_owned(),
        };
        eprintln!("note: {} was the released version. {next}.", version.label());
    }
    if removed.iter().any(Version::is_booted) {
        let changed = session.open()?;
        let outlooks = removed
            .iter()
            .filter(|version| version.is_booted())
            .filter_map(|version| outlook(&changed, version));
        let sentences: BTreeSet<String> = outlooks.flat_map(|outlook| outlook.sentences("")).collect();
        sentences.iter().for_each(|sentence| eprintln!("{sentence}"));
    }
    let label = if model::arch::has_image(&pending.fabric().heads, Arch::Aarch64) {
        Version::full_label
    } else {
        Version::label
    };
    let removed: Vec<String> = removed.iter().map(label).collect();
    if session.wants_json() {
        return session.print_json(&serde_json::json!({ "removed": removed, "freed": freed }));
    }
    print_line(&format!("{} removed, {} freed", removed.join(", "), human_bytes(freed)))
}
