//! The part of `status` that lists nodes and image versions with an older bootfabric than this one.

use std::collections::BTreeSet;

use model::version::Version;
use node::control::status::ImageStatus;
use node::control::status::versions::Versions;
use operator::plan::list;
use serde::Serialize;

use crate::cli::args::NodeArgs;
use crate::cli::target::open_node;

/// What `upgrade` would change.
#[derive(Debug, Serialize)]
pub(in crate::cli) struct Behind {
    /// Whether this computer's node has an earlier program.
    own_node: bool,
    /// The names of the other nodes with an earlier program.
    nodes: Vec<String>,
    /// The versions in use that contain an earlier program, as `NAME@VERSION`. Empty if the user cannot read the node's store.
    versions: BTreeSet<String>,
}

impl Behind {
    /// Compares this program with those of the `nodes`, and of the `images` in the store of this computer's `node`.
    pub(in crate::cli) fn find(node: &NodeArgs, nodes: &Versions, images: &[ImageStatus]) -> Self {
        let own = Version::own();
        let is_earlier = |version: &Version| *version != own && !version.is_later_than(&own);
        let mut versions = BTreeSet::new();
        if let Some(fabric) = open_node(node) {
            for image in images {
                let Ok(Some(release)) = fabric.release(image.release) else { continue };
                // The stamp says which program an image contains. Only 0.6.0 and earlier releases wrote none.
                if !model::foreign::is_release(&release)
                    && let Ok(stamp) = image::stamp(&fabric.store, &release)
                    && stamp.is_none_or(|stamp| stamp.version.as_ref().is_some_and(is_earlier))
                {
                    versions.insert(format!("{}@{}", release.name, release.version));
                }
            }
        }
        let peers = nodes.peers.iter().filter(|peer| is_earlier(&peer.version));
        Self {
            own_node: is_earlier(&nodes.own.version),
            nodes: peers.map(|peer| peer.name.clone()).collect(),
            versions,
        }
    }

    /// Names the versions and the commands. The summary has already named the nodes.
    pub(in crate::cli) fn lines(&self) -> Vec<String> {
        let mut lines = Vec::new();
        if !self.versions.is_empty() {
            lines.push(format!("an earlier bootfabric is in {}", list(self.versions.iter().cloned())));
        }
        if self.own_node {
            lines.push("this node runs an earlier bootfabric: run `sudo bootfabric node upgrade`".to_owned());
        }
        if !self.versions.is_empty() || !self.nodes.is_empty() {
            lines
                .push("`sudo bootfabric upgrade` gives this program to all versions and machines".to_owned());
        }
        lines
    }
}
