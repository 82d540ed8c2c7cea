//! Index of a job's tasks by name. Neighbouring names are packed into blocks, so that a task costs
//! only a few bytes.

use crate::state::collections::delta_encoding::{
    TextBuffer, put_difference, put_text, take_difference, take_text,
};
use lote_types::model::{TaskId, TaskKey, compare_names};
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::Bound;

/// Maximum tasks per block.
const BLOCK_TASKS: usize = 64;

/// Sort key of a task name. The name's first bytes are also stored as an integer, which makes most
/// comparisons fast.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct NameKey {
    prefix: u64,
    id: TaskId,
}

impl NameKey {
    fn new(id: &TaskId) -> NameKey {
        NameKey { prefix: id.beginning(), id: id.clone() }
    }
}

/// A sorted run of task names and task keys. Each entry is delta-encoded against the previous one.
#[derive(Debug, Clone, Default)]
struct NameBlock {
    bytes: Vec<u8>,
    task_count: usize,
}

/// Reads through a block: holds the last name and task key read, and the remaining bytes.
struct NameBlockReader<'a> {
    name: TextBuffer,
    task: u64,
    rest: &'a [u8],
}

impl NameBlockReader<'_> {
    /// Reads the next entry; `None` at the end.
    fn next(&mut self) -> Option<()> {
        take_text(&mut self.rest, &mut self.name)?;
        self.task = take_difference(&mut self.rest, self.task)?;
        Some(())
    }

    fn skip(&mut self, count: usize) {
        for _ in 0..count {
            self.next();
        }
    }
}

/// Encodes one entry in the format that [`NameBlockReader::next`] reads.
fn put_entry(out: &mut Vec<u8>, previous: (&[u8], u64), name: &[u8], task: u64) {
    put_text(out, previous.0, name);
    put_difference(out, previous.1, task);
}

impl NameBlock {
    fn reader(&self) -> NameBlockReader<'_> {
        NameBlockReader { name: TextBuffer::new(), task: 0, rest: &self.bytes }
    }

    /// Looks up `name`. Returns the number of names that sort before it, and its task key if the
    /// block contains it.
    fn find(&self, name: &[u8]) -> (usize, Option<TaskKey>) {
        let mut reader = self.reader();
        let mut position = 0;
        while reader.next().is_some() {
            match compare_names(&reader.name, name) {
                Ordering::Less => position += 1,
                Ordering::Equal => return (position, Some(TaskKey(reader.task))),
                Ordering::Greater => break,
            }
        }
        (position, None)
    }

    /// Maps `name` to a task, or removes the name if `task` is `None`.
    fn set(&mut self, name: &[u8], task: Option<TaskKey>) {
        let mut before = self.reader();
        let mut after = self.reader();
        let mut order = None;
        while after.next().is_some() && order.insert(compare_names(&after.name, name)).is_lt() {
            before.name.clear();
            before.name.extend_from_slice(&after.name);
            (before.task, before.rest) = (after.task, after.rest);
        }

        let exists = order == Some(Ordering::Equal);
        let has_next =
            if exists { after.next().is_some() } else { order == Some(Ordering::Greater) };
        let start = self.bytes.len() - before.rest.len();

        let mut replacement = Vec::new();
        let mut last = (before.name.as_slice(), before.task);
        if let Some(TaskKey(task)) = task {
            put_entry(&mut replacement, last, name, task);
            last = (name, task);
        }
        if has_next {
            put_entry(&mut replacement, last, &after.name, after.task);
        }

        let end = self.bytes.len() - after.rest.len();
        self.bytes.splice(start..end, replacement);
        self.task_count = self.task_count + usize::from(task.is_some()) - usize::from(exists);
    }

    /// Merges the block's names with the sorted names in `new_tasks`. A new task whose name already
    /// exists goes to `duplicates`.
    fn merged(
        &self,
        new_tasks: &[(TaskId, TaskKey)],
        duplicates: &mut Vec<TaskKey>,
    ) -> NameBlockPacker {
        let mut packer = NameBlockPacker::new(self.task_count + new_tasks.len());
        let mut old = self.reader();
        let mut has_old = old.next().is_some();
        for (id, task) in new_tasks {
            let name = id.as_str().as_bytes();
            while has_old && compare_names(&old.name, name).is_lt() {
                packer.push(&old.name, old.task);
                has_old = old.next().is_some();
            }
            if has_old && compare_names(&old.name, name).is_eq() {
                duplicates.push(*task)
            } else {
                packer.push(name, task.0)
            }
        }

        while has_old {
            packer.push(&old.name, old.task);
            has_old = old.next().is_some();
        }

        packer
    }

    /// Keeps the first `keep` names; returns the rest as a new block, together with its first name.
    fn split(&mut self, keep: usize) -> Option<(TaskId, NameBlock)> {
        let mut reader = self.reader();
        reader.skip(keep);
        let end = self.bytes.len() - reader.rest.len();
        reader.next()?;

        let mut bytes = Vec::with_capacity(reader.rest.len() + reader.name.len() + 16);
        put_entry(&mut bytes, (&[], 0), &reader.name, reader.task);
        bytes.extend_from_slice(reader.rest);
        let upper =
            (id_from_bytes(&reader.name)?, NameBlock { bytes, task_count: self.task_count - keep });

        self.bytes.truncate(end);
        self.bytes.shrink_to_fit();
        self.task_count = keep;
        Some(upper)
    }

    fn iter(&self) -> impl Iterator<Item = (TaskId, TaskKey)> + use<'_> {
        let mut reader = self.reader();
        std::iter::from_fn(move || {
            reader.next()?;
            Some((id_from_bytes(&reader.name)?, TaskKey(reader.task)))
        })
    }
}

