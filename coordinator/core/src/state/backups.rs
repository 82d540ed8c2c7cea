//! Records when the cluster was last backed up, and which coordinators are backed up on a schedule.
//!
//! Only a scheduled backup can be late. A cluster that has no backups, or only those made by hand,
//! is healthy.

use super::cluster::Cluster;
use super::records::MemberRecord;
use super::subjects::members::backups::BackupFault;
use lote_types::model::Timestamp;

impl Cluster {
    pub fn last_backup(&self) -> Option<Timestamp> {
        self.members.last_backup()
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
            let fault = self.members.backup_fault(&coordinator.peer, now)?;
            Some((coordinator, fault))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::Action;
    use crate::state::BackupScheduleChange::{Failed, Forget, Started, Succeeded};
    use crate::state::command::ReplacementMode;
    use crate::state::subjects::members::backups::BackupScheduleChange;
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
