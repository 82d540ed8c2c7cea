//! The records of all tasks. Most tasks in a cluster have ended, so ended tasks are packed: they
//! take a few dozen bytes instead of hundreds. Packing is transparent to readers; a change unpacks
//! the task's group.
//!
//! Packing is not part of the replicated state: coordinators may pack different tasks at different
//! times.

use super::packed::{GROUP_TASKS, Group, Packed};
use crate::state::records::{TaskPlace, TaskRecord};
use crate::state::table::{Counted, Numbered};
use lote_types::model::{AccountId, AttemptRef, JobKey, TaskKey};
use std::borrow::Borrow;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Maximum number of groups that may stay unpacked after being read.
const OPENED_MAX: usize = 256;

impl Counted for Group {
    fn number(self) -> u64 {
        self.0
    }
}

/// Groups that were unpacked for reading.
#[derive(Debug, Default)]
struct Opened(Mutex<Vec<Group>>);

impl Opened {
    fn groups(&self) -> MutexGuard<'_, Vec<Group>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Clone for Opened {
    fn clone(&self) -> Opened {
        Opened(Mutex::new(self.groups().clone()))
    }
}

#[derive(Debug, Clone, Default)]
pub(in crate::state) struct Tasks {
    loose: Numbered<TaskKey, TaskRecord>,
    packed: Numbered<Group, Packed>,
    packed_tasks: usize,
    /// Groups that may have ended tasks to pack.
    changed: Vec<Group>,
    opened: Opened,
}

fn has_ended(task: &TaskRecord) -> bool {
    matches!(task.place, TaskPlace::Completed { .. }) && task.ending.is_none()
}

impl Tasks {
    pub fn len(&self) -> usize {
        self.loose.len() + self.packed_tasks
    }

    pub fn packed_len(&self) -> usize {
        self.packed_tasks
    }

    fn packed(&self, key: TaskKey) -> Option<&Packed> {
        self.packed.get(Group::of(key)).filter(|packed| packed.has(key))
    }

    pub fn contains(&self, key: TaskKey) -> bool {
        self.loose.contains_key(key) || self.packed(key).is_some()
    }

