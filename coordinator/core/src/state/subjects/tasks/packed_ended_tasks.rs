//! Compresses ended tasks to a few dozen bytes each, by storing each row as its difference from the
//! previous row.

use crate::state::applying::apply_context::ROW_VERSION;
use crate::state::collections::delta_encoding::{TextBuffer, put_text, take_text};
use crate::state::records::TaskRecord;
use lote_types::model::{AccountId, Attempt, JobKey, TaskId, TaskKey};
use lote_types::protocol::codec;
use std::sync::OnceLock;

/// The number of consecutive task keys that are packed together. It is smaller in tests, which have
/// few tasks.
pub(super) const GROUP_TASKS: u64 = if cfg!(test) { 4 } else { 64 };

/// The number of a group of consecutive task keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct PackGroup(pub u64);

impl PackGroup {
    pub fn containing(task: TaskKey) -> PackGroup {
        PackGroup(task.0 / GROUP_TASKS)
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
    fn from_records(records: &[TaskRecord]) -> Option<CommonJob> {
        let TaskRecord { account, job, attempt, .. } =
            *records.iter().min_by_key(|task| task.attempt)?;
        records.iter().all(|task| task.job == job).then_some(CommonJob { account, job, attempt })
    }
}

/// The packed tasks of one group.
#[derive(Debug, Clone)]
pub(super) struct PackedTasks {
    pub group: PackGroup,
    pub common_job: Option<CommonJob>,
    /// One bit for each task of the group that was packed.
    packed_bits: u64,
    /// One bit for each packed task that has not been removed.
    present_bits: u64,
    bytes: Box<[u8]>,
    /// A cache of the unpacked records, filled by the first read.
    records: OnceLock<Box<[TaskRecord]>>,
}

fn bit(task: TaskKey) -> u64 {
    1 << (task.0 % GROUP_TASKS)
}

impl PackedTasks {
    /// Packs `records`, which must be sorted by key.
    pub fn new(group: PackGroup, records: &[TaskRecord]) -> Result<PackedTasks, codec::Error> {
        let mut bytes = Vec::with_capacity(records.len() * 64);
        let mut present_bits = 0;
        // Encode names separately: a longer name would shift the rest of the row and spoil the
        // delta.
        let mut name = TextBuffer::new();
        let mut row = TextBuffer::new();
        let unnamed = TaskId::of_number(0);

        for record in records {
            present_bits |= bit(record.key);
            put_text(&mut bytes, &name, record.id.as_str().as_bytes());
            name = record.id.as_str().as_bytes().into();
            let record = TaskRecord { id: unnamed.clone(), ..record.clone() };
            codec::with_encoded(ROW_VERSION, &record, |encoded| {
                put_text(&mut bytes, &row, encoded);
                row = encoded.into();
            })?;
        }

        let common_job = CommonJob::from_records(records);
        Ok(PackedTasks {
            group,
            common_job,
            packed_bits: present_bits,
            present_bits,
            bytes: bytes.into(),
            records: OnceLock::new(),
        })
    }

    pub fn contains(&self, task: TaskKey) -> bool {
        self.present_bits & bit(task) != 0
    }

    /// Removes a task. Returns whether other tasks remain.
    pub fn remove(&mut self, task: TaskKey) -> bool {
        self.present_bits &= !bit(task);
        self.present_bits != 0
    }

    /// The records, in the order of their keys.
    pub fn unpack(&self) -> impl Iterator<Item = TaskRecord> {
        self.decode().into_iter().filter(|record| self.contains(record.key))
    }

    fn decode(&self) -> Vec<TaskRecord> {
        let mut bytes = &*self.bytes;
        let mut name = TextBuffer::new();
        let mut row = TextBuffer::new();

        let next = || {
            take_text(&mut bytes, &mut name)?;
            take_text(&mut bytes, &mut row)?;
            let record: TaskRecord = codec::decode(ROW_VERSION, &row, codec::LIMIT_DEFAULT).ok()?;
            let id = TaskId::stored(std::str::from_utf8(&name).ok()?);
            Some(TaskRecord { id, ..record })
        };
        std::iter::from_fn(next).collect()
    }

    /// The records, which stay unpacked until [`PackedTasks::close`]. `on_unpack` is called if this
    /// call unpacks them.
    pub fn open(&self, on_unpack: impl FnOnce()) -> impl Iterator<Item = &TaskRecord> {
        self.records(on_unpack).iter().filter(|record| self.contains(record.key))
    }

    /// As [`PackedTasks::open`], for one task.
    pub fn get(&self, task: TaskKey, on_unpack: impl FnOnce()) -> Option<&TaskRecord> {
        let earlier_bits = self.packed_bits & (bit(task) - 1);
        self.records(on_unpack)
            .get(earlier_bits.count_ones() as usize)
            .filter(|_| self.contains(task))
    }

    fn records(&self, on_unpack: impl FnOnce()) -> &[TaskRecord] {
        self.records.get_or_init(|| {
            on_unpack();
            self.decode().into()
        })
    }

    pub fn close(&mut self) {
        self.records.take();
    }
}