/// Packs sorted names into blocks of equal size.
struct NameBlockPacker {
    block_size: usize,
    last: (TextBuffer, u64),
    first_block: NameBlock,
    /// The blocks that follow `first_block`, each paired with the first name in it.
    later_blocks: Vec<(TextBuffer, NameBlock)>,
}

impl NameBlockPacker {
    /// Creates a packer for about `name_count` names.
    fn new(name_count: usize) -> NameBlockPacker {
        let block_size = name_count.div_ceil(name_count.div_ceil(BLOCK_TASKS).max(1));
        NameBlockPacker {
            block_size,
            last: (TextBuffer::new(), 0),
            first_block: NameBlock::default(),
            later_blocks: Vec::new(),
        }
    }

    fn current_block(&mut self) -> &mut NameBlock {
        self.later_blocks.last_mut().map_or(&mut self.first_block, |(_, block)| block)
    }

    fn push(&mut self, name: &[u8], task: u64) {
        if self.current_block().task_count == self.block_size {
            let capacity = self.current_block().bytes.len();
            self.current_block().bytes.shrink_to_fit();
            self.later_blocks.push((
                TextBuffer::from_slice(name),
                NameBlock { bytes: Vec::with_capacity(capacity), task_count: 0 },
            ));
            self.last = (TextBuffer::new(), 0);
        }

        let block = self.later_blocks.last_mut().map_or(&mut self.first_block, |(_, block)| block);
        put_entry(&mut block.bytes, (&self.last.0, self.last.1), name, task);
        block.task_count += 1;
        self.last.0.clear();
        self.last.0.extend_from_slice(name);
        self.last.1 = task;
    }
}

fn id_from_bytes(name: &[u8]) -> Option<TaskId> {
    std::str::from_utf8(name).ok().map(TaskId::stored)
}

/// Tasks sorted by name, ignoring case.
#[derive(Debug, Clone, Default)]
pub struct TaskNameIndex {
    /// The names that sort before all other blocks.
    first_block: NameBlock,
    /// The remaining blocks. A block's map key is <= its first name, and > every name in the
    /// previous block.
    later_blocks: BTreeMap<NameKey, NameBlock>,
    len: usize,
    /// Lower bound of the task keys. The task with this key may have been removed.
    first_key: Option<TaskKey>,
}