    pub fn get(&self, key: impl Borrow<TaskKey>) -> Option<&TaskRecord> {
        let key = *key.borrow();
        self.loose
            .get(key)
            .or_else(|| self.packed(key)?.get(key, || self.note_opened(Group::of(key))))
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

    fn note_opened(&self, group: Group) {
        self.opened.groups().push(group);
    }

    /// Returns a record for modification. The caller must call [`Tasks::changed`] afterwards.
    pub fn get_mut(&mut self, key: TaskKey) -> Option<&mut TaskRecord> {
        self.unpack(key);
        self.loose.get_mut(key)
    }

    fn unpack(&mut self, key: TaskKey) {
        if self.packed(key).is_none() {
            return;
        }

        let packed = self.packed.remove(Group::of(key));
        for record in packed.iter().flat_map(|packed| packed.unpack()) {
            self.packed_tasks -= 1;
            self.loose.insert(record.key, record);
        }
    }

    pub fn insert(&mut self, key: TaskKey, record: TaskRecord) {
        self.unpack(key);
        self.loose.insert(key, record);
    }

    /// Loads a stored record. Records arrive account by account, in key order.
    pub fn load(&mut self, record: TaskRecord) {
        let key = record.key;
        self.insert(key, record);
        if self.changed.last().is_some_and(|group| *group != Group::of(key)) {
            self.tidy(TaskKey::default());
        }
        self.changed(key);
    }

    pub fn remove(&mut self, key: TaskKey) -> Option<Box<TaskRecord>> {
        if let Some(removed) = self.loose.remove(key) {
            self.changed(key);
            return Some(removed);
        }

        // The group's other tasks stay packed.
        let removed = self.get(key)?.clone();
        let group = Group::of(key);
        self.packed_tasks -= 1;
        if !self.packed.get_mut(group)?.remove(key) {
            self.packed.remove(group);
        }

        Some(Box::new(removed))
    }

    /// Notes that a task may have ended, so that it is packed soon.
    pub fn changed(&mut self, key: TaskKey) {
        let group = Group::of(key);
        if self.changed.last() != Some(&group) {
            self.changed.push(group);
        }
    }

    /// Packs ended tasks, and the groups that were unpacked for reading. `newest`: the last task
    /// that was added.
    pub fn tidy(&mut self, newest: TaskKey) {
        while let Some(group) = self.changed.pop() {
            self.pack(group, group < Group::of(newest));
        }

        if self.has_many_open() {
            self.close();
        }
    }

    /// Whether too many groups are unpacked.
    pub fn has_many_open(&self) -> bool {
        self.opened.groups().len() > OPENED_MAX
    }

    fn close(&mut self) {
        for group in std::mem::take(&mut *self.opened.groups()) {
            if let Some(packed) = self.packed.get_mut(group) {
                packed.close();
            }
        }
    }

    /// Packs a group's ended tasks. Waits until the unpacked ended tasks fill half a group, or all
    /// tasks of a full group have ended.
    fn pack(&mut self, group: Group, is_full: bool) {
        let here = || group.keys().filter_map(|key| self.loose.get(key));
        let ended = here().filter(|task| has_ended(task)).count();
        let is_whole = is_full && here().all(has_ended);
        if ended == 0 || (!is_whole && ended < GROUP_TASKS as usize / 2) {
            return;
        }

        let mut records: Vec<TaskRecord> = here().filter(|task| has_ended(task)).cloned().collect();
        let before = self.packed.get(group);
        records.extend(before.into_iter().flat_map(Packed::unpack));
        records.sort_unstable_by_key(|task| task.key);

        // If encoding fails, the group stays as it is.
        let Ok(packed) = Packed::new(group, &records) else { return };
        for record in &records {
            self.loose.remove(record.key);
        }
        self.packed_tasks += ended;
        self.packed.insert(group, packed);
    }

    /// The unfinished tasks in key order; `None` if finding them would read more than `most`
    /// records.
    pub fn open(&self, most: usize) -> Option<impl Iterator<Item = &TaskRecord>> {
        let is_open = |task: &&TaskRecord| !matches!(task.place, TaskPlace::Completed { .. });
        (self.loose.len() <= most).then(|| self.loose.values().filter(is_open))
    }

    /// All tasks in the order of their keys.
    pub fn values(&self) -> impl Iterator<Item = &TaskRecord> {
        self.from(TaskKey::default())
    }

    /// Iterates over the tasks in key order, starting at `key`.
    pub fn from(&self, key: TaskKey) -> impl Iterator<Item = &TaskRecord> {
        let group = Group::of(key);
        let packed =
            self.packed.since_page_of(group).skip_while(move |packed| packed.group < group);
        let packed =
            packed.flat_map(move |packed| packed.open(move || self.note_opened(packed.group)));
        let packed = packed.skip_while(move |task| task.key < key);
        let loose = self.loose.since_page_of(key).skip_while(move |task| task.key < key);

        let mut loose = loose.peekable();
        let mut packed = packed.peekable();
        std::iter::from_fn(move || {
            let is_loose = match (loose.peek(), packed.peek()) {
                (Some(loose), Some(packed)) => loose.key < packed.key,
                (loose, _) => loose.is_some(),
            };
            if is_loose { loose.next() } else { packed.next() }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::reply::Version;
    use lote_types::model::{Attempt, TaskId, TaskResult, Timestamp};
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    #[test]
    fn the_job_of_a_packed_task_is_found_without_unpacking() {
        let mut tasks = Tasks::default();
        for key in Group(1).keys() {
            let version = Version { etag: 1, modified: Timestamp(1) };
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
            let (mut tasks, mut tree) = (Tasks::default(), BTreeMap::new());
            for (time, (op, number)) in ops.into_iter().enumerate() {
                let key = TaskKey(number);
                let version = Version { etag: time as u64, modified: Timestamp(1 << 40) };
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
                    task.place = if op == 2 { TaskPlace::Ready } else { TaskPlace::Completed { result } };
                    task.version = version;
                    task.attempt.0 += 1;
                    tree.insert(key, task.clone());
                    tasks.changed(key);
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
            prop_assert!(tasks.from(TaskKey(from)).eq(tree.range(TaskKey(from)..).map(|(_, task)| task)));
            let open = tree.values().filter(|task| task.place == TaskPlace::Ready);
            prop_assert!(tasks.open(30).unwrap().eq(open));
        }
    }
}
