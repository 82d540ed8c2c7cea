//! Records when the cluster was last backed up, and which coordinators are backed up on a schedule.
//!
//! Only a scheduled backup can be late. A cluster that has no backups, or only those made by hand,
//! is healthy.

use super::applying::apply_context::ApplyContext;
use super::cluster::Cluster;
use super::members::refuse;
use super::persistence::keys;
use super::records::MemberRecord;
use super::reply::{CommandOutcome, MembershipCode, Reply};
use lote_types::model::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A backup is late after this many periods without a success, so a slow run raises no alarm.
const LATE_AFTER_PERIODS: u64 = 2;

/// The backup schedules, by the peer id of their coordinator.
pub(super) type BackupSchedules = BTreeMap<String, BackupSchedule>;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct BackupSchedule {
    period_ms: u64,
    /// When the last run succeeded or, if none has, when the first one started.
    counted_from: Timestamp,
    /// Why the last finished run failed.
    failure: Option<String>,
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

impl Cluster {
    pub fn last_backup(&self) -> Option<Timestamp> {
        self.last_backup
    }

    /// The coordinators whose scheduled backup has failed or is late.
    ///
    /// A schedule ends with its coordinator's membership. That includes a restore, which gives the
    /// coordinator a new peer id.
    pub fn backup_faults(
        &self,
        now: Timestamp,
    ) -> impl Iterator<Item = (&MemberRecord, BackupFault)> {
        self.staying().filter_map(move |coordinator| {
            let fault = self.backup_schedules.get(&coordinator.peer)?.fault(now)?;
            Some((coordinator, fault))
        })
    }

    pub(super) fn record_backup(&mut self, context: &mut ApplyContext) -> Reply {
        context.put(keys::last_backup(), self.last_backup.insert(context.now));
        Ok(CommandOutcome::Done)
    }

    pub(super) fn change_backup_schedule(
        &mut self,
        context: &mut ApplyContext,
        peer: &str,
        change: &BackupScheduleChange,
    ) -> Reply {
        let members: Vec<String> = self.staying().map(|member| member.peer.clone()).collect();
        if !members.iter().any(|member| member == peer) {
            let detail = format!("no coordinator of this cluster has the peer id `{peer}`");
            return Err(refuse(MembershipCode::MemberNotFound, detail));
        }

        let schedules = &mut self.backup_schedules;
        schedules.retain(|peer, _| members.contains(peer));
        let changed = BackupSchedule::changed(schedules.remove(peer), change, context.now);
        schedules.extend(changed.map(|schedule| (peer.to_owned(), schedule)));

        context.put(keys::backup_schedules(), schedules);
        Ok(CommandOutcome::Done)
    }
}

#[cfg(test)]
mod tests {
    use super::BackupScheduleChange::{Failed, Forget, Started, Succeeded};
    use super::*;
    use crate::state::Action;
    use crate::state::command::ReplacementMode;
    use crate::state::testing::{World, coordinator};

    const DAY_MS: u64 = 86_400_000;
    const DAILY: BackupScheduleChange = Started { period_ms: DAY_MS };

    fn world() -> World {
        let mut w = World::new();
        for peer in ["a", "b"] {
            w.ok(Action::MemberAdmit {
                token: None,
                admission: Box::new(coordinator(peer)),
                replacing: ReplacementMode::AtOnce,
            });
        }
        w
    }

    fn change(peer: &str, change: BackupScheduleChange) -> Action {
        Action::BackupSchedule { peer: peer.to_owned(), change }
    }

    /// The faults after some more days, which are the same after a restart.
    fn faults_in(w: &World, days: u64) -> Vec<BackupFault> {
        let faults = |cluster: &Cluster| -> Vec<BackupFault> {
            cluster.backup_faults(w.now.plus_ms(days * DAY_MS)).map(|(_, fault)| fault).collect()
        };
        assert_eq!(faults(&w.cluster), faults(&w.reload()));
        faults(&w.cluster)
    }

    #[test]
    fn a_backup_without_a_schedule_is_never_late() {
        let mut w = world();
        w.ok(Action::BackupTaken);
        assert_eq!(faults_in(&w, 400), []);
    }

    #[test]
    fn runs_that_start_and_never_end_become_late() {
        let mut w = world();
        w.ok(change("a", DAILY));
        assert_eq!(faults_in(&w, 1), []);

        w.pass_ms(2 * DAY_MS);
        w.ok(change("a", DAILY));
        assert!(matches!(faults_in(&w, 1)[..], [BackupFault::Late { .. }]));

        w.ok(change("a", Succeeded));
        assert_eq!(faults_in(&w, 1), []);
    }

    #[test]
    fn a_failure_stays_until_a_run_of_the_same_coordinator_succeeds() {
        let mut w = world();
        w.ok(change("a", DAILY));
        w.ok(change("a", Failed { reason: "full".to_owned() }));
        w.ok(change("a", DAILY));
        w.ok(change("b", DAILY));
        w.ok(change("b", Succeeded));
        assert_eq!(faults_in(&w, 0), [BackupFault::Failed { reason: "full".to_owned() }]);

        w.ok(change("a", Succeeded));
        assert_eq!(faults_in(&w, 0), []);
    }

    #[test]
    fn a_schedule_ends_when_it_is_forgotten_or_its_coordinator_is_removed() {
        let mut w = world();
        w.ok(change("a", DAILY));
        w.ok(change("b", DAILY));
        assert_eq!(faults_in(&w, 3).len(), 2);

        w.ok(change("a", Forget));
        w.ok(change("a", Succeeded));
        w.ok(Action::MemberRemove { peer: "b".to_owned() });
        assert_eq!(faults_in(&w, 3), []);
        assert!(w.act(change("b", DAILY)).is_err());
    }
}
