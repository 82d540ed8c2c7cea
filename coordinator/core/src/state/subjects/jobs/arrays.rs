//! The arrays of a job, whose tasks have no rows until they change.

use super::Jobs;
use crate::state::applying::apply_context::{ApplyContext, RECORDS_MAX};
use crate::state::collections::lazy_box::ConstEmpty;
use crate::state::command::{SteppedRange, TaskArray};
use crate::state::persistence::keys;
use crate::state::persistence::stored_row::LoadError;
use crate::state::records::{TaskPlace, TaskRecord};
use crate::state::reply::RecordVersion;
use crate::state::subjects::tasks::Tasks;
use lote_types::model::{
    AccountId, JobKey, NodeKey, TaskConstraints, TaskDependencyRules, TaskId, TaskKey,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

/// The data that all tasks of an array share.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArrayRecord {
    /// The key reserved for the array's first task; unique among arrays.
    pub key: TaskKey,
    pub account: AccountId,
    pub job: JobKey,
    pub array: TaskArray,
    /// The tasks' constraints, with the job's defaults filled in when the array was added.
    pub constraints: TaskConstraints,
    pub affinity: Option<NodeKey>,
}

/// A segment of an array: tasks that were added together and have consecutive keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArraySegmentRecord {
    pub first: TaskKey,
    pub job: JobKey,
    pub array: TaskKey,
    /// The position of the first task in the array.
    pub place: u32,
    pub count: u32,
    /// The version that the tasks got when they were added.
    pub version: RecordVersion,
    /// Whether the tasks had to wait for dependencies when they were added.
    pub dependent: bool,
    /// One bit per task, starting at the lowest bit of the first byte: set if the task has its own
    /// row or was removed. Trailing zero bytes are omitted.
    pub apart: Vec<u8>,
}

impl ArraySegmentRecord {
    pub fn offset(&self, task: TaskKey) -> Option<u32> {
        let offset = u32::try_from(task.0.checked_sub(self.first.0)?).ok()?;
        (offset < self.count).then_some(offset)
    }

    pub fn key(&self, offset: u32) -> TaskKey {
        TaskKey(self.first.0 + u64::from(offset))
    }

    pub fn is_apart(&self, offset: u32) -> bool {
        self.apart.get(offset as usize / 8).is_some_and(|byte| byte & (1 << (offset % 8)) != 0)
    }

    pub fn set_apart(&mut self, offset: u32) -> bool {
        if self.is_apart(offset) {
            return false;
        }

        let byte_index = offset as usize / 8;
        if self.apart.len() <= byte_index {
            self.apart.resize(byte_index + 1, 0);
        }
        if let Some(byte) = self.apart.get_mut(byte_index) {
            *byte |= 1 << (offset % 8);
        }

        true
    }

    /// The record of the task at `offset`, as it was when added.
    pub fn task(&self, array: &ArrayRecord, offset: u32) -> TaskRecord {
        let id = TaskId::of_number(array.array.numbers.number_at(self.place + offset));
        TaskRecord {
            place: if self.dependent { TaskPlace::Dependent } else { TaskPlace::Ready },
            slots: array.array.task.slots.max(1),
            constraints: array.constraints,
            affinity: array.affinity,
            ..TaskRecord::new(self.key(offset), array.account, array.job, id, self.version)
        }
    }
}

#[derive(Debug, Clone)]
struct ArraySegment {
    record: ArraySegmentRecord,
    /// The number of the segment's tasks that still exist.
    alive: u32,
}

/// The arrays of one job.
#[derive(Debug, Clone, Default)]
pub struct Arrays {
    arrays: BTreeMap<TaskKey, Arc<ArrayRecord>>,
    /// Array segments by the key of their first task.
    segments: BTreeMap<TaskKey, ArraySegment>,
}

impl ConstEmpty for Arrays {
    const EMPTY: &'static Self = &Arrays { arrays: BTreeMap::new(), segments: BTreeMap::new() };
}

impl Arrays {
    pub fn is_empty(&self) -> bool {
        self.arrays.is_empty()
    }

