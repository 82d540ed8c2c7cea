//! Scheduling: which task runs on which node, and which node on which host. No I/O; the actors of
//! `lote_coordinator::actors` drive it.
//!
//! * [`Dispatcher`], one per pool: assigns ready tasks, in chunks, to the slots that nodes ask for.
//! * `planner`: tells the dispatchers where tasks that claim cores, memory or GPUs start, and
//!   reserves machines for those that wait. [`Forecast`] is its plan as users see it;
//!   [`job_log_replay`] runs it on a job log.
//! * `order`: which job is served next; `victims`: which running tasks give way. The planner and
//!   the dispatchers share both.
//! * [`Allocator`]: grants and revokes nodes according to pool targets and host capacity, and ends
//!   resizes.
//! * [`locality_rank`]: ranks nodes by how much of a task's input their hosts hold; [`locality`]:
//!   passes that ranking to a dispatcher.
//! * `input_index`: lets a machine pick the task of a stored job whose inputs it has, and tells it
//!   which inputs to fetch in advance.
//! * [`GangMember`]: builds each node's spec for a multi-node task.
//! * [`LaunchBatch`]: builds the message that sends a host its assigned attempts.
//! * [`OtherWaitingJobs`]: tells a warm task whether to make room for another job.
//! * [`TaskWaits`]: finds the tasks that wait for jobs which their own resources keep from
//!   starting.
//!
//! The dispatcher and the allocator only read the replicated state and propose commands; a decision
//! counts once the state accepts it. So they can be dropped and rebuilt at any time: they keep only
//! unanswered proposals and data that can be collected again.

mod allocator;
mod dispatcher;
mod gang_member;
mod input_index;
pub mod job_log_replay;
mod launch_batch;
pub mod locality;
pub mod locality_rank;
mod order;
mod owner_slots;
mod planner;
mod preemption_victims;
mod resources_and_slots;
mod room_demand;
mod task_waits;

pub use allocator::core_quota::{NodeTotals, explain_resize_error};
pub use allocator::idle_capacity::{GIVES_WAY_METADATA, any_pool_awaits_first_node};
pub use allocator::machine_pools::cores_of;
pub use allocator::{
    Allocator, AllocatorDecision, can_resize_again, explain_no_capacity, free_capacity_by_host,
    node_name, removal_order, resize_deadline,
};
pub use dispatcher::{ASSIGN_BATCH_MAX, DispatchDecision, Dispatcher, IN_FLIGHT_MAX};
pub use gang_member::GangMember;
pub use input_index::{HintChange, TaskToHint};
pub use launch_batch::{AttemptLaunch, LaunchBatch};
pub use lote_types::model::pools::size_catalogue::{Catalogue, NodeSize};
pub use order::queue_position::{explain_queue_position, queue_positions};
pub use planner::{Forecast, TaskReservation};
pub use room_demand::{OtherWaitingJobs, RoomDemand};
pub use task_waits::TaskWaits;

#[cfg(test)]
mod tests;
