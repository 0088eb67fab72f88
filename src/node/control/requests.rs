//! Answers the clients of the control socket.
//!
//! [`Control`] accepts them, and serves each in a task of its own, which ends with the answer or with the client. It
//! reads what the status needs, and passes a successor on to the node's main loop. Nothing is lost when it is aborted.

use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use fabric::exchange::ExchangeHandle;
use fabric::store::Store;
use fabric::swarm::SwarmHandle;
use fabric::trust::TrustRoot;
use futures::future::OptionFuture;
use model::event::{self, Event, Events};
use tokio::net::{UnixListener, UnixStream};
use tokio::process::Command;
use tokio::sync::{RwLock, mpsc};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::fleet::{Query, Source};
use super::status::reader::StatusReader;
use super::{NodeFabric, Pending, Request, accept, answer, boot_once, outcome, read_request, store};
use crate::own::next_boot::BootPlanner;
use crate::peers::busy;
use crate::peers::diagnostics::Collector;
use crate::peers::hardware::Inventory;
use crate::peers::members;
use crate::peers::publish::Publisher;
use crate::peers::rollouts::RolloutRequests;
use crate::supervisor::{OnFailure, Stops, Task};

/// How long a program may take to print its version. It may have to be read from a slow disk.
const VERSION_TIMEOUT: Duration = Duration::from_secs(60);

/// A process that asks to take over.
pub(crate) struct Successor {
    pub(crate) stream: UnixStream,
    /// The program that this process executes afterwards.
    pub(crate) then: Option<PathBuf>,
}

pub(crate) struct Control {
    /// `None` once it is closed.
    pub(crate) listener: Option<UnixListener>,
    /// Closes the listener. Clients that are connected still get their answers.
    pub(crate) stop_listening: CancellationToken,
    pub(crate) answers: Arc<Answers>,
    pub(crate) clients: JoinSet<io::Result<()>>,
}

impl Task for Control {
    const NAME: &'static str = "control";
    const ON_FAILURE: OnFailure = OnFailure::Restart;
    const STOPS: Stops = Stops::Last;

    async fn run(&mut self) -> anyhow::Result<()> {
        loop {
            let next = self.listener.as_ref().map(|listener| accept(|context| listener.poll_accept(context)));
            tokio::select! {
                // After a handover, new clients belong to the successor.
                biased;
                () = self.stop_listening.cancelled(), if self.listener.is_some() => self.listener = None,
                // An I/O error means that the client went away.
                Some(ended) = self.clients.join_next() => if let Err(error) = ended {
                    tracing::error!("a request on the control socket failed: {error}");
                },
                Some(stream) = OptionFuture::from(next) => {
                    self.clients.spawn(Arc::clone(&self.answers).serve(stream));
                }
                else => return Ok(()),
            }
        }
    }
}

/// Everything that is needed to answer requests.
pub(crate) struct Answers {
    pub(crate) store: Store,
    pub(crate) swarm: SwarmHandle,
    pub(crate) exchange: ExchangeHandle,
    pub(crate) events: Events,
    pub(crate) trust_root: TrustRoot,
    pub(crate) status: StatusReader,
    pub(crate) fleet: Arc<dyn Source>,
    pub(crate) publisher: Publisher,
    pub(crate) rollouts: RolloutRequests,
    pub(crate) planner: BootPlanner,
    pub(crate) inventory: Inventory,
    pub(crate) collector: Collector,
    pub(crate) successors: mpsc::Sender<Successor>,
    /// Each publication holds this read lock until its answer is sent. A restart that the publication causes waits for the lock.
    pub(crate) restart: Arc<RwLock<()>>,
}

