//! The channels between tasks: subjects (watched values with one writer each), and requests that get an answer.

use std::ops::Deref;
use std::sync::Arc;

use anyhow::Context;
use futures::future::{BoxFuture, FutureExt, select_all};
use tokio::sync::{mpsc, oneshot, watch};

/// Requests that may wait for one task. Further clients wait for room.
const WAITING_REQUESTS: usize = 4;

/// The only way to change a subject. It cannot be cloned.
#[derive(Default)]
pub(crate) struct Writer<T>(watch::Sender<T>);

impl<T> Writer<T> {
    pub(crate) fn reader(&self) -> Reader<T> {
        Reader(self.0.subscribe())
    }

    /// Changes a value that is too large to copy. `change` returns whether readers must be notified.
    pub(crate) fn modify(&self, change: impl FnOnce(&mut T) -> bool) {
        self.0.send_if_modified(change);
    }
}

impl<T: Clone + PartialEq> Writer<T> {
    pub(crate) fn get(&self) -> T {
        self.0.borrow().clone()
    }

    /// Sets the value. If it differs, notifies the readers and returns true.
    pub(crate) fn set(&self, new: T) -> bool {
        self.0.send_if_modified(|value| {
            let differs = *value != new;
            *value = new;
            differs
        })
    }

    /// Changes a part of the value, like [`Self::set`].
    pub(crate) fn update(&self, change: impl FnOnce(&mut T)) -> bool {
        let mut value = self.get();
        change(&mut value);
        self.set(value)
    }
}

/// Reads a subject. After its writer is gone, the last value stays.
pub(crate) struct Reader<T>(watch::Receiver<T>);

impl<T> Clone for Reader<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<T> From<watch::Receiver<T>> for Reader<T> {
    fn from(receiver: watch::Receiver<T>) -> Self {
        Self(receiver)
    }
}

impl<T> Reader<T> {
    /// Returns a copy, so that no reader holds a lock.
    pub(crate) fn get(&self) -> T
    where
        T: Clone,
    {
        self.0.borrow().clone()
    }

    /// Reads a value that is too large to copy. `read` blocks the writer, and must not read this subject again.
    pub(crate) fn read<U>(&self, read: impl FnOnce(&T) -> U) -> U {
        read(&self.0.borrow())
    }

    /// Waits for a change since this last returned. Cancel safe.
    pub(crate) async fn changed(&mut self) {
        if self.0.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }

    /// Waits until `find` returns a value. Cancel safe.
    pub(crate) async fn wait<U>(&self, find: impl Fn(&T) -> Option<U>) -> U {
        let mut reader = self.clone();
        loop {
            if let Some(found) = reader.read(&find) {
                return found;
            }
            reader.changed().await;
        }
    }

    /// Waits until the value `is` as wanted. Cancel safe.
    pub(crate) async fn until(&self, is: impl Fn(&T) -> bool) {
        self.wait(|value| is(value).then_some(())).await;
    }

    pub(crate) fn receiver(&self) -> watch::Receiver<T> {
        self.0.clone()
    }
}

impl<T: Clone> Reader<Option<T>> {
    /// Returns the value as soon as there is one. Cancel safe.
    pub(crate) async fn known(&self) -> T {
        self.wait(Clone::clone).await
    }
}

/// A [`Reader`] of any subject.
pub(crate) trait Input: Send {
    fn next_change(&mut self) -> BoxFuture<'_, ()>;
    fn mark_seen(&mut self);
}

impl<T: Send + Sync> Input for Reader<T> {
    fn next_change(&mut self) -> BoxFuture<'_, ()> {
        self.changed().boxed()
    }

    fn mark_seen(&mut self) {
        self.0.mark_unchanged();
    }
}

/// Waits until one of the inputs has changed since this last returned. Cancel safe.
pub(crate) async fn any_change<const N: usize>(mut inputs: [&mut dyn Input; N]) {
    select_all(inputs.iter_mut().map(|input| input.next_change())).await;
    for input in inputs {
        input.mark_seen();
    }
}

/// Counts the changes of data that is kept elsewhere.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Revision(u64);

impl Revision {
    pub(crate) fn number(self) -> u64 {
        self.0
    }
}

impl Writer<Revision> {
    pub(crate) fn advance(&self) {
        self.0.send_modify(|revision| revision.0 = revision.0.wrapping_add(1));
    }
}

/// A shared value that equals only its own clones.
#[derive(Debug)]
pub(crate) struct Shared<T>(pub(crate) Arc<T>);

impl<T> Shared<T> {
    pub(crate) fn new(value: T) -> Self {
        Self(Arc::new(value))
    }
}

impl<T> Clone for Shared<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T> PartialEq for Shared<T> {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl<T> Deref for Shared<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

/// The requests to a task, each with the channel for its answer.
pub(crate) type Requests<Q, A> = mpsc::Receiver<(Q, oneshot::Sender<A>)>;

/// Asks the writer of a subject to change it.
pub(crate) struct Client<Q, A>(mpsc::Sender<(Q, oneshot::Sender<A>)>);

impl<Q, A> Clone for Client<Q, A> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<Q, A> Client<Q, A> {
    /// Returns the task's answer.
    ///
    /// # Errors
    /// If the task has stopped or failed.
    pub(crate) async fn ask(&self, request: Q) -> anyhow::Result<A> {
        let (sender, answer) = oneshot::channel();
        // A request that cannot be sent is dropped with its sender.
        let _ = self.0.send((request, sender)).await;
        answer.await.ok().context("a task of the node has stopped: see its log")
    }
}

pub(crate) fn requests<Q, A>() -> (Client<Q, A>, Requests<Q, A>) {
    let (sender, receiver) = mpsc::channel(WAITING_REQUESTS);
    (Client(sender), receiver)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_change_notifies() {
        let writer = Writer::<u8>::default();
        let mut reader = writer.reader();
        assert!(!writer.set(0) && !writer.update(|_| ()));
        assert_eq!(reader.changed().now_or_never(), None);
        assert!(writer.set(1));
        assert_eq!((reader.changed().now_or_never(), reader.get()), (Some(()), 1));
        assert_eq!(reader.changed().now_or_never(), None);
    }

    #[test]
    fn several_changes_wake_a_task_once_and_none_is_lost() {
        let one = Writer::<u8>::default();
        let other = Writer::<Revision>::default();
        let mut first = one.reader();
        let mut second = other.reader();
        let mut wakes = || any_change([&mut first, &mut second]).now_or_never().is_some();
        one.set(1);
        other.advance();
        assert!(wakes() && !wakes());
        other.advance();
        assert!(wakes() && !wakes());
    }

    #[test]
    fn a_finished_writer_leaves_its_value_and_wakes_nobody() {
        let writer = Writer::<Option<u8>>::default();
        let mut reader = writer.reader();
        writer.set(Some(7));
        drop(writer);
        assert_eq!((reader.known().now_or_never(), reader.changed().now_or_never()), (Some(7), Some(())));
        assert_eq!(reader.changed().now_or_never(), None);
    }

    #[tokio::test]
    async fn a_request_to_a_stopped_task_fails() {
        let (client, requests) = requests::<(), ()>();
        drop(requests);
        assert!(client.ask(()).await.is_err());
    }
}
