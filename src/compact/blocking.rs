//! One kind of task for all blocking work. tokio's code for a task takes 7 kB for each closure.

use std::any::Any;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::task::{JoinError, JoinHandle};

type Output = Box<dyn Any + Send>;

/// Blocking work that has been started. Dropping this does not stop the work.
pub struct Blocking<T> {
    task: JoinHandle<Output>,
    output: PhantomData<fn() -> T>,
}

/// Runs `work` on tokio's blocking pool, as [`tokio::task::spawn_blocking`] does.
pub fn spawn_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Blocking<T> {
    Blocking { task: spawn_boxed(Box::new(|| Box::new(work()))), output: PhantomData }
}

fn spawn_boxed(work: Box<dyn FnOnce() -> Output + Send>) -> JoinHandle<Output> {
    tokio::task::spawn_blocking(work)
}

impl<T: 'static> Future for Blocking<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let output = ready!(Pin::new(&mut self.task).poll(context))?;
        let output = output.downcast().unwrap_or_else(|_| unreachable!("the work returns this type"));
        Poll::Ready(Ok(*output))
    }
}
