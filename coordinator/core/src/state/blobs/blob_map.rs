//! Maps the names in a container to blobs. Their total size is cached, so that a request need not
//! read every blob to compute it.

use super::BlobRecord;
use std::collections::BTreeMap;
use std::fmt;
use std::ops::Deref;

/// A container's blobs and their total size. Dereferences to a map for reading.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct BlobMap {
    blobs: BTreeMap<Box<str>, BlobRecord>,
    /// The sum of the blobs' lengths. Wraps on overflow, so that removals restore the right sum.
    bytes: u64,
}

impl Deref for BlobMap {
    type Target = BTreeMap<Box<str>, BlobRecord>;

    fn deref(&self) -> &Self::Target {
        &self.blobs
    }
}

/// Prints only the map, so that the sum stays out of the state hash.
impl fmt::Debug for BlobMap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.blobs.fmt(f)
    }
}

impl BlobMap {
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    fn update_bytes(&mut self, added_bytes: u64, removed: Option<&BlobRecord>) {
        let removed = removed.map_or(0, |blob| blob.content.length);
        self.bytes = self.bytes.wrapping_add(added_bytes).wrapping_sub(removed);
    }

    /// Returns the replaced blob, if any.
    pub fn insert(&mut self, name: Box<str>, blob: BlobRecord) -> Option<BlobRecord> {
        let added_bytes = blob.content.length;
        let replaced = self.blobs.insert(name, blob);
        self.update_bytes(added_bytes, replaced.as_ref());
        replaced
    }

    pub fn remove(&mut self, name: &str) {
        let removed = self.blobs.remove(name);
        self.update_bytes(0, removed.as_ref());
    }

    pub fn pop_first(&mut self) -> Option<(Box<str>, BlobRecord)> {
        let (name, blob) = self.blobs.pop_first()?;
        self.update_bytes(0, Some(&blob));
        Some((name, blob))
    }

    /// Changes the blob with this name, and returns it.
    pub fn change(
        &mut self,
        name: &str,
        change: impl FnOnce(&mut BlobRecord),
    ) -> Option<&BlobRecord> {
        let blob = self.blobs.get_mut(name)?;
        let previous_length = blob.content.length;
        change(blob);
        self.bytes = self.bytes.wrapping_add(blob.content.length).wrapping_sub(previous_length);
        Some(blob)
    }
}
