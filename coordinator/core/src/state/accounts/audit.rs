//! The audit log records who changed what. Its rows are kept for [`RETENTION_MS`].
//!
//! A command names its requester ([`Action::By`]), so the change and its audit row are written
//! atomically. Consecutive equal changes share one row with a count.

use crate::state::applying::apply_context::ApplyContext;
use crate::state::cluster::{Cluster, LoadError};
use crate::state::command::Action;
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
pub(in crate::state) struct AuditIndex {
    /// Each row's number and the time of its latest change, oldest row first.
    rows: VecDeque<(u64, Timestamp)>,
    latest: Option<AuditRow>,
}

impl AuditIndex {
    pub fn load(&mut self, number: u64, row: AuditRow) {
        self.rows.push_back((number, row.last));
        self.latest = Some(row);
    }

    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// Returns all contents, for the state hash.
    pub fn parts(&self) -> (&VecDeque<(u64, Timestamp)>, &Option<AuditRow>) {
        (&self.rows, &self.latest)
    }
}

impl Action {
    /// Returns the action without the wrapper that names its requester.
    pub fn bare(&self) -> &Action {
        match self {
            Action::By { action, .. } => action,
            action => action,
        }
    }
}

impl Cluster {
    pub(in crate::state) fn record_audited_change(
        &mut self,
        context: &mut ApplyContext,
        change: &AuditedChange,
    ) {
        let account = context.account;
        let now = context.now;
        let age_clock = self.age_clock();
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
        log.load(number, row);
    }

    pub(in crate::state) fn load_audit(
        &mut self,
        key_suffix: &[u8],
        row: AuditRow,
    ) -> Result<(), LoadError> {
        let number = <[u8; 8]>::try_from(key_suffix).map(u64::from_be_bytes);
        let number = number.map_err(|_| {
            LoadError::Inconsistent("an entry of the audit log has an invalid key".into())
        })?;

        self.audit.load(number, row);
        Ok(())
    }

    /// The numbers of the log's rows, the newest first.
    pub fn audit_rows(&self) -> impl Iterator<Item = u64> {
        let age_clock = self.age_clock();
        let is_kept =
            move |(_, last): &&(u64, Timestamp)| age_clock.since_ms(*last) <= RETENTION_MS;
        self.audit.rows.iter().rev().take_while(is_kept).map(|(number, _)| *number)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::applying::apply_context::ROW_VERSION;
    use crate::state::testing::*;
    use lote_types::protocol::codec;

    fn by(agent: AuditActor, object: &str, action: Action) -> Action {
        let change =
            AuditedChange { agent, action: "delete job".to_owned(), object: object.to_owned() };
        Action::By { deed: Box::new(change), action: Box::new(action) }
    }

    fn delete(job: &str) -> Action {
        Action::JobDelete { job: job_id(job), condition: Default::default(), force: false }
    }

    fn counts(w: &World) -> Vec<(String, u32)> {
        let row = |number| {
            let row = &w.rows[&keys::audit(number)[..]];
            let row: AuditRow = codec::decode(ROW_VERSION, row, codec::LIMIT_DEFAULT).unwrap();
            (row.deed.object, row.count)
        };
        w.cluster.audit_rows().map(row).collect()
    }

    #[test]
    fn what_was_done_is_noted_and_what_was_refused_is_not() {
        let mut w = World::new();
        let anna = || AuditActor::Person("anna".to_owned());
        w.job("a", "p");
        w.job("b", "p");
        assert!(w.act(by(anna(), "missing", delete("missing"))).is_err());
        assert_eq!(counts(&w), []);
        w.ok(by(anna(), "a", delete("a")));
        w.ok(by(anna(), "b", delete("b")));
        let limit = |most| Action::LimitSet { name: "gpu".to_owned(), most };
        for most in 1..4 {
            w.ok(by(AuditActor::Key, "gpu", limit(Some(most))));
        }
        let all = [("gpu".to_owned(), 3), ("b".to_owned(), 1), ("a".to_owned(), 1)];
        assert_eq!(counts(&w), all);
        w.cluster = w.reload();
        assert_eq!(counts(&w), all);
        w.ok(by(AuditActor::Key, "gpu", limit(Some(9))));
        assert_eq!(counts(&w)[0], ("gpu".to_owned(), 4));
    }
}
