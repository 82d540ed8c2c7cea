//! Task arrays: one task template, stored once and run for each number of a range
//! (`docs/development/decisions/0019`).
//!
//! In memory an array task is an ordinary record, and every rule treats it as one. Only its storage
//! differs: the array's row holds the shared data, and a segment (or *stretch*: up to a thousand
//! tasks added together) records that the task exists. The task gets its own row when it first
//! changes; one bit in the segment marks that the task has its own row or was removed.

use super::check_dependencies_and_exits;
use crate::state::applying::apply_context::{ApplyContext, RECORDS_MAX};
use crate::state::applying::stored_message::StoredMessage;
use crate::state::cluster::Cluster;
use crate::state::cluster_version::ClusterVersion;
use crate::state::command::{CursorKey, SteppedRange, TaskArray};
use crate::state::records::{ARRAY_MAX, TaskPlace, canonical_number};
use crate::state::reply::{CommandOutcome, Refusal, RefusalCode, Reply};
use crate::state::subjects::jobs::arrays::{ArrayRecord, ArraySegmentRecord};
use crate::state::subjects::jobs::indexed_job::IndexedJob;
use crate::state::subjects::operations::cursors::{CursorOperation, CursorRecord};
use lote_types::model::{
    EnvironmentSetting, JobId, JobKey, OutputTo, ResourceSource, TaskId, TaskKey,
};
use lote_types::parse::parallel_placeholders::fill_plain;
use lote_types::spec::TaskSpec;
use serde_json::json;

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

    /// The position in this sequence of the task id `id`, read as a number; `None` if the sequence
    /// does not contain it.
    fn index_of(self, id: &TaskId) -> Option<u32> {
        let distance = u32::try_from(canonical_number(id)?).ok()?.checked_sub(self.first)?;
        let index = distance.checked_div(self.step)?;
        (distance % self.step == 0 && index < self.count).then_some(index)
    }
}

impl TaskArray {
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
        if self.operations.is_unfinished(CursorKey::Array(job.record.key)) {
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
        let key = self.counters.last_task().next();
        let constraints = self.new_constraints(job_key, &array.task);
        let array = TaskArray {
            numbers: array.numbers,
            task: self.with_slurm_numbers(job_key, &array.task).into_owned(),
        };

        let account = self.job(job_key).ok_or(RefusalCode::JobNotFound)?.account;
        let record = ArrayRecord { key, account, job: job_key, array, constraints, affinity };
        self.jobs.add_array(context, record);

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

    /// Removes the job's last array if it has no tasks and is not still being added.
    pub(in crate::state) fn drop_empty_last_array(
        &mut self,
        context: &mut ApplyContext,
        job: JobKey,
    ) {
        let is_growing = self.operations.is_unfinished(CursorKey::Array(job));
        self.jobs.drop_empty_array(context, job, None, is_growing);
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
        let last = self.jobs.get(&job_key).and_then(|job| job.arrays.records().next_back());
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
            first: self.counters.issue_tasks(count),
            job: job_key,
            array: array.key,
            place: index,
            count,
            version: self.next_version(context),
            dependent: false,
            apart: Vec::new(),
        };

        let ties = array.array.shared_ties();
        let mut alive = 0;
        let id_and_key =
            |offset| (TaskId::of_number(numbers.number_at(index + offset)), record.key(offset));
        for taken in self.jobs.add_task_names(job_key, (0..count).map(id_and_key).collect()) {
            if let Some(offset) = record.offset(taken) {
                record.set_apart(offset);
            }
        }

        for offset in 0..count {
            if record.is_apart(offset) {
                continue;
            }
            let key = record.key(offset);
            if let Some(ties) = &ties {
                self.jobs.share_task_ties(job_key, key, ties.clone());
            }

            // One `dependent` flag serves the whole segment: its tasks are the newest, so satisfied
            // dependencies reach them last.
            record.dependent =
                self.jobs.state_from_dependencies(context, job_key, key) == TaskPlace::Dependent;
            let task = record.task(&array, offset);
            let id = task.id.clone();
            self.jobs.recognise_manager(job_key, &id, key, task.created);

            let entry = self.tasks.add_array_element(task);
            self.update_task_indexes(key, job_key, None, Some(entry));
            self.update_superseded(context, job_key, &id);
            alive += 1;
        }

        if alive > 0 {
            self.jobs.add_array_segment(context, record, alive);
        }

        context.jobs.insert(job_key);
        *position += u64::from(count);
        *position >= u64::from(numbers.count)
    }

    /// Whether the id is reserved for an array task that has not been added yet.
    pub(in crate::state) fn is_reserved_by_array(&self, job: JobKey, id: &TaskId) -> bool {
        let Some(cursor) = self.operations.cursor(CursorKey::Array(job)) else { return false };
        let array = self.jobs.get(&job).and_then(|job| job.arrays.records().next_back());
        let index = array.and_then(|array| array.array.numbers.index_of(id));
        index.is_some_and(|index| u64::from(index) >= cursor.position)
    }

    /// Stops adding an array's remaining tasks because the job ends.
    pub(in crate::state) fn stop_array(&mut self, context: &mut ApplyContext, job: JobKey) {
        let key = CursorKey::Array(job);
        if self.operations.is_unfinished(key) {
            self.operations.drop_cursor(context, key);
            self.drop_empty_last_array(context, job);
        }
    }

    /// The spec of a task of an array. `None`: the task belongs to no array, and its spec has a
    /// row.
    pub fn array_task_spec(&self, task: TaskKey) -> Option<TaskSpec> {
        let arrays = &self.jobs.get(&self.tasks.get(task)?.job)?.arrays;
        let (record, index) = arrays.array_of(task)?;
        Some(record.array.spec(index))
    }

    /// The array that a task belongs to, with the key that identifies the array.
    pub fn array_of(&self, task: TaskKey) -> Option<(TaskKey, &TaskArray)> {
        let arrays = &self.jobs.get(&self.tasks.get(task)?.job)?.arrays;
        arrays.array_of(task).map(|(record, _)| (record.key, &record.array))
    }

    /// The arrays of a job, in the order in which they were added.
    pub fn arrays_of(&self, job: JobKey) -> impl Iterator<Item = &TaskArray> {
        let arrays = self.jobs.get(&job).into_iter().flat_map(|job| job.arrays.records());
        arrays.map(|record| &record.array)
    }

    /// The number of array tasks that are still to be added to a job.
    pub fn array_left(&self, job: JobKey) -> u64 {
        let Some(cursor) = self.operations.cursor(CursorKey::Array(job)) else { return 0 };
        let array = self.jobs.get(&job).and_then(|job| job.arrays.records().next_back());
        array
            .map_or(0, |array| u64::from(array.array.numbers.count).saturating_sub(cursor.position))
    }
}
