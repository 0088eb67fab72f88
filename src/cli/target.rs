//! Opens the fabric that an operator's command works on (its *target*), and queries this machine's node about it.
//!
//! If a node of that fabric runs here, the command reads the node's store; otherwise the store in the fabric's directory.
//! A [`Session`](super::session::Session) changes the fabric.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use fabric::heads::Heads;
use fabric::store::{Store, StoreOptions};
use fabric::trust::TrustRoot;
use model::settings::not_restored;
use node::control::status::Status;
use node::control::{NodeFabric, Request, ask_node, is_served, socket_path};
use operator::home::Home;
use operator::home::peers::KnownPeers;
use operator::members::MemberPresence;
use operator::publish::Fabric;
use rollout::status::RolloutStatus;
use serde::de::DeserializeOwned;

use super::args::{FabricArgs, NodeArgs};

/// Options of commands that read or change a fabric.
#[derive(Debug, Clone, clap::Args)]
pub(super) struct TargetArgs {
    #[command(flatten)]
    pub(super) common: FabricArgs,
    #[command(flatten)]
    pub(super) node: NodeArgs,
    /// The heads as the command has last read them. A command that polls verifies only the new ones.
    #[arg(skip)]
    verified: Arc<Mutex<Option<Heads>>>,
}

/// Whether `fabric` may have machines: a node with its store has seen another one, or the store was restored.
pub(super) fn may_have_machines(fabric: &Fabric) -> bool {
    KnownPeers::exist_in(fabric.store.path())
}

/// Reads the fabric of this machine's node, which needs no fabric directory.
pub(super) fn open_node(node: &NodeArgs) -> Option<Fabric> {
    let NodeFabric { trust_root, store } = node.ask(&Request::Fabric, None).ok()?;
    Fabric::of(Store::open_reader(&store, StoreOptions::default()).ok()?, trust_root).ok()
}

/// Updates `fabric.toml`, the public description in the fabric's directory. A failure is only a warning.
pub(super) fn describe(home: &Home, fabric: &Fabric) {
    let described = fabric.settings().and_then(|settings| home.describe(fabric.trust_root, &settings));
    if let Err(error) = described {
        eprintln!("Warning: {error:#}");
    }
}

impl TargetArgs {
    pub(super) fn describe(&self, fabric: &Fabric) {
        if let Ok(home) = self.home() {
            describe(&home, fabric);
        }
    }

    pub(super) fn new(common: FabricArgs, node: NodeArgs) -> Self {
        Self { common, node, verified: Arc::default() }
    }

    pub(super) fn home(&self) -> anyhow::Result<Home> {
        self.common.home()
    }

    /// Reads the fabric as it is now.
    pub(super) fn open(&self) -> anyhow::Result<Fabric> {
        self.open_after(|| ())
    }

    /// As [`Self::open`]. If a node has the fabric, it first calls `prepare`.
    pub(super) fn open_after(&self, prepare: impl FnOnce()) -> anyhow::Result<Fabric> {
        let trust_root = match self.home()?.trust_root() {
            Ok(trust_root) => trust_root,
            Err(error) => return open_node(&self.node).ok_or(error),
        };
        let path = match self.node_store(&trust_root)? {
            Some(path) => {
                prepare();
                path
            }
            None => self.common.path()?,
        };
        if self.common.store.is_none() && !Store::exists(&path) {
            anyhow::bail!(not_restored(self.home()?.path()));
        }
        convert_old(&self.home()?, &path)?;
        let store = Store::open_reader(&path, StoreOptions::default())?;
        let mut verified = self.verified.lock().unwrap_or_else(PoisonError::into_inner);
        let cache = self.home()?.cache(trust_root);
        let signed = store.signed_heads()?;
        let heads = verified
            .as_ref()
            .map_or_else(|| cache.heads(&signed), |last| last.read_again(trust_root, &signed));
        *verified = Some(heads.clone());
        Ok(Fabric { store, trust_root, heads, cache: Some(cache) })
    }

    /// Returns the answer of this machine's node; `None` if there is no node of the `fabric`.
    pub(super) fn ask_node<T: DeserializeOwned>(
        &self,
        fabric: &Fabric,
        request: &Request,
    ) -> anyhow::Result<Option<T>> {
        if self.node_store(&fabric.trust_root)?.is_none() {
            return Ok(None);
        }
        Ok(Some(self.node.ask(request, None)?))
    }

    /// Returns the status of this machine's node; `None` if there is no node of the `fabric`.
    pub(super) fn status(&self, fabric: &Fabric) -> anyhow::Result<Option<Status>> {
        if self.node_store(&fabric.trust_root)?.is_none() {
            return Ok(None);
        }
        Ok(Some(ask_node(&self.node.state, &Request::STATUS, None)?))
    }

