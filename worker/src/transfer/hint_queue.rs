//! The hints that a host has, and which of them it fetches next. Pure: `hint_fetcher` drives it,
//! and so does the simulator.

use lote_types::model::{NodeKey, TaskKey};
use lote_types::protocol::input_hints::{
    HINTED_FILES_MAX, HINTED_TASKS_MAX, HintedTask, InputHints,
};

/// Hints take at most the cache's size divided by this number, so that they evict neither each
/// other nor the results that the next stage reads.
const CACHE_SHARE_DIVISOR: u64 = 4;

#[derive(Debug)]
pub struct HintQueue {
    bytes_max: u64,
    /// The hints of all nodes, oldest first.
    hints: Vec<QueuedHint>,
}

#[derive(Debug)]
struct QueuedHint {
    node: NodeKey,
    hinted: HintedTask,
    is_finished: bool,
}

/// The size of a task's hinted files.
pub(crate) fn hinted_bytes(hinted: &HintedTask) -> u64 {
    hinted.files.iter().map(|file| file.content.length).fold(0, u64::saturating_add)
}

impl HintQueue {
    pub fn new(cache_bytes: u64) -> HintQueue {
        HintQueue { bytes_max: cache_bytes / CACHE_SHARE_DIVISOR, hints: Vec::new() }
    }

    pub fn on_hints(&mut self, InputHints { node, kept, added }: InputHints) {
        self.hints.retain(|hint| hint.node != node || kept.contains(&hint.hinted.task));

        let count = self.hints.iter().filter(|hint| hint.node == node).count();
        for mut hinted in added.into_iter().take(HINTED_TASKS_MAX.saturating_sub(count)) {
            hinted.files.truncate(HINTED_FILES_MAX);
            self.hints.push(QueuedHint { node, hinted, is_finished: false });
        }
    }

    pub fn on_node_gone(&mut self, node: NodeKey) {
        self.hints.retain(|hint| hint.node != node);
    }

    /// Forgets all hints, because the leader of a new session does not know them.
    pub fn on_new_session(&mut self) {
        self.hints.clear();
    }

    /// Notes that a hint was fetched or given up. It is not tried again, since its task will
    /// download whatever is missing.
    pub fn on_finished(&mut self, task: TaskKey) {
        for hint in self.hints.iter_mut().filter(|hint| hint.hinted.task == task) {
            hint.is_finished = true;
        }
    }

    /// The oldest unfinished hint that fits into the hints' share of the cache.
    pub fn next_hint(&self) -> Option<&HintedTask> {
        let finished = self.hints.iter().filter(|hint| hint.is_finished);
        let used_bytes =
            finished.map(|hint| hinted_bytes(&hint.hinted)).fold(0, u64::saturating_add);

        let unfinished = self.hints.iter().filter(|hint| !hint.is_finished);
        unfinished
            .map(|hint| &hint.hinted)
            .find(|hinted| used_bytes.saturating_add(hinted_bytes(hinted)) <= self.bytes_max)
    }

    pub fn contains(&self, task: TaskKey) -> bool {
        self.hints.iter().any(|hint| hint.hinted.task == task)
    }

    /// The number of hints. The leader sends at most one for each running task.
    pub fn task_count(&self) -> u32 {
        u32::try_from(self.hints.len()).unwrap_or(u32::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lote_types::content::{ChunkId, ChunkLayout, Manifest};
    use lote_types::protocol::input_hints::HintedFile;

    /// Each added task is its key and the length of its one file.
    fn hints(node: u32, kept: &[u64], added: &[(u64, u64)]) -> InputHints {
        let hinted = |&(task, length): &(u64, u64)| {
            let content = Manifest { length, root: ChunkId([1; 32]), tree: ChunkLayout::Chunk };
            let files = vec![HintedFile { blob: format!("inputs/{task}"), content }];
            HintedTask { task: TaskKey(task), files }
        };
        InputHints {
            node: NodeKey(node),
            kept: kept.iter().copied().map(TaskKey).collect(),
            added: added.iter().map(hinted).collect(),
        }
    }

    fn fetch_all(queue: &mut HintQueue) -> Vec<u64> {
        let mut fetched = Vec::new();
        while let Some(task) = queue.next_hint().map(|hinted| hinted.task) {
            queue.on_finished(task);
            fetched.push(task.0);
        }
        fetched
    }

    #[test]
    fn hints_take_at_most_a_quarter_of_the_cache() {
        let mut queue = HintQueue::new(400);
        queue.on_hints(hints(1, &[], &[(1, 101), (2, 60), (3, 60), (4, 40)]));
        assert_eq!(fetch_all(&mut queue), [2, 4]);

        queue.on_hints(hints(1, &[1, 3, 4], &[]));
        assert_eq!(fetch_all(&mut queue), [3], "task 2 has started, so its share is free");
    }

    #[test]
    fn a_message_withdraws_only_hints_of_its_own_node() {
        let mut queue = HintQueue::new(400);
        queue.on_hints(hints(1, &[], &[(1, 1), (2, 1)]));
        queue.on_hints(hints(2, &[], &[(3, 1)]));
        queue.on_hints(hints(3, &[], &[(4, 1)]));

        queue.on_hints(hints(1, &[2], &[(5, 1)]));
        queue.on_node_gone(NodeKey(3));
        assert!(!queue.contains(TaskKey(1)));
        assert_eq!(fetch_all(&mut queue), [2, 3, 5]);
    }

    #[test]
    fn a_node_has_a_bounded_number_of_hints() {
        let mut queue = HintQueue::new(u64::MAX);
        let added: Vec<(u64, u64)> = (0..100).map(|task| (task, 1)).collect();
        queue.on_hints(hints(1, &[], &added));
        assert_eq!(queue.task_count() as usize, HINTED_TASKS_MAX);
    }
}
