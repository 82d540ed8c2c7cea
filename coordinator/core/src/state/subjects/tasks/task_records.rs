//! The records of all tasks. Most tasks in a cluster have ended, so ended tasks are packed: they
//! take a few dozen bytes instead of hundreds. Packing is transparent to readers; a change unpacks
//! the task's group.
//!
//! Packing is not part of the replicated state: coordinators may pack different tasks at different
//! times.

use super::packed_ended_tasks::{GROUP_TASKS, PackGroup, PackedTasks};
use crate::state::collections::dense_map::{DenseMap, SequentialKey};
use crate::state::records::{TaskPlace, TaskRecord};
use lote_types::model::{AccountId, AttemptRef, JobKey, TaskKey};
use std::borrow::Borrow;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Maximum number of groups that may stay unpacked after being read.
const OPENED_GROUPS_MAX: usize = 256;

impl SequentialKey for PackGroup {
    fn number(self) -> u64 {
        self.0
    }
}

/// Groups that were unpacked for reading.
#[derive(Debug, Default)]
struct OpenedGroups(Mutex<Vec<PackGroup>>);

impl OpenedGroups {
    fn groups(&self) -> MutexGuard<'_, Vec<PackGroup>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Clone for OpenedGroups {
    fn clone(&self) -> OpenedGroups {
        OpenedGroups(Mutex::new(self.groups().clone()))
    }
}

#[derive(Debug, Clone, Default)]
pub struct TaskRecords {
    unpacked: DenseMap<TaskKey, TaskRecord>,
    packed: DenseMap<PackGroup, PackedTasks>,
    packed_tasks: usize,
    /// Groups that may have ended tasks to pack.
    changed: Vec<PackGroup>,
    opened: OpenedGroups,
}

fn has_ended(task: &TaskRecord) -> bool {
    matches!(task.place, TaskPlace::Completed { .. }) && task.ending.is_none()
}

impl TaskRecords {
    pub fn len(&self) -> usize {
        self.unpacked.len() + self.packed_tasks
    }

    pub fn packed_len(&self) -> usize {
        self.packed_tasks
    }

    fn packed(&self, key: TaskKey) -> Option<&PackedTasks> {
        self.packed.get(PackGroup::containing(key)).filter(|packed| packed.contains(key))
    }

    pub fn contains(&self, key: TaskKey) -> bool {
        self.unpacked.contains_key(key) || self.packed(key).is_some()
    }

    pub fn get(&self, key: impl Borrow<TaskKey>) -> Option<&TaskRecord> {
        let key = *key.borrow();
        self.unpacked.get(key).or_else(|| {
            self.packed(key)?.get(key, || self.record_opened(PackGroup::containing(key)))
        })
    }

    /// The account and the job of an attempt's task; `None` if the task or the attempt number is
    /// unknown.
    ///
    /// Each host's late report of usage touches many groups. Unpacking them would take a third of a
    /// busy leader's time.
    pub fn job_of(&self, AttemptRef { task, attempt }: AttemptRef) -> Option<(AccountId, JobKey)> {
        let common = self.packed(task).and_then(|packed| packed.common_job);
        if let Some(common) = common.filter(|common| attempt <= common.attempt) {
            return Some((common.account, common.job));
        }

        let task = self.get(task).filter(|task| attempt <= task.attempt)?;
        Some((task.account, task.job))
    }

    fn record_opened(&self, group: PackGroup) {
        self.opened.groups().push(group);
    }

    /// Returns a record for modification. The caller must call [`TaskRecords::mark_changed`]
    /// afterwards.
    pub fn get_mut(&mut self, key: TaskKey) -> Option<&mut TaskRecord> {
        self.unpack(key);
        self.unpacked.get_mut(key)
    }

    fn unpack(&mut self, key: TaskKey) {
        if self.packed(key).is_none() {
            return;
        }

        let packed = self.packed.remove(PackGroup::containing(key));
        for record in packed.iter().flat_map(|packed| packed.unpack()) {
            self.packed_tasks -= 1;
            self.unpacked.insert(record.key, record);
        }
    }

