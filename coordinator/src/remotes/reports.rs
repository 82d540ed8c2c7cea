//! The latest report of each remote's connection, and the status that combines it with the
//! cluster's state. Reports live only in memory, because the next one arrives within a second.

use super::summary;
use crate::api::native::cluster::status::host_state;
use crate::api::native::job_status::queue::wait_cause;
use crate::clock;
use lote_api::cluster::remotes::{
    RemoteDemand, RemoteReport, RemoteStatus, RemoteWorker, TaskGroup,
};
use lote_api::job_status::job_views::WaitCause;
use lote_core::state::query::WaitReason;
use lote_core::state::{Cluster, JobRecord};
use lote_types::model::{RemoteChoice, RemoteName};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The latest report of each remote. Clones share the reports.
#[derive(Debug, Clone, Default)]
pub struct RemoteReports(Arc<Mutex<BTreeMap<RemoteName, ReceivedReport>>>);

#[derive(Debug, Clone)]
struct ReceivedReport {
    report: RemoteReport,
    /// On the monotonic clock.
    received_ms: u64,
}

impl RemoteReports {
    pub fn record(&self, remote: RemoteName, report: RemoteReport) {
        let received_ms = clock::monotonic_ms();
        self.0.lock().insert(remote, ReceivedReport { report, received_ms });
    }

    pub fn forget(&self, remote: &RemoteName) {
        self.0.lock().remove(remote);
    }

    /// The status of each of the cluster's remotes.
    pub fn statuses(&self, cluster: &Cluster) -> Vec<RemoteStatus> {
        cluster.remotes().map(|(name, _)| self.status(cluster, name)).collect()
    }

    fn status(&self, cluster: &Cluster, remote: &RemoteName) -> RemoteStatus {
        let received = self.0.lock().get(remote).cloned();
        let age_ms =
            |received: &ReceivedReport| clock::monotonic_ms().saturating_sub(received.received_ms);

        summary::describe(RemoteStatus {
            name: remote.to_string(),
            report_age_ms: received.as_ref().map(age_ms),
            report: received.map(|received| received.report),
            demand: demand(cluster, remote),
            workers: workers(cluster, remote),
            ..RemoteStatus::default()
        })
    }

    /// Describes each remote that keeps tasks waiting until its user acts.
    pub fn problems(&self, cluster: &Cluster) -> Vec<String> {
        let is_problem = |status: &RemoteStatus| {
            let has_unreachable_tasks = status
                .workers
                .iter()
                .any(|worker| !worker.is_connected && worker.running_tasks > 0);
            status.needs_attention && (status.demand.tasks() > 0 || has_unreachable_tasks)
        };
        self.statuses(cluster).into_iter().filter(is_problem).map(|status| status.line()).collect()
    }

    /// Describes each of a new job's remotes that starts no worker until its user acts.
    pub(crate) fn warnings(&self, cluster: &Cluster, choice: &RemoteChoice) -> Vec<String> {
        let statuses = choice.names.iter().map(|name| self.status(cluster, name));
        statuses.filter(|status| status.needs_attention).map(|status| status.line()).collect()
    }

    /// Adds to `text`, which describes `reason`, what the job's remotes are doing. Adds nothing if
    /// a further worker would not start the task.
    pub fn extend_wait_reason(
        &self,
        cluster: &Cluster,
        job: &JobRecord,
        reason: &WaitReason,
        text: String,
    ) -> String {
        let Some(choice) = &job.spec.remotes else { return text };
        let lacks_machine = matches!(wait_cause(reason), WaitCause::Resources | WaitCause::Pool);
        let is_placed = matches!(reason, WaitReason::Assigned { .. } | WaitReason::Dispatching);
        if !lacks_machine || is_placed || reason.needs_a_change() {
            return text;
        }

        let known = choice.names.iter().filter(|name| cluster.remote(name).is_some());
        let lines = known.map(|name| self.status(cluster, name).line());
        std::iter::once(text).chain(lines).collect::<Vec<_>>().join("; ")
    }
}

pub fn demand(cluster: &Cluster, remote: &RemoteName) -> RemoteDemand {
    let groups = cluster.remote_demand(remote).into_iter().map(|group| TaskGroup {
        count: group.count,
        resources: group.resources.into(),
        duration_ms: group.duration_ms,
    });
    let worker_size = cluster.remote(remote).and_then(|record| record.size());

    RemoteDemand { groups: groups.collect(), worker_size: worker_size.map(Into::into) }
}

pub fn workers(cluster: &Cluster, remote: &RemoteName) -> Vec<RemoteWorker> {
    let now = clock::wall();
    let workers = cluster.remote_workers(remote).map(|worker| RemoteWorker {
        name: worker.host.name.clone(),
        peer: worker.host.peer.clone(),
        state: host_state(cluster, worker.host).into(),
        is_connected: worker.is_connected,
        allocation: worker.allocation.map(ToString::to_string),
        running_tasks: worker.tasks,
        free: worker.free.into(),
        stops_in_ms: worker.stops_at.map(|stops_at| stops_at.since_ms(now)),
        ends: worker.ends_at.map(|ends_at| ends_at.to_string()),
    });
    workers.collect()
}
