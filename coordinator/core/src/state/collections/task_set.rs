//! A sparse bit set of tasks, used for a job's ready tasks and a node's tasks. Keys are sequential,
//! so neighbours share a 64-bit word. New tasks are added at the back, and assigned from the front.

use super::lazy_box::ConstEmpty;
use lote_types::model::TaskKey;
use std::collections::{VecDeque, vec_deque};
use std::fmt;

const WORD_BITS: u64 = 64;

/// A set of tasks in creation order.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct TaskBitSet {
    /// The non-empty words in order, each as its number and one bit per task.
    words: VecDeque<(u64, u64)>,
    len: usize,
}

fn split_key(task: TaskKey) -> (u64, u64) {
    (task.0 / WORD_BITS, 1 << (task.0 % WORD_BITS))
}

impl ConstEmpty for TaskBitSet {
    const EMPTY: &'static Self = &TaskBitSet::new();
}

impl TaskBitSet {
    pub const fn new() -> TaskBitSet {
        TaskBitSet { words: VecDeque::new(), len: 0 }
    }

    /// Returns a word's index, or its insertion point.
    fn find(&self, word: u64) -> Result<usize, usize> {
        match (self.words.front(), self.words.back()) {
            (_, Some((last, _))) if *last == word => Ok(self.words.len() - 1),
            (_, Some((last, _))) if *last < word => Err(self.words.len()),
            (Some((first, _)), _) if *first == word => Ok(0),
            _ => self.words.binary_search_by_key(&word, |(number, _)| *number),
        }
    }

    pub fn insert(&mut self, task: TaskKey) {
        let (number, bit) = split_key(task);
        match self.find(number) {
            Ok(index) => {
                let Some((_, word)) = self.words.get_mut(index) else { return };
                self.len += usize::from(*word & bit == 0);
                *word |= bit;
            }
            Err(index) => {
                self.words.insert(index, (number, bit));
                self.len += 1;
            }
        }
    }

    pub fn remove(&mut self, task: TaskKey) {
        let (number, bit) = split_key(task);
        let Ok(index) = self.find(number) else { return };
        let Some((_, word)) = self.words.get_mut(index) else { return };

        self.len -= usize::from(*word & bit != 0);
        *word &= !bit;
        if *word == 0 {
            self.words.remove(index);
        }

        // Free the buffer, because every ended job keeps several empty sets.
        if self.words.is_empty() {
            self.words = VecDeque::new();
        }
    }

    pub(in crate::state) fn set_membership(&mut self, task: TaskKey, is_member: bool) {
        if is_member {
            self.insert(task);
        } else {
            self.remove(task);
        }
    }

    pub fn contains(&self, task: TaskKey) -> bool {
        let (number, bit) = split_key(task);
        let word = self.find(number).ok().and_then(|index| self.words.get(index));
        word.is_some_and(|(_, word)| word & bit != 0)
    }

    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn first(&self) -> Option<TaskKey> {
        self.iter().next()
    }

    pub fn iter(&self) -> Iter<'_> {
        Iter { words: self.words.iter(), number: 0, word: 0, remaining: self.len }
    }

    /// The tasks whose keys are greater than `task`.
    pub fn after(&self, task: TaskKey) -> impl Iterator<Item = TaskKey> {
        let (number, _) = split_key(task);
        let words = self.words.range(self.find(number).unwrap_or_else(|index| index)..);
        let remaining = words.clone().map(|(_, word)| word.count_ones() as usize).sum();
        Iter { words, number: 0, word: 0, remaining }.skip_while(move |other| *other <= task)
    }
}

impl fmt::Debug for TaskBitSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.iter()).finish()
    }
}

impl FromIterator<TaskKey> for TaskBitSet {
    fn from_iter<I: IntoIterator<Item = TaskKey>>(tasks: I) -> TaskBitSet {
        let mut set = TaskBitSet::default();
        tasks.into_iter().for_each(|task| set.insert(task));
        set
    }
}

/// An iterator over a [`TaskBitSet`].
#[derive(Debug, Clone)]
pub struct Iter<'a> {
    words: vec_deque::Iter<'a, (u64, u64)>,
    number: u64,
    /// The bits of the current word that have not been visited yet.
    word: u64,
    remaining: usize,
}

impl Iterator for Iter<'_> {
    type Item = TaskKey;

    fn next(&mut self) -> Option<TaskKey> {
        if self.word == 0 {
            (self.number, self.word) = *self.words.next()?;
        }

        let task = TaskKey(self.number * WORD_BITS + u64::from(self.word.trailing_zeros()));
        self.word &= self.word - 1;
        self.remaining -= 1;
        Some(task)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.remaining, Some(self.remaining))
    }
}

impl ExactSizeIterator for Iter<'_> {}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    proptest! {
        #[test]
        fn it_is_what_a_tree_is(
            changes in proptest::collection::vec((0_u64..400, any::<bool>()), 0..300),
            from in 0_u64..400,
        ) {
            let mut set = TaskBitSet::default();
            let mut tree = BTreeSet::new();
            for (task, is_there) in changes {
                let task = TaskKey(task * 7);
                if is_there { set.insert(task) } else { set.remove(task) }
                if is_there { tree.insert(task) } else { tree.remove(&task) };
                prop_assert_eq!(
                    (set.contains(task), set.len(), set.is_empty()),
                    (is_there, tree.len(), tree.is_empty())
                );
            }
            prop_assert_eq!((set.first(), set.iter().len()), (tree.first().copied(), tree.len()));
            prop_assert!(set.iter().eq(tree.iter().copied()));
            prop_assert!(
                set.after(TaskKey(from * 7)).eq(tree.range(TaskKey(from * 7 + 1)..).copied())
            );
            prop_assert_eq!(format!("{set:?}"), format!("{tree:?}"));
            prop_assert!(set == tree.into_iter().collect());
        }
    }
}
