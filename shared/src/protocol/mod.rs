//! What travels between members: the messages of `lote-types`, with what needs a stream or an address beside them.

pub mod data;
pub mod members;

pub use lote_types::protocol::{
    build, codec, condition, files, folder, host, people, session, storage, swarm, tunnel,
};
