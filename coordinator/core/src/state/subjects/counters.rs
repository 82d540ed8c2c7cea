//! Issues the keys of new records, and ETags. None is ever issued twice.

use crate::state::applying::apply_context::ApplyContext;
use crate::state::cluster_version::{ClusterVersion, NEWEST};
use crate::state::reply::RecordVersion;
use lote_types::model::{AccountId, HostKey, JobKey, NodeKey, PoolKey, TaskKey};
use serde::{Deserialize, Serialize};

/// After a restore or recovery, job numbers skip ahead by at least this amount, to a multiple of
/// it.
const JOB_NUMBER_SKIP: u32 = 100_000;

/// Job numbers never skip past this value, because they must stay below the numbers of array tasks.
const JOB_NUMBER_SKIP_LIMIT: u32 = 500_000_000;

/// The last key or ETag of each kind. Every command stores them in one row, after the time.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counters {
    last_account: AccountId,
    last_host: HostKey,
    last_pool: PoolKey,
    last_node: NodeKey,
    last_job: JobKey,
    last_task: TaskKey,
    last_etag: u64,
}

impl Counters {
    pub fn last_job(&self) -> JobKey {
        self.last_job
    }

    pub fn last_task(&self) -> TaskKey {
        self.last_task
    }

    pub fn issue_account(&mut self) -> AccountId {
        self.last_account = self.last_account.next();
        self.last_account
    }

    pub fn issue_host(&mut self) -> HostKey {
        self.last_host = self.last_host.next();
        self.last_host
    }

    pub fn issue_pool(&mut self) -> PoolKey {
        self.last_pool = self.last_pool.next();
        self.last_pool
    }

    pub fn issue_node(&mut self) -> NodeKey {
        self.last_node = self.last_node.next();
        self.last_node
    }

    pub fn issue_job(&mut self) -> JobKey {
        self.last_job = self.last_job.next();
        self.last_job
    }

    pub fn issue_task(&mut self) -> TaskKey {
        self.issue_tasks(1)
    }

    /// Issues `count` consecutive keys, and returns the first.
    pub fn issue_tasks(&mut self, count: u32) -> TaskKey {
        let first = self.last_task.next();
        self.last_task.0 += u64::from(count);
        first
    }

    /// Skips the job numbers that a lost state may have used, so that new jobs do not overwrite
    /// files such as `slurm-20.out`.
    pub fn skip_job_numbers(&mut self) {
        let last = self.last_job.0;
        if last > 0 {
            let skipped =
                (last / JOB_NUMBER_SKIP).saturating_add(2).saturating_mul(JOB_NUMBER_SKIP);
            self.last_job.0 = skipped.min(JOB_NUMBER_SKIP_LIMIT).max(last);
        }
    }

    /// Issues a new version (ETag and modification time) for a record.
    pub fn issue_version(&mut self, context: &ApplyContext) -> RecordVersion {
        self.last_etag += etag_step(context.version);
        RecordVersion { etag: self.last_etag, modified: context.now }
    }
}

/// The amount by which one change increases an ETag. It differs in the made-up version with which
/// tests rehearse an upgrade.
fn etag_step(version: ClusterVersion) -> u64 {
    if version > NEWEST { 2 } else { 1 }
}