    fn segment_of(&self, task: TaskKey) -> Option<(u32, &ArraySegment)> {
        let (_, segment) = self.segments.range(..=task).next_back()?;
        Some((segment.record.offset(task)?, segment))
    }

    fn segment_mut(&mut self, task: TaskKey) -> Option<(u32, &mut ArraySegment)> {
        let (_, segment) = self.segments.range_mut(..=task).next_back()?;
        Some((segment.record.offset(task)?, segment))
    }

    /// The arrays, in the order in which they were added.
    pub fn records(&self) -> impl DoubleEndedIterator<Item = &Arc<ArrayRecord>> {
        self.arrays.values()
    }

    /// The array that a task belongs to, and the task's position in it.
    pub fn array_of(&self, task: TaskKey) -> Option<(&ArrayRecord, u32)> {
        let (offset, segment) = self.segment_of(task)?;
        Some((self.arrays.get(&segment.record.array)?, segment.record.place + offset))
    }

    /// Marks an array task as having its own row. Returns the key of its segment, or `None` if the
    /// task was already marked.
    pub fn set_apart(&mut self, task: TaskKey) -> Option<TaskKey> {
        let (offset, segment) = self.segment_mut(task)?;
        segment.record.set_apart(offset).then_some(segment.record.first)
    }

    /// Whether an array has no tasks. Assumes that the task keys of different arrays do not
    /// interleave.
    fn has_no_tasks(&self, array: TaskKey) -> bool {
        let next = self.segments.range((Bound::Included(array), Bound::Unbounded)).next();
        next.is_none_or(|(_, segment)| segment.record.array != array)
    }

    /// Checks the invariants of the arrays, for [`crate::state::invariants`].
    pub fn check(&self, tasks: &Tasks, is_growing: bool) -> Result<(), String> {
        for ArraySegment { record, alive } in self.segments.values() {
            let array =
                self.arrays.get(&record.array).ok_or_else(|| format!("{record:?} has no array"))?;
            let mut found = 0;
            for offset in 0..record.count {
                let task = tasks.get(record.key(offset));
                found += u32::from(task.is_some());
                if !record.is_apart(offset) && task != Some(&record.task(array, offset)) {
                    return Err(format!(
                        "{task:?} has no row and is not as it was added, in {record:?}"
                    ));
                }
            }

            if found != *alive || found == 0 {
                return Err(format!("{found} tasks are there, {alive} are counted, of {record:?}"));
            }
        }

        let mut complete_arrays = self.arrays.keys().rev().skip(usize::from(is_growing));
        complete_arrays
            .find(|array| self.has_no_tasks(**array))
            .map_or(Ok(()), |array| Err(format!("{array} has no tasks")))
    }
}

/// The store rows that exist for a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StoredTaskRows {
    /// A record row and a spec row: the task belongs to no array.
    All,
    /// Only a record row; the array's row holds the rest.
    Record,
    None,
}

impl SteppedRange {
    pub(in crate::state) fn number_at(self, index: u32) -> u32 {
        self.first.saturating_add(self.step.saturating_mul(index))
    }
}

impl TaskArray {
    pub(in crate::state) fn shared_ties(&self) -> Option<Arc<TaskDependencyRules>> {
        Some(&self.task.ties).filter(|ties| !ties.is_empty()).cloned().map(Arc::new)
    }
}

impl Jobs {
    /// Adds an array that has no tasks yet.
    pub fn add_array(&mut self, context: &mut ApplyContext, array: ArrayRecord) {
        if let Some(job) = self.by_key.get_mut(&array.job) {
            context.put_array(&array);
            job.arrays.arrays.insert(array.key, Arc::new(array));
        }
    }

    /// Adds a segment of which `alive` tasks have been created.
    pub fn add_array_segment(
        &mut self,
        context: &mut ApplyContext,
        record: ArraySegmentRecord,
        alive: u32,
    ) {
        if let Some(job) = self.by_key.get_mut(&record.job) {
            context.put(keys::array_segment(job.record.account, record.first), &record);
            job.arrays.segments.insert(record.first, ArraySegment { record, alive });
        }
    }