impl Answers {
    async fn serve(self: Arc<Self>, stream: UnixStream) -> io::Result<()> {
        let Some(Pending { request, mut stream }) = read_request(stream).await else { return Ok(()) };
        let to = &mut stream;
        match request {
            Request::Status { without_machines } => {
                answer(to, &self.status.json(without_machines).await).await
            }
            Request::Fleet { query } => {
                // Refresh the cached model, so that a command never sees an older state than an earlier command did.
                if matches!(query, Query::Machines | Query::Changes { since: None, .. }) {
                    self.fleet.refresh().await;
                }
                let text = self.fleet.answer(&query).await;
                answer(to, &text.as_deref().map(String::from_utf8_lossy)).await
            }
            Request::Store(request) => {
                answer(to, &outcome(store::apply_in_node(self.store.clone(), &self.exchange, request).await))
                    .await
            }
            Request::Members => {
                answer(
                    to,
                    &outcome(Ok(
                        members::seen(&self.swarm, &self.status.applicants, &self.status.refusals).await
                    )),
                )
                .await
            }
            Request::Busy { macs } => {
                let reasons =
                    busy::reasons(&self.swarm, &self.inventory.key, &self.status.options.state, &macs).await;
                answer(to, &outcome(Ok(Vec::from_iter(reasons)))).await
            }
            Request::Hardware { macs } => answer(to, &outcome(self.inventory.reports(&macs).await)).await,
            Request::Diagnostics { mac } => answer(to, &outcome(self.collector.diagnostics(mac).await)).await,
            Request::Trace { mac } => answer(to, &outcome(Ok(self.collector.trace(mac).await))).await,
            Request::HoldRollout { group, .. } => {
                answer(to, &outcome(self.rollouts.hold(&group.into()).await)).await
            }
            Request::Rollouts => answer(to, &outcome(Ok(self.rollouts.list().await))).await,
            Request::NextBoot { image } => answer(to, &outcome(self.planner.next_boot(image).await)).await,
            Request::BootOnce { image, machines } => {
                let done = boot_once::activate(&self.status, &image, &machines).await;
                self.fleet.refresh().await;
                answer(to, &outcome(done)).await
            }
            Request::Fabric => {
                let fabric = NodeFabric { trust_root: self.trust_root, store: self.store.path().to_owned() };
                answer(to, &outcome(Ok(fabric))).await
            }
            Request::CatchUp => {
                let contact = self.publisher.catch_up().await;
                self.fleet.refresh().await;
                answer(to, &outcome(contact)).await
            }
            Request::Boots => answer(to, &outcome(Ok(self.rollouts.boots().await))).await,
            Request::ServesFile { file } => {
                answer(to, &outcome(Ok(self.status.may_serve(&file).await))).await
            }
            Request::Publish(change) => {
                let _no_restart = self.restart.read().await;
                let done = self.publisher.publish(change.into_publication()).await;
                self.fleet.refresh().await;
                answer(to, &outcome(done)).await
            }
            Request::Events => {
                let mut events = self.events.subscribe();
                while let Some(record) = event::next(&mut events).await {
                    answer(to, &*record).await?;
                }
                Ok(())
            }
            Request::HandOver { then, .. } => self.admit(Successor { stream, then }).await,
        }
    }

    /// Passes a successor to the main loop. Refuses it if this process cannot execute the program in `then`.
    async fn admit(&self, mut successor: Successor) -> io::Result<()> {
        if let Some(program) = &successor.then
            && let Err(error) = check_program(program).await
        {
            let error = format!("the node cannot execute {}: {error:#}", program.display());
            tracing::error!("{error}");
            self.events.emit(Event::HandoverFailed { error: error.clone() });
            return answer(&mut successor.stream, &Err::<(), _>(error)).await;
        }
        // Fails if the node is ending or has another successor. That closes the connection.
        let _ = self.successors.try_send(successor);
        Ok(())
    }
}

/// Checks that this process can run `program`. Once it has executed the program, there is no way back.
async fn check_program(program: &Path) -> anyhow::Result<()> {
    let mut command = Command::new(program);
    command
        .arg("--version")
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .kill_on_drop(true);
    let status = tokio::time::timeout(VERSION_TIMEOUT, command.status()).await;
    let status = status.ok().context("`--version` does not end")??;
    ensure!(status.success(), "`--version` fails ({status})");
    Ok(())
}
