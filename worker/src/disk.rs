//! The worker's data folder: its layout, its health, its free space, and how to open files that
//! tasks control.

pub(crate) mod health;
pub mod layout;
pub(crate) mod runaway;
pub(crate) mod safe_open;
pub(crate) mod space;
