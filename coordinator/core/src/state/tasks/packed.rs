//! Compresses ended tasks to a few dozen bytes each, by storing each row as its difference from the
//! previous row.

use crate::state::packing::{Text, put_text, take_text};
use crate::state::records::TaskRecord;
use crate::state::step::ROW_VERSION;
use lote_types::model::{AccountId, Attempt, JobKey, TaskId, TaskKey};
use lote_types::protocol::codec;
use std::sync::OnceLock;

/// The number of consecutive task keys that are packed together. It is smaller in tests, which have
/// few tasks.
pub(super) const GROUP_TASKS: u64 = if cfg!(test) { 4 } else { 64 };

/// The number of a group of consecutive task keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Group(pub u64);

impl Group {
    pub fn of(task: TaskKey) -> Group {
        Group(task.0 / GROUP_TASKS)
    }

    /// The keys of the group's tasks.
    pub fn keys(self) -> impl Iterator<Item = TaskKey> {
        (self.0 * GROUP_TASKS..(self.0 + 1) * GROUP_TASKS).map(TaskKey)
    }
}

/// The job of all tasks in a group.
#[derive(Debug, Clone, Copy)]
pub(super) struct CommonJob {
    pub account: AccountId,
    pub job: JobKey,
    /// Every task has had at least this attempt.
    pub attempt: Attempt,
}

impl CommonJob {
    fn of(records: &[TaskRecord]) -> Option<CommonJob> {
        let TaskRecord { account, job, attempt, .. } =
            *records.iter().min_by_key(|task| task.attempt)?;
        records.iter().all(|task| task.job == job).then_some(CommonJob { account, job, attempt })
    }
}

/// The packed tasks of one group.
#[derive(Debug, Clone)]
pub(super) struct Packed {
    pub group: Group,
    pub common_job: Option<CommonJob>,
    /// One bit for each task of the group that was packed.
    packed: u64,
    /// One bit for each packed task that has not been removed.
    has: u64,
    bytes: Box<[u8]>,
    /// A cache of the unpacked records, filled by the first read.
    records: OnceLock<Box<[TaskRecord]>>,
}

fn bit(task: TaskKey) -> u64 {
    1 << (task.0 % GROUP_TASKS)
}

impl Packed {
    /// Packs `records`, which must be sorted by key.
    pub fn new(group: Group, records: &[TaskRecord]) -> Result<Packed, codec::Error> {
        let mut bytes = Vec::with_capacity(records.len() * 64);
        let mut has = 0;
        // Encode names separately: a longer name would shift the rest of the row and spoil the
        // delta.
        let mut name = Text::new();
        let mut row = Text::new();
        let unnamed = TaskId::of_number(0);

        for record in records {
            has |= bit(record.key);
            put_text(&mut bytes, &name, record.id.as_str().as_bytes());
            name = record.id.as_str().as_bytes().into();
            let record = TaskRecord { id: unnamed.clone(), ..record.clone() };
            codec::with_encoded(ROW_VERSION, &record, |new| {
                put_text(&mut bytes, &row, new);
                row = new.into();
            })?;
        }

        let common_job = CommonJob::of(records);
        Ok(Packed {
            group,
            common_job,
            packed: has,
            has,
            bytes: bytes.into(),
            records: OnceLock::new(),
        })
    }

    pub fn has(&self, task: TaskKey) -> bool {
        self.has & bit(task) != 0
    }

    /// Removes a task. Returns whether other tasks remain.
    pub fn remove(&mut self, task: TaskKey) -> bool {
        self.has &= !bit(task);
        self.has != 0
    }

    /// The records, in the order of their keys.
    pub fn unpack(&self) -> impl Iterator<Item = TaskRecord> {
        self.read().into_iter().filter(|record| self.has(record.key))
    }

    fn read(&self) -> Vec<TaskRecord> {
        let mut bytes = &*self.bytes;
        let mut name = Text::new();
        let mut row = Text::new();

        let next = || {
            take_text(&mut bytes, &mut name)?;
            take_text(&mut bytes, &mut row)?;
            let record: TaskRecord = codec::decode(ROW_VERSION, &row, codec::LIMIT_DEFAULT).ok()?;
            let id = TaskId::stored(std::str::from_utf8(&name).ok()?);
            Some(TaskRecord { id, ..record })
        };
        std::iter::from_fn(next).collect()
    }

    /// The records, which stay unpacked until [`Packed::close`]. `is_first` is called if this call
    /// unpacks them.
    pub fn open(&self, is_first: impl FnOnce()) -> impl Iterator<Item = &TaskRecord> {
        self.records(is_first).iter().filter(|record| self.has(record.key))
    }

    /// As [`Packed::open`], for one task.
    pub fn get(&self, task: TaskKey, is_first: impl FnOnce()) -> Option<&TaskRecord> {
        let place = self.packed & (bit(task) - 1);
        self.records(is_first).get(place.count_ones() as usize).filter(|_| self.has(task))
    }

    fn records(&self, is_first: impl FnOnce()) -> &[TaskRecord] {
        self.records.get_or_init(|| {
            is_first();
            self.read().into()
        })
    }

    pub fn close(&mut self) {
        self.records.take();
    }
}
