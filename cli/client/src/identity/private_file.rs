//! Writes files that hold keys.

use anyhow::Context;
use lote_shared::atomic_file;
use std::path::Path;

/// Writes a file atomically and durably, readable only by its owner.
pub fn write_private(path: &Path, content: &[u8]) -> anyhow::Result<()> {
    write_with_mode(path, content, atomic_file::OWNER_ONLY)
}

pub fn write_with_mode(path: &Path, content: &[u8], mode: u32) -> anyhow::Result<()> {
    atomic_file::replace(path, content, mode)
        .with_context(|| format!("could not write {}", path.display()))
}
