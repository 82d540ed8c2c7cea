//! Gives up an attempt's cores, memory, GPUs and slots while it uploads its results, if the next
//! task can neither change those results nor run out of disk space beside them.

use super::{AttemptActor, AttemptName, AttemptPlan, AttemptSubject};
use crate::attempt::assigned_attempt::SHORT_STORING_MAX;
use crate::attempt::state_machine::AttemptEvent;
use crate::attempt::upload::private_results::are_private;
use crate::attempt::upload::{PreparedUploads, UploadContext};
use crate::disk::space::{COUNTED_FILES_MAX, DiskSpace, disk_usage};
use actix::{ActorFutureExt, AsyncContext, Context, Message, WrapFuture};
use lote_types::model::{AttemptRef, Resources};
use std::sync::Arc;

/// Tells the node that an attempt needs its slots no more, although it has not ended.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub(crate) struct SlotsOffered(pub AttemptRef);

impl AttemptPlan {
    /// How many tasks like this one the node runs at a time.
    pub(super) fn concurrent_task_count(&self) -> u32 {
        let AttemptSubject::Task(work) = &self.subject else { return 1 };
        let by_slots = self.node.grant.slots / work.launch.slots.max(1);
        fitting_count(&work.launch.grant.resources, &self.host.machine.has(), by_slots)
    }
}

impl AttemptActor {
    pub(super) fn check_overlap(&mut self, ctx: &mut Context<Self>) {
        let AttemptSubject::Task(work) = &self.plan.subject else { return };
        let task_count = self.plan.concurrent_task_count();

        let files = work.launch.spec.output_files.clone();
        let context = self.upload_context(&files);
        let rules = self.plan.subject.store_rules().clone();
        let measure_folder = move || -> Option<DiskSpace> {
            // The upload reports a result that cannot be read.
            if !are_private(&files, &context, &rules).unwrap_or(false) {
                return None;
            }
            measure_directory(&context)
        };

        let host = Arc::clone(&self.host);
        let check = async move {
            let Ok(Some(folder)) = crate::spans::spawn_blocking(measure_folder).await else {
                return false;
            };
            host.disk.measure().await;
            let disk = host.disk.status(host.reserved_disk_bytes);
            disk.is_some_and(|disk| disk.has_margin(folder, task_count))
        };
        ctx.spawn(check.into_actor(self).map(|is_safe, actor, ctx| {
            actor.on_event(AttemptEvent::OverlapChecked { is_safe }, ctx);
        }));
    }

    /// Returns the blocking check that lets small results free their slots at once. Only an attempt
    /// that was prepared in advance has one, because others are likely to wait behind it.
    pub(super) fn small_results_check(
        &self,
    ) -> Option<impl FnOnce(&PreparedUploads, &UploadContext) -> bool + Send + use<>> {
        if self.preparation.is_none() || !self.plan.may_free_slots() {
            return None;
        }

        let disk = self.host.disk.status(self.host.reserved_disk_bytes)?;
        let task_count = self.plan.concurrent_task_count() * SHORT_STORING_MAX;
        Some(move |uploads: &PreparedUploads, context: &UploadContext| {
            uploads.are_small_and_private(context)
                && measure_directory(context).is_some_and(|used| disk.has_margin(used, task_count))
        })
    }

    pub(super) fn free_slots(&mut self) {
        let (AttemptName::Task(attempt), Some(node)) = (self.plan.name, &self.parent.slots) else {
            return;
        };
        let Some(overlap) = self.host.reclaimer.begin_overlap() else { return };

        self.overlap = Some(overlap);
        self.idling = None;
        // Release the resources before the node starts the attempt that takes them.
        self.reservation = None;
        #[expect(clippy::disallowed_methods, reason = "one for each attempt")]
        node.do_send(SlotsOffered(attempt));
    }
}

/// Returns `None` if the task has too many files to count. Blocks.
fn measure_directory(context: &UploadContext) -> Option<DiskSpace> {
    let used = disk_usage(&context.directories.directory);
    (used.files < COUNTED_FILES_MAX).then_some(used)
}

/// How many tasks with these needs a node runs at a time, if its slots allow `by_slots`.
fn fitting_count(needs: &Resources, machine: &Resources, by_slots: u16) -> u32 {
    let fits = |count: &u16| needs.times(usize::from(*count)).fit_in(machine);
    (1..=by_slots).take_while(fits).last().unwrap_or(1).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_scarcest_resource_decides_how_many_tasks_need_a_margin() {
        let machine = Resources { cores: 64, memory_mib: 1_000, gpus: 2 };
        let count =
            |cores, gpus| fitting_count(&Resources { cores, memory_mib: 0, gpus }, &machine, 64);
        assert_eq!([count(0, 0), count(16, 0), count(1, 1), count(128, 0)], [64, 4, 2, 1]);
    }
}
