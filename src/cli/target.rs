//! The fabric that an operator's command reads and changes: through this machine's node, or in the fabric's own store
//! if no node has it open.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use compact::SortedSet;
use fabric::heads::Heads;
use fabric::store::{LockMode, Store, StoreError, StoreOptions};
use fabric::trust::TrustRoot;
use model::settings::not_restored;
use node::control::status::Status;
use node::control::{NodeFabric, Request, ask_node, is_served, socket_path};
use node::peers::publish::{Contact, Delivered, Reach};
use operator::decisions;
use operator::home::Home;
use operator::home::peers::KnownPeers;
use operator::plan::{Effect, Plan, Refused};
use operator::publish::{self, Fabric, Publication, Published, Signer};
use rollout::status::RolloutStatus;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::archive::Nodes;
use super::args::{FabricArgs, NodeArgs};
use super::failure::Kind;
use super::output::print_json;
use super::reach::Delivery;
use super::store_0_1_0::convert_old;
use super::{approval, archive, boot_warnings, invocation};

/// How long a node may take to hash and store a new image: a root of some gigabytes on a slow disk.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(15 * 60);
/// How long a node may take to catch up. It gives up sooner.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a command waits for another one that writes to the store.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);

/// Options of commands that read or change a fabric.
#[derive(Debug, Clone, clap::Args)]
pub(super) struct TargetArgs {
    #[command(flatten)]
    pub(super) common: FabricArgs,
    #[command(flatten)]
    pub(super) node: NodeArgs,
    /// What became of the command's last change.
    #[arg(skip)]
    delivery: Arc<Mutex<Option<Delivery>>>,
    /// Whether the node had caught up when the command began; holds `None` if the node gave no answer.
    #[arg(skip)]
    contact: Arc<OnceLock<Option<Contact>>>,
    /// The heads as the command has last read them.
    #[arg(skip)]
    verified: Arc<Mutex<Heads>>,
    /// The warnings that the command has printed.
    #[arg(skip)]
    warned: Arc<Mutex<SortedSet<String>>>,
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

impl TargetArgs {
    pub(super) fn new(common: FabricArgs, node: NodeArgs) -> Self {
        Self {
            common,
            node,
            delivery: Arc::default(),
            contact: Arc::default(),
            verified: Arc::default(),
            warned: Arc::default(),
        }
    }

    pub(super) fn home(&self) -> anyhow::Result<Home> {
        self.common.home()
    }

    /// Reads the fabric as it is now. For a command that signs, the node first fetches what its peers know.
    pub(super) fn open(&self) -> anyhow::Result<Fabric> {
        let trust_root = match self.home()?.trust_root() {
            Ok(trust_root) => trust_root,
            Err(error) => return open_node(&self.node).ok_or(error),
        };
        let path = match self.node_store(&trust_root)? {
            Some(path) if invocation::current().signs => {
                // An earlier node does not know the request.
                self.contact.get_or_init(|| self.node.ask(&Request::CatchUp, Some(CATCH_UP_TIMEOUT)).ok());
                path
            }
            Some(path) => path,
            None => self.common.path()?,
        };
        if self.common.store.is_none() && !Store::exists(&path) {
            anyhow::bail!(not_restored(self.home()?.path()));
        }
        convert_old(&self.home()?, &path)?;
        let store = Store::open_reader(&path, StoreOptions::default())?;
        let mut verified = self.verified.lock().unwrap_or_else(PoisonError::into_inner);
        *verified = verified.read_again(trust_root, &store.signed_heads()?);
        Ok(Fabric { store, trust_root, heads: verified.clone() })
    }

    /// Whether the fabric may have other nodes, and this one did not reach them when the command began.
    pub(super) fn is_cut_off(&self) -> bool {
        self.contact.get() == Some(&Some(Contact::CutOff))
    }

