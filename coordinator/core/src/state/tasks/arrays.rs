//! Task arrays: one task template, stored once and run for each number of a range
//! (`docs/development/decisions/0019`).
//!
//! In memory an array task is an ordinary record, and every rule treats it as one. Only its storage
//! differs: the array's row holds the shared data, and a segment (or *stretch*: up to a thousand
//! tasks added together) records that the task exists. The task gets its own row when it first
//! changes; one bit in the segment marks that the task has its own row or was removed.

use super::check_dependencies_and_exits;
use crate::state::applying::apply_context::{ApplyContext, RECORDS_MAX};
use crate::state::applying::long_operations::{CursorOperation, CursorRecord};
use crate::state::applying::stored_message::StoredMessage;
use crate::state::cluster::{Cluster, LoadError};
use crate::state::cluster_version::ClusterVersion;
use crate::state::command::{CursorKey, SteppedRange, TaskArray};
use crate::state::index::{ConstEmpty, IndexedJob};
use crate::state::jobs::task_dependencies::canonical_number;
use crate::state::persistence::keys;
use crate::state::records::{TaskPlace, TaskRecord};
use crate::state::reply::{CommandOutcome, RecordVersion, Refusal, RefusalCode, Reply};
use lote_types::model::{
    AccountId, EnvironmentSetting, JobId, JobKey, NodeKey, OutputTo, ResourceSource,
    TaskConstraints, TaskDependencyRules, TaskId, TaskKey,
};
use lote_types::parse::parallel_placeholders::fill_plain;
use lote_types::spec::TaskSpec;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

/// Maximum tasks per array.
pub const ARRAY_MAX: u32 = 10_000_000;
/// The environment variable that holds an array task's number.
const INDEX_VARIABLE: &str = "LOTE_ARRAY_INDEX";
/// Placeholder that is replaced by the task's number.
const PLACEHOLDER: &str = "{}";

impl SteppedRange {
    /// The last number; `None` if there are no numbers, or the last is too large for a dependency
    /// range (`i32`).
    pub fn last(self) -> Option<u32> {
        let steps = self.count.checked_sub(1)?;
        let last = self.step.checked_mul(steps)?.checked_add(self.first)?;
        i32::try_from(last).is_ok().then_some(last)
    }

    fn number_at(self, index: u32) -> u32 {
        self.first.saturating_add(self.step.saturating_mul(index))
    }

    /// The position in this sequence of the task id `id`, read as a number; `None` if the sequence
    /// does not contain it.
    fn index_of(self, id: &TaskId) -> Option<u32> {
        let distance = u32::try_from(canonical_number(id)?).ok()?.checked_sub(self.first)?;
        let index = distance.checked_div(self.step)?;
        (distance % self.step == 0 && index < self.count).then_some(index)
    }
}

impl TaskArray {
    fn shared_ties(&self) -> Option<Arc<TaskDependencyRules>> {
        Some(&self.task.ties).filter(|ties| !ties.is_empty()).cloned().map(Arc::new)
    }

    /// The spec of the task at `index`: its number replaces `{}` in the command line, in the names
    /// of input files and in output paths. The spec is computed on each read and is not part of the
    /// state.
    fn spec(&self, index: u32) -> TaskSpec {
        let id = TaskId::of_number(self.numbers.number_at(index));
        let fill = |text: &mut String| {
            if text.contains(PLACEHOLDER) {
                *text = fill_plain(text, id.as_str());
            }
        };

        let mut spec = self.task.spec.clone();
        spec.command_template.take_if(|_| index > 0);
        if !spec.is_of_slurm() {
            fill(&mut spec.command_line);
        }

        for file in &mut spec.resource_files {
            fill(&mut file.file_path);
            match &mut file.source {
                ResourceSource::HttpUrl(url) => fill(url),
                ResourceSource::ContainerUrl { prefix, .. }
                | ResourceSource::AutoStorage { prefix, .. } => {
                    fill(prefix);
                }
                _ => {}
            }
        }

        if spec.others.as_str().contains(PLACEHOLDER)
            && let Some(output) = OutputTo::of(&spec.others)
        {
            let output = output.map(|path| fill_plain(&path, id.as_str()));
            spec.others.set(OutputTo::MEMBER, json!(output));
        }

        spec.environment.retain(|setting| setting.name != INDEX_VARIABLE);
        spec.environment.push(EnvironmentSetting {
            name: INDEX_VARIABLE.to_owned(),
            value: id.as_str().to_owned(),
        });
        spec.id = id;
        spec.fill_outputs();
        spec.fill_patterns();
        spec
    }
}

