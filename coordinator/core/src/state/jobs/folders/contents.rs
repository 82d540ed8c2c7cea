//! Selects the files with which a task starts: its snapshot, and the results of its earlier
//! attempts and of the jobs that it waited for.

use super::{RESULTS_MAX, StoredResult};
use crate::state::{Cluster, JobFilter, JobRecord};
use lote_types::content::Manifest;
use lote_types::model::{AccountId, Owner, TaskId, Timestamp};
use lote_types::protocol::results::{ResultFacts, ResultKind, ResultOrigin};
use lote_types::spec::folder::{Awaited, Contents, Snapshot};
use lote_types::spec::{JobDependency, OtherJob, Until};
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
    ) -> Vec<Awaited> {
        let is_related = |job: &&JobRecord| {
            self.runs(job.key)
                .filter_map(|run| run.spec.snapshot.as_ref())
                .any(|snapshot| snapshot.folder.path == folder)
                && job.account == account
                && self.exact_owner(job.key).as_ref() == owner
        };

        let mut found = Vec::new();
        for dependency in after {
            let jobs: Vec<&JobRecord> = match &dependency.on {
                OtherJob::Id(id) => self.job_by_id(account, id).into_iter().collect(),
                OtherJob::Number(key) => self.job(*key).into_iter().collect(),
                OtherJob::Singleton => self
                    .jobs_in(account, JobFilter::Named(name), Timestamp(0), None)
                    .map(|(_, job)| job)
                    .take(SINGLETONS_MAX)
                    .collect(),
            };

            let is_each = dependency.until == Until::Each;
            found.extend(
                jobs.into_iter()
                    .filter(is_related)
                    .map(|job| Awaited { job: job.id.clone(), is_each }),
            );
        }

        found
    }

    /// Returns the manifests of a snapshot's folder trees.
    pub fn trees_of(
        &self,
        account: AccountId,
        snapshot: &Snapshot,
    ) -> Result<Vec<Manifest>, String> {
        let found = snapshot.trees().map(|tree| {
            let blob = self.blobs().blob(account, &snapshot.container, &tree.id);
            blob.map(|blob| blob.content).map_err(|_| {
                format!("the snapshot of {} is no longer stored; submit the job again", tree.path)
            })
        });
        found.collect()
    }

    /// Returns the files that a task starts with: the snapshot's trees, plus any results that the
    /// snapshot lacks. These results come from the task's earlier runs and from the jobs that the
    /// task waited for.
    pub fn contents_for(
        &self,
        job: &JobRecord,
        snapshot: &Snapshot,
        task: &TaskId,
    ) -> Result<Contents, String> {
        let mut lacking = BTreeMap::new();
        let mut delivered = BTreeMap::new();
        let is_lacking =
            |result: &StoredResult| !result.is_delivered() || result.changed >= snapshot.taken;

        for (run, only) in self.runs_before(job, snapshot, task) {
            let Some(container) = self.results_container(run) else { continue };
            let counts = |result: &StoredResult| {
                !matches!(result.facts.kind, ResultKind::Output | ResultKind::Late)
                    && !result.is_outdated(container)
            };
            let results = || self.results(run, only, "").filter(counts);
            let by_serial = |result: StoredResult| {
                (result.serial, (self.origin_for_merge(run, &result), result.content))
            };

            let known = lacking.len();
            lacking.extend(results().filter(is_lacking).take(RESULTS_MAX + 1).map(by_serial));
            if lacking.len() > RESULTS_MAX {
                return Err(format!(
                    "a task can start with the results of {RESULTS_MAX} other tasks at most; \
                     `lote job retry` takes a new snapshot"
                ));
            }
            // The tasks that ended before the snapshot have won their conflicts with the later
            // ones.
            if lacking.len() > known {
                let room = RESULTS_MAX.saturating_sub(lacking.len() + delivered.len());
                delivered.extend(
                    results().filter(|result| !is_lacking(result)).take(room).map(by_serial),
                );
            }
        }

        let (origins, results) = lacking.into_values().unzip();
        Ok(Contents {
            trees: self.trees_of(job.account, snapshot)?,
            results,
            origins,
            delivered: delivered.into_values().collect(),
        })
    }

    /// Leaves out the facts that only a report needs, because a task may get thousands of origins.
    fn origin_for_merge(&self, job: &JobRecord, result: &StoredResult) -> ResultOrigin {
        let origin = self.origin_of(job, result);
        ResultOrigin {
            facts: ResultFacts {
                kind: origin.facts.kind,
                umask: origin.facts.umask,
                ..ResultFacts::default()
            },
            ..origin
        }
    }

    /// The runs whose results a task may see. Each comes with the task's id, if only the task of
    /// that id counts.
    fn runs_before<'a>(
        &'a self,
        job: &JobRecord,
        snapshot: &Snapshot,
        task: &'a TaskId,
    ) -> Vec<(&'a JobRecord, Option<&'a TaskId>)> {
        let runs = |job: &JobRecord, is_each: bool| {
            self.runs(job.first_run()).map(move |run| (run, is_each))
        };
        let user = |snapshot: &Snapshot| snapshot.person.as_ref().map(|person| person.user);
        let mut next: Vec<_> = runs(job, true).collect();
        let mut seen = BTreeSet::new();
        let mut found = Vec::new();

        while let Some((other, is_each)) = next.pop() {
            let Some(theirs) = other.spec.snapshot.as_deref() else { continue };
            let is_related = (&theirs.folder.path, user(theirs), self.exact_owner(other.key))
                == (&snapshot.folder.path, user(snapshot), self.exact_owner(job.key));
            if !is_related || !seen.insert((other.key, is_each)) {
                continue;
            }

            let is_each = is_each && self.latest_task(other.first_run(), task).is_some();
            found.push((other, is_each.then_some(task)));
            for awaited in &theirs.after {
                if let Some(earlier) = self
                    .job_by_id(job.account, &awaited.job)
                    .filter(|earlier| earlier.key < other.key)
                {
                    next.extend(runs(earlier, awaited.is_each && is_each));
                }
            }
        }
        found
    }
}
