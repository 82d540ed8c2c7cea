//! Keeps the log short. openraft triggers snapshots only by entry count. A cluster of ten million
//! tasks would then rewrite all tasks every few seconds, and a few large entries would fill the
//! disk.

use super::log::RaftLog;
use crate::replication::apply::command_machine::CommandMachine;
use crate::replication::apply::state_machine::StateMachine;
use crate::replication::openraft_types::RaftTypes;
use openraft::Raft;
use openraft::error::Fatal;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const SNAPSHOT_RETRY_DELAY: Duration = Duration::from_secs(10);

/// Makes a snapshot and purges the entries that it covers whenever the log outgrows the last
/// snapshot, within the given bounds. Ends with Raft.
pub async fn compact_log<C: RaftTypes, M: CommandMachine>(
    raft: Raft<C>,
    log: Arc<RaftLog>,
    state_machine: StateMachine<M>,
    size_bounds: RangeInclusive<u64>,
) {
    let mut metrics = raft.metrics();
    // Set when the log is still too large after a snapshot, so that the few retained entries must
    // be purged too.
    let mut should_purge_all = false;

    loop {
        tokio::time::sleep(POLL_INTERVAL).await;

        let applied = metrics.borrow_and_update().last_applied;
        let is_too_large = match log.size_bytes() {
            size if size_bounds.contains(&size) => size > snapshot_bytes(&state_machine).await,
            size => size > *size_bounds.end(),
        };
        let Some(applied) = applied.filter(|_| is_too_large) else {
            should_purge_all = false;
            if metrics.has_changed().is_err() {
                return;
            }
            continue;
        };

        let compaction = async {
            raft.trigger().snapshot().await?;
            let snapshot = loop {
                let reached = metrics.wait_for(|metrics| metrics.snapshot >= Some(applied));
                let reached = tokio::time::timeout(SNAPSHOT_RETRY_DELAY, reached).await;
                let reached =
                    reached.map(|metrics| metrics.ok().and_then(|metrics| metrics.snapshot));
                match reached {
                    Ok(snapshot) => break snapshot,
                    // Ask again: Raft ignores the trigger during another build, and the disk may
                    // have been full.
                    Err(_) => raft.trigger().snapshot().await?,
                }
            };

            match snapshot {
                Some(snapshot) if should_purge_all => {
                    raft.trigger().purge_log(snapshot.index).await
                }
                Some(_) => Ok(()),
                None => Err(Fatal::Stopped),
            }
        };

        if compaction.await.is_err() {
            return;
        }
        should_purge_all = true;
    }
}

/// The size of the last snapshot; 0 without one.
async fn snapshot_bytes<M: CommandMachine>(state_machine: &StateMachine<M>) -> u64 {
    let current = state_machine.call(|applier| Ok(applier.current_snapshot())).await;
    let Some((_, file)) = current.ok().flatten() else { return 0 };
    let size = state_machine
        .blocking(move || std::fs::metadata(file.path).map_or(0, |metadata| metadata.len()))
        .await;
    size.unwrap_or(0)
}
