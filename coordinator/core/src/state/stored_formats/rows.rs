//! Writes pools, jobs, schedules and tasks as the release 430dd06 does.
//!
//! In that release a pool, job or schedule has up to three rows: its record, its rarely read
//! ("cold") fields, and a list of fields added later ("extras"). A task's spec has up to two rows.

use super::records as released;
use crate::state::applying::apply_context::ApplyContext;
use crate::state::persistence::keys;
use crate::state::persistence::keys::{RowKey, StoreTable};
use crate::state::persistence::spec_rows::{JobRowChange, PoolRowChange, ScheduleRowChange};
use crate::state::records::{JobRecord, PoolRecord, ScheduleRecord};
use crate::state::subjects::jobs::arrays::ArrayRecord;
use crate::state::subjects::jobs::indexed_job::IndexedJob;
use crate::state::subjects::pools::IndexedPool;
use crate::state::subjects::schedules::IndexedSchedule;
use lote_types::model::{AccountId, TaskKey};
use lote_types::spec;
use lote_types::stored_formats::job::{JobExtra, JobSpec, ScheduleSpec};
use lote_types::stored_formats::pool::{PoolExtra, PoolSpec};
use lote_types::stored_formats::task::TaskSpec;
use std::mem::discriminant;

/// Marks a record that is stored in the old row format. Holds its extras (fields added later) in
/// their stored order, which depends on the order of earlier changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReleasedRows<Extra>(pub(super) Vec<Extra>);

pub type PoolRows = ReleasedRows<PoolExtra>;
pub type JobRows = ReleasedRows<JobExtra>;

fn stored_extras<Extra>(rows: &mut Option<ReleasedRows<Extra>>) -> &mut Vec<Extra> {
    &mut rows.get_or_insert(ReleasedRows(Vec::new())).0
}

/// Returns the keys of a pool's two additional old-format rows: `PoolCold` and `PoolExtras`.
pub fn pool_side_keys(pool: &PoolRecord) -> [RowKey; 2] {
    [StoreTable::PoolCold, StoreTable::PoolExtras]
        .map(|table| keys::key(pool.account, table, &pool.key.0.to_be_bytes()))
}

pub fn job_side_keys(job: &JobRecord) -> [RowKey; 2] {
    [StoreTable::JobCold, StoreTable::JobExtras]
        .map(|table| keys::key(job.account, table, &job.key.0.to_be_bytes()))
}

pub fn schedule_side_keys(schedule: &ScheduleRecord) -> [RowKey; 2] {
    let key = |table| keys::key(schedule.account, table, &schedule.key.0.to_be_bytes());
    [StoreTable::ScheduleCold, StoreTable::ScheduleExtras].map(key)
}

pub fn task_extras_key(account: AccountId, task: TaskKey) -> RowKey {
    keys::key(account, StoreTable::TaskExtras, &task.0.to_be_bytes())
}

pub fn put_pool(context: &mut ApplyContext, pool: &mut IndexedPool, change: PoolRowChange) {
    let record = &pool.record;
    let extras = stored_extras(&mut pool.legacy_rows);
    context.put(keys::pool(record.account, record.key), &released::PoolRecord::from(record));
    if change == PoolRowChange::Status {
        return;
    }

    let [cold_key, extras_key] = pool_side_keys(record);
    let (spec, new_extras) = PoolSpec::split(spec::PoolSpec::clone(&record.spec));
    context.put(cold_key, &spec.cold);

    match change {
        PoolRowChange::New => {
            pool.scaling.store_new(context, record);
            *extras = new_extras;
        }
        PoolRowChange::Spec { has_packages: true } => {
            extras.retain(|extra| !matches!(extra, PoolExtra::Packages(_)));
            extras.insert(0, PoolExtra::Packages(record.spec.packages.clone()));
        }
        PoolRowChange::Spec { has_packages: false } | PoolRowChange::Status => return,
    }

    if !extras.is_empty() {
        context.put(extras_key, extras);
    }
}

