//! Records when a job became *eligible*: from then on it waited only for machines or limits. No
//! rule depends on it.

use crate::state::applying::apply_context::ApplyContext;
use crate::state::cluster::Cluster;
use crate::state::stored_formats::since;
use lote_types::model::{JobKey, Timestamp};

impl Cluster {
    /// Called for a job outside its pool's queue. Records the time if it is about to enter, unless
    /// a task of it runs or has ended.
    pub(super) fn record_eligible_time(&mut self, context: &mut ApplyContext, key: JobKey) {
        let Some(job) = self.jobs.get(&key) else { return };
        let is_after_submission =
            job.record.spec.faults.is_native() && context.now > job.record.created;
        let has_started = job.live > 0 || job.record.counts.completed() > 0;
        if is_after_submission
            && !has_started
            && job.may_start()
            && context.version >= since::ELIGIBLE_TIMES
        {
            self.jobs.mark_eligible(context, key);
        }
    }

    /// When the job became eligible; `None` if it was so at its submission, or has never been.
    pub fn eligible_since(&self, job: JobKey) -> Option<Timestamp> {
        self.jobs.eligible_since(job)
    }
}