    /// Returns the signed rollouts with the progress that this machine's node knows.
    /// Without a node, or with one whose version this command cannot read, no machine has begun, and none has a name.
    pub(super) fn rollouts(&self, fabric: &Fabric) -> anyhow::Result<Vec<RolloutStatus>> {
        match self.ask_node::<Vec<RolloutStatus>>(fabric, &Request::Rollouts) {
            Ok(Some(seen)) => Ok(fabric.rollout_statuses(&seen)),
            Ok(None) => Ok(fabric.rollout_statuses(&[])),
            Err(error) if error.is::<serde_json::Error>() => Ok(fabric.rollout_statuses(&[])),
            Err(error) => Err(error.context(format!(
                "cannot ask the node in {} how far the rollouts are (try again, or restart it)",
                self.node.state.display()
            ))),
        }
    }

    /// Refuses a node of another fabric, for commands that take their machines from this machine's node.
    pub(super) fn refuse_other_node(&self, fabric: &Fabric) -> anyhow::Result<()> {
        let Some(other) = self.other_node(fabric) else { return Ok(()) };
        anyhow::bail!("{other}: name its directory with --fabric, or this fabric's node with --state")
    }

    /// Describes this machine's node if it belongs to another fabric.
    pub(super) fn other_node(&self, fabric: &Fabric) -> Option<String> {
        let node: NodeFabric = self.node.ask(&Request::Fabric, None).ok()?;
        (node.trust_root != fabric.trust_root).then(|| {
            format!("the node on this machine runs another fabric, with the store {}", node.store.display())
        })
    }

    /// Returns what this machine's node sees of members; nothing if there is no node of the `fabric`.
    pub(super) fn presence(&self, fabric: &Fabric) -> anyhow::Result<MemberPresence> {
        Ok(self.ask_node(fabric, &Request::Members)?.unwrap_or_default())
    }

    /// Returns the store of this machine's node, if it belongs to the fabric and no other store was named.
    pub(super) fn node_store(&self, trust_root: &TrustRoot) -> anyhow::Result<Option<PathBuf>> {
        // Ignore an inaccessible socket: another user's node does not concern a fabric that this user made.
        if !is_served(&socket_path(&self.node.state)).unwrap_or(false) {
            return Ok(None);
        }
        let node: NodeFabric = self.node.ask(&Request::Fabric, None)?;
        let is_same =
            |named: &Path| std::fs::canonicalize(named).ok() == std::fs::canonicalize(&node.store).ok();
        let is_meant = self.common.store.as_deref().is_none_or(is_same);
        Ok((node.trust_root == *trust_root && is_meant).then_some(node.store))
    }
}

/// Names what is in conflict, if anything is.
pub(super) fn warn_of_conflicts(fabric: &Fabric) {
    for conflict in operator::conflicts::list(&fabric.heads, &fabric.store, fabric.trust_root) {
        let subject = model::text::Printable::line(&conflict.subject);
        eprintln!("Warning: there are two changes of {subject}: see `bootfabric conflict ls`.");
    }
}

/// Converts the store at `path` if release 0.1.0 wrote it, and says what to do next.
pub(super) fn convert_old(home: &Home, path: &Path) -> anyhow::Result<()> {
    if let Some(name) = operator::format_1::convert(home, path)? {
        eprintln!(
            "Converted the fabric `{name}` of bootfabric 0.1.0. Its images contain the old program, which cannot \
             join this one: run `bootfabric upgrade`."
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Write};
    use std::os::unix::net::UnixListener;

    use fabric::trust::Settings;
    use node::control::Outcome;

    use super::*;

    /// Names its fabric as a node does, and closes the connection after any other request.
    fn serve_only_fabric(listener: &UnixListener, own: NodeFabric) {
        let answer: Outcome<NodeFabric> = Ok(own);
        for stream in listener.incoming() {
            let mut stream = stream.unwrap();
            let mut line = String::new();
            BufReader::new(&stream).read_line(&mut line).unwrap();
            if matches!(serde_json::from_str::<Request>(&line), Ok(Request::Fabric)) {
                writeln!(stream, "{}", serde_json::to_string(&answer).unwrap()).unwrap();
            }
        }
    }

    #[test]
    fn a_node_that_fails_to_list_its_rollouts_is_not_taken_for_no_node() {
        let directory = tempfile::tempdir().unwrap();
        let common = FabricArgs { fabric: Some(directory.path().join("fabric")), store: None, json: false };
        let target = TargetArgs::new(common, NodeArgs { state: directory.path().to_owned() });
        let home = target.home().unwrap();
        let trust_root = home.init(&Settings::default_for_bare_switch("test")).unwrap();
        let fabric = Fabric::of(home.store().unwrap(), trust_root).unwrap();
        assert!(target.rollouts(&fabric).unwrap().is_empty());

        let listener = UnixListener::bind(socket_path(directory.path())).unwrap();
        let own = NodeFabric { trust_root, store: home.store_path() };
        std::thread::spawn(move || serve_only_fabric(&listener, own));
        let error = format!("{:#}", target.rollouts(&fabric).unwrap_err());
        assert!(error.contains("how far the rollouts are") && error.contains("without an answer"), "{error}");
    }
}
