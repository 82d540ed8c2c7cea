//! Trees: a folder, or a task's changes to a folder, as a single blob (`docs/development/decisions/0035-the-folder-comes-along.md`).
//!
//! * [`index`]: the list of a tree's entries. Pure.
//! * [`archive`]: reads and writes the blob.
//! * [`rule`]: decides what a result may do to a file. Pure.
//! * [`write_back`]: applies these decisions to the user's folder.

pub mod archive;
pub mod index;
pub mod rule;
pub mod write_back;

/// The subfolder for a task's files that conflict with the user's files.
pub const CONFLICTS: &str = "lote-conflicts";
/// Names that are not part of a snapshot.
pub const PRIVATE: [&str; 6] = [".aws", ".git", ".gnupg", ".lote", ".netrc", ".ssh"];

#[cfg(test)]
mod tests;
