//! The backup schedule of a coordinator.

use super::check;
use lote_core::state::BackupScheduleChange::{Failed, Forget, Started, Succeeded};
use lote_core::state::testing::*;
use lote_core::state::{Action, BackupFault, MembershipCode, RefusalCode, ReplacementMode};

const PERIOD_MS: u64 = 60_000;

/// This part comes last, because a raise would need the agreement of its coordinator.
pub fn schedule(w: &mut World) {
    let change = |change| Action::BackupSchedule { peer: "backed-up".to_owned(), change };
    let unknown = w.act(change(Started { period_ms: PERIOD_MS }));
    assert_eq!(code(unknown), RefusalCode::Membership(MembershipCode::MemberNotFound));

    w.ok(Action::MemberAdmit {
        token: None,
        admission: Box::new(coordinator("backed-up")),
        replacing: ReplacementMode::AtOnce,
    });

    let reason = || "the disk is full".to_owned();
    let late = || Some(BackupFault::Late { without_success_ms: 3 * PERIOD_MS });
    for (step, fault_afterwards) in [
        (Started { period_ms: PERIOD_MS }, late()),
        (Failed { reason: reason() }, Some(BackupFault::Failed { reason: reason() })),
        (Succeeded, late()),
        (Forget, None),
        (Succeeded, None),
    ] {
        w.ok(change(step));
        w.pass_ms(3 * PERIOD_MS);

        let fault = w.cluster.backup_faults(w.now).next().map(|(_, fault)| fault);
        assert_eq!(fault, fault_afterwards);
        check(w);
    }
}
