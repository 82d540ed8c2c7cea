//! Connects to the worker of this machine, and waits for one that restarts.
//!
//! A worker that leaves its tasks running leaves its sockets too. A socket that refuses connections
//! thus belongs to a worker that is expected back.

use anyhow::{Context, ensure};
use std::io::ErrorKind;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::LazyLock;
use std::time::Duration;
use tokio::time::Instant;

const RESTART_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub fn is_listening(socket: &Path) -> bool {
    UnixStream::connect(socket).is_ok()
}

/// Connects to a worker's socket. Blocks while the worker is away.
pub fn connect(socket: &Path) -> anyhow::Result<UnixStream> {
    /// A command waits only once, however many stopped workers have left sockets here.
    static FIRST_REFUSAL: LazyLock<Instant> = LazyLock::new(Instant::now);

    loop {
        match UnixStream::connect(socket) {
            // The socket is missing for a moment while the new worker replaces it.
            Err(error)
                if matches!(error.kind(), ErrorKind::ConnectionRefused | ErrorKind::NotFound) => {}
            connected => {
                return connected.with_context(|| {
                    format!("could not query the worker at {}", socket.display())
                });
            }
        }

        ensure!(
            FIRST_REFUSAL.elapsed() < RESTART_TIMEOUT,
            "the worker of this machine is not running, so the cluster cannot verify your \
             identity; try again later or on another machine, or ask an operator to start the \
             worker"
        );
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// The answer of a worker that does not grant a request.
#[derive(Debug, serde::Deserialize)]
pub(crate) struct WorkerRefusal {
    pub refused: String,
}
