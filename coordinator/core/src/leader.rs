//! The leader's decisions, apart from the placement of tasks ([`crate::scheduling`]). Events and
//! the time go in, effects come out.
//!
//! * [`Hosts`]: sessions, leases, messages to hosts, and the allocation of nodes.
//! * [`handshake`]: the steps from a host's `Hello` to its `Welcome`.
//! * [`reconcile`]: which attempts a reconnecting host keeps, gets again, or has lost.
//! * [`host_messages`]: the commands that follow from a host's messages.
//! * [`PoolScheduler`]: dispatches a pool's tasks to its nodes.
//! * [`due_commands`]: deadlines, retries, and the steps of long operations.
//! * [`scaling`]: when pools are sampled and their formulas evaluated.
//!
//! Nothing here is stored: the next leader rebuilds it from the replicated state. The actors of
//! `lote_coordinator::actors` carry the effects out, and the simulator drives the same code.

pub mod due_commands;
pub mod handshake;
pub mod host_messages;
mod hosts;
mod pool_scheduler;
pub mod reconcile;
pub mod scaling;

pub use hosts::{HostSessionStatus, Hosts, HostsEffect, HostsProposal, WelcomedHost};
pub use pool_scheduler::{NextAction, PoolScheduler};

use lote_types::model::Timestamp;

/// How often [`Hosts::on_tick`] is due.
pub const TICK_MS: u64 = 250;

/// The current time, by both the wall clock and the monotonic clock of the leader's machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaderTime {
    /// The wall clock, for comparisons with times in the state.
    pub time: Timestamp,
    /// The monotonic clock, for leases.
    pub ms: u64,
}
