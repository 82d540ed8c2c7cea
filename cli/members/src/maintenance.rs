//! The commands that back up, restore, recover and clean a member's data.

pub mod backup;
pub mod disk;
pub mod recover;