    pub fn insert(&mut self, key: TaskKey, record: TaskRecord) {
        self.unpack(key);
        self.unpacked.insert(key, record);
    }

    /// Loads a stored record. Records arrive account by account, in key order.
    pub fn load(&mut self, record: TaskRecord) {
        let key = record.key;
        self.insert(key, record);
        if self.changed.last().is_some_and(|group| *group != PackGroup::containing(key)) {
            self.tidy(TaskKey::default());
        }
        self.mark_changed(key);
    }

    pub fn remove(&mut self, key: TaskKey) -> Option<Box<TaskRecord>> {
        if let Some(removed) = self.unpacked.remove(key) {
            self.mark_changed(key);
            return Some(removed);
        }

        // The group's other tasks stay packed.
        let removed = self.get(key)?.clone();
        let group = PackGroup::containing(key);
        self.packed_tasks -= 1;
        if !self.packed.get_mut(group)?.remove(key) {
            self.packed.remove(group);
        }

        Some(Box::new(removed))
    }

    /// Notes that a task may have ended, so that it is packed soon.
    pub fn mark_changed(&mut self, key: TaskKey) {
        let group = PackGroup::containing(key);
        if self.changed.last() != Some(&group) {
            self.changed.push(group);
        }
    }

    /// Packs ended tasks, and the groups that were unpacked for reading. `newest`: the last task
    /// that was added.
    pub fn tidy(&mut self, newest: TaskKey) {
        while let Some(group) = self.changed.pop() {
            self.pack(group, group < PackGroup::containing(newest));
        }

        if self.has_many_opened_groups() {
            self.close_opened_groups();
        }
    }

    /// Whether too many groups are unpacked.
    pub fn has_many_opened_groups(&self) -> bool {
        self.opened.groups().len() > OPENED_GROUPS_MAX
    }

    fn close_opened_groups(&mut self) {
        for group in std::mem::take(&mut *self.opened.groups()) {
            if let Some(packed) = self.packed.get_mut(group) {
                packed.close();
            }
        }
    }

    /// Packs a group's ended tasks. Waits until the unpacked ended tasks fill half a group, or all
    /// tasks of a full group have ended.
    fn pack(&mut self, group: PackGroup, is_full: bool) {
        let unpacked_tasks = || group.keys().filter_map(|key| self.unpacked.get(key));
        let ended = unpacked_tasks().filter(|task| has_ended(task)).count();
        let has_all_ended = is_full && unpacked_tasks().all(has_ended);
        if ended == 0 || (!has_all_ended && ended < GROUP_TASKS as usize / 2) {
            return;
        }

        let mut records: Vec<TaskRecord> =
            unpacked_tasks().filter(|task| has_ended(task)).cloned().collect();
        let already_packed = self.packed.get(group);
        records.extend(already_packed.into_iter().flat_map(PackedTasks::unpack));
        records.sort_unstable_by_key(|task| task.key);

        // If encoding fails, the group stays as it is.
        let Ok(packed) = PackedTasks::new(group, &records) else { return };
        for record in &records {
            self.unpacked.remove(record.key);
        }
        self.packed_tasks += ended;
        self.packed.insert(group, packed);
    }

    /// The unfinished tasks in key order; `None` if finding them would read more than `limit`
    /// records.
    pub fn unfinished(&self, limit: usize) -> Option<impl Iterator<Item = &TaskRecord>> {
        let is_open = |task: &&TaskRecord| !matches!(task.place, TaskPlace::Completed { .. });
        (self.unpacked.len() <= limit).then(|| self.unpacked.values().filter(is_open))
    }

    /// All tasks in the order of their keys.
    pub fn values(&self) -> impl Iterator<Item = &TaskRecord> {
        self.iter_from(TaskKey::default())
    }

