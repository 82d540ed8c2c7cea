//! Retention of ended jobs, per account. Jobs are kept for ever unless an operator sets a retention
//! time.

use crate::state::applying::apply_context::ApplyContext;
use crate::state::cluster::Cluster;
use crate::state::records::JobRecord;
use crate::state::reply::{CommandOutcome, Refusal, RefusalCode, Reply};
use lote_types::model::{AccountId, JobKey, JobState, Timestamp};
use std::collections::BTreeSet;

/// Minimum retention time, in milliseconds: users must be able to see how their jobs ended.
pub(crate) const RETENTION_MIN_MS: u64 = 60 * 60 * 1_000;

impl Cluster {
    /// Accounts that delete their ended jobs, each with its retention time in milliseconds.
    pub fn retentions(&self) -> impl Iterator<Item = (AccountId, u64)> {
        self.accounts.retentions()
    }

    /// Sets how long the account keeps ended jobs; `None` keeps them for ever.
    pub(in crate::state) fn set_retention(
        &mut self,
        context: &mut ApplyContext,
        keep_ms: Option<u64>,
    ) -> Reply {
        if keep_ms.is_some_and(|keep_ms| keep_ms < RETENTION_MIN_MS) {
            let reason = "Jobs are kept for an hour at least.";
            return Err(Refusal::new(RefusalCode::InvalidPropertyValue).because(reason));
        }

        self.accounts.set_retention(context, context.account, keep_ms);

        Ok(CommandOutcome::Done)
    }

    /// Whether a job's retention time has passed, so that it is due for deletion. A job and its
    /// retries are deleted together.
    pub fn is_outdated(&self, job: &JobRecord, now: Timestamp, keep_ms: u64) -> bool {
        let is_due = |run: &JobRecord| {
            matches!(run.state, JobState::Completed | JobState::Deleting)
                && run.ended.is_some_and(|ended| ended.plus_ms(keep_ms) <= now)
                && !run.is_kept()
                && !self.has_undelivered_results(run)
        };
        job.state == JobState::Completed && self.runs(job.first_run()).all(is_due)
    }

    /// Whether results of this run are still on their way to the submitter's folder.
    pub fn has_undelivered_results(&self, run: &JobRecord) -> bool {
        self.has_waiting_results(run, None) || self.unsent(run, None).is_some()
    }

    /// Adds the jobs that the unfinished `job` depends on to `needed`. A job in a snapshot also
    /// starts with the results of earlier stages, however far back these are.
    pub fn add_needed_jobs(&self, job: &JobRecord, needed: &mut BTreeSet<JobKey>) {
        let start = self.start_conditions(job);
        let dependencies = start.after.iter().filter_map(|dependency| self.job(dependency.found?));
        let mut pending: Vec<&JobRecord> = dependencies.chain(self.earlier_stages(job)).collect();

        while let Some(other) = pending.pop() {
            if needed.insert(other.key) {
                let runs = self.runs(other.first_run());
                pending.extend(runs.flat_map(|run| self.earlier_stages(run)));
            }
        }
    }

    /// The jobs whose results are added to the snapshot of `job`.
    fn earlier_stages<'a>(&'a self, job: &'a JobRecord) -> impl Iterator<Item = &'a JobRecord> {
        let stages = job.spec.snapshot.iter().flat_map(|snapshot| &snapshot.after);
        let stages = stages.filter_map(move |stage| self.job_by_id(job.account, &stage.job));
        stages.filter(move |stage| stage.key < job.key)
    }
}

impl JobRecord {
    /// Whether the job is marked with `--keep`.
    pub fn is_kept(&self) -> bool {
        self.spec.others.is_kept()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::Action;
    use crate::state::testing::*;

    #[test]
    fn jobs_go_some_time_after_their_end_unless_they_are_kept() {
        let mut w = World::new();
        w.pool("p", 1, 1);
        w.job("old", "p");
        w.job_with({
            let mut spec = job_spec("kept", "p");
            spec.others.mark_kept();
            spec
        });
        w.job("open", "p");
        for job in ["old", "kept"] {
            w.terminate(job).unwrap();
        }
        w.obey();
        let set = |keep_ms| Action::RetentionSet { keep_ms };
        assert_eq!(code(w.act(set(Some(RETENTION_MIN_MS - 1)))), RefusalCode::InvalidPropertyValue);
        w.ok(set(Some(RETENTION_MIN_MS)));
        assert_eq!(w.cluster.retentions().collect::<Vec<_>>(), [(ACCOUNT, RETENTION_MIN_MS)]);
        let outdated = |w: &World, now: Timestamp| {
            let jobs = ["old", "kept", "open"]
                .map(|job| w.cluster.is_outdated(w.job_record(job), now, RETENTION_MIN_MS));
            assert_eq!(jobs[1..], [false, false]);
            jobs[0]
        };
        assert!(!outdated(&w, w.now));
        assert!(outdated(&w, w.now.plus_ms(RETENTION_MIN_MS)));
        assert_eq!(w.reload().digest(), w.cluster.digest());
        w.ok(set(None));
        assert_eq!(w.reload().retentions().count(), 0);
    }
}