    /// Fails if the node is cut off from its peers, for a command that depends on what they know.
    ///
    /// That is the only rule for such a node: all other changes are signed as typed, and spread when it finds its peers.
    /// `consequence` says what is unknown, and `remedy` may add a sentence.
    pub(super) fn require_contact(&self, consequence: &str, remedy: &str) -> anyhow::Result<()> {
        if !self.is_cut_off() {
            return Ok(());
        }
        Err(Refused::cut_off(consequence, remedy).into())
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
        Ok(Some(ask_node(&self.node.state, &Request::Status, None)?))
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
    fn other_node(&self, fabric: &Fabric) -> Option<String> {
        let node: NodeFabric = self.node.ask(&Request::Fabric, None).ok()?;
        (node.trust_root != fabric.trust_root).then(|| {
            format!("the node on this machine runs another fabric, with the store {}", node.store.display())
        })
    }

    /// Publishes a plan for `fabric`, and says how many machines it reached.
    pub(super) fn carry_out(&self, fabric: &Fabric, plan: Plan) -> anyhow::Result<Published> {
        let published = self.carry_out_quietly(fabric, plan)?;
        self.report_reach();
        Ok(published)
    }

    /// As [`Self::carry_out`], for a command whose name says all that it does to machines.
    pub(super) fn publish(&self, fabric: &Fabric, publication: Publication) -> anyhow::Result<Published> {
        let published = self.publish_quietly(fabric, publication)?;
        self.report_reach();
        Ok(published)
    }

    /// As [`Self::publish`], without saying how many machines it reached.
    pub(super) fn publish_quietly(
        &self,
        fabric: &Fabric,
        publication: Publication,
    ) -> anyhow::Result<Published> {
        let plan = match Plan::without_effect(publication) {
            Ok(plan) => plan,
            Err(publication) => Plan::on_purpose(&self.view_for_warnings(fabric), publication),
        };
        self.carry_out_quietly(fabric, plan)
    }

    /// Warns of what gets worse for machines, unless the command has done so already.
    pub(super) fn announce(&self, effects: &[Effect]) {
        self.warn_once(effects.iter().map(|effect| format!("{effect}.")).collect());
    }

    /// Says how many machines the last change reached. With `--json` it only warns: the numbers are in the output.
    pub(super) fn report_reach(&self) {
        if let Some(delivery) = self.delivery().filter(|it| !self.common.json || it.is_warning()) {
            eprintln!("{}", delivery.line());
        }
    }

    /// Notes that the last change admits the fabric's first machines, so that their silence is no warning.
    pub(super) fn expect_first_peers(&self) {
        if let Some(mut delivery) = self.delivery() {
            delivery.expect_first_peers();
            self.set_delivery(delivery);
        }
    }

    /// Warns if the last change has reached no machine.
    pub(super) fn warn_of_reach(&self) {
        if let Some(delivery) = self.delivery().filter(Delivery::is_warning) {
            eprintln!("{}", delivery.line());
        }
    }

    /// Prints a command's result as JSON. After a change, the object, or each object of the list, gets the field `reach`.
    pub(super) fn print_json(&self, result: &impl Serialize) -> anyhow::Result<()> {
        let Some(delivery) = self.delivery() else { return print_json(result) };
        let mut result = serde_json::to_value(result)?;
        let reach = serde_json::to_value(delivery.reach)?;
        let objects = match &mut result {
            Value::Array(list) => list.as_mut_slice(),
            one => std::slice::from_mut(one),
        };
        for object in objects.iter_mut().filter_map(Value::as_object_mut) {
            object.insert("reach".to_owned(), reach.clone());
        }
        print_json(&result)
    }

    fn delivery(&self) -> Option<Delivery> {
        self.delivery.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn set_delivery(&self, delivery: Delivery) {
        *self.delivery.lock().unwrap_or_else(PoisonError::into_inner) = Some(delivery);
    }

    /// Notes the `reach` that this machine's node reported for a change, and finds out why if it is none.
    pub(super) fn note_reach(&self, fabric: &Fabric, reach: Option<Reach>) {
        self.set_delivery(match reach {
            Some(reach @ Reach { confirmed: Some(1..), .. }) => {
                Delivery { reach, obstacle: None, knows_machines: true }
            }
            // The change is made, so a node that has ended since is no error.
            _ => match self.status(fabric) {
                Ok(Some(status)) => Delivery::unconfirmed(reach, &status, may_have_machines(fabric)),
                _ => Delivery::without_node(may_have_machines(fabric)),
            },
        });
    }

    /// Publishes a plan for `fabric`, and warns of what that changes for machines.
    pub(super) fn carry_out_quietly(&self, fabric: &Fabric, plan: Plan) -> anyhow::Result<Published> {
        self.announce(&plan.effects);
        if let Some(policy) = approval::policy() {
            policy.check_plan(&self.view(fabric)?, &self.home()?.operator()?, &plan)?;
        } else if let Some(approval) = approval::current() {
            approval.confirm_plan(fabric, &plan)?;
        }
        self.carry_out_own(fabric, plan)
    }

    /// As [`Self::carry_out_quietly`], for a plan that needs no approval: it follows from an operator's own rule.
    pub(super) fn carry_out_own(&self, fabric: &Fabric, plan: Plan) -> anyhow::Result<Published> {
        self.announce(&plan.effects);
        let mut publication = plan.into_publication();
        let before = boot_warnings::Before::read(fabric);
        publication.check_conflicts(fabric, &self.open()?.heads)?;
        if publication.change(&fabric.heads).is_some() {
            let invocation::Invocation { command, message, .. } = invocation::current();
            let proposer = approval::current().map(|approval| approval.proposer.as_str());
            decisions::record_for(
                &mut publication,
                fabric,
                &self.home()?.operator()?,
                command,
                message,
                proposer,
            )?;
        }
        let heads = Publication { heads: publication.heads.clone(), ..Publication::default() };
        let published = self.deliver(fabric, publication).or_else(|error| {
            // A node's answer is only a text. A command that is outdated now gets an error of that kind.
            heads
                .check_conflicts(fabric, &self.open()?.heads)
                .map_err(|_| Kind::Outdated.error(format!("{error:#}")))?;
            Err(error)
        })?;
        let Ok(changed) = self.open() else { return Ok(published) };
        warn_of_conflicts(&changed);
        if let Err(error) = self.archive(&changed) {
            eprintln!(
                "Warning: the change is made, but the names of old versions are not archived: {error:#}"
            );
        }
        self.warn_once(before.warnings(&changed));
        Ok(published)
    }

    /// Prints those of the `warnings` that the command has not printed yet.
    pub(super) fn warn_once(&self, warnings: Vec<String>) {
        let mut warned = self.warned.lock().unwrap_or_else(PoisonError::into_inner);
        for warning in warnings {
            if warned.insert(warning.clone()) {
                eprintln!("Warning: {warning}");
            }
        }
    }

    /// Publishes quietly what `signer` has signed, if that is anything.
    pub(super) fn publish_if_changed(&self, signer: Signer<'_>) -> anyhow::Result<()> {
        if !signer.publication.heads.is_empty() {
            self.publish_quietly(signer.fabric, signer.publication)?;
        }
        Ok(())
    }

    fn archive(&self, fabric: &Fabric) -> anyhow::Result<()> {
        let nodes = || {
            if self.is_cut_off() || self.status(fabric)?.is_none() {
                return Ok(if may_have_machines(fabric) { Nodes::Unknown } else { Nodes::None });
            }
            Ok(Nodes::Online(ask_node(&self.node.state, &Request::Status, None)?))
        };
        if let Some(archives) = archive::due(&self.home()?, fabric, nodes)? {
            self.deliver(fabric, archives)?;
        }
        Ok(())
    }

    /// Hands signed heads to the node or the store, without an entry in the log.
    pub(super) fn deliver(&self, fabric: &Fabric, publication: Publication) -> anyhow::Result<Published> {
        // The node may have started or ended since the fabric was read.
        if self.node_store(&fabric.trust_root)?.is_some() {
            let Delivered { published, reach } =
                self.node.ask(&Request::Publish(publication), Some(PUBLISH_TIMEOUT))?;
            self.note_reach(fabric, reach);
            return Ok(published);
        }
        if let Some(other) = self.other_node(fabric) {
            eprintln!(
                "Warning: {other}. This change is in {}, and does not reach it.",
                fabric.store.path().display()
            );
        }
        let options = StoreOptions { lock: LockMode::Wait(LOCK_TIMEOUT), ..StoreOptions::default() };
        let store = Store::open(fabric.store.path(), options).map_err(|error| match error {
            StoreError::Locked { .. } => {
                anyhow::anyhow!(
                    "{error}; if that is a node, name its state directory with --state, or use sudo"
                )
            }
            error => error.into(),
        })?;
        let published = publish::publish(&store, fabric.trust_root, &publication)?;
        self.set_delivery(Delivery::without_node(may_have_machines(fabric)));
        Ok(published)
    }

    /// Returns the store of this machine's node, if it belongs to the fabric and no other store was named.
    fn node_store(&self, trust_root: &TrustRoot) -> anyhow::Result<Option<PathBuf>> {
        // The node of another user does not concern a fabric that this user made.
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
