//! The command and row formats of the older releases 07d097f and 430dd06 (cluster versions 8 and
//! 9), recognised by their version byte.
//!
//! Old data is converted when it is read. Below cluster version 10 this build also writes these
//! formats, with the same bytes and order as 430dd06: some coordinators may still run that release,
//! and all coordinators compare a running hash of their writes. The old formats of the specs are in
//! [`lote_types::versions`].
//!
//! `messages` holds the wording that stored messages have below cluster version 13.

mod action;
pub(super) mod command;
pub(super) mod load;
pub(super) mod messages;
mod records;
pub(super) mod rows;
pub(super) mod rules;

/// The version byte that marks commands and rows in the format of the older releases.
const RELEASED_FORMAT_VERSION: u8 = 1;

#[cfg(test)]
mod tests;
