//! Scheduling: which task runs on which node, and which node on which host. No I/O; the actors of
//! `lote_coordinator::pools` drive it.
//!
//! * [`Dispatcher`], one per pool: assigns ready tasks, in chunks, to the slots that nodes ask for.
//! * `planner`: tells the dispatchers where tasks that claim cores, memory or GPUs start, and
//!   reserves machines for those that wait. [`Forecast`] is its plan as users see it; [`replay`]
//!   runs it on a job log.
//! * `order`: which job is served next; `victims`: which running tasks give way. The planner and
//!   the dispatchers share both.
//! * [`Allocator`]: grants and revokes nodes according to pool targets and host capacity, and ends
//!   resizes.
//! * [`catalogue`]: the host resources that each vmSize needs.
//! * [`near`]: ranks nodes by how much of a task's input their hosts hold; [`locality`]: passes
//!   that ranking to a dispatcher.
//! * [`GangMember`]: builds each node's spec for a multi-node task.
//! * [`LaunchBatch`]: builds the message that sends a host its assigned attempts.
//!
//! The dispatcher and the allocator only read the replicated state and propose commands; a decision
//! counts once the state accepts it. So they can be dropped and rebuilt at any time: they keep only
//! unanswered proposals and data that can be collected again.

mod allocator;
mod dispatcher;
mod footprint;
pub mod locality;
mod member;
pub mod near;
mod order;
mod parcel;
mod planner;
pub mod replay;
mod victims;

pub use allocator::machines::cores_of;
pub use allocator::sharing::{GIVES_WAY, is_any_without_nodes};
pub use allocator::{Allocation, Allocator, gives_up, no_room, node_name, room};
pub use dispatcher::{CHUNK_MAX, Decision, Dispatcher, IN_FLIGHT_MAX};
pub use lote_types::model::catalogue::{self, Catalogue, Size};
pub use member::GangMember;
pub use order::places::{explain_turn, places};
pub use parcel::LaunchBatch;
pub use planner::{Forecast, Reservation};

#[cfg(test)]
mod tests;
