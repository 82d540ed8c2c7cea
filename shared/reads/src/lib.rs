//! What the tasks of stored jobs have read, and whether it has changed since
//! (`docs/development/decisions/0038-stored-jobs.md`).
//!
//! ```text
//!   tracer ─► Trace ─► worker ─► two ListParts ─► the cluster's storage ─► client ─► compare
//!                        ▲                                                             ▲
//!                   ProjectFiles                                                 today's files
//! ```
//!
//! A list says what its task saw, so the client needs no memory of its own. Only [`disk`] does I/O.
//! A task in its user's folder has a [`journal`] instead of a list.

pub mod comparison;
pub mod disk;
pub mod journal;
pub mod list;
pub mod project;
pub mod python_packages;
pub mod shared_entries;
pub mod trace;
pub mod variables;
pub mod words;
