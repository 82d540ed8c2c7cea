//! The state as rows of the store: their keys, and how they are written, loaded and compared.

pub(super) mod digest;
pub mod keys;
pub(super) mod load;
pub(super) mod spec_rows;
pub(super) mod write_batch;

pub(super) mod digest_writer;
pub(super) mod stored_row;
