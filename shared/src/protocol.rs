//! The messages between members: re-exported from `lote-types`, plus the code that needs streams or
//! network addresses.

pub mod data;
pub mod members;

pub use lote_types::protocol::{
    build, codec, condition, delivery, files, folder, host, people, results, session, storage,
    swarm, tunnel,
};
