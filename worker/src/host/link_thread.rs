//! The thread of a generation's two links: the session with the leader, and the requests to the
//! keeper.
//!
//! Each renewal of the lease passes through both links, and the keeper ends tasks if it is late.
//! The actors' thread may wait for a hung disk, so the links cannot run there. Nothing on this
//! thread touches a disk.

use lote_keeper::protocol::client;
use lote_keeper::protocol::client::{KeeperConfig, KeeperConnection};
use std::io;
use std::thread::JoinHandle;
use tokio::runtime::{Builder, Handle};
use tokio_util::sync::CancellationToken;

/// Dropping it closes both links.
#[derive(Debug)]
pub(super) struct LinkThread {
    runtime: Handle,
    stop: CancellationToken,
    thread: Option<JoinHandle<()>>,
}

impl LinkThread {
    pub fn start() -> io::Result<LinkThread> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let handle = runtime.handle().clone();
        let stop = CancellationToken::new();

        let stopped = stop.clone().cancelled_owned();
        let thread =
            std::thread::Builder::new().name("lote-links".to_owned()).spawn(move || {
                runtime.block_on(stopped);
                // A plain drop would wait for the runtime's blocking threads, and so for the disk.
                runtime.shutdown_background();
            })?;
        Ok(LinkThread { runtime: handle, stop, thread: Some(thread) })
    }

    pub fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        self.runtime.spawn(work);
    }

    /// Connects to the keeper; see [`client::connect_with_writer`]. The caller's thread reads the events.
    pub async fn connect_to_keeper(
        &self,
        config: &KeeperConfig,
        boot: Option<u64>,
    ) -> Result<KeeperConnection, client::Error> {
        client::connect_with_writer(config, boot, &self.runtime).await
    }
}

impl Drop for LinkThread {
    fn drop(&mut self) {
        self.stop.cancel();
        // The next generation's links must not compete with these.
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}
