//! Keeps the span of a node or an attempt around all its work, so that log lines have its ids.

use actix::{Actor, Addr, Context};
use std::io;
use tracing::{Instrument, Span};

/// Starts an actor whose handlers, timers and futures all run in `span`.
pub fn start_actor<A: Actor<Context = Context<A>>>(actor: A, span: Span) -> Addr<A> {
    let running = Context::new().into_future(actor);
    let address = running.address();
    actix::spawn(running.instrument(span));
    address
}

/// Like tokio's function, but `work` stays in the caller's span.
pub fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> tokio::task::JoinHandle<T> {
    tokio::task::spawn_blocking(in_current(work))
}

/// Runs blocking I/O on a thread, in the caller's span.
pub async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    spawn_blocking(work).await?
}

pub fn in_current<T>(work: impl FnOnce() -> T) -> impl FnOnce() -> T {
    let span = Span::current();
    move || span.in_scope(work)
}
