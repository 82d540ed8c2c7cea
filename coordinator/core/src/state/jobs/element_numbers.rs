//! Allocates and looks up the job numbers that Slurm commands use for jobs and array tasks.
//!
//! An array takes a range of `ELEMENT_NUMBERS` from a counter. The counter wraps around, and then
//! skips the ranges of arrays that have not ended.

use crate::state::cluster::Cluster;
use crate::state::command::TaskAdd;
use crate::state::subjects::jobs::element_numbers::element_range;
use lote_types::model::JobKey;
use std::borrow::Cow;

impl Cluster {
    /// The job with this number, or else the array that has a task with this number.
    pub fn job_by_slurm_number(&self, number: u64) -> Option<JobKey> {
        self.jobs.by_slurm_number(number)
    }

    /// Adds the Slurm job numbers to a task that a Slurm command submitted. The numbers were not
    /// yet known at submission.
    pub(in crate::state) fn with_slurm_numbers<'t>(
        &self,
        job: JobKey,
        task: &'t TaskAdd,
    ) -> Cow<'t, TaskAdd> {
        let mut task = Cow::Borrowed(task);
        if let Some(job) = self.job(job).filter(|_| task.spec.is_of_slurm()) {
            task.to_mut().spec.set_slurm_numbers(
                job.first_run().0.into(),
                element_range(&job.spec).map_or(0, |range| range.start),
            );
        }
        task
    }
}
