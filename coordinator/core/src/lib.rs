//! The decision logic of a coordinator: an input and the time go in, decisions come out.
//!
//! * [`state`]: the replicated state machine. Commands of the log go in.
//! * [`scheduling`]: which task goes where, and which host carries which node.
//! * [`autoscale`]: the language of formulas.
//! * [`leader`]: the decisions that only the leader makes: sessions and leases of hosts, and due
//!   work.
//!
//! The I/O code that carries out the decisions is in `lote-coordinator`; the simulator drives the
//! same code.

pub mod autoscale;
pub mod leader;
pub mod scheduling;
pub mod state;
