//! Selects the files with which a task starts: its snapshot, and the results of its earlier
//! attempts and of the jobs that it waited for.

use super::{RESULTS_MAX, StoredResult};
use crate::state::{Cluster, JobFilter, JobRecord};
use lote_types::content::Manifest;
use lote_types::model::{AccountId, Owner, TaskId, Timestamp};
use lote_types::protocol::results_delivery::Remark;
use lote_types::protocol::snapshot_results::{ResultKind, ResultOrigin};
use lote_types::spec::folder_snapshot::{AwaitedResults, Snapshot, SnapshotContents};
use lote_types::spec::{DependencyEvent, DependencyTarget, JobDependency};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of earlier same-name jobs that a singleton job refers to directly. Older jobs are
/// reached through these jobs.
const SINGLETONS_MAX: usize = 100;

impl Cluster {
    /// Returns the jobs that a new job depends on and that run in a snapshot of `folder`. `name` is
    /// the new job's name.
    pub fn awaited_in(
        &self,
        (account, owner): (AccountId, Option<&Owner>),
        folder: &str,
        name: &str,
        after: &[JobDependency],
    ) -> Vec<AwaitedResults> {
        let is_related = |job: &&JobRecord| {
            self.runs(job.key)
                .filter_map(|run| run.spec.snapshot.as_ref())
                .any(|snapshot| snapshot.folder.path == folder)
                && job.account == account
                && self.exact_owner(job.key).as_ref() == owner
        };

        let mut awaited = Vec::new();
        for dependency in after {
            let jobs = self.dependency_targets(account, name, dependency);
            let is_each = dependency.until == DependencyEvent::Each;
            awaited.extend(
                jobs.into_iter()
                    .filter(is_related)
                    .map(|job| AwaitedResults { job: job.id.clone(), is_each }),
            );
        }

        awaited
    }

    /// The jobs that a dependency of a new job called `name` refers to.
    pub(super) fn dependency_targets(
        &self,
        account: AccountId,
        name: &str,
        dependency: &JobDependency,
    ) -> Vec<&JobRecord> {
        match &dependency.on {
            DependencyTarget::Id(id) => self.job_by_id(account, id).into_iter().collect(),
            DependencyTarget::Number(key) => self.job(*key).into_iter().collect(),
            DependencyTarget::Singleton => self
                .jobs_in(account, JobFilter::Named(name), Timestamp(0), None)
                .map(|(_, job)| job)
                .take(SINGLETONS_MAX)
                .collect(),
        }
    }

    /// Returns the manifests of a snapshot's folder trees.
    pub fn trees_of(
        &self,
        account: AccountId,
        snapshot: &Snapshot,
    ) -> Result<Vec<Manifest>, String> {
        let manifests = snapshot.trees().map(|tree| {
            let blob = self.blobs().blob(account, &snapshot.container, &tree.id);
            blob.map(|blob| blob.content).map_err(|_| {
                format!("the snapshot of {} is no longer stored; submit the job again", tree.path)
            })
        });
        manifests.collect()
    }

    /// Returns the files that a task starts with: the snapshot's trees, plus any results that the
    /// snapshot lacks. These results come from the task's earlier runs and from the jobs that the
    /// task waited for.
    pub fn contents_for(
        &self,
        job: &JobRecord,
        snapshot: &Snapshot,
        task: &TaskId,
    ) -> Result<SnapshotContents, String> {
        let mut missing = BTreeMap::new();
        let mut delivered = BTreeMap::new();
        let is_missing =
            |result: &StoredResult| !result.is_delivered() || result.changed >= snapshot.taken;

        for (run, only_task) in self.visible_runs(job, snapshot, task) {
            let Some(container) = self.results_container(run) else { continue };
            let is_relevant = |result: &StoredResult| {
                !matches!(result.facts.kind, ResultKind::Output | ResultKind::Late)
                    && !result.is_outdated(container)
            };
            let results = || self.results(run, only_task, "").filter(is_relevant);
            let by_serial = |result: StoredResult| {
                (result.serial, (self.origin_for_merge(run, &result), result.content))
            };

            let count_before = missing.len();
            missing.extend(results().filter(is_missing).take(RESULTS_MAX + 1).map(by_serial));
            if missing.len() > RESULTS_MAX {
                return Err(format!(
                    "a task can start with the results of {RESULTS_MAX} other tasks at most; \
                     `lote job retry` takes a new snapshot"
                ));
            }
            // The tasks that ended before the snapshot have won their conflicts with the later
            // ones.
            if missing.len() > count_before {
                let remaining = RESULTS_MAX.saturating_sub(missing.len() + delivered.len());
                delivered.extend(
                    results().filter(|result| !is_missing(result)).take(remaining).map(by_serial),
                );
            }
        }

        let (origins, results) = missing.into_values().unzip();
        Ok(SnapshotContents {
            trees: self.trees_of(job.account, snapshot)?,
            results,
            origins,
            delivered: delivered.into_values().collect(),
        })
    }

    /// Leaves out the facts that only a report needs, because a task may get thousands of origins.
    fn origin_for_merge(&self, job: &JobRecord, result: &StoredResult) -> ResultOrigin {
        let mut origin = self.result_origin(job, result);
        origin.facts.error_file = None;
        origin.facts.remarks.0.retain(|remark, _| *remark == Remark::Unreadable);
        origin
    }

    /// The runs whose results a task may see. Each comes with the task's id, if only the task of
    /// that id counts.
    fn visible_runs<'a>(
        &'a self,
        job: &JobRecord,
        snapshot: &Snapshot,
        task: &'a TaskId,
    ) -> Vec<(&'a JobRecord, Option<&'a TaskId>)> {
        let runs = |job: &JobRecord, is_each: bool| {
            self.runs(job.first_run()).map(move |run| (run, is_each))
        };
        let user = |snapshot: &Snapshot| snapshot.person.as_ref().map(|person| person.user);
        let mut pending: Vec<_> = runs(job, true).collect();
        let mut seen = BTreeSet::new();
        let mut visible = Vec::new();

        while let Some((other, is_each)) = pending.pop() {
            let Some(other_snapshot) = other.spec.snapshot.as_deref() else { continue };
            let is_related =
                (&other_snapshot.folder.path, user(other_snapshot), self.exact_owner(other.key))
                    == (&snapshot.folder.path, user(snapshot), self.exact_owner(job.key));
            if !is_related || !seen.insert((other.key, is_each)) {
                continue;
            }

            let is_each = is_each && self.latest_task(other.first_run(), task).is_some();
            visible.push((other, is_each.then_some(task)));
            for awaited in &other_snapshot.after {
                if let Some(earlier) = self
                    .job_by_id(job.account, &awaited.job)
                    .filter(|earlier| earlier.key < other.key)
                {
                    pending.extend(runs(earlier, awaited.is_each && is_each));
                }
            }
        }
        visible
    }
}
