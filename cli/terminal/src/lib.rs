//! The terminal code that `lote` and `lote-sim` share.
//!
//! * [`output`]: tables for people, JSON for programs.
//! * [`log`]: logging to standard error.
//! * [`reader`]: handles a closed standard output.
//! * [`sim`]: the arguments of `lote sim`.

pub mod log;
pub mod output;
pub mod reader;
pub mod sim;

pub use lote_types::typed::duration;