    /// Iterates over the tasks in key order, starting at `key`.
    pub fn iter_from(&self, key: TaskKey) -> impl Iterator<Item = &TaskRecord> {
        let group = PackGroup::containing(key);
        let packed =
            self.packed.values_from_page(group).skip_while(move |packed| packed.group < group);
        let packed =
            packed.flat_map(move |packed| packed.open(move || self.record_opened(packed.group)));
        let packed = packed.skip_while(move |task| task.key < key);
        let unpacked = self.unpacked.values_from_page(key).skip_while(move |task| task.key < key);

        let mut unpacked = unpacked.peekable();
        let mut packed = packed.peekable();
        std::iter::from_fn(move || {
            let next_is_unpacked = match (unpacked.peek(), packed.peek()) {
                (Some(unpacked), Some(packed)) => unpacked.key < packed.key,
                (unpacked, _) => unpacked.is_some(),
            };
            if next_is_unpacked { unpacked.next() } else { packed.next() }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::reply::RecordVersion;
    use lote_types::model::{Attempt, TaskId, TaskResult, Timestamp};
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    #[test]
    fn the_job_of_a_packed_task_is_found_without_unpacking() {
        let mut tasks = TaskRecords::default();
        for key in PackGroup(1).keys() {
            let version = RecordVersion { etag: 1, modified: Timestamp(1) };
            let task = TaskRecord::new(key, AccountId(1), JobKey(7), TaskId::of_number(0), version);
            let place = TaskPlace::Completed { result: TaskResult::Success };
            tasks.load(TaskRecord { place, attempt: Attempt(1), ..task });
        }
        tasks.tidy(TaskKey(30));
        assert_eq!(tasks.packed_len(), tasks.len());

        let job = tasks.job_of(AttemptRef { task: TaskKey(GROUP_TASKS), attempt: Attempt(1) });
        assert_eq!(job, Some((AccountId(1), JobKey(7))));
        assert!(tasks.opened.groups().is_empty());
    }

    proptest! {
        #[test]
        fn packed_tasks_are_found_changed_and_removed_as_others_are(
            ops in proptest::collection::vec((0_u8..4, 1_u64..30), 0..200),
            from in 0_u64..32,
        ) {
            let mut tasks = TaskRecords::default();
            let mut tree = BTreeMap::new();
            for (time, (op, number)) in ops.into_iter().enumerate() {
                let key = TaskKey(number);
                let version = RecordVersion { etag: time as u64, modified: Timestamp(1 << 40) };
                let id = TaskId::new(&format!("Task-{}", number * number)).unwrap();
                if op == 0 {
                    prop_assert_eq!(tasks.remove(key).map(|task| *task), tree.remove(&key));
                } else if op == 1 && !tree.contains_key(&key) {
                    let job = JobKey(u32::try_from(number / 10).unwrap());
                    let task = TaskRecord::new(key, AccountId(1), job, id, version);
                    tree.insert(key, task.clone());
                    tasks.insert(key, task);
                } else if let Some(task) = tasks.get_mut(key) {
                    let result = TaskResult::Success;
                    task.place =
                        if op == 2 { TaskPlace::Ready } else { TaskPlace::Completed { result } };
                    task.version = version;
                    task.attempt.0 += 1;
                    tree.insert(key, task.clone());
                    tasks.mark_changed(key);
                }
                tasks.tidy(TaskKey(30));
                prop_assert_eq!((tasks.len(), tasks.get(key)), (tree.len(), tree.get(&key)));
                for attempt in (0..4).map(Attempt) {
                    let known = tree.get(&key).filter(|task| attempt <= task.attempt);
                    let job = tasks.job_of(AttemptRef { task: key, attempt });
                    prop_assert_eq!(job, known.map(|task| (task.account, task.job)));
                }
            }
            prop_assert!(tasks.values().eq(tree.values()));
            prop_assert!(
                tasks.iter_from(TaskKey(from)).eq(tree.range(TaskKey(from)..).map(|(_, task)| task))
            );
            let open = tree.values().filter(|task| task.place == TaskPlace::Ready);
            prop_assert!(tasks.unfinished(30).unwrap().eq(open));
        }
    }
}
