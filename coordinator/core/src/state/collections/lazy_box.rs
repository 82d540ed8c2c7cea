//! A box that allocates at the first write. A coordinator keeps every ended job in memory, and most
//! indexes of most jobs stay empty.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::{Deref, DerefMut};

/// A type with a shared constant that equals its default value.
pub(in crate::state) trait ConstEmpty: Default + 'static {
    const EMPTY: &'static Self;
}

impl<K: 'static, V: 'static> ConstEmpty for BTreeMap<K, V> {
    const EMPTY: &'static Self = &BTreeMap::new();
}

impl<K: 'static> ConstEmpty for BTreeSet<K> {
    const EMPTY: &'static Self = &BTreeSet::new();
}

/// Behaves like a `T`, but takes only one pointer until it is borrowed mutably.
#[derive(Clone, Default)]
pub(in crate::state) struct LazyBox<T>(Option<Box<T>>);

impl<T> LazyBox<T> {
    /// Returns the value without allocating, for changes that have no effect on an empty value.
    pub fn allocated(&mut self) -> Option<&mut T> {
        self.0.as_deref_mut()
    }
}

impl<T: ConstEmpty> Deref for LazyBox<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.0.as_deref().unwrap_or(T::EMPTY)
    }
}

impl<T: ConstEmpty> DerefMut for LazyBox<T> {
    fn deref_mut(&mut self) -> &mut T {
        self.0.get_or_insert_default()
    }
}

/// The state's digest hashes this text, so the text must not show whether the box is allocated.
impl<T: ConstEmpty + fmt::Debug> fmt::Debug for LazyBox<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        T::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use crate::state::subjects::jobs::indexed_job::IndexedJob;
    use crate::state::testing::World;

    #[test]
    fn a_plain_job_allocates_no_rare_index() {
        let mut w = World::new();
        w.pool("p", 1, 1);
        let key = w.job("j", "p");
        let task = w.task("j", "t");
        let node = w.nodes("p")[0];
        let attempt = w.run(node, task);
        w.exit(node, attempt, 0);
        w.terminate("j").unwrap();
        for cluster in [&w.cluster, &w.reload()] {
            let job = cluster.jobs.get(&key).unwrap();
            assert!(
                job.dependencies.0.is_none()
                    && job.superseded.0.is_none()
                    && job.arrays.0.is_none()
            );
            assert!(
                job.dependent.0.is_none() && job.failed.0.is_none() && job.past_times.0.is_none()
            );
        }
        assert!(
            size_of::<IndexedJob>() <= 768,
            "a job of {} bytes needs the allocator's next size class",
            size_of::<IndexedJob>()
        );
    }
}
