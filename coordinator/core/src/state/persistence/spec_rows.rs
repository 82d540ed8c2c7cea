//! The rows that hold specs. A pool, job, schedule or array has one row with its record and its
//! spec; a task's spec has a row of its own, which stays on disk.
//!
//! Below cluster version 10 the rows use the format of older releases ([`stored_formats`]), which is why
//! callers pass the kind of change. After the version is raised, a record keeps the old format
//! until its next change.

use super::keys::{self, RowKey};
use crate::state::applying::apply_context::ApplyContext;
use crate::state::stored_formats::since;
use crate::state::stored_formats::{self, rows as released};
use crate::state::subjects::jobs::arrays::ArrayRecord;
use lote_types::model::{AccountId, TaskKey};
use lote_types::protocol::codec;
use lote_types::spec::TaskSpec;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The format version byte of rows that hold specs.
const SPEC_ROW_VERSION: u8 = 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::state) enum PoolRowChange {
    New,
    /// The pool's state or size changed.
    Status,
    /// A patch of the spec; `has_packages` is true if the patch sets the packages.
    Spec {
        has_packages: bool,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::state) enum JobRowChange {
    New,
    /// The job's state changed, or a numeric or on/off setting of its spec.
    Record,
    /// The job's environment, metadata or other properties changed.
    Description,
    KeepAlive,
    Awaited,
    Request,
    PreparationsRemoved,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::state) enum ScheduleRowChange {
    New,
    /// The schedule's state or times changed.
    Record,
    /// The schedule's metadata changed, or a numeric or text setting of its job template.
    Description,
    /// The job template's manager, preparation or release task changed, or its auto pool.
    Job,
    SharedPool,
}

impl ApplyContext<'_> {
    pub fn writes_released_rows(&self) -> bool {
        self.version < since::JSON_SPECS
    }

    /// Writes a row, and deletes the old-format rows (`released`) that it replaces.
    pub fn replace(&mut self, key: RowKey, row: &impl Serialize, released: Option<[RowKey; 2]>) {
        self.batch.put_with_version(SPEC_ROW_VERSION, key, row);
        released.into_iter().flatten().for_each(|key| self.delete(key));
    }

    pub fn put_task_spec(&mut self, account: AccountId, task: TaskKey, spec: &TaskSpec) {
        if self.writes_released_rows() {
            return released::put_task_spec(self, account, task, spec);
        }
        self.replace(keys::task_spec(account, task), spec, None);
    }

    pub fn delete_task_spec(&mut self, account: AccountId, task: TaskKey) {
        self.delete(keys::task_spec(account, task));
        // The format of the task's stored spec is not known here, so also delete the second row
        // that older releases wrote.
        self.delete(released::task_extras_key(account, task));
    }

    pub fn put_array(&mut self, array: &ArrayRecord) {
        if self.writes_released_rows() {
            return released::put_array(self, array);
        }
        self.replace(keys::array(array.account, array.key), array, None);
    }
}

pub(in crate::state) fn decode<T: DeserializeOwned>(row: &[u8]) -> Result<T, codec::Error> {
    codec::decode(SPEC_ROW_VERSION, row, codec::LIMIT_DEFAULT)
}

pub(in crate::state) fn decode_array(row: &[u8]) -> Result<ArrayRecord, codec::Error> {
    if stored_formats::load::is_released(row) {
        stored_formats::load::decode_array(row)
    } else {
        decode(row)
    }
}

/// Reads the spec of a non-array task; `None` if it is not stored. `read` fetches a row from the
/// store by key.
pub fn read_task_spec<Row: AsRef<[u8]>, Error: From<codec::Error>>(
    account: AccountId,
    task: TaskKey,
    read: impl Fn(&[u8]) -> Result<Option<Row>, Error>,
) -> Result<Option<TaskSpec>, Error> {
    let Some(row) = read(&keys::task_spec(account, task))? else { return Ok(None) };
    if !stored_formats::load::is_released(row.as_ref()) {
        return Ok(Some(decode(row.as_ref())?));
    }

    let second_row = read(&released::task_extras_key(account, task))?;
    Ok(Some(stored_formats::load::decode_task_spec(
        row.as_ref(),
        second_row.as_ref().map(AsRef::as_ref),
    )?))
}
