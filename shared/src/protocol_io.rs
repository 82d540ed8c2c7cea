//! The parts of the protocol between members that need streams or network addresses. The messages
//! themselves are in `lote_types::protocol`.

pub mod data;
pub mod members;
pub mod own_url;
