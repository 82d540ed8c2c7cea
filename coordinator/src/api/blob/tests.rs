//! End-to-end tests of the Blob interface in one process, with a real chunk store, real records and
//! signed requests.

mod appends;
mod batches;
mod containers;
mod copies;
mod objects;
mod policies;
pub(crate) mod rig;
mod signatures;
