//! The rows of the audit log, and how long they are kept.

use super::Accounts;
use crate::state::applying::apply_context::ApplyContext;
use crate::state::persistence::keys;
use lote_types::model::{AccountId, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;

/// How long audit rows are kept: 90 days.
pub const RETENTION_MS: u64 = 90 * 24 * 60 * 60 * 1000;

/// Maximum number of audit rows across all accounts. The oldest rows are deleted to stay within
/// this limit.
pub const ROWS_MAX: usize = 100_000;

/// Maximum number of old rows that one change deletes, to keep each command cheap.
const DELETIONS_MAX: usize = 4;

/// The requester of a change. Add new variants only at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AuditActor {
    /// A caller who has a key of the account.
    Key,
    /// An operating-system user, identified by user name.
    Person(String),
    /// An access token, by name.
    Token(String),
    /// A task of the job with this id.
    Task(String),
    /// An operator who has selected the account in which the change was made.
    Operator,
}

/// The description of a change for the audit log. The code that proposes the command supplies the
/// text.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditedChange {
    pub agent: AuditActor,
    /// For example `delete job`.
    pub action: String,
    /// The name of the changed object.
    pub object: String,
}

/// One row of the audit log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditRow {
    pub account: AccountId,
    pub deed: AuditedChange,
    pub first: Timestamp,
    pub last: Timestamp,
    pub count: u32,
}

/// The in-memory part of the audit log: the latest row, and the numbers and times of all rows.
#[derive(Debug, Clone, Default)]
pub struct AuditIndex {
    /// Each row's number and the time of its latest change, oldest row first.
    rows: VecDeque<(u64, Timestamp)>,
    latest: Option<AuditRow>,
}

impl AuditIndex {
    pub(super) fn push(&mut self, number: u64, row: AuditRow) {
        self.rows.push_back((number, row.last));
        self.latest = Some(row);
    }
}

impl Accounts {
    /// The numbers of the rows that are kept at the time `age_clock`, the newest first.
    pub fn audit_rows(&self, age_clock: Timestamp) -> impl Iterator<Item = u64> {
        let is_kept =
            move |(_, last): &&(u64, Timestamp)| age_clock.since_ms(*last) <= RETENTION_MS;
        self.audit.rows.iter().rev().take_while(is_kept).map(|(number, _)| *number)
    }

    pub fn record_audited_change(
        &mut self,
        context: &mut ApplyContext,
        change: &AuditedChange,
        age_clock: Timestamp,
    ) {
        let account = context.account;
        let now = context.now;

        let log = &mut self.audit;

        if let (Some(latest), Some((number, last))) = (&mut log.latest, log.rows.back_mut())
            && latest.account == account
            && latest.deed == *change
        {
            (latest.last, *last, latest.count) = (now, now, latest.count.saturating_add(1));
            context.put(keys::audit(*number), &*latest);
            return;
        }

        for _ in 0..DELETIONS_MAX {
            let Some(&(number, last)) = log.rows.front() else { break };
            if log.rows.len() < ROWS_MAX && age_clock.since_ms(last) <= RETENTION_MS {
                break;
            }
            log.rows.pop_front();
            context.delete(keys::audit(number));
        }

        // If all rows have expired, the last row number is unknown, so continue from the log index.
        let number =
            log.rows.back().map_or(context.index, |(number, _)| (*number).max(context.index)) + 1;
        let row = AuditRow { account, deed: change.clone(), first: now, last: now, count: 1 };
        context.put(keys::audit(number), &row);
        log.push(number, row);
    }
}
