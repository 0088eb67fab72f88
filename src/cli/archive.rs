//! Moves the heads that are of no use any more into archives, after a command that has signed a change.

use config::configuration::names::fold;
use fabric::heads::Heads;
use model::text::Printable;
use model::{builds, secure_boot};
use node::control::status::versions::Versions;
use operator::home::Home;
use operator::obsolete;
use operator::publish::{Fabric, Publication, now};

/// Minimum number of dead heads for an archive. Each command verifies every head and every archive.
const ENOUGH: usize = 256;
/// With this many dead heads, commands say why they cannot archive them. Earlier nodes hold only 4,096 names of a kind.
const TOO_MANY: usize = 2048;
/// The first edition whose nodes read archives.
const FIRST_EDITION: u32 = 13;

/// What a command knows about the fabric's nodes.
pub(super) enum Nodes {
    /// The fabric has never had machines.
    None,
    /// This computer does not reach them.
    Unknown,
    Online(Box<Versions>),
}

/// Signs the archives that are due, if any. Only then does it ask for the `nodes`.
pub(super) fn due(
    home: &Home,
    fabric: &Fabric,
    nodes: impl FnOnce() -> anyhow::Result<Nodes>,
) -> anyhow::Result<Option<Publication>> {
    if fabric.heads.signed().count() < ENOUGH {
        return Ok(None);
    }
    let dead = obsolete::dead(&fabric.heads, &fabric.configuration(&fabric.settings()?)?, now());
    if dead.len() < ENOUGH {
        return Ok(None);
    }
    if let Some(remedy) = obstacle(fabric, nodes()?) {
        anyhow::ensure!(dead.len() < TOO_MANY, remedy);
        return Ok(None);
    }
    let archives = Heads::archive(&home.operator()?, dead, now())?;
    Ok(Some(Publication { heads: archives.into_iter().map(Vec::from).collect(), ..Publication::default() }))
}

/// Says what to do if a node may be too old for archives. Such a node would restore withdrawn heads.
fn obstacle(fabric: &Fabric, nodes: Nodes) -> Option<String> {
    // A signed image has an epoch in it, which its first stage could no longer reach.
    let mut versions = builds::below(&fabric.heads, "version/");
    if secure_boot::certificate(&fabric.heads).is_some()
        && let Some((known, ..)) = versions.find(|(known, ..)| known.basis.number == 0)
        && let Some((image, version, _)) = model::names::version_of(&known.head)
    {
        return Some(format!("remove {image}@{version}, which an earlier release has signed"));
    }
    let nodes = match nodes {
        Nodes::None => return None,
        Nodes::Unknown => return Some("sign a change beside a node that has peers".to_owned()),
        Nodes::Online(nodes) => nodes,
    };
    let old = fold(nodes.all().filter(|it| it.version.edition < FIRST_EDITION).map(|it| it.name.as_str()));
    (!old.is_empty()).then(|| format!("upgrade bootfabric on {}", Printable::line(&old)))
}
