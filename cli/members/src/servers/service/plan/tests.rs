//! The plans around a restore: which coordinator starts, and what is refused.

use super::super::machine_survey::SavedMembership;
use super::*;
use expect_test::{Expect, expect};
use lote_types::model::TokenId;

const AUTHORITY: [u8; 32] = [7; 32];

fn stopped(role: MemberRole, cluster_id: Option<&str>) -> MemberSurvey {
    let membership = cluster_id.map(|cluster_id| SavedMembership {
        cluster_id: cluster_id.to_owned(),
        authority: Some(AUTHORITY),
        tokens: Vec::new(),
    });
    let settings = "LOTE_BATCH_BIND=a\nLOTE_BLOB_BIND=b\nLOTE_TASK_USERS=c\nLOTE_REBOOT_COMMAND=d";
    MemberSurvey {
        role,
        membership,
        settings: Some(settings.to_owned()),
        process: MemberProcess::Stopped,
    }
}

/// A machine whose worker belongs to the cluster `lab`.
fn machine(coordinator_folder: CoordinatorFolder) -> Survey {
    let has_coordinator = coordinator_folder != CoordinatorFolder::Empty;
    Survey {
        needs_program: false,
        needs_user: false,
        outdated_files: Vec::new(),
        is_cluster_set_up: has_coordinator,
        is_freshly_restored: matches!(coordinator_folder, CoordinatorFolder::Copied { .. }),
        coordinator_folder,
        has_backups: false,
        slurm: SlurmLinkState::Linked,
        coordinator: stopped(MemberRole::Coordinator, has_coordinator.then_some("lab")),
        worker: stopped(MemberRole::Worker, Some("lab")),
    }
}

fn copied(state_hash: &str) -> CoordinatorFolder {
    CoordinatorFolder::Copied { state_hash: state_hash.to_owned() }
}

fn install_on(survey: &Survey, joins_as: Option<MemberRole>) -> anyhow::Result<InstallPlan> {
    let token = joins_as.map(|role| JoinToken {
        id: TokenId(1),
        role,
        secret: [0; 32],
        authority: AUTHORITY,
        addresses: vec!["node1:11012".to_owned()],
    });
    install(survey, &InstallRequest { token, advertise: None, links_slurm: true })
}

fn restore_on(survey: &Survey) -> anyhow::Result<InstallPlan> {
    let request = RestoreRequest {
        backup: "/backup".into(),
        allow_lost_files: false,
        state_hash: "monday".to_owned(),
        cluster_id: "lab".to_owned(),
        advertise: None,
        links_slurm: true,
    };
    restore(survey, &request)
}

fn steps(plan: anyhow::Result<InstallPlan>) -> String {
    plan.unwrap().steps.iter().map(|step| format!("{step}\n")).collect()
}

fn check(plan: anyhow::Result<InstallPlan>, expected: Expect) {
    expected.assert_eq(&steps(plan));
}

fn assert_refused(plan: anyhow::Result<InstallPlan>, reason: &str) {
    let error = plan.unwrap_err().to_string();
    assert!(error.contains(reason), "{error}");
}

#[test]
fn the_answer_to_a_workers_join_decides_about_the_coordinator() {
    let survey = machine(CoordinatorFolder::InUse);
    let plan = install_on(&survey, Some(MemberRole::Worker)).unwrap();
    assert!(plan.awaits_join);
    assert!(!steps(Ok(plan)).contains("coordinator"));

    check(
        coordinator_after_join(&survey, true),
        expect![[r"
            stop and disable lote-backup.timer
            stop and disable lote-coordinator.service
        "]],
    );
    assert!(steps(coordinator_after_join(&survey, false)).contains("start lote-coordinator"));
}

#[test]
fn no_later_install_starts_a_superseded_coordinator() {
    let mut survey = machine(CoordinatorFolder::Superseded);
    check(
        install_on(&survey, None),
        expect![[r"
            reload the settings of systemd and logind
            check the settings in /etc/default/lote-worker
            enable and (re)start lote-worker.service
            stop and disable lote-backup.timer
            stop and disable lote-coordinator.service
        "]],
    );
    assert_refused(install_on(&survey, Some(MemberRole::Coordinator)), "move /var/lib/lote/");

    survey.worker.membership = None;
    assert_refused(install_on(&survey, None), "has no worker");
}

#[test]
fn a_restore_joins_an_existing_worker_and_makes_no_pool_or_backup() {
    check(
        restore_on(&machine(CoordinatorFolder::Empty)),
        expect![[r"
            reload the settings of systemd and logind
            check the settings in /etc/default/lote-coordinator
            check the settings in /etc/default/lote-worker
            stop and disable lote-coordinator.service
            restore /backup
            make `lote status` warn if a coordinator of the old cluster is still running
            change the owner of /var/lib/lote/coordinator to the user lote
            enable and (re)start lote-coordinator.service
            add this machine as a trusted worker
            keep lote-worker.service enabled and running
            remove any earlier worker with this machine's name
            enable the daily lote-backup.timer
            mark the restore as complete
        "]],
    );
}

#[test]
fn only_a_restore_completes_an_interrupted_one() {
    assert!(steps(restore_on(&machine(CoordinatorFolder::HalfCopied))).contains("restore /backup"));

    let remaining = steps(restore_on(&machine(copied("monday"))));
    assert!(!remaining.contains("restore /backup") && remaining.contains("`lote status` warn"));

    for folder in [CoordinatorFolder::HalfCopied, copied("monday")] {
        assert_refused(install_on(&machine(folder), None), "was interrupted");
    }
}

#[test]
fn a_restore_overwrites_no_other_cluster() {
    assert_refused(restore_on(&machine(copied("sunday"))), "another backup");
    assert_refused(restore_on(&machine(CoordinatorFolder::InUse)), "already contains");
    assert_refused(restore_on(&machine(CoordinatorFolder::Superseded)), "already contains");

    let worker = stopped(MemberRole::Worker, Some("other"));
    let survey = Survey { worker, ..machine(CoordinatorFolder::Empty) };
    assert_refused(restore_on(&survey), "another cluster");
}

#[test]
fn installing_a_plainly_restored_folder_makes_it_the_successor() {
    let survey = Survey { is_freshly_restored: true, ..machine(CoordinatorFolder::InUse) };
    assert!(steps(install_on(&survey, None)).contains("`lote status` warn"));
}
