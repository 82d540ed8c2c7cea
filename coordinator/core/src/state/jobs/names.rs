//! Index of a job's tasks by name. Neighbouring names are packed into blocks, so that a task costs
//! only a few bytes.

use crate::state::packing::{Text, put_difference, put_text, take_difference, take_text};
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
    beginning: u64,
    id: TaskId,
}

impl NameKey {
    fn of(id: &TaskId) -> NameKey {
        NameKey { beginning: id.beginning(), id: id.clone() }
    }
}

/// A sorted run of task names and task keys. Each entry is delta-encoded against the previous one.
#[derive(Debug, Clone, Default)]
struct Block {
    bytes: Vec<u8>,
    tasks: usize,
}

/// Reads through a block: holds the last name and task key read, and the remaining bytes.
struct BlockReader<'a> {
    name: Text,
    task: u64,
    rest: &'a [u8],
}

impl BlockReader<'_> {
    /// Reads the next entry; `None` at the end.
    fn next(&mut self) -> Option<()> {
        take_text(&mut self.rest, &mut self.name)?;
        self.task = take_difference(&mut self.rest, self.task)?;
        Some(())
    }

    fn skip(&mut self, names: usize) {
        for _ in 0..names {
            self.next();
        }
    }
}

/// Encodes one entry in the format that [`BlockReader::next`] reads.
fn put(out: &mut Vec<u8>, before: (&[u8], u64), name: &[u8], task: u64) {
    put_text(out, before.0, name);
    put_difference(out, before.1, task);
}

