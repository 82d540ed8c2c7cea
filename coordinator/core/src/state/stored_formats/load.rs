//! Loads pools, jobs, schedules, arrays and task specs from rows in the format of the older
//! releases.

use super::rows::ReleasedRows;
use super::{RELEASED_FORMAT_VERSION, records as released};
use crate::state::persistence::keys::StoreTable;
use crate::state::persistence::stored_row::LoadError;
use crate::state::records::{JobRecord, JobTaskCounts, PoolRecord, ScheduleRecord};
use crate::state::subjects::jobs::arrays::ArrayRecord;
use crate::state::subjects::jobs::indexed_job::IndexedJob;
use crate::state::subjects::pools::IndexedPool;
use crate::state::subjects::schedules::IndexedSchedule;
use lote_types::protocol::codec;
use lote_types::spec;
use lote_types::stored_formats::job::{JobCold, JobExtra, JobSpec, ScheduleCold, ScheduleSpec};
use lote_types::stored_formats::pool::{PoolCold, PoolExtra, PoolSpec};
use lote_types::stored_formats::task::TaskSpec;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::sync::Arc;

fn decode<T: DeserializeOwned>(row: &[u8]) -> Result<T, codec::Error> {
    codec::decode(RELEASED_FORMAT_VERSION, row, codec::LIMIT_DEFAULT)
}

pub fn is_released(row: &[u8]) -> bool {
    codec::schema_version(row) == Some(RELEASED_FORMAT_VERSION)
}

pub fn decode_task_spec(row: &[u8], extras: Option<&[u8]>) -> Result<spec::TaskSpec, codec::Error> {
    Ok(decode::<TaskSpec>(row)?.join(extras.map(decode).transpose()?.unwrap_or_default()))
}

pub fn decode_array(row: &[u8]) -> Result<ArrayRecord, codec::Error> {
    let released::ArrayRecord { key, account, job, array, constraints, affinity } = decode(row)?;
    Ok(ArrayRecord { key, account, job, array: array.into(), constraints, affinity })
}

/// The three old-format rows (record, cold fields, extras) of each pool, job or schedule, indexed
/// by key suffix.
struct RecordParts<Record, Cold, Extras> {
    records: BTreeMap<Vec<u8>, Record>,
    cold: BTreeMap<Vec<u8>, Cold>,
    extras: BTreeMap<Vec<u8>, Extras>,
}

impl<Record, Cold, Extras> Default for RecordParts<Record, Cold, Extras> {
    fn default() -> Self {
        RecordParts { records: BTreeMap::new(), cold: BTreeMap::new(), extras: BTreeMap::new() }
    }
}

impl<Record, Cold, Extras: Default> RecordParts<Record, Cold, Extras> {
    fn take(&mut self) -> impl Iterator<Item = (Record, Option<Cold>, Extras)> {
        std::mem::take(&mut self.records).into_iter().map(|(key, record)| {
            (record, self.cold.remove(&key), self.extras.remove(&key).unwrap_or_default())
        })
    }
}

/// Collects old-format rows during loading, because one pool, job or schedule is spread over
/// several rows.
#[derive(Default)]
pub struct ReleasedRecords {
    pools: RecordParts<released::PoolRecord, PoolCold, Vec<PoolExtra>>,
    jobs: RecordParts<released::JobRecord, JobCold, Vec<JobExtra>>,
    schedules: RecordParts<released::ScheduleRecord, ScheduleCold, released::ScheduleExtras>,
}

impl ReleasedRecords {
    /// Stores an old-format pool, job or schedule row; returns `false` for any other row. `key`
    /// excludes the account and table prefix.
    pub fn read(
        &mut self,
        table: StoreTable,
        key: &[u8],
        row: &[u8],
    ) -> Result<bool, codec::Error> {
        fn insert<T: DeserializeOwned>(
            rows: &mut BTreeMap<Vec<u8>, T>,
            key: &[u8],
            row: &[u8],
        ) -> Result<bool, codec::Error> {
            rows.insert(key.to_vec(), decode(row)?);
            Ok(true)
        }

        match table {
            StoreTable::Pool if is_released(row) => insert(&mut self.pools.records, key, row),
            StoreTable::PoolCold => insert(&mut self.pools.cold, key, row),
            StoreTable::PoolExtras => insert(&mut self.pools.extras, key, row),
            StoreTable::Job if is_released(row) => insert(&mut self.jobs.records, key, row),
            StoreTable::JobCold => insert(&mut self.jobs.cold, key, row),
            StoreTable::JobExtras => insert(&mut self.jobs.extras, key, row),
            StoreTable::Schedule if is_released(row) => {
                insert(&mut self.schedules.records, key, row)
            }
            StoreTable::ScheduleCold => insert(&mut self.schedules.cold, key, row),
            StoreTable::ScheduleExtras => insert(&mut self.schedules.extras, key, row),
            _ => Ok(false),
        }
    }

