//! The hosts on which a job's tasks could not start.

use super::Jobs;
use crate::state::applying::apply_context::ApplyContext;
use crate::state::persistence::keys;
use crate::state::subjects::pools::Pools;
use lote_types::model::{HostKey, InaccessibleResource, JobKey, TaskKey, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The first failure of a job on one host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartFailure {
    pub(in crate::state) task: TaskKey,
    pub(in crate::state) at: Timestamp,
    pub(in crate::state) lack: InaccessibleResource,
    /// The error message. It may contain private paths of the job's owner.
    pub reason: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnfitHosts {
    pub hosts: BTreeMap<HostKey, StartFailure>,
    /// Whether a task failed to start on every host tried. Until a task succeeds, the job's other
    /// tasks fail without trying other hosts.
    pub has_failed_everywhere: bool,
}

impl Jobs {
    pub fn unfit_hosts(&self, job: JobKey) -> Option<&UnfitHosts> {
        self.unfit_hosts.get(&job)
    }

    pub fn all_unfit_hosts(&self) -> impl ExactSizeIterator<Item = (&JobKey, &UnfitHosts)> {
        self.unfit_hosts.iter()
    }

    /// Lets all jobs use a host again, after it has restarted or an operator has resumed it.
    pub fn forget_unfit_host(&mut self, context: &mut ApplyContext, host: HostKey, pools: &Pools) {
        let jobs = self.unfit_hosts.iter().filter(|(_, unfit)| unfit.hosts.contains_key(&host));
        for job in jobs.map(|(job, _)| *job).collect::<Vec<_>>() {
            self.change_unfit_hosts(context, job, pools, |unfit| _ = unfit.hosts.remove(&host));
        }
    }

    pub fn change_unfit_hosts(
        &mut self,
        context: &mut ApplyContext,
        key: JobKey,
        pools: &Pools,
        change: impl FnOnce(&mut UnfitHosts),
    ) {
        let Some(job) = self.get(&key).map(|job| &job.record) else { return };
        let before = self.unfit_hosts.get(&key).cloned().unwrap_or_default();
        let mut unfit = before.clone();
        change(&mut unfit);
        if unfit == before {
            return;
        }

        context.dispatch.extend(pools.key_of(job.account, &job.spec.pool));
        if unfit == UnfitHosts::default() {
            context.delete(keys::unfit_hosts(job.account, key));
            self.unfit_hosts.remove(&key);
        } else {
            context.put(keys::unfit_hosts(job.account, key), &unfit);
            self.unfit_hosts.insert(key, unfit);
        }
    }
}