impl Block {
    fn walk(&self) -> BlockReader<'_> {
        BlockReader { name: Text::new(), task: 0, rest: &self.bytes }
    }

    /// Looks up `name`. Returns the number of names that sort before it, and its task key if the
    /// block contains it.
    fn find(&self, name: &[u8]) -> (usize, Option<TaskKey>) {
        let mut walk = self.walk();
        let mut before = 0;
        while walk.next().is_some() {
            match compare_names(&walk.name, name) {
                Ordering::Less => before += 1,
                Ordering::Equal => return (before, Some(TaskKey(walk.task))),
                Ordering::Greater => break,
            }
        }
        (before, None)
    }

    /// Maps `name` to a task, or removes the name if `task` is `None`.
    fn set(&mut self, name: &[u8], task: Option<TaskKey>) {
        let mut before = self.walk();
        let mut after = self.walk();
        let mut order = None;
        while after.next().is_some() && order.insert(compare_names(&after.name, name)).is_lt() {
            before.name.clear();
            before.name.extend_from_slice(&after.name);
            (before.task, before.rest) = (after.task, after.rest);
        }

        let is_there = order == Some(Ordering::Equal);
        let has_next =
            if is_there { after.next().is_some() } else { order == Some(Ordering::Greater) };
        let start = self.bytes.len() - before.rest.len();

        let mut new = Vec::new();
        let mut last = (before.name.as_slice(), before.task);
        if let Some(TaskKey(task)) = task {
            put(&mut new, last, name, task);
            last = (name, task);
        }
        if has_next {
            put(&mut new, last, &after.name, after.task);
        }

        let end = self.bytes.len() - after.rest.len();
        self.bytes.splice(start..end, new);
        self.tasks = self.tasks + usize::from(task.is_some()) - usize::from(is_there);
    }

    /// Merges the block's names with the sorted names in `new`. A new task whose name already
    /// exists goes to `taken`.
    fn merged(&self, new: &[(TaskId, TaskKey)], taken: &mut Vec<TaskKey>) -> NameBlockPacker {
        let mut packer = NameBlockPacker::new(self.tasks + new.len());
        let mut old = self.walk();
        let mut has_old = old.next().is_some();
        for (id, task) in new {
            let name = id.as_str().as_bytes();
            while has_old && compare_names(&old.name, name).is_lt() {
                packer.push(&old.name, old.task);
                has_old = old.next().is_some();
            }
            if has_old && compare_names(&old.name, name).is_eq() {
                taken.push(*task)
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
    fn split(&mut self, keep: usize) -> Option<(TaskId, Block)> {
        let mut walk = self.walk();
        walk.skip(keep);
        let end = self.bytes.len() - walk.rest.len();
        walk.next()?;

        let mut bytes = Vec::with_capacity(walk.rest.len() + walk.name.len() + 16);
        put(&mut bytes, (&[], 0), &walk.name, walk.task);
        bytes.extend_from_slice(walk.rest);
        let others = (id_of(&walk.name)?, Block { bytes, tasks: self.tasks - keep });

        self.bytes.truncate(end);
        self.bytes.shrink_to_fit();
        self.tasks = keep;
        Some(others)
    }

    fn iter(&self) -> impl Iterator<Item = (TaskId, TaskKey)> + use<'_> {
        let mut walk = self.walk();
        std::iter::from_fn(move || {
            walk.next()?;
            Some((id_of(&walk.name)?, TaskKey(walk.task)))
        })
    }
}

/// Packs sorted names into blocks of equal size.
struct NameBlockPacker {
    size: usize,
    last: (Text, u64),
    first_block: Block,
    /// The blocks that follow `first_block`, each paired with the first name in it.
    others: Vec<(Text, Block)>,
}

impl NameBlockPacker {
    /// Creates a packer for about `names` names.
    fn new(names: usize) -> NameBlockPacker {
        let size = names.div_ceil(names.div_ceil(BLOCK_TASKS).max(1));
        NameBlockPacker {
            size,
            last: (Text::new(), 0),
            first_block: Block::default(),
            others: Vec::new(),
        }
    }

    fn block(&mut self) -> &mut Block {
        self.others.last_mut().map_or(&mut self.first_block, |(_, block)| block)
    }

    fn push(&mut self, name: &[u8], task: u64) {
        if self.block().tasks == self.size {
            let room = self.block().bytes.len();
            self.block().bytes.shrink_to_fit();
            self.others.push((
                Text::from_slice(name),
                Block { bytes: Vec::with_capacity(room), tasks: 0 },
            ));
            self.last = (Text::new(), 0);
        }

        let block = self.others.last_mut().map_or(&mut self.first_block, |(_, block)| block);
        put(&mut block.bytes, (&self.last.0, self.last.1), name, task);
        block.tasks += 1;
        self.last.0.clear();
        self.last.0.extend_from_slice(name);
        self.last.1 = task;
    }
}

fn id_of(name: &[u8]) -> Option<TaskId> {
    std::str::from_utf8(name).ok().map(TaskId::stored)
}

/// Tasks sorted by name, ignoring case.
#[derive(Debug, Clone, Default)]
pub(in crate::state) struct Names {
    /// The names that sort before all other blocks.
    first_block: Block,
    /// The remaining blocks. A block's map key is <= its first name, and > every name in the
    /// previous block.
    others: BTreeMap<NameKey, Block>,
    len: usize,
    /// Lower bound of the task keys. The task with this key may have been removed.
    first: Option<TaskKey>,
}

impl Names {
    fn block(&self, named: &NameKey) -> &Block {
        self.others.range(..=named).next_back().map_or(&self.first_block, |(_, block)| block)
    }

    pub fn get(&self, id: &TaskId) -> Option<TaskKey> {
        self.block(&NameKey::of(id)).find(id.as_str().as_bytes()).1
    }

    pub fn has(&self, id: &TaskId) -> bool {
        self.get(id).is_some()
    }

    /// Sets or removes a name in its block, then splits the block if too full or drops it if empty.
    fn set(&mut self, id: &TaskId, task: Option<TaskKey>) {
        let named = NameKey::of(id);
        let other = self.others.range_mut(..=&named).next_back();
        let (start, block) =
            other.map_or((None, &mut self.first_block), |(start, block)| (Some(start), block));

        let before = block.tasks;
        block.set(id.as_str().as_bytes(), task);
        self.len = self.len + block.tasks - before;

        if block.tasks == 0 {
            if let Some(start) = start.cloned() {
                self.others.remove(&start);
            }
        } else if block.tasks > BLOCK_TASKS {
            // New names usually sort last; splitting at the end then keeps the blocks full.
            let is_last = block.find(id.as_str().as_bytes()).0 == BLOCK_TASKS;
            let keep = if is_last { BLOCK_TASKS } else { BLOCK_TASKS / 2 };
            if let Some((first, upper)) = block.split(keep) {
                self.others.insert(NameKey::of(&first), upper);
            }
        }
    }

    pub fn insert(&mut self, id: &TaskId, task: TaskKey) {
        self.first = Some(self.first.map_or(task, |first| first.min(task)));
        self.set(id, Some(task));
    }

    /// Inserts many tasks with distinct names. Returns, unordered, the tasks skipped because their
    /// name already exists. Unpacks each block only once, whereas [`Names::insert`] unpacks it for
    /// each task.
    pub fn insert_new(&mut self, mut tasks: Vec<(TaskId, TaskKey)>) -> Vec<TaskKey> {
        self.first = self.first.into_iter().chain(tasks.iter().map(|(_, task)| *task)).min();
        tasks.sort_unstable_by(|(a, _), (b, _)| a.cmp(b));

        let mut rest = tasks.as_slice();
        let mut taken = Vec::new();
        while let Some((id, _)) = rest.first() {
            let named = NameKey::of(id);
            let next = self.others.range((Bound::Excluded(&named), Bound::Unbounded)).next();
            let count =
                next.map_or(rest.len(), |(next, _)| rest.partition_point(|(id, _)| *id < next.id));

            let (new, later) = rest.split_at(count);
            let other = self.others.range_mut(..=&named).next_back();
            let block = other.map_or(&mut self.first_block, |(_, block)| block);
            let packer = block.merged(new, &mut taken);
            *block = packer.first_block;
            let start = |(first, block): (Text, Block)| Some((NameKey::of(&id_of(&first)?), block));
            self.others.extend(packer.others.into_iter().filter_map(start));
            rest = later;
        }

        self.len += tasks.len() - taken.len();
        taken
    }

    pub fn remove(&mut self, id: &TaskId) {
        self.set(id, None);
    }

    /// A lower bound of the task keys in this index: where to start iterating the tasks in creation
    /// order.
    pub fn first(&self) -> Option<TaskKey> {
        self.first
    }

    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The tasks whose names sort after `id`; all tasks if `id` is `None`.
    pub fn after(&self, id: Option<&TaskId>) -> impl Iterator<Item = (TaskId, TaskKey)> + use<'_> {
        let after = id.map(NameKey::of);
        let start = after.as_ref().and_then(|after| self.others.range(..=after).next_back());
        let first = start.is_none().then_some(&self.first_block);
        let from = start.map_or(Bound::Unbounded, |(start, _)| Bound::Included(start));
        let others =
            self.others.range::<NameKey, _>((from, Bound::Unbounded)).map(|(_, block)| block);

        let tasks = first.into_iter().chain(others).flat_map(Block::iter);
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
        let mut names = Names::default();
        for (name, task) in
            [("b", 1), ("render-0010", 2), ("Render-0009", 3), ("a", 4), ("render-00", 5)]
        {
            assert!(!names.has(&id(name)));
            names.insert(&id(name), TaskKey(task));
        }
        let in_order =
            |after: Option<&TaskId>| names.after(after).map(|(_, task)| task.0).collect::<Vec<_>>();
        assert_eq!(in_order(None), [4, 1, 5, 3, 2]);
        assert_eq!(in_order(Some(&id("RENDER-00"))), [3, 2]);
        assert!(names.has(&id("RENDER-0010")) && !names.has(&id("render-001")));
        assert_eq!(names.get(&id("render-0009")), Some(TaskKey(3)));
        names.remove(&id("RENDER-0009"));
        assert_eq!((names.get(&id("Render-0009")), names.len()), (None, 4));
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 24, failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn they_are_what_a_tree_is(
            changes in proptest::collection::vec((0_u32..900, any::<bool>()), 0..900),
            ascending in 0_u32..300,
            from in 0_u32..900,
            (first, step, count) in (0_u32..900, 1_usize..12, 0_usize..400),
        ) {
            let (mut names, mut tree) = (Names::default(), BTreeMap::new());
            let ascending = (0..ascending).map(|number| (number, true));
            for (number, is_there) in ascending.chain(changes) {
                let (name, task) = (TaskId::of_number(number), TaskKey(u64::from(number) * 7 % 100));
                if is_there { names.insert(&name, task) } else { names.remove(&name) }
                if is_there { tree.insert(name, task) } else { tree.remove(&name) };
            }
            let new: Vec<_> = (first..).step_by(step).take(count).map(|n| (TaskId::of_number(n), TaskKey(n.into()))).collect();
            let mut taken = names.insert_new(new.clone());
            taken.sort();
            let expected = new.iter().filter(|(id, _)| tree.contains_key(id)).map(|(_, task)| *task);
            prop_assert_eq!(taken, expected.collect::<Vec<_>>());
            for (id, task) in new {
                prop_assert_eq!(names.get(&id), Some(*tree.entry(id).or_insert(task)));
            }
            let from = TaskId::of_number(from);
            let shown = |id: &TaskId, task: &TaskKey| (id.to_string(), *task);
            prop_assert_eq!((names.len(), names.get(&from)), (tree.len(), tree.get(&from).copied()));
            prop_assert!(names.iter().map(|(id, task)| shown(&id, &task)).eq(tree.iter().map(|(id, task)| shown(id, task))));
            let behind = tree.range((Bound::Excluded(&from), Bound::Unbounded));
            prop_assert!(names.after(Some(&from)).map(|(id, task)| shown(&id, &task)).eq(behind.map(|(id, task)| shown(id, task))));
        }
    }
}
