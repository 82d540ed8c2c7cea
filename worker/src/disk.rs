//! The worker's data folder: its layout, its free space, and how to open files that tasks control.

pub(crate) mod beneath;
pub mod layout;
pub(crate) mod room;
