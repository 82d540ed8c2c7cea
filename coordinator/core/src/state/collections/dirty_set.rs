//! A small ordered set, for the records that a command must recheck.

use smallvec::SmallVec;

/// A set that is drained in ascending order. Most sets have at most two items, and need no heap
/// allocation.
#[derive(Debug)]
pub(in crate::state) struct DirtySet<T> {
    /// The items in descending order.
    descending: SmallVec<[T; 4]>,
}

impl<T> Default for DirtySet<T> {
    fn default() -> DirtySet<T> {
        DirtySet { descending: SmallVec::new() }
    }
}

impl<T: Ord> DirtySet<T> {
    fn find(&self, item: &T) -> Result<usize, usize> {
        self.descending.binary_search_by(|other| item.cmp(other))
    }

    pub fn insert(&mut self, item: T) {
        if let Err(index) = self.find(&item) {
            self.descending.insert(index, item);
        }
    }

    /// Returns whether the set contained the item.
    pub fn remove(&mut self, item: &T) -> bool {
        self.find(item).map(|index| self.descending.remove(index)).is_ok()
    }

    pub fn pop_first(&mut self) -> Option<T> {
        self.descending.pop()
    }
}

impl<T: Ord> Extend<T> for DirtySet<T> {
    fn extend<I: IntoIterator<Item = T>>(&mut self, items: I) {
        items.into_iter().for_each(|item| self.insert(item));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_comes_once_and_the_least_first() {
        let mut marks = DirtySet::default();
        marks.extend([5, 3, 9, 3, 7, 1, 5]);
        marks.remove(&7);
        marks.remove(&8);
        assert_eq!(marks.pop_first(), Some(1));
        marks.insert(2);
        assert_eq!(std::iter::from_fn(|| marks.pop_first()).collect::<Vec<_>>(), [2, 3, 5, 9]);
    }
}
