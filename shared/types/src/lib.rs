//! Lote's data types: plain data that is stored or sent, and its single encoding. No runtime,
//! network or disk.
//!
//! * [`model`]: ids, states, files, time and outcomes.
//! * [`spec`]: users' specifications of pools, jobs, schedules and tasks.
//! * [`stored_formats`]: the data formats that older releases store and send.
//! * [`protocol`]: versioned messages between members, and the codec that encodes them and limits
//!   their size.
//! * [`content`]: identifiers for the content of a file.
//! * [`build_name`]: this build's version name.
//! * [`parse`]: parsers for user input, such as durations and amounts of memory.
//! * [`mod@format`]: formats numbers for people to read.

pub mod build_name;
pub mod content;
pub mod format;
pub mod model;
pub mod parse;
pub mod protocol;
pub mod spec;
pub mod stored_formats;