pub fn delete_pool(context: &mut ApplyContext, pool: &PoolRecord, rows: &PoolRows) {
    context.delete(keys::pool(pool.account, pool.key));
    delete_side_rows(context, pool_side_keys(pool), rows);
}

fn delete_side_rows<Extra>(
    context: &mut ApplyContext,
    [cold, extras]: [RowKey; 2],
    rows: &ReleasedRows<Extra>,
) {
    context.delete(cold);
    if !rows.0.is_empty() {
        context.delete(extras);
    }
}

pub fn put_job(context: &mut ApplyContext, job: &mut IndexedJob, change: JobRowChange) {
    let record = &job.record;
    let extras = stored_extras(&mut job.legacy_rows);
    let put_record = |context: &mut ApplyContext| {
        context.put(keys::job(record.account, record.key), &released::JobRecord::from(record));
    };
    let [cold_key, extras_key] = job_side_keys(record);
    let split = || JobSpec::split(spec::JobSpec::clone(&record.spec));

    match change {
        JobRowChange::Record => return put_record(context),
        JobRowChange::Description => return context.put(cold_key, &split().0.cold),
        JobRowChange::New => {
            let (spec, new_extras) = split();
            put_record(context);
            context.put(cold_key, &spec.cold);
            *extras = new_extras;
            extras.extend(record.scheduling_error.clone().map(JobExtra::SchedulingError));
            if extras.is_empty() {
                return;
            }
        }
        JobRowChange::KeepAlive => {
            for extra in extras.iter_mut() {
                if let (JobExtra::AutoPool(stored), Some(auto)) = (extra, &record.spec.auto_pool) {
                    stored.keep_alive = auto.keep_alive;
                }
            }
        }
        JobRowChange::Awaited if record.awaited.is_empty() => {
            extras.retain(|extra| !matches!(extra, JobExtra::Awaits(_)));
        }
        JobRowChange::Awaited => {
            move_to_end(extras, Some(JobExtra::Awaits(record.awaited.clone())))
        }
        JobRowChange::Request => {
            let demand = record.spec.request.as_deref().cloned();
            move_to_end(extras, demand.map(|demand| JobExtra::Request(Box::new(demand.into()))));
        }
        JobRowChange::PreparationsRemoved => {
            move_to_end(extras, record.preparations_removed.map(JobExtra::PreparationsRemoved));
        }
    }

    if extras.is_empty() { context.delete(extras_key) } else { context.put(extras_key, extras) }
}

/// Appends `new`, if any, to `extras` and removes the existing item of the same variant.
fn move_to_end(extras: &mut Vec<JobExtra>, new: Option<JobExtra>) {
    let Some(new) = new else { return };
    extras.retain(|extra| discriminant(extra) != discriminant(&new));
    extras.push(new);
}

pub fn delete_job(context: &mut ApplyContext, job: &JobRecord, rows: &JobRows) {
    context.delete(keys::job(job.account, job.key));
    delete_side_rows(context, job_side_keys(job), rows);
}

pub fn put_schedule(
    context: &mut ApplyContext,
    schedule: &mut IndexedSchedule,
    change: ScheduleRowChange,
) {
    let record = &schedule.record;
    let extras = stored_extras(&mut schedule.legacy_rows);
    let [cold_key, extras_key] = schedule_side_keys(record);
    let split = || ScheduleSpec::split(spec::ScheduleSpec::clone(&record.spec));

    if matches!(change, ScheduleRowChange::New | ScheduleRowChange::Record) {
        context.put(
            keys::schedule(record.account, record.key),
            &released::ScheduleRecord::from(record),
        );
    }
    if matches!(change, ScheduleRowChange::New | ScheduleRowChange::Description) {
        context.put(cold_key, &split().0.cold);
    }

    let writes_extras = match change {
        ScheduleRowChange::Record | ScheduleRowChange::Description => false,
        ScheduleRowChange::SharedPool => true,
        ScheduleRowChange::New | ScheduleRowChange::Job => {
            let old = std::mem::replace(extras, split().1);
            !old.is_empty() || !extras.is_empty()
        }
    };
    if writes_extras {
        let row =
            released::ScheduleExtras { extras: extras.clone(), pool: record.shared_pool.clone() };
        context.put(extras_key, &row);
    }
}

