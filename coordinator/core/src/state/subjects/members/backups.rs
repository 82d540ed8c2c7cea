//! The time of the last backup, and the coordinators' backup schedules.

use super::{Members, refuse};
use crate::state::applying::apply_context::ApplyContext;
use crate::state::persistence::keys;
use crate::state::reply::{CommandOutcome, MembershipCode, Reply};
use lote_types::model::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A backup is late after this many periods without a success, so a slow run raises no alarm.
const LATE_AFTER_PERIODS: u64 = 2;

#[derive(Debug, Clone, Default)]
pub(super) struct Backups {
    pub last: Option<Timestamp>,
    /// The backup schedules, by the peer id of their coordinator.
    pub schedules: BTreeMap<String, BackupSchedule>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupSchedule {
    period_ms: u64,
    /// When the last run succeeded or, if none has, when the first one started.
    counted_from: Timestamp,
    /// Why the last finished run failed.
    failure: Option<String>,
}

impl BackupSchedule {
    fn fault(&self, now: Timestamp) -> Option<BackupFault> {
        if let Some(reason) = &self.failure {
            return Some(BackupFault::Failed { reason: reason.clone() });
        }

        let without_success_ms = now.since_ms(self.counted_from);
        let is_late = without_success_ms > self.period_ms.saturating_mul(LATE_AFTER_PERIODS);
        is_late.then_some(BackupFault::Late { without_success_ms })
    }

    /// The schedule after `change`. A run that ends after its schedule was forgotten does not bring
    /// the schedule back.
    fn changed(
        schedule: Option<BackupSchedule>,
        change: &BackupScheduleChange,
        now: Timestamp,
    ) -> Option<BackupSchedule> {
        match change {
            BackupScheduleChange::Started { period_ms } => {
                let period_ms = *period_ms;
                let first = BackupSchedule { period_ms, counted_from: now, failure: None };
                Some(BackupSchedule { period_ms, ..schedule.unwrap_or(first) })
            }
            BackupScheduleChange::Succeeded => {
                Some(BackupSchedule { counted_from: now, failure: None, ..schedule? })
            }
            BackupScheduleChange::Failed { reason } => {
                Some(BackupSchedule { failure: Some(reason.clone()), ..schedule? })
            }
            BackupScheduleChange::Forget => None,
        }
    }
}

/// A change of one coordinator's backup schedule.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupScheduleChange {
    Started { period_ms: u64 },
    Succeeded,
    Failed { reason: String },
    Forget,
}

/// What is wrong with a scheduled backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BackupFault {
    Failed { reason: String },
    Late { without_success_ms: u64 },
}

impl Members {
    pub fn last_backup(&self) -> Option<Timestamp> {
        self.backups.last
    }

    /// What is wrong with a coordinator's scheduled backup, if anything.
    pub fn backup_fault(&self, peer: &str, now: Timestamp) -> Option<BackupFault> {
        self.backups.schedules.get(peer)?.fault(now)
    }

    pub fn record_backup(&mut self, context: &mut ApplyContext) -> Reply {
        context.put(keys::last_backup(), self.backups.last.insert(context.now));
        Ok(CommandOutcome::Done)
    }

    pub fn change_backup_schedule(
        &mut self,
        context: &mut ApplyContext,
        peer: &str,
        change: &BackupScheduleChange,
    ) -> Reply {
        let staying = self.coordinators().filter(|member| !self.is_leaving(&member.peer));
        let members: Vec<String> = staying.map(|member| member.peer.clone()).collect();
        if !members.iter().any(|member| member == peer) {
            let detail = format!("no coordinator of this cluster has the peer id `{peer}`");
            return Err(refuse(MembershipCode::MemberNotFound, detail));
        }

        let schedules = &mut self.backups.schedules;
        schedules.retain(|peer, _| members.contains(peer));
        let changed = BackupSchedule::changed(schedules.remove(peer), change, context.now);
        schedules.extend(changed.map(|schedule| (peer.to_owned(), schedule)));

        context.put(keys::backup_schedules(), schedules);
        Ok(CommandOutcome::Done)
    }
}
