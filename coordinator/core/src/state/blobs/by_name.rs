//! Maps the names in a container to blobs. Their total size is cached, so that a request need not
//! read every blob to compute it.

use super::Blob;
use std::collections::BTreeMap;
use std::fmt;
use std::ops::Deref;

/// A container's blobs and their total size. Dereferences to a map for reading.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct ByName {
    blobs: BTreeMap<Box<str>, Blob>,
    /// The sum of the blobs' lengths. Wraps on overflow, so that removals restore the right sum.
    bytes: u64,
}

impl Deref for ByName {
    type Target = BTreeMap<Box<str>, Blob>;

    fn deref(&self) -> &Self::Target {
        &self.blobs
    }
}

/// Prints only the map, so that the sum stays out of the state hash.
impl fmt::Debug for ByName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.blobs.fmt(f)
    }
}

impl ByName {
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    fn note(&mut self, came: u64, went: Option<&Blob>) {
        let went = went.map_or(0, |blob| blob.content.length);
        self.bytes = self.bytes.wrapping_add(came).wrapping_sub(went);
    }

    /// Returns the replaced blob, if any.
    pub fn insert(&mut self, name: Box<str>, blob: Blob) -> Option<Blob> {
        let came = blob.content.length;
        let went = self.blobs.insert(name, blob);
        self.note(came, went.as_ref());
        went
    }

    pub fn remove(&mut self, name: &str) {
        let went = self.blobs.remove(name);
        self.note(0, went.as_ref());
    }

    pub fn pop_first(&mut self) -> Option<(Box<str>, Blob)> {
        let (name, blob) = self.blobs.pop_first()?;
        self.note(0, Some(&blob));
        Some((name, blob))
    }

    /// Changes the blob with this name, and returns it.
    pub fn change(&mut self, name: &str, change: impl FnOnce(&mut Blob)) -> Option<&Blob> {
        let blob = self.blobs.get_mut(name)?;
        let before = blob.content.length;
        change(blob);
        self.bytes = self.bytes.wrapping_add(blob.content.length).wrapping_sub(before);
        Some(blob)
    }
}