    /// Records that a task has a row of its own now, if it is one of an array.
    pub fn give_task_own_row(&mut self, context: &mut ApplyContext, key: JobKey, task: TaskKey) {
        if let Some(job) = self.by_key.get_mut(&key)
            && let Some(first) = job.arrays.allocated().and_then(|arrays| arrays.set_apart(task))
        {
            context.stretches.insert((job.record.account, key, first));
        }
    }

    /// Removes `array` (default: the job's last array) if it has no tasks. The last array stays
    /// while it is still being added (`is_growing`).
    pub fn drop_empty_array(
        &mut self,
        context: &mut ApplyContext,
        job_key: JobKey,
        array: Option<TaskKey>,
        is_growing: bool,
    ) {
        let Some(job) = self.by_key.get_mut(&job_key) else { return };
        let last = job.arrays.arrays.keys().next_back().copied();
        let Some(array) = array.or(last).filter(|array| !is_growing || Some(*array) != last) else {
            return;
        };

        if job.arrays.has_no_tasks(array) && job.arrays.arrays.remove(&array).is_some() {
            context.delete(keys::array(job.record.account, array));
        }
    }

    /// Removes a task from its array, and returns which rows the task has.
    pub fn leave_array(
        &mut self,
        context: &mut ApplyContext,
        task: &TaskRecord,
        is_growing: bool,
    ) -> StoredTaskRows {
        let Some(job) = self.by_key.get_mut(&task.job) else { return StoredTaskRows::All };
        let Some((offset, segment)) = job.arrays.segment_mut(task.key) else {
            return StoredTaskRows::All;
        };

        let rows = if segment.record.set_apart(offset) {
            StoredTaskRows::None
        } else {
            StoredTaskRows::Record
        };

        segment.alive = segment.alive.saturating_sub(1);
        let first = segment.record.first;
        let array = segment.record.array;
        let is_empty = segment.alive == 0;
        context.stretches.insert((task.account, task.job, first));
        if is_empty {
            job.arrays.segments.remove(&first);
            self.drop_empty_array(context, task.job, Some(array), is_growing);
        }

        rows
    }

    /// Writes the rows of changed array segments, and deletes the rows of removed segments.
    pub fn write_array_segments(&self, context: &mut ApplyContext) {
        while let Some((account, job, first)) = context.stretches.pop_first() {
            let segment = self.by_key.get(&job).and_then(|job| job.arrays.segments.get(&first));
            match segment {
                Some(segment) => context.put(keys::array_segment(account, first), &segment.record),
                None => context.delete(keys::array_segment(account, first)),
            }
        }
    }

    /// Loads arrays and recreates their tasks that have no rows. All tasks with rows must already
    /// be loaded.
    pub fn load_arrays(
        &mut self,
        arrays: Vec<ArrayRecord>,
        segments: Vec<ArraySegmentRecord>,
        tasks: &mut Tasks,
    ) -> Result<(), LoadError> {
        let orphaned = |record: &dyn std::fmt::Debug| {
            LoadError::Inconsistent(format!(
                "an array record belongs to a job or array that does not exist: {record:?}"
            ))
        };

        for array in arrays {
            let job = self.by_key.get_mut(&array.job).ok_or_else(|| orphaned(&array))?;
            job.arrays.arrays.insert(array.key, Arc::new(array));
        }

        for record in segments {
            let job = self.by_key.get_mut(&record.job).ok_or_else(|| orphaned(&record))?;
            let array =
                job.arrays.arrays.get(&record.array).cloned().ok_or_else(|| orphaned(&record))?;
            if record.count as usize > RECORDS_MAX {
                return Err(LoadError::Inconsistent(format!(
                    "an array record contains too many tasks: {record:?}"
                )));
            }

            let ties = array.array.shared_ties();
            let mut alive = 0;
            for offset in 0..record.count {
                let key = record.key(offset);
                if !record.is_apart(offset) {
                    tasks.load_array_element(record.task(&array, offset));
                } else if !tasks.contains(key) {
                    continue;
                }
                alive += 1;
                if let Some(ties) = &ties {
                    job.dependencies.insert(key, ties.clone());
                }
            }

            job.arrays.segments.insert(record.first, ArraySegment { record, alive });
        }

        Ok(())
    }
}
