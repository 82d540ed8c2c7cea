//! Finds the jobs whose results a new snapshot job will lack, so that its submission can name them.

use crate::state::{Cluster, JobFilter, JobRecord};
use lote_types::model::{AccountId, JobKey, JobState, Owner, Timestamp};
use lote_types::spec::JobDependency;
use lote_types::spec::folder_snapshot::AwaitedResults;
use std::collections::{BTreeMap, BTreeSet};

/// So many of the owner's jobs are examined, besides the new job's dependencies.
const NEWEST_JOBS_MAX: usize = 100;

/// A job whose files are not all in its folder yet.
#[derive(Debug, Clone, Copy)]
pub struct PendingJob<'a> {
    pub job: &'a JobRecord,
    /// Whether the new job depends on this one.
    pub is_dependency: bool,
}

impl Cluster {
    /// Lists the owner's unfinished or undelivered jobs whose results a new job does not get, the
    /// newest first and in whatever folder. `awaited` comes from [`Cluster::awaited_in`].
    pub fn unseen_jobs(
        &self,
        (account, owner): (AccountId, Option<&Owner>),
        name: &str,
        after: &[JobDependency],
        awaited: &[AwaitedResults],
    ) -> Vec<PendingJob<'_>> {
        let of_owner = JobFilter::Of(owner.map(|owner| owner.name.as_str()));
        let newest = self.jobs_in(account, of_owner, Timestamp(0), None).take(NEWEST_JOBS_MAX);
        let dependencies =
            after.iter().flat_map(|dependency| self.dependency_targets(account, name, dependency));

        // Dependencies come last, so that they replace their entries among the newest jobs.
        let candidates =
            newest.map(|(_, job)| (job, false)).chain(dependencies.map(|job| (job, true)));
        let mut unseen = BTreeMap::new();
        for (job, is_dependency) in candidates {
            let job = self.listed_job(job);
            if self.exact_owner(job.key).as_ref() == owner && self.has_pending_files(job) {
                unseen.insert(job.key, PendingJob { job, is_dependency });
            }
        }

        // A job awaits only older jobs, so a long chain need not be followed to its start.
        self.visit_awaited(account, awaited, |job| {
            unseen.remove(&job.key);
            unseen.keys().next().is_some_and(|oldest| *oldest < job.key)
        });
        unseen.into_values().rev().collect()
    }

    /// The unfinished runs with `--sync` among the awaited jobs, and among the jobs that those
    /// still await. Each comes with the time of its submission.
    pub fn syncing_runs(
        &self,
        account: AccountId,
        awaited: &[AwaitedResults],
    ) -> Vec<(JobKey, Timestamp)> {
        let mut syncing = Vec::new();
        self.visit_awaited(account, awaited, |job| {
            let is_pending = self.has_pending_files(job);
            if is_pending && job.spec.snapshot.as_ref().is_some_and(|sent| !sent.sync.is_empty()) {
                syncing.extend(self.runs(job.key).map(|run| (run.key, run.created)));
            }
            is_pending
        });
        syncing
    }

    /// Whether a run of the job may still write files, or its files have yet to reach its folder.
    fn has_pending_files(&self, job: &JobRecord) -> bool {
        self.runs(job.key).any(|run| {
            let is_open = !matches!(run.state, JobState::Completed | JobState::Deleting);
            (is_open && run.counts.active + run.counts.running > 0)
                || self.is_saving(run)
                || self.has_waiting_results(run, None)
        })
    }

    /// Visits the awaited jobs, and where `visit` returns true, the jobs that those await in turn.
    fn visit_awaited(
        &self,
        account: AccountId,
        awaited: &[AwaitedResults],
        mut visit: impl FnMut(&JobRecord) -> bool,
    ) {
        let mut to_visit: Vec<&AwaitedResults> = awaited.iter().collect();
        let mut visited = BTreeSet::new();

        while let Some(next) = to_visit.pop() {
            let Some(job) = self.job_by_id(account, &next.job) else { continue };
            let key = job.first_run();
            if visited.insert(key) && visit(self.job(key).unwrap_or(job)) {
                let snapshots = self.runs(key).filter_map(|run| run.spec.snapshot.as_deref());
                to_visit.extend(snapshots.flat_map(|snapshot| &snapshot.after));
            }
        }
    }
}
