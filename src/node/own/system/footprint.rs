//! Applies the section `agent` of the configuration to this process: its CPUs, and its upload limit while jobs run.

use std::path::Path;
use std::sync::Arc;

use linux::cpus;
use machine::system::distribution;

use crate::own::job_limit::JobLimit;
use crate::subjects::ActiveSettings;

/// Most CPUs that a problem names.
const MAX_NAMED: usize = 8;

/// What the node may use of a running machine. Dropping it unpins the process, so that a successor inherits all CPUs.
pub(crate) struct Footprint(pub(crate) Arc<JobLimit>);

impl Footprint {
    /// Applies `settings`. Returns what cannot take effect.
    pub(super) fn apply(&self, settings: &ActiveSettings) -> Option<String> {
        let agent = settings.configuration.agent(settings.own_name.as_deref(), &distribution(Path::new("/")));
        self.0.set(agent.job_upload_limit());
        let missing = agent.cpus().map_or_else(|| cpus::unpin().map(|()| Vec::new()), cpus::pin);
        match missing {
            Ok(missing) if missing.is_empty() => None,
            Ok(missing) => {
                let named: Vec<_> = missing.iter().take(MAX_NAMED).map(usize::to_string).collect();
                let more = if missing.len() > MAX_NAMED { ", …" } else { "" };
                let uses_some = agent.cpus().is_some_and(|wanted| wanted.len() > missing.len());
                let effect = if uses_some { "uses the rest of the list" } else { "is not pinned" };
                Some(format!(
                    "agent.cpus: CPU {}{more} is not available, so the node {effect}",
                    named.join(", ")
                ))
            }
            Err(error) => Some(format!("agent.cpus: cannot change the CPUs of the node: {error}")),
        }
    }
}

impl Drop for Footprint {
    fn drop(&mut self) {
        if let Err(error) = cpus::unpin() {
            tracing::warn!(%error, "cannot unpin the node");
        }
    }
}
