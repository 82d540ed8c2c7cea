//! The terminal code that `lote` and `lote-sim` share.
//!
//! * [`output`]: tables for people, JSON for programs.
//! * [`log`]: what goes to standard error. [`reader`]: who reads what is printed.
//! * [`sim`]: the arguments of `lote sim`.

pub mod log;
pub mod output;
pub mod reader;
pub mod sim;

pub use lote_types::typed::duration;