pub fn delete_schedule(context: &mut ApplyContext, schedule: &ScheduleRecord, rows: &JobRows) {
    let [cold_key, extras_key] = schedule_side_keys(schedule);
    if !rows.0.is_empty() || schedule.shared_pool.is_some() {
        context.delete(extras_key);
    }
    context.delete(keys::schedule(schedule.account, schedule.key));
    context.delete(cold_key);
}

pub fn put_task_spec(
    context: &mut ApplyContext,
    account: AccountId,
    task: TaskKey,
    spec: &spec::TaskSpec,
) {
    let (spec, extras) = TaskSpec::split(spec.clone());
    context.put(keys::task_spec(account, task), &spec);
    if !extras.is_empty() {
        context.put(task_extras_key(account, task), &extras);
    }
}

pub fn put_array(context: &mut ApplyContext, array: &ArrayRecord) {
    let ArrayRecord { key, account, job, array, constraints, affinity } = array.clone();
    let row =
        released::ArrayRecord { key, account, job, array: array.into(), constraints, affinity };
    context.put(keys::array(account, key), &row);
}

impl From<&PoolRecord> for released::PoolRecord {
    fn from(pool: &PoolRecord) -> released::PoolRecord {
        released::PoolRecord {
            key: pool.key,
            account: pool.account,
            id: pool.id.clone(),
            version: pool.version,
            created: pool.created,
            state: pool.state,
            state_changed: pool.state_changed,
            allocation: pool.allocation,
            allocation_changed: pool.allocation_changed,
            vm_size: pool.spec.vm_size.clone(),
            target_dedicated: pool.spec.target_dedicated,
            target_low_priority: pool.spec.target_low_priority,
            resize_timeout: pool.spec.resize_timeout,
            deallocation: pool.deallocation,
            resize_errors: pool.resize_errors.clone(),
            slots_per_node: pool.spec.task_slots_per_node,
            fill_type: pool.spec.fill_type,
            job_order: pool.spec.job_order,
            inter_node_communication: pool.spec.inter_node_communication,
            image_servable: pool.spec.image_servable,
            next_node_number: pool.next_node_number,
        }
    }
}

impl From<&JobRecord> for released::JobRecord {
    fn from(job: &JobRecord) -> released::JobRecord {
        released::JobRecord {
            key: job.key,
            account: job.account,
            id: job.id.clone(),
            version: job.version,
            created: job.created,
            state: job.state,
            state_changed: job.state_changed,
            previous_state: job.previous_state,
            ended: job.ended,
            terminate_reason: job.terminate_reason.clone(),
            pool: job.spec.pool.clone(),
            priority: job.spec.priority,
            max_parallel_tasks: job.spec.max_parallel_tasks,
            constraints: job.spec.constraints,
            on_all_tasks_complete: job.spec.on_all_tasks_complete,
            on_task_failure: job.spec.on_task_failure,
            uses_task_dependencies: job.spec.uses_task_dependencies,
            allow_task_preemption: job.spec.allow_task_preemption,
            disable_tasks: job.disable_tasks,
            empty_grace_until: job.empty_grace_until,
        }
    }
}

impl From<&ScheduleRecord> for released::ScheduleRecord {
    fn from(schedule: &ScheduleRecord) -> released::ScheduleRecord {
        released::ScheduleRecord {
            key: schedule.key,
            account: schedule.account,
            id: schedule.id.clone(),
            version: schedule.version,
            created: schedule.created,
            state: schedule.state,
            state_changed: schedule.state_changed,
            previous_state: schedule.previous_state,
            ended: schedule.ended,
            recurrence: schedule.spec.recurrence,
            jobs_made: schedule.jobs_made,
            served: schedule.served,
            latest: schedule.latest.clone(),
            wake: schedule.wake,
        }
    }
}
