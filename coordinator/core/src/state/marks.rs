//! A small ordered set, for the records that a command must recheck.

use smallvec::SmallVec;

/// A set that is drained in ascending order. Most sets have at most two items, and need no heap
/// allocation.
#[derive(Debug)]
pub(super) struct Marks<T> {
    /// The items in descending order.
    falling: SmallVec<[T; 4]>,
}

impl<T> Default for Marks<T> {
    fn default() -> Marks<T> {
        Marks { falling: SmallVec::new() }
    }
}

impl<T: Ord> Marks<T> {
    fn find(&self, thing: &T) -> Result<usize, usize> {
        self.falling.binary_search_by(|other| thing.cmp(other))
    }

    pub fn insert(&mut self, thing: T) {
        if let Err(at) = self.find(&thing) {
            self.falling.insert(at, thing);
        }
    }

    /// Returns whether the set contained the item.
    pub fn remove(&mut self, thing: &T) -> bool {
        self.find(thing).map(|at| self.falling.remove(at)).is_ok()
    }

    pub fn pop_first(&mut self) -> Option<T> {
        self.falling.pop()
    }
}

impl<T: Ord> Extend<T> for Marks<T> {
    fn extend<I: IntoIterator<Item = T>>(&mut self, things: I) {
        things.into_iter().for_each(|thing| self.insert(thing));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_comes_once_and_the_least_first() {
        let mut marks = Marks::default();
        marks.extend([5, 3, 9, 3, 7, 1, 5]);
        marks.remove(&7);
        marks.remove(&8);
        assert_eq!(marks.pop_first(), Some(1));
        marks.insert(2);
        assert_eq!(std::iter::from_fn(|| marks.pop_first()).collect::<Vec<_>>(), [2, 3, 5, 9]);
    }
}
