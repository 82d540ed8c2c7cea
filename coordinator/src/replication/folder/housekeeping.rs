//! Keeps the log short. openraft triggers snapshots only by entry count. A cluster of ten million
//! tasks would then rewrite all tasks every few seconds, and a few large entries would fill the
//! disk.

use super::log::Log;
use crate::replication::apply::machine::Machine;
use crate::replication::apply::state_machine::StateMachine;
use crate::replication::types::Types;
use openraft::Raft;
use openraft::error::Fatal;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

const LOOK_EVERY: Duration = Duration::from_secs(1);
const ASK_AGAIN_AFTER: Duration = Duration::from_secs(10);

/// Makes a snapshot and purges the entries that it covers whenever the log outgrows the last
/// snapshot, within the given bounds. Ends with Raft.
pub async fn keep_log_short<C: Types, M: Machine>(
    raft: Raft<C>,
    log: Arc<Log>,
    machine: StateMachine<M>,
    bytes: RangeInclusive<u64>,
) {
    let mut metrics = raft.metrics();
    // Set when the log is still too large after a snapshot, so that the few retained entries must
    // be purged too.
    let mut keeps_none = false;

    loop {
        tokio::time::sleep(LOOK_EVERY).await;

        let applied = metrics.borrow_and_update().last_applied;
        let is_long = match log.size_bytes() {
            size if bytes.contains(&size) => size > snapshot_bytes(&machine).await,
            size => size > *bytes.end(),
        };
        let Some(applied) = applied.filter(|_| is_long) else {
            keeps_none = false;
            if metrics.has_changed().is_err() {
                return;
            }
            continue;
        };

        let shortened = async {
            raft.trigger().snapshot().await?;
            let snapshot = loop {
                let reached = metrics.wait_for(|metrics| metrics.snapshot >= Some(applied));
                let reached = tokio::time::timeout(ASK_AGAIN_AFTER, reached).await;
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
                Some(snapshot) if keeps_none => raft.trigger().purge_log(snapshot.index).await,
                Some(_) => Ok(()),
                None => Err(Fatal::Stopped),
            }
        };

        if shortened.await.is_err() {
            return;
        }
        keeps_none = true;
    }
}

/// The size of the last snapshot; 0 without one.
async fn snapshot_bytes<M: Machine>(machine: &StateMachine<M>) -> u64 {
    let current = machine.call(|applier| Ok(applier.current_snapshot())).await;
    let Some((_, file)) = current.ok().flatten() else { return 0 };
    let size =
        machine.blocking(move || std::fs::metadata(file.path).map_or(0, |found| found.len())).await;
    size.unwrap_or(0)
}