    pub fn pools(&mut self) -> impl Iterator<Item = IndexedPool> {
        self.pools
            .take()
            .map(|(record, cold, extras)| join_pool(record, cold.unwrap_or_default(), extras))
    }

    pub fn jobs(&mut self) -> impl Iterator<Item = IndexedJob> {
        self.jobs
            .take()
            .map(|(record, cold, extras)| join_job(record, cold.unwrap_or_default(), extras))
    }

    pub fn schedules(&mut self) -> Result<Vec<IndexedSchedule>, LoadError> {
        let assemble = |(record, cold, extras): (released::ScheduleRecord, Option<_>, _)| {
            let missing = format!("schedule {} has no job specification", record.key);
            Ok(join_schedule(record, cold.ok_or(LoadError::Inconsistent(missing))?, extras))
        };
        self.schedules.take().map(assemble).collect()
    }
}

fn join_pool(row: released::PoolRecord, cold: PoolCold, extras: Vec<PoolExtra>) -> IndexedPool {
    let spec = PoolSpec {
        id: row.id.clone(),
        vm_size: row.vm_size,
        target_dedicated: row.target_dedicated,
        target_low_priority: row.target_low_priority,
        resize_timeout: row.resize_timeout,
        task_slots_per_node: row.slots_per_node,
        fill_type: row.fill_type,
        job_order: row.job_order,
        inter_node_communication: row.inter_node_communication,
        image_servable: row.image_servable,
        cold,
    };

    let record = PoolRecord {
        key: row.key,
        account: row.account,
        id: row.id,
        spec: Arc::new(spec.join(extras.clone())),
        version: row.version,
        created: row.created,
        state: row.state,
        state_changed: row.state_changed,
        allocation: row.allocation,
        allocation_changed: row.allocation_changed,
        deallocation: row.deallocation,
        resize_errors: row.resize_errors,
        next_node_number: row.next_node_number,
    };

    IndexedPool { legacy_rows: Some(ReleasedRows(extras)), ..IndexedPool::new(record) }
}

fn join_job(row: released::JobRecord, cold: JobCold, extras: Vec<JobExtra>) -> IndexedJob {
    let spec = JobSpec {
        id: row.id.clone(),
        pool: row.pool,
        priority: row.priority,
        max_parallel_tasks: row.max_parallel_tasks,
        constraints: row.constraints,
        on_all_tasks_complete: row.on_all_tasks_complete,
        on_task_failure: row.on_task_failure,
        uses_task_dependencies: row.uses_task_dependencies,
        allow_task_preemption: row.allow_task_preemption,
        cold,
    };

    let mut record = JobRecord {
        key: row.key,
        account: row.account,
        id: row.id,
        spec: Arc::new(spec.join(extras.clone())),
        version: row.version,
        created: row.created,
        state: row.state,
        state_changed: row.state_changed,
        previous_state: row.previous_state,
        ended: row.ended,
        terminate_reason: row.terminate_reason,
        scheduling_error: None,
        awaited: Vec::new(),
        preparations_removed: None,
        disable_tasks: row.disable_tasks,
        empty_grace_until: row.empty_grace_until,
        counts: JobTaskCounts::default(),
    };

    for extra in &extras {
        match extra {
            JobExtra::SchedulingError(error) => record.scheduling_error = Some(error.clone()),
            JobExtra::Awaits(jobs) => record.awaited.clone_from(jobs),
            JobExtra::PreparationsRemoved(node) => record.preparations_removed = Some(*node),
            _ => {}
        }
    }

    IndexedJob { legacy_rows: Some(ReleasedRows(extras)), ..IndexedJob::new(record) }
}

fn join_schedule(
    row: released::ScheduleRecord,
    cold: ScheduleCold,
    extras_row: released::ScheduleExtras,
) -> IndexedSchedule {
    let spec = ScheduleSpec { id: row.id.clone(), recurrence: row.recurrence, cold };
    let record = ScheduleRecord {
        key: row.key,
        account: row.account,
        id: row.id,
        spec: Arc::new(spec.join(extras_row.extras.clone())),
        version: row.version,
        created: row.created,
        state: row.state,
        state_changed: row.state_changed,
        previous_state: row.previous_state,
        ended: row.ended,
        shared_pool: extras_row.pool,
        jobs_made: row.jobs_made,
        served: row.served,
        latest: row.latest,
        wake: row.wake,
    };

    IndexedSchedule {
        legacy_rows: Some(ReleasedRows(extras_row.extras)),
        ..IndexedSchedule::new(record)
    }
}
