//! Details of attempts that hosts report, such as processor and disk usage
//! (`jobs-and-tasks.md` §11).
//!
//! Hosts report these details some time after an attempt's end, and no rule depends on them. So
//! only a job's total usage is kept in memory; the details of single attempts stay on disk until a
//! request reads them.

use crate::state::applying::apply_context::ApplyContext;
use crate::state::cluster::Cluster;
use crate::state::persistence::keys;
use crate::state::reply::{CommandOutcome, Reply};
use lote_types::model::{AccountId, AttemptRef, JobKey, ReportedAttemptDetails, Usage};
use std::collections::BTreeSet;

impl Cluster {
    /// Stores the details that a host reported of attempts, such as resource usage and peak memory.
    /// Ignores unknown attempts.
    pub(in crate::state) fn record_attempt_details(
        &mut self,
        context: &mut ApplyContext,
        attempts: &[(AttemptRef, ReportedAttemptDetails)],
    ) -> Reply {
        context.spend_all(attempts.len())?;

        let mut jobs = BTreeSet::new();
        for (attempt, details) in attempts {
            if let Some(usage) = &details.usage {
                jobs.extend(self.record_usage(context, *attempt, usage));
            }
            if let Some(id) = &details.container {
                self.record_container(context, *attempt, id);
            }
            if let Some(line) = &details.failure_line {
                self.keep_failure_line(context, *attempt, line);
                self.record_failure(context, *attempt, line);
            }

            // For a multi-node task, the remaining details are stored only for the primary node.
            let Some((account, job)) = self.tasks.job_of(*attempt) else { continue };
            let AttemptRef { task, attempt } = *attempt;
            if let Some(peak_mib) = details.peak_mib {
                context.put(keys::peak(account, task, attempt), &(attempt, peak_mib));
                self.record_measured_usage(context, job, &Usage::default(), peak_mib);
            }
            if let Some(extra_properties) = &details.others {
                context.put(keys::result(account, task, attempt), &(attempt, extra_properties));
            }
        }

        for (account, job) in jobs {
            self.jobs.store_usage(context, account, job);
        }
        Ok(CommandOutcome::Done)
    }

    /// Adds an attempt's usage to its job, and returns that job. A subtask's usage counts only
    /// towards the job's total; the usage of preparations and releases is not kept.
    fn record_usage(
        &mut self,
        context: &mut ApplyContext,
        attempt: AttemptRef,
        usage: &Usage,
    ) -> Option<(AccountId, JobKey)> {
        let task_job = self.tasks.job_of(attempt);
        if let Some((account, _)) = task_job {
            context.put(keys::usage(account, attempt.task, attempt.attempt), usage);
        }

        let subtask_job =
            || self.tasks.subtask(attempt.task).map(|subtask| (subtask.account, subtask.job));
        let (account, job) = task_job.or_else(subtask_job)?;
        self.jobs.get(&job)?;
        self.jobs.add_usage(job, usage);
        self.record_measured_usage(context, job, usage, 0);
        Some((account, job))
    }

    /// The total usage of all tasks that a job has ever had.
    pub fn job_usage(&self, job: JobKey) -> Usage {
        self.jobs.get(&job).map(|job| job.usage).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::command::Action;
    use crate::state::testing::{World, exited, job_id};
    use lote_types::model::{Attempt, TaskKey};

    #[test]
    fn a_job_has_the_sum_of_its_tasks() {
        let mut w = World::new();
        w.pool("p", 1, 2);
        let job = w.job("j", "p");
        let node = w.nodes("p")[0];
        let tasks = [w.task("j", "a"), w.task("j", "b")];
        let mut used = Vec::new();
        for task in tasks {
            let attempt = w.run(node, task);
            w.end(node, attempt, exited(0));
            used.push((attempt, Usage { user_ms: 30, reads: 2, ..Usage::default() }));
        }
        let unknown = AttemptRef { task: TaskKey(999), attempt: Attempt(1) };
        let later = AttemptRef { attempt: Attempt(9), ..used[0].0 };
        used.extend(
            [unknown, later].map(|attempt| (attempt, Usage { user_ms: 1, ..Usage::default() })),
        );
        w.tell(used, ReportedAttemptDetails::of_usage);
        let sum = Usage { user_ms: 60, reads: 4, ..Usage::default() };
        assert_eq!(w.cluster.job_usage(job), sum);
        assert_eq!(w.reload().job_usage(job), sum);
        // The total survives the deletion of a task; it is removed only with the job.
        w.ok(Action::TaskDelete {
            job: job_id("j"),
            task: crate::state::testing::task_id("a"),
            condition: Default::default(),
        });
        assert_eq!(w.cluster.job_usage(job), sum);
    }
}
