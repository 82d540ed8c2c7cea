//! Jobs that the cluster itself holds: after a restore, and after failed prologs
//! (`members::hook_faults`).
//!
//! The hold is one of the job's start conditions. It stays in the spec of a job that has ended,
//! where it keeps the results of a restored job from being written over newer files.
//!
//! A held job only offers no tasks. It keeps its state and ETag, so Azure's clients read a restored
//! job exactly as it was stored.

use crate::state::applying::apply_context::ApplyContext;
use crate::state::cluster::Cluster;
use crate::state::command::CursorKey;
use crate::state::records::JobRecord;
use crate::state::reply::{CommandOutcome, Reply};
use crate::state::subjects::operations::cursors::{CursorOperation, CursorRecord};
use lote_types::model::{HostKey, JobKey};
use lote_types::spec::{ClusterHold, StartConditions};

impl JobRecord {
    pub fn is_held_after_restore(&self) -> bool {
        self.cluster_hold() == Some(ClusterHold::Restored)
    }
}

impl Cluster {
    /// The jobs that must be held if this state is restored from a backup. Azure's clients expect
    /// that tasks can run twice.
    pub fn jobs_to_hold_after_restore(&self) -> impl Iterator<Item = &JobRecord> {
        let is_native_or_slurm =
            |job: &JobRecord| job.spec.faults.is_native() || job.spec.slurm_options().is_some();
        self.all_jobs().filter(move |job| self.has_work_left(job) && is_native_or_slurm(job))
    }

    /// The jobs whose tasks or results wait because the cluster holds them.
    pub fn jobs_held_by_cluster(&self) -> impl Iterator<Item = &JobRecord> {
        self.jobs.held_by_cluster().filter(|job| {
            job.takes_tasks().is_ok() || (job.is_held_after_restore() && self.has_work_left(job))
        })
    }

    fn has_work_left(&self, job: &JobRecord) -> bool {
        let has_courier =
            job.spec.snapshot.as_ref().is_some_and(|snapshot| snapshot.courier.is_some());
        job.takes_tasks().is_ok() || (has_courier && self.has_waiting_results(job, None))
    }

    pub(in crate::state) fn set_restore_holds(
        &mut self,
        context: &mut ApplyContext,
        jobs: &[JobKey],
        are_held: bool,
    ) -> Reply {
        context.spend_all(jobs.len())?;

        for key in jobs {
            if are_held {
                self.set_cluster_hold(context, *key, Some(ClusterHold::Restored));
            } else if self.job(*key).is_some_and(JobRecord::is_held_after_restore) {
                self.set_cluster_hold(context, *key, None);
            }
        }

        Ok(CommandOutcome::Done)
    }

    pub(in crate::state) fn set_cluster_hold(
        &mut self,
        context: &mut ApplyContext,
        key: JobKey,
        cluster_hold: Option<ClusterHold>,
    ) {
        let Some(job) = self.job(key) else { return };
        let version = job.version;

        if job.takes_tasks().is_ok() {
            self.replace_start_conditions(
                context,
                key,
                StartConditions { cluster_hold, ..self.owned_start_conditions(key) },
            );
        } else {
            let start = job.spec.start.as_deref().cloned().unwrap_or_default();
            self.set_start_conditions(
                context,
                key,
                Some(StartConditions { cluster_hold, ..start }),
            );
        }

        self.change_job(context, key, |job| job.version = version);
    }

    /// Releases the jobs that are held because their prolog failed on this host.
    pub(in crate::state) fn release_jobs_held_at(
        &mut self,
        context: &mut ApplyContext,
        host: HostKey,
    ) {
        self.advance_cursor(
            context,
            CursorRecord { key: CursorKey::Holds(host), position: 0, work: CursorOperation::Holds },
        );
    }

    /// Releases the next batch of those jobs. Returns true when none is left.
    pub(in crate::state) fn release_held_slice(
        &mut self,
        context: &mut ApplyContext,
        host: HostKey,
    ) -> bool {
        let held_jobs = self
            .jobs_held_by_cluster()
            .filter(|job| job.cluster_hold() == Some(ClusterHold::PrologFailed(host)));
        let held_jobs: Vec<JobKey> =
            held_jobs.map(|job| job.key).take(context.budget.saturating_add(1)).collect();

        for job in held_jobs {
            if !context.spend() {
                return false;
            }
            self.set_cluster_hold(context, job, None);
        }

        true
    }
}
