//! Makes tasks ready when their dependencies are satisfied (`jobs-and-tasks.md` §6.1). Each job
//! records which task waits for which (`subjects/jobs/task_dependencies.rs`).

use crate::state::applying::apply_context::ApplyContext;
use crate::state::cluster::Cluster;
use crate::state::command::CursorKey;
use crate::state::records::TaskPlace;
use crate::state::subjects::jobs::task_dependencies::DeliveryStep;
use crate::state::subjects::operations::cursors::{CursorOperation, CursorRecord};
use lote_types::model::JobKey;

impl Cluster {
    /// Notifies tasks whose dependencies are satisfied, up to the command's record budget. Returns
    /// whether all were notified.
    pub(in crate::state) fn notify_dependants(
        &mut self,
        context: &mut ApplyContext,
        job: JobKey,
    ) -> bool {
        loop {
            match self.jobs.deliver_dependencies(context, job) {
                DeliveryStep::Ready(task) => {
                    self.change_task(context, task, |task| task.place = TaskPlace::Ready)
                }
                DeliveryStep::Paused => return false,
                DeliveryStep::Done => return true,
            }
        }
    }

    /// Notifies tasks whose dependencies are satisfied; later `Continue` commands notify those that
    /// exceed this command's budget.
    pub(in crate::state) fn settle_deliveries(&mut self, context: &mut ApplyContext, job: JobKey) {
        let key = CursorKey::Deliveries(job);
        if self.operations.is_unfinished(key) {
            // A `Continue` is already pending for this job and will send these notifications too.
            self.jobs.store_deliveries(context, job);
        } else {
            self.advance_cursor(
                context,
                CursorRecord { key, position: 0, work: CursorOperation::Deliver },
            );
        }
    }
}
