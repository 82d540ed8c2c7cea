//! A compact map for records with sequential keys. Keys are never reused, so records fill fixed
//! arrays (leaves), arrays of leaves form pages, and a list holds the pages. The overhead is about
//! eight bytes per record, against sixty in a B-tree, and a lookup takes few comparisons.

use lote_types::model::{NodeKey, TaskKey};
use std::borrow::Borrow;
use std::marker::PhantomData;

const SLOTS: usize = 64;

/// A key that comes from a counter.
pub(in crate::state) trait SequentialKey: Copy {
    fn number(self) -> u64;
}

impl SequentialKey for TaskKey {
    fn number(self) -> u64 {
        self.0
    }
}

impl SequentialKey for NodeKey {
    fn number(self) -> u64 {
        self.0.into()
    }
}

/// A fixed array of entries, indexed by the low bits of their numbers.
#[derive(Debug, Clone)]
struct Slots<T> {
    used: usize,
    slots: [Option<Box<T>>; SLOTS],
}

impl<T> Default for Slots<T> {
    fn default() -> Slots<T> {
        Slots { used: 0, slots: [const { None }; SLOTS] }
    }
}

impl<T> Slots<T> {
    /// Removes and returns the entry at index `index`.
    fn take(&mut self, index: usize) -> Option<Box<T>> {
        let taken = self.slots[index].take()?;
        self.used -= 1;
        Some(taken)
    }

    fn iter(&self) -> impl Iterator<Item = &T> {
        self.slots.iter().filter_map(Option::as_deref)
    }
}

/// A page is an array of leaves.
type Page<T> = Box<Slots<Slots<T>>>;

/// Records by their keys.
#[derive(Debug, Clone)]
pub(in crate::state) struct DenseMap<K, T> {
    /// The pages with their numbers, in ascending order. New pages are appended.
    pages: Vec<(u64, Page<T>)>,
    len: usize,
    keys: PhantomData<K>,
}

impl<K, T> Default for DenseMap<K, T> {
    fn default() -> DenseMap<K, T> {
        DenseMap { pages: Vec::new(), len: 0, keys: PhantomData }
    }
}

/// Page, leaf and slot of a record.
fn split_key<K: SequentialKey>(key: &K) -> (u64, usize, usize) {
    let slots = SLOTS as u64;
    let key = key.number();
    (key / slots / slots, (key / slots % slots) as usize, (key % slots) as usize)
}

impl<K: SequentialKey, T> DenseMap<K, T> {
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns a page's index, or its insertion point. Page numbers usually have no gaps.
    fn find_page(&self, page: u64) -> Result<usize, usize> {
        let first = self.pages.first().map_or(0, |(number, _)| *number);
        let index = page.wrapping_sub(first) as usize;
        if self.pages.get(index).is_some_and(|(number, _)| *number == page) {
            return Ok(index);
        }
        self.pages.binary_search_by_key(&page, |(number, _)| *number)
    }

    pub fn get(&self, key: impl Borrow<K>) -> Option<&T> {
        let (page, leaf, slot) = split_key(key.borrow());
        let (_, page) = self.pages.get(self.find_page(page).ok()?)?;
        page.slots[leaf].as_ref()?.slots[slot].as_deref()
    }

    pub fn get_mut(&mut self, key: impl Borrow<K>) -> Option<&mut T> {
        let (page, leaf, slot) = split_key(key.borrow());
        let index = self.find_page(page).ok()?;
        let (_, page) = self.pages.get_mut(index)?;
        page.slots[leaf].as_mut()?.slots[slot].as_deref_mut()
    }

    pub fn contains_key(&self, key: impl Borrow<K>) -> bool {
        self.get(key).is_some()
    }

    /// Inserts a record, replacing any record with the same key.
    pub fn insert(&mut self, key: K, record: T) {
        let (number, leaf, slot) = split_key(&key);
        let index = self.find_page(number).unwrap_or_else(|index| {
            self.pages.insert(index, (number, Page::default()));
            index
        });

        let page = &mut self.pages[index].1;
        if page.slots[leaf].is_none() {
            page.used += 1;
        }

        let leaf = page.slots[leaf].get_or_insert_default();
        if leaf.slots[slot].replace(Box::new(record)).is_none() {
            leaf.used += 1;
            self.len += 1;
        }
    }

    pub fn remove(&mut self, key: impl Borrow<K>) -> Option<Box<T>> {
        let (number, leaf_index, slot) = split_key(key.borrow());
        let page_index = self.find_page(number).ok()?;
        let (_, page) = self.pages.get_mut(page_index)?;
        let leaf = page.slots[leaf_index].as_mut()?;

        let record = leaf.take(slot)?;
        self.len -= 1;
        if leaf.used == 0 {
            page.take(leaf_index);
        }
        if page.used == 0 {
            self.pages.remove(page_index);
        }

        Some(record)
    }

    /// All records in the order of their keys.
    pub fn values(&self) -> impl Iterator<Item = &T> {
        self.pages.iter().flat_map(|(_, page)| page.iter()).flat_map(Slots::iter)
    }

    /// The records from the start of this key's page onwards.
    pub fn values_from_page(&self, key: K) -> impl Iterator<Item = &T> {
        let index = self.find_page(split_key(&key).0).unwrap_or_else(|index| index);
        let pages = self.pages.get(index..).unwrap_or_default();
        pages.iter().flat_map(|(_, page)| page.iter()).flat_map(Slots::iter)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_are_found_in_the_order_of_their_keys_and_leave_nothing_behind() {
        let mut table = DenseMap::default();
        let keys = [0, 1, 63, 64, 4_095, 4_096, 300_000];
        for key in keys.into_iter().rev().map(TaskKey) {
            table.insert(key, key.0);
        }
        let found: Vec<u64> = table.values().copied().collect();
        assert_eq!((found, table.len()), (keys.to_vec(), keys.len()));
        assert!(table.values_from_page(TaskKey(4_100)).copied().eq([4_096, 300_000]));
        assert!(table.get(TaskKey(2)).is_none() && table.get(TaskKey(8_192)).is_none());
        for key in keys.map(TaskKey) {
            assert!(table.contains_key(key));
            assert_eq!(table.get_mut(key).map(|number| *number), Some(key.0));
            assert_eq!(table.remove(key).map(|number| *number), Some(key.0));
            assert!(table.get(key).is_none() && table.remove(key).is_none());
        }
        assert!(table.len() == 0 && table.pages.is_empty());
    }
}