/// The data that all tasks of an array share.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::state) struct ArrayRecord {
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
pub(in crate::state) struct ArraySegmentRecord {
    first: TaskKey,
    job: JobKey,
    array: TaskKey,
    /// The position of the first task in the array.
    place: u32,
    count: u32,
    /// The version that the tasks got when they were added.
    version: RecordVersion,
    /// Whether the tasks had to wait for dependencies when they were added.
    dependent: bool,
    /// One bit per task, starting at the lowest bit of the first byte: set if the task has its own
    /// row or was removed. Trailing zero bytes are omitted.
    apart: Vec<u8>,
}

impl ArraySegmentRecord {
    fn offset(&self, task: TaskKey) -> Option<u32> {
        let offset = u32::try_from(task.0.checked_sub(self.first.0)?).ok()?;
        (offset < self.count).then_some(offset)
    }

    fn key(&self, offset: u32) -> TaskKey {
        TaskKey(self.first.0 + u64::from(offset))
    }

    fn is_apart(&self, offset: u32) -> bool {
        self.apart.get(offset as usize / 8).is_some_and(|byte| byte & (1 << (offset % 8)) != 0)
    }

    fn set_apart(&mut self, offset: u32) -> bool {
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
    fn task(&self, array: &ArrayRecord, offset: u32) -> TaskRecord {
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
pub(in crate::state) struct Arrays {
    arrays: BTreeMap<TaskKey, Arc<ArrayRecord>>,
    /// Array segments by the key of their first task.
    segments: BTreeMap<TaskKey, ArraySegment>,
}

/// The store rows that exist for a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::state) enum StoredTaskRows {
    /// A record row and a spec row: the task belongs to no array.
    All,
    /// Only a record row; the array's row holds the rest.
    Record,
    None,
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
    pub(in crate::state) fn check(
        &self,
        cluster: &Cluster,
        is_growing: bool,
    ) -> Result<(), String> {
        for ArraySegment { record, alive } in self.segments.values() {
            let array =
                self.arrays.get(&record.array).ok_or_else(|| format!("{record:?} has no array"))?;
            let mut found = 0;
            for offset in 0..record.count {
                let task = cluster.task(record.key(offset));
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

fn refuse(code: RefusalCode, detail: impl Into<String>) -> Result<(), Refusal> {
    Err(Refusal::new(code).because(detail))
}

/// Validates an array's number range (not empty, not too long, numbers not too large) and refuses
/// unsupported task settings.
fn check_shape(array: &TaskArray, version: ClusterVersion) -> Result<(), Refusal> {
    let invalid = |detail: String| refuse(RefusalCode::InvalidPropertyValue, detail);
    let numbers = array.numbers;
    if numbers.count > ARRAY_MAX {
        return invalid(
            StoredMessage::ArrayTooLarge { count: numbers.count, max: ARRAY_MAX }.text(version),
        );
    }

    let Some(last) = numbers.last().filter(|_| numbers.step > 0) else {
        return invalid(
            StoredMessage::InvalidArrayRange {
                count: numbers.count,
                first: numbers.first,
                step: numbers.step,
                max: i32::MAX,
            }
            .text(version),
        );
    };

    if array.task.spec.multi_instance.is_some() {
        return invalid(
            "tasks of an array run on one node each; add multi-instance tasks one by one"
                .to_owned(),
        );
    }

    let depends_on = &array.task.ties.depends_on;
    let is_own_number =
        |number: i64| (i64::from(numbers.first)..=i64::from(last)).contains(&number);
    let overlaps = depends_on.ranges.iter().any(|range| {
        i64::from(range.start) <= i64::from(last) && i64::from(range.end) >= numbers.first.into()
    });
    if overlaps
        || depends_on
            .ids
            .iter()
            .filter_map(TaskId::number)
            .any(|number| is_own_number(number.into()))
    {
        return invalid(
            StoredMessage::ArrayDependsOnItself { first: numbers.first, last }.text(version),
        );
    }

    Ok(())
}

impl Cluster {
    /// Refuses an array that the job cannot accept.
    pub(in crate::state) fn check_array(
        &self,
        job: &IndexedJob,
        array: &TaskArray,
    ) -> Result<(), Refusal> {
        check_shape(array, self.version())?;
        if self.cursors.contains_key(&CursorKey::Array(job.record.key)) {
            let detail = StoredMessage::AnotherArrayIsBeingAdded.text(self.version());
            return refuse(RefusalCode::OperationInvalidForCurrentState, detail);
        }

        let numbers = array.numbers;
        let chore_ids = [
            job.record.spec.preparation.as_deref().map(|task| &task.spec.id),
            job.record.spec.release.as_deref().map(|task| &task.spec.id),
        ];
        for id in chore_ids.into_iter().flatten().filter(|id| numbers.index_of(id).is_some()) {
            job.check_task_id(id)?;
        }

        // For a large array in a large job, only the first ids are checked now; `add_array_segment`
        // handles the rest.
        let taken = if numbers.count as usize > RECORDS_MAX && job.tasks.len() <= RECORDS_MAX {
            job.tasks.iter().map(|(id, _)| id).find(|id| numbers.index_of(id).is_some())
        } else {
            let mut ids = (0..numbers.count)
                .take(RECORDS_MAX)
                .map(|index| TaskId::of_number(numbers.number_at(index)));
            ids.find(|id| job.tasks.contains(id))
        };
        if let Some(taken) = taken {
            return refuse(
                RefusalCode::TaskExists,
                StoredMessage::ArrayTaskExists { id: taken.as_str() }.text(self.version()),
            );
        }

        self.check_packages(job.record.account, &array.task.spec.packages)?;
        self.check_time_limit(job, array.task.max_wall_clock)?;
        check_dependencies_and_exits(&job.record, &array.task.ties)
    }

    pub(in crate::state) fn add_array(
        &mut self,
        context: &mut ApplyContext,
        job: &JobId,
        array: &TaskArray,
    ) -> Reply {
        let key = self.find_job_accepting_tasks(context, job)?;
        let job = self.jobs.get(&key).ok_or_else(|| Refusal::new(RefusalCode::JobNotFound))?;
        self.check_array(job, array)?;
        self.check_waiting_tasks(context.account, self.owner(key), array.numbers.count.into())?;
        self.insert_array(context, key, array)
    }

    /// Inserts an array that the caller has already validated, and starts creating its tasks.
    pub(in crate::state) fn insert_array(
        &mut self,
        context: &mut ApplyContext,
        job_key: JobKey,
        array: &TaskArray,
    ) -> Reply {
        let affinity = self.resolve_affinity(job_key, &array.task.spec.affinity_id);
        let key = self.meta.last_task.next();
        let constraints = self.new_constraints(job_key, &array.task);
        let array = TaskArray {
            numbers: array.numbers,
            task: self.with_slurm_numbers(job_key, &array.task).into_owned(),
        };

        let job =
            self.jobs.get_mut(&job_key).ok_or_else(|| Refusal::new(RefusalCode::JobNotFound))?;
        let record = ArrayRecord {
            key,
            account: job.record.account,
            job: job_key,
            array,
            constraints,
            affinity,
        };

        context.put_array(&record);
        job.arrays.arrays.insert(key, Arc::new(record));

        self.advance_cursor(
            context,
            CursorRecord {
                key: CursorKey::Array(job_key),
                position: 0,
                work: CursorOperation::Array,
            },
        );
        Ok(CommandOutcome::Done)
    }

    /// Creates the next segment of tasks of the array being added, skipping ids that exist. Returns
    /// whether the array is complete.
    pub(in crate::state) fn add_array_segment(
        &mut self,
        context: &mut ApplyContext,
        job_key: JobKey,
        position: &mut u64,
    ) -> bool {
        self.on_tasks_added(context, job_key);
        let last = self.jobs.get(&job_key).and_then(|job| job.arrays.arrays.values().next_back());
        let Some(array) = last.cloned() else { return true };
        let numbers = array.array.numbers;

        let index = u32::try_from(*position).unwrap_or(u32::MAX);
        let count = numbers
            .count
            .saturating_sub(index)
            .min(u32::try_from(context.budget).unwrap_or(u32::MAX));
        if count == 0 {
            return index >= numbers.count;
        }

        context.budget = context.budget.saturating_sub(count as usize);
        let mut record = ArraySegmentRecord {
            first: self.meta.last_task.next(),
            job: job_key,
            array: array.key,
            place: index,
            count,
            version: self.next_version(context),
            dependent: false,
            apart: Vec::new(),
        };
        self.meta.last_task = record.key(count - 1);

        let ties = array.array.shared_ties();
        let mut alive = 0;
        let id_and_key =
            |offset| (TaskId::of_number(numbers.number_at(index + offset)), record.key(offset));
        let Some(job) = self.jobs.get_mut(&job_key) else { return true };
        for taken in job.tasks.insert_new((0..count).map(id_and_key).collect()) {
            if let Some(offset) = record.offset(taken) {
                record.set_apart(offset);
            }
        }

        for offset in 0..count {
            if record.is_apart(offset) {
                continue;
            }
            let key = record.key(offset);
            if let Some(ties) = &ties
                && let Some(job) = self.jobs.get_mut(&job_key)
            {
                job.dependencies.insert(key, ties.clone());
            }

            // One `dependent` flag serves the whole segment: its tasks are the newest, so satisfied
            // dependencies reach them last.
            record.dependent =
                self.state_from_dependencies(context, job_key, key) == TaskPlace::Dependent;
            let task = record.task(&array, offset);
            if let Some(job) = self.jobs.get_mut(&job_key) {
                job.record_manager(&task.id, key, task.created);
            }

            self.update_task_indexes(key, job_key, None, Some(self.index_entry(&task)));
            let id = task.id.clone();
            self.tasks.insert(key, task);
            self.update_superseded(context, job_key, &id);
            alive += 1;
        }

        if let Some(job) = self.jobs.get_mut(&job_key).filter(|_| alive > 0) {
            context.put(keys::array_segment(array.account, record.first), &record);
            job.arrays.segments.insert(record.first, ArraySegment { record, alive });
        }

        context.jobs.insert(job_key);
        *position += u64::from(count);
        *position >= u64::from(numbers.count)
    }

    /// Whether the id is reserved for an array task that has not been added yet.
    pub(in crate::state) fn is_reserved_by_array(&self, job: JobKey, id: &TaskId) -> bool {
        let Some(cursor) = self.cursors.get(&CursorKey::Array(job)) else { return false };
        let array = self.jobs.get(&job).and_then(|job| job.arrays.arrays.values().next_back());
        let index = array.and_then(|array| array.array.numbers.index_of(id));
        index.is_some_and(|index| u64::from(index) >= cursor.position)
    }

    /// Stops adding an array's remaining tasks because the job ends.
    pub(in crate::state) fn stop_array(&mut self, context: &mut ApplyContext, job: JobKey) {
        let key = CursorKey::Array(job);
        if self.cursors.contains_key(&key) {
            self.drop_cursor(context, key);
            self.drop_empty_array(context, job, None);
        }
    }

    /// Removes `array` (default: the job's last array) if it has no tasks and is not still being
    /// added.
    pub(in crate::state) fn drop_empty_array(
        &mut self,
        context: &mut ApplyContext,
        job_key: JobKey,
        array: Option<TaskKey>,
    ) {
        let is_growing = self.cursors.contains_key(&CursorKey::Array(job_key));
        let Some(job) = self.jobs.get_mut(&job_key) else { return };
        let last = job.arrays.arrays.keys().next_back().copied();
        let Some(array) = array.or(last).filter(|array| !is_growing || Some(*array) != last) else {
            return;
        };

        if job.arrays.has_no_tasks(array) && job.arrays.arrays.remove(&array).is_some() {
            context.delete(keys::array(job.record.account, array));
        }
    }

    /// Removes a task from its array, and returns which rows the task has.
    pub(in crate::state) fn leave_array(
        &mut self,
        context: &mut ApplyContext,
        task: &TaskRecord,
    ) -> StoredTaskRows {
        let Some(job) = self.jobs.get_mut(&task.job) else { return StoredTaskRows::All };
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
            self.drop_empty_array(context, task.job, Some(array));
        }

        rows
    }

    /// Writes the rows of changed array segments, and deletes the rows of removed segments.
    pub(in crate::state) fn write_array_segments(&self, context: &mut ApplyContext) {
        while let Some((account, job, first)) = context.stretches.pop_first() {
            let segment = self.jobs.get(&job).and_then(|job| job.arrays.segments.get(&first));
            match segment {
                Some(segment) => context.put(keys::array_segment(account, first), &segment.record),
                None => context.delete(keys::array_segment(account, first)),
            }
        }
    }

    /// Loads arrays and recreates their tasks that have no rows. All tasks with rows must already
    /// be loaded.
    pub(in crate::state) fn load_arrays(
        &mut self,
        arrays: Vec<ArrayRecord>,
        segments: Vec<ArraySegmentRecord>,
    ) -> Result<(), LoadError> {
        let orphaned = |record: &dyn std::fmt::Debug| {
            LoadError::Inconsistent(format!(
                "an array record belongs to a job or array that does not exist: {record:?}"
            ))
        };

        for array in arrays {
            let job = self.jobs.get_mut(&array.job).ok_or_else(|| orphaned(&array))?;
            job.arrays.arrays.insert(array.key, Arc::new(array));
        }

        for record in segments {
            let job = self.jobs.get_mut(&record.job).ok_or_else(|| orphaned(&record))?;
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
                    self.tasks.insert(key, record.task(&array, offset));
                } else if !self.tasks.contains(key) {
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

    /// The spec of a task of an array. `None`: the task belongs to no array, and its spec has a
    /// row.
    pub fn array_task_spec(&self, task: TaskKey) -> Option<TaskSpec> {
        let arrays = &self.jobs.get(&self.tasks.get(task)?.job)?.arrays;
        let (offset, segment) = arrays.segment_of(task)?;
        let array = &arrays.arrays.get(&segment.record.array)?.array;
        Some(array.spec(segment.record.place + offset))
    }

    /// The array that a task belongs to, with the key that identifies the array.
    pub fn array_of(&self, task: TaskKey) -> Option<(TaskKey, &TaskArray)> {
        let arrays = &self.jobs.get(&self.tasks.get(task)?.job)?.arrays;
        let key = arrays.segment_of(task)?.1.record.array;
        Some((key, &arrays.arrays.get(&key)?.array))
    }

    /// The arrays of a job, in the order in which they were added.
    pub fn arrays_of(&self, job: JobKey) -> impl Iterator<Item = &TaskArray> {
        let arrays = self.jobs.get(&job).into_iter().flat_map(|job| job.arrays.arrays.values());
        arrays.map(|record| &record.array)
    }

    /// The number of array tasks that are still to be added to a job.
    pub fn array_left(&self, job: JobKey) -> u64 {
        let Some(cursor) = self.cursors.get(&CursorKey::Array(job)) else { return 0 };
        let array = self.jobs.get(&job).and_then(|job| job.arrays.arrays.values().next_back());
        array
            .map_or(0, |array| u64::from(array.array.numbers.count).saturating_sub(cursor.position))
    }
}
