//! Owns the long-lived tasks of a node, and reports and handles their failures.
//!
//! A task fails if it panics or returns an error. The supervisor logs that, emits the event `task-failed`, and follows
//! the task's [`OnFailure`]. It keeps the task's value, so a restarted task has the same channels.

use std::any::Any;
use std::panic::AssertUnwindSafe;
use std::time::Duration;

use anyhow::anyhow;
use futures::FutureExt;
use futures::future::BoxFuture;
use model::event::{Event, Events};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// Pause before the first restart. It doubles with each failure in a row.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
/// Longest pause. A task that has run for this long starts again with the first pause.
const LONGEST_PAUSE: Duration = Duration::from_secs(60);
/// How long a shutdown waits for changes of the machine. A successor waits a minute for the handover.
const CHANGES_TIMEOUT: Duration = Duration::from_secs(30);

tokio::task_local! {
    /// The changes that the tasks of this task's supervisor have begun.
    static CHANGES: TaskTracker;
}

/// Runs blocking work that changes the machine. Aborting a task does not stop such work, so a shutdown waits for it.
pub(crate) fn spawn_change<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    let token = CHANGES.try_with(TaskTracker::token).ok();
    tokio::task::spawn_blocking(move || {
        let _token = token;
        work()
    })
}

/// Work that runs beside the rest of the node.
pub(crate) trait Task: Send + 'static {
    /// The name in logs and events.
    const NAME: &'static str;
    const ON_FAILURE: OnFailure;
    const STOPS: Stops;

    /// Does the work. Returns `Ok` only if nothing is left to do for the life of the node.
    fn run(&mut self) -> impl Future<Output = anyhow::Result<()>> + Send;
}

/// A [`Task`] without its type, so that the supervisor and the runtime's code are compiled once, not for each task.
trait AnyTask: Send {
    fn run_boxed(&mut self) -> BoxFuture<'_, anyhow::Result<()>>;
}

impl<T: Task> AnyTask for T {
    fn run_boxed(&mut self) -> BoxFuture<'_, anyhow::Result<()>> {
        self.run().boxed()
    }
}

/// What follows the failure of a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OnFailure {
    /// The task runs again. For tasks that derive all they need from their inputs.
    Restart,
    /// The node shuts down and exits with an error. For tasks that lose something with the failure.
    Exit,
}

/// When a task is aborted at the end of the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stops {
    /// Before any service stops. For tasks that change the machine, which a successor must find at rest.
    First,
    /// After the last transfer.
    Last,
}

/// The owner of the tasks. Dropping it aborts them.
pub(crate) struct Supervisor {
    events: Events,
    first: JoinSet<anyhow::Result<()>>,
    last: JoinSet<anyhow::Result<()>>,
    /// Cancelled when the shutdown begins. Tasks then lose their services, which is no failure.
    stopping: CancellationToken,
    changes: TaskTracker,
}

impl Supervisor {
    pub(crate) fn new(events: Events) -> Self {
        Self {
            events,
            first: JoinSet::new(),
            last: JoinSet::new(),
            stopping: CancellationToken::new(),
            changes: TaskTracker::new(),
        }
    }

    pub(crate) fn spawn<T: Task>(&mut self, task: T) {
        let supervised =
            supervise(Box::new(task), T::NAME, T::ON_FAILURE, self.events.clone(), self.stopping.clone());
        let supervised = CHANGES.scope(self.changes.clone(), supervised);
        match T::STOPS {
            Stops::First => self.first.spawn(supervised),
            Stops::Last => self.last.spawn(supervised),
        };
    }

    /// Waits for a failure that ends the node. Cancel safe.
    pub(crate) async fn fatal(&mut self) -> anyhow::Error {
        loop {
            let ended = tokio::select! {
                Some(ended) = self.first.join_next() => ended,
                Some(ended) = self.last.join_next() => ended,
                else => std::future::pending().await,
            };
            if let Err(error) = ended.unwrap_or_else(|error| Err(error.into())) {
                return error;
            }
        }
    }

    /// Aborts the tasks that stop [first](Stops::First), and waits for their end and that of their [changes](spawn_change).
    /// No task restarts after this.
    pub(crate) async fn begin_shutdown(&mut self) {
        self.stopping.cancel();
        self.first.shutdown().await;
        self.changes.close();
        if timeout(CHANGES_TIMEOUT, self.changes.wait()).await.is_err() {
            tracing::warn!("a change of this machine has not ended, and the node stops all the same");
        }
    }
}

async fn supervise(
    mut task: Box<dyn AnyTask>,
    name: &'static str,
    on_failure: OnFailure,
    events: Events,
    stopping: CancellationToken,
) -> anyhow::Result<()> {
    let mut pause = FIRST_PAUSE;
    loop {
        let began = Instant::now();
        let ended = AssertUnwindSafe(async { task.run_boxed().await }).catch_unwind().await;
        let error = match ended.unwrap_or_else(|panic| Err(anyhow!("it panicked: {}", message(&*panic)))) {
            Err(error) if !stopping.is_cancelled() => error,
            _ => return Ok(()),
        };
        let restarts = on_failure == OnFailure::Restart;
        let next = if restarts { "restarts it" } else { "exits" };
        tracing::error!("the task `{name}` failed, and the node {next}: {error:#}");
        events.emit(Event::TaskFailed { task: name.to_owned(), error: format!("{error:#}"), restarts });
        if !restarts {
            return Err(error.context(format!("the node's task `{name}` failed")));
        }
        if began.elapsed() >= LONGEST_PAUSE {
            pause = FIRST_PAUSE;
        }
        if stopping.run_until_cancelled(sleep(pause)).await.is_none() {
            return Ok(());
        }
        pause = (pause * 2).min(LONGEST_PAUSE);
    }
}

