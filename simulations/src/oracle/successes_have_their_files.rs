//! Checks that a power cut leaves no success whose files it has lost, and that a clean stop of a
//! worker protects the successes before it.
//!
//! Not a violation: a success while its machine is still down, or in a job of Azure's interface;
//! and a failure although the files had reached the disk, because the worker could not know that.

use lote_core::state::command::CursorKey;
use lote_core::state::{Cluster, TaskPlace, TaskRecord};
use lote_types::model::{AttemptRef, BootId, FailureInfo, TaskResult};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Default)]
pub struct FileChecker {
    exit_count: u64,
    /// By host, the processes whose files are only in memory, each with the number of its exit.
    unsynced: BTreeMap<u32, Vec<(u64, AttemptRef)>>,
    /// By host, the processes that have ended in its current boot.
    of_this_boot: BTreeMap<u32, Vec<AttemptRef>>,
    /// The processes whose files are lost, each with the boot in which it ran.
    lost: BTreeMap<AttemptRef, BootId>,
    before_clean_stop: BTreeSet<AttemptRef>,
}

impl FileChecker {
    pub fn exit_count(&self) -> u64 {
        self.exit_count
    }

    pub fn record_exit(&mut self, host: u32, attempt: AttemptRef) {
        self.unsynced.entry(host).or_default().push((self.exit_count, attempt));
        self.of_this_boot.entry(host).or_default().push(attempt);
        self.exit_count += 1;
    }

    /// Records a sync that began after `exit_count` exits.
    pub fn record_sync(&mut self, host: u32, exit_count: u64) {
        self.unsynced.entry(host).or_default().retain(|(number, _)| *number >= exit_count);
    }

    pub fn record_clean_stop(&mut self, host: u32) {
        self.before_clean_stop.extend(self.of_this_boot.remove(&host).unwrap_or_default());
    }

    pub fn record_power_cut(&mut self, host: u32, boot: BootId) {
        let unsynced = self.unsynced.remove(&host).unwrap_or_default();
        self.lost.extend(unsynced.into_iter().map(|(_, attempt)| (attempt, boot)));
        self.of_this_boot.remove(&host);
    }

    pub fn check(&self, cluster: &Cluster) -> Result<(), String> {
        // Most scenarios record no files, and some of those have a million tasks.
        if self.exit_count == 0 {
            return Ok(());
        }
        cluster.all_tasks().try_for_each(|task| self.check_task(cluster, task))
    }

    fn check_task(&self, cluster: &Cluster, task: &TaskRecord) -> Result<(), String> {
        let attempt = task.attempt_ref();
        let is_native = cluster.job(task.job).is_some_and(|job| job.spec.faults.is_native());
        let has_succeeded = task.place == TaskPlace::Completed { result: TaskResult::Success };
        let has_returned = |boot: &BootId| {
            let host = task.last_node.and_then(|node| cluster.host_of_node(node));
            host.is_some_and(|host| {
                host.boot != *boot && !cluster.has_cursor(CursorKey::PowerCut(host.key))
            })
        };
        if is_native && has_succeeded && self.lost.get(&attempt).is_some_and(has_returned) {
            return Err(format!("{attempt} counts as a success, but a power cut took its files"));
        }

        let is_revoked =
            task.failure.as_ref().is_some_and(|failure| failure.code == FailureInfo::POWER_CUT);
        // Another machine of a multi-node task may have lost power.
        let has_one_machine = cluster.subtasks_of(task.key).next().is_none();
        let is_safe = !is_native || (has_one_machine && self.before_clean_stop.contains(&attempt));
        if is_revoked && is_safe {
            return Err(format!("the success of {attempt} was revoked without a reason"));
        }
        Ok(())
    }
}
