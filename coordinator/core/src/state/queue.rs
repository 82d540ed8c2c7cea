//! How the planner reads a pool's queue: its jobs, grouped by owner and by shape.

use super::query::ReadyPool;
use super::records::Person;
use super::subjects::jobs::queue::ReadyJob;
pub use super::subjects::jobs::queue::{JobShape, LengthKey, SameShapeJobs, SlotsAndNodes};
use lote_types::model::JobKey;

impl<'a> ReadyPool<'a> {
    /// The pool's waiting jobs, grouped by owner and by shape.
    pub fn shapes(
        &self,
    ) -> impl Iterator<Item = (&'a Person, &'a JobShape, &'a SameShapeJobs)> + use<'a> {
        let people = self.queue().into_iter().flat_map(|queue| &queue.by_owner);
        people.flat_map(|(person, jobs)| {
            jobs.by_shape.iter().map(move |(shape, same_shape)| (person, &**shape, same_shape))
        })
    }

    /// Whether tasks of this shape claim cores, memory or GPUs.
    pub fn claims(&self, shape: &JobShape) -> bool {
        self.pool.spec.follows_machines || shape.demand.is_some()
    }

    /// The sort values of a queued job.
    pub(crate) fn ready_job(&self, job: JobKey) -> Option<ReadyJob> {
        self.cluster.jobs.get(&job)?.ready_job()
    }
}
