//! Finds the nodes up to release 0.1.2, which serve no images that are signed for Secure Boot.

use node::control::status::versions::Versions;
use node::control::{Request, ask_node};
use operator::publish::Fabric;

use crate::cli::target::TargetArgs;

/// The edition of the first nodes that serve signed images.
const FIRST_WITH_SECURE_BOOT: u32 = 3;

/// Returns the names of those nodes; none if no node runs on this computer.
pub(crate) fn old_nodes(target: &TargetArgs, fabric: &Fabric) -> anyhow::Result<Vec<String>> {
    if target.status(fabric)?.is_none() {
        return Ok(Vec::new());
    }
    let nodes: Versions = ask_node(&target.node.state, &Request::Status, None)?;
    let old = nodes.all().filter(|node| node.version.edition < FIRST_WITH_SECURE_BOOT);
    Ok(old.map(|node| node.name.clone()).collect())
}