/// Returns the message of a panic.
fn message(panic: &(dyn Any + Send)) -> &str {
    let formatted = panic.downcast_ref::<String>().map(String::as_str);
    formatted.or(panic.downcast_ref::<&str>().copied()).unwrap_or("no message")
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use model::event::Record;
    use tokio::sync::{broadcast, oneshot};
    use tokio::time::timeout;

    use super::*;
    use crate::subjects::Writer;

    const TIMEOUT: Duration = Duration::from_secs(60);

    /// Begins a change that lasts until the test lets it end.
    struct Changing(Option<(oneshot::Sender<()>, oneshot::Receiver<()>)>);

    impl Task for Changing {
        const NAME: &'static str = "changing";
        const ON_FAILURE: OnFailure = OnFailure::Exit;
        const STOPS: Stops = Stops::First;

        async fn run(&mut self) -> anyhow::Result<()> {
            let (begun, may_end) = self.0.take().unwrap();
            Ok(spawn_change(move || drop((begun.send(()), may_end.blocking_recv()))).await?)
        }
    }

    #[tokio::test]
    async fn a_shutdown_waits_for_a_change_of_an_aborted_task() {
        let (begun, has_begun) = oneshot::channel();
        let (end, may_end) = oneshot::channel();
        let mut supervisor = Supervisor::new(Events::default());
        supervisor.spawn(Changing(Some((begun, may_end))));
        has_begun.await.unwrap();
        let mut shutdown = std::pin::pin!(supervisor.begin_shutdown());
        assert!(timeout(Duration::from_millis(100), &mut shutdown).await.is_err());
        end.send(()).unwrap();
        timeout(TIMEOUT, shutdown).await.unwrap();
    }

    /// Panics in its first run.
    struct Flaky<const EXITS: bool>(Writer<u32>);

    impl<const EXITS: bool> Task for Flaky<EXITS> {
        const NAME: &'static str = "flaky";
        const ON_FAILURE: OnFailure = if EXITS { OnFailure::Exit } else { OnFailure::Restart };
        const STOPS: Stops = Stops::First;

        async fn run(&mut self) -> anyhow::Result<()> {
            self.0.update(|runs| *runs += 1);
            assert!(self.0.get() > 1, "run {} is bad", self.0.get());
            std::future::pending().await
        }
    }

    /// Ends with the result that it is sent.
    struct Ends(oneshot::Receiver<anyhow::Result<()>>);

    impl Task for Ends {
        const NAME: &'static str = "ends";
        const ON_FAILURE: OnFailure = OnFailure::Exit;
        const STOPS: Stops = Stops::Last;

        async fn run(&mut self) -> anyhow::Result<()> {
            (&mut self.0).await?
        }
    }

    fn supervisor() -> (Supervisor, broadcast::Receiver<Arc<Record>>) {
        let events = Events::new();
        (Supervisor::new(events.clone()), events.subscribe())
    }

    fn failure(task: &str, error: &str, restarts: bool) -> Event {
        Event::TaskFailed { task: task.into(), error: error.into(), restarts }
    }

    #[tokio::test]
    async fn a_task_that_panics_is_reported_and_restarted_with_its_channels() {
        let (mut tasks, mut events) = supervisor();
        let writer = Writer::default();
        let runs = writer.reader();
        tasks.spawn(Flaky::<false>(writer));
        timeout(TIMEOUT, runs.until(|runs| *runs == 2)).await.unwrap();
        assert_eq!(events.try_recv().unwrap().event, failure("flaky", "it panicked: run 1 is bad", true));
        assert!(tasks.fatal().now_or_never().is_none());
        tasks.begin_shutdown().await;
        assert!(runs.receiver().has_changed().is_err(), "the task is gone");
    }

    #[tokio::test]
    async fn a_task_that_cannot_restart_ends_the_node_when_it_panics() {
        let (mut tasks, mut events) = supervisor();
        tasks.spawn(Flaky::<true>(Writer::default()));
        let error = timeout(TIMEOUT, tasks.fatal()).await.unwrap();
        assert_eq!(format!("{error:#}"), "the node's task `flaky` failed: it panicked: run 1 is bad");
        assert_eq!(events.try_recv().unwrap().event, failure("flaky", "it panicked: run 1 is bad", false));
    }

    #[tokio::test]
    async fn only_an_unexpected_end_is_a_failure() {
        let (mut tasks, mut events) = supervisor();
        let [done, broken, late] = [(); 3].map(|()| {
            let (end, ends) = oneshot::channel();
            tasks.spawn(Ends(ends));
            end
        });
        done.send(Ok(())).unwrap();
        broken.send(Err(anyhow!("the swarm has ended"))).unwrap();
        timeout(TIMEOUT, tasks.fatal()).await.unwrap();
        assert_eq!(events.try_recv().unwrap().event, failure("ends", "the swarm has ended", false));
        tasks.begin_shutdown().await;
        late.send(Err(anyhow!("the swarm has ended"))).expect("a task that stops last still runs");
        assert!(tasks.last.join_all().await.iter().all(Result::is_ok));
        assert!(events.try_recv().is_err());
    }
}