impl TaskNameIndex {
    fn block(&self, key: &NameKey) -> &NameBlock {
        self.later_blocks.range(..=key).next_back().map_or(&self.first_block, |(_, block)| block)
    }

    pub fn get(&self, id: &TaskId) -> Option<TaskKey> {
        self.block(&NameKey::new(id)).find(id.as_str().as_bytes()).1
    }

    pub fn contains(&self, id: &TaskId) -> bool {
        self.get(id).is_some()
    }

    /// Sets or removes a name in its block, then splits the block if too full or drops it if empty.
    fn set(&mut self, id: &TaskId, task: Option<TaskKey>) {
        let key = NameKey::new(id);
        let later_block = self.later_blocks.range_mut(..=&key).next_back();
        let (start, block) = later_block
            .map_or((None, &mut self.first_block), |(start, block)| (Some(start), block));

        let count_before = block.task_count;
        block.set(id.as_str().as_bytes(), task);
        self.len = self.len + block.task_count - count_before;

        if block.task_count == 0 {
            if let Some(start) = start.cloned() {
                self.later_blocks.remove(&start);
            }
        } else if block.task_count > BLOCK_TASKS {
            // New names usually sort last; splitting at the end then keeps the blocks full.
            let is_last = block.find(id.as_str().as_bytes()).0 == BLOCK_TASKS;
            let keep = if is_last { BLOCK_TASKS } else { BLOCK_TASKS / 2 };
            if let Some((first, upper)) = block.split(keep) {
                self.later_blocks.insert(NameKey::new(&first), upper);
            }
        }
    }

    pub fn insert(&mut self, id: &TaskId, task: TaskKey) {
        self.first_key = Some(self.first_key.map_or(task, |first| first.min(task)));
        self.set(id, Some(task));
    }

    /// Inserts many tasks with distinct names. Returns, unordered, the tasks skipped because their
    /// name already exists. Unpacks each block only once, whereas [`TaskNameIndex::insert`] unpacks
    /// it for each task.
    pub fn insert_new(&mut self, mut tasks: Vec<(TaskId, TaskKey)>) -> Vec<TaskKey> {
        self.first_key =
            self.first_key.into_iter().chain(tasks.iter().map(|(_, task)| *task)).min();
        tasks.sort_unstable_by(|(a, _), (b, _)| a.cmp(b));

        let mut rest = tasks.as_slice();
        let mut duplicates = Vec::new();
        while let Some((id, _)) = rest.first() {
            let key = NameKey::new(id);
            let next = self.later_blocks.range((Bound::Excluded(&key), Bound::Unbounded)).next();
            let count =
                next.map_or(rest.len(), |(next, _)| rest.partition_point(|(id, _)| *id < next.id));

            let (new_tasks, later) = rest.split_at(count);
            let later_block = self.later_blocks.range_mut(..=&key).next_back();
            let block = later_block.map_or(&mut self.first_block, |(_, block)| block);
            let packer = block.merged(new_tasks, &mut duplicates);
            *block = packer.first_block;
            let with_key = |(first, block): (TextBuffer, NameBlock)| {
                Some((NameKey::new(&id_from_bytes(&first)?), block))
            };
            self.later_blocks.extend(packer.later_blocks.into_iter().filter_map(with_key));
            rest = later;
        }

        self.len += tasks.len() - duplicates.len();
        duplicates
    }

    pub fn remove(&mut self, id: &TaskId) {
        self.set(id, None);
    }

    /// A lower bound of the task keys in this index: where to start iterating the tasks in creation
    /// order.
    pub fn first_key(&self) -> Option<TaskKey> {
        self.first_key
    }

    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The tasks whose names sort after `id`; all tasks if `id` is `None`.
    pub fn after(&self, id: Option<&TaskId>) -> impl Iterator<Item = (TaskId, TaskKey)> + use<'_> {
        let after = id.map(NameKey::new);
        let start = after.as_ref().and_then(|after| self.later_blocks.range(..=after).next_back());
        let first = start.is_none().then_some(&self.first_block);
        let from = start.map_or(Bound::Unbounded, |(start, _)| Bound::Included(start));
        let later_blocks =
            self.later_blocks.range::<NameKey, _>((from, Bound::Unbounded)).map(|(_, block)| block);

