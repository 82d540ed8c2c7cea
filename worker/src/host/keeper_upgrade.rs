//! Replaces the keeper of an earlier release once it has nothing left to keep.
//!
//! The new keeper inherits the boot id, because no process was lost. So the leader sees only a
//! reconnection: no start task runs again, and a task that was on its way to the host is sent
//! again.

use super::link_thread::LinkThread;
use super::stopping::stop_keeper;
use lote_keeper::has_task_processes;
use lote_keeper::protocol::client::{Error, KeeperConfig, KeeperConnection};
use std::time::Duration;
use tokio::time::Instant;

/// The interval between checks of an old keeper. It also lets the details of the last attempts
/// reach the leader.
const CHECK_INTERVAL: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub struct KeeperUpgrade {
    /// A worker tries only once, because the program on the disk may be as old as the keeper.
    has_tried: bool,
}

/// A keeper that is to be replaced, but is still in use.
#[derive(Debug)]
pub struct OldKeeper {
    process: u32,
    check_at: Instant,
}

impl KeeperUpgrade {
    /// Connects to the host's keeper, and first replaces it if it is old and idle.
    pub async fn connect(
        &mut self,
        links: &LinkThread,
        config: &KeeperConfig,
    ) -> Result<(KeeperConnection, Option<OldKeeper>), Error> {
        let mut keeper = links.connect_to_keeper(config, None).await?;
        if !keeper.features.starts_processes() {
            return replace_unusable(links, config, keeper).await.map(|keeper| (keeper, None));
        }
        if self.has_tried || !keeper.features.is_old() {
            return Ok((keeper, None));
        }

        // An exit without a context is an earlier keeper's, which no attempt waits for.
        let has_exits = keeper.exited.iter().any(|(_, context)| !context.is_empty());
        if has_exits || !keeper.running.is_empty() || !is_childless(keeper.process).await {
            let old =
                OldKeeper { process: keeper.process, check_at: Instant::now() + CHECK_INTERVAL };
            return Ok((keeper, Some(old)));
        }

        tracing::info!(
            "replacing the idle task supervisor (keeper), which is from an earlier release"
        );
        self.has_tried = true;
        stop_keeper(&keeper.link, &mut keeper.events, Duration::ZERO).await;
        Ok((links.connect_to_keeper(config, Some(keeper.boot)).await?, None))
    }
}

/// Replaces a keeper that can start no process for this worker, unless that would kill a task. The
/// new keeper has a new boot id, because the services of start tasks end with the old one.
async fn replace_unusable(
    links: &LinkThread,
    config: &KeeperConfig,
    mut keeper: KeeperConnection,
) -> Result<KeeperConnection, Error> {
    if !keeper.running.is_empty() {
        return Err(Error::TooOld { process: keeper.process });
    }

    stop_keeper(&keeper.link, &mut keeper.events, Duration::ZERO).await;
    links.connect_to_keeper(config, None).await
}

impl OldKeeper {
    pub fn postpone_check(&mut self) {
        self.check_at = Instant::now() + CHECK_INTERVAL;
    }

    /// Waits until the next check is due, and returns the keeper's process id.
    pub async fn next_check(&mut self) -> u32 {
        tokio::time::sleep_until(self.check_at).await;
        self.postpone_check();
        self.process
    }
}

/// Whether a keeper has no process left. Its listing omits the services that a start task has left
/// running.
pub async fn is_childless(keeper: u32) -> bool {
    tokio::task::spawn_blocking(move || !has_task_processes(keeper)).await.unwrap_or(false)
}
