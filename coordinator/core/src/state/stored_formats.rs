//! The formats and rules of earlier cluster versions, which stored logs and rows still need.
//!
//! The commands and rows of versions 8 and 9 are recognised by their version byte, and converted
//! when they are read. Below version 10 this build also writes them, byte for byte, because the
//! running hash of the state covers its writes. The old formats of the specs are in
//! [`lote_types::stored_formats`].

mod action;
pub(super) mod command;
pub(super) mod first_versions;
pub(super) mod load;
pub(super) mod messages;
pub(super) mod protocols;
mod records;
pub(super) mod rows;
pub(super) mod since;

/// The version byte that marks commands and rows in the format of the older releases.
const RELEASED_FORMAT_VERSION: u8 = 1;

#[cfg(test)]
mod tests;