        let tasks = first.into_iter().chain(later_blocks).flat_map(NameBlock::iter);
        tasks.skip_while(move |(id, _)| after.as_ref().is_some_and(|after| *id <= after.id))
    }

    pub fn iter(&self) -> impl Iterator<Item = (TaskId, TaskKey)> + use<'_> {
        self.after(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn id(name: &str) -> TaskId {
        TaskId::new(name).unwrap()
    }

    #[test]
    fn tasks_are_found_by_name_without_regard_to_case_and_in_its_order() {
        let mut names = TaskNameIndex::default();
        for (name, task) in
            [("b", 1), ("render-0010", 2), ("Render-0009", 3), ("a", 4), ("render-00", 5)]
        {
            assert!(!names.contains(&id(name)));
            names.insert(&id(name), TaskKey(task));
        }
        let in_order =
            |after: Option<&TaskId>| names.after(after).map(|(_, task)| task.0).collect::<Vec<_>>();
        assert_eq!(in_order(None), [4, 1, 5, 3, 2]);
        assert_eq!(in_order(Some(&id("RENDER-00"))), [3, 2]);
        assert!(names.contains(&id("RENDER-0010")) && !names.contains(&id("render-001")));
        assert_eq!(names.get(&id("render-0009")), Some(TaskKey(3)));
        names.remove(&id("RENDER-0009"));
        assert_eq!((names.get(&id("Render-0009")), names.len()), (None, 4));
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            cases: 24,
            failure_persistence: None,
            ..ProptestConfig::default()
        })]

        #[test]
        fn they_are_what_a_tree_is(
            changes in proptest::collection::vec((0_u32..900, any::<bool>()), 0..900),
            ascending in 0_u32..300,
            from in 0_u32..900,
            (first, step, count) in (0_u32..900, 1_usize..12, 0_usize..400),
        ) {
            let mut names = TaskNameIndex::default();
            let mut tree = BTreeMap::new();
            let ascending = (0..ascending).map(|number| (number, true));
            for (number, is_there) in ascending.chain(changes) {
                let name = TaskId::of_number(number);
                let task = TaskKey(u64::from(number) * 7 % 100);
                if is_there { names.insert(&name, task) } else { names.remove(&name) }
                if is_there { tree.insert(name, task) } else { tree.remove(&name) };
            }
            let new: Vec<_> = (first..)
                .step_by(step)
                .take(count)
                .map(|n| (TaskId::of_number(n), TaskKey(n.into())))
                .collect();
            let mut duplicates = names.insert_new(new.clone());
            duplicates.sort();
            let expected =
                new.iter().filter(|(id, _)| tree.contains_key(id)).map(|(_, task)| *task);
            prop_assert_eq!(duplicates, expected.collect::<Vec<_>>());
            for (id, task) in new {
                prop_assert_eq!(names.get(&id), Some(*tree.entry(id).or_insert(task)));
            }
            let from = TaskId::of_number(from);
            let shown = |id: &TaskId, task: &TaskKey| (id.to_string(), *task);
            prop_assert_eq!(
                (names.len(), names.get(&from)),
                (tree.len(), tree.get(&from).copied())
            );
            prop_assert!(
                names
                    .iter()
                    .map(|(id, task)| shown(&id, &task))
                    .eq(tree.iter().map(|(id, task)| shown(id, task)))
            );
            let behind = tree.range((Bound::Excluded(&from), Bound::Unbounded));
            prop_assert!(
                names
                    .after(Some(&from))
                    .map(|(id, task)| shown(&id, &task))
                    .eq(behind.map(|(id, task)| shown(id, task)))
            );
        }
    }
}
