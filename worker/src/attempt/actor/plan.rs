//! Describes an attempt to its state machines: its limits, and the optional steps that it needs.

use super::AttemptSubject;
use super::subordinate_ids::reclaims_files_at_end;
use crate::attempt::stall::StallRules;
use crate::attempt::state_machine::AttemptSettings;
use crate::attempt::step_machine::StepPlan;
use crate::context::{HostContext, NodeContext};
use lote_types::model::UserIdentity;
use lote_types::protocol::host::AttemptRole;

pub(super) fn step_plan(
    host: &HostContext,
    node: &NodeContext,
    subject: &AttemptSubject,
) -> StepPlan {
    let has_checks = host.hooks.delays_tasks() || subject.needed_folder().is_some();

    StepPlan {
        looks_up_user: runs_as_person(subject),
        needs_admission: has_checks && subject.hook_job().is_some(),
        starts_with_process: subject.assignment().is_some_and(|task| task.runs_once),
        verifies_sent_files: subject.file_sums().is_some(),
        mounts_snapshot: subject.assignment().is_some_and(|task| task.mounted.is_some()),
        starts_azure_proxy: subject.proxy_route().is_some(),
        reclaims_files: reclaims_files_at_end(node, subject),
        checks_container: subject.container().is_some(),
        frees_slots: may_free_slots(host, subject),
        stall_rules: stall_rules(host, subject),
    }
}

pub(super) fn runs_as_person(subject: &AttemptSubject) -> bool {
    matches!(subject.identity(), UserIdentity::Person(person) if !person.is_root())
}

fn stall_rules(host: &HostContext, subject: &AttemptSubject) -> StallRules {
    let runs_once = subject.assignment().is_some_and(|task| task.runs_once);
    StallRules {
        limit_ms: u64::try_from(host.retries.patience.as_millis()).unwrap_or(u64::MAX),
        may_run_again: subject.follows_own_rules() && !runs_once,
        waits_for_storage: matches!(
            subject,
            AttemptSubject::Task(work) if work.launch.spec.outlives_lease()
        ),
    }
}

/// An epilog cleans up after its task, so it must not find the next one on the same cores or GPUs.
pub(super) fn may_free_slots(host: &HostContext, subject: &AttemptSubject) -> bool {
    subject.assignment().is_some_and(|task| task.may_free_slots) && !host.hooks.has_epilog()
}

pub(super) fn attempt_settings(host: &HostContext, subject: &AttemptSubject) -> AttemptSettings {
    match subject {
        AttemptSubject::Task(work) => AttemptSettings {
            has_resource_files: !work.launch.spec.resource_files.is_empty()
                || subject.assignment().is_some_and(|task| task.mounted.is_some())
                || subject.file_sums().is_some()
                || subject.records_inputs()
                || subject.azure_route().is_some(),
            uploads: work.launch.spec.output_files.iter().map(|file| file.condition).collect(),
            wall_clock_ms: work.launch.wall_clock_ms,
            last_try: work.launch.last_try,
            has_more_memory_to_come: work.launch.grant.has_more_to_come,
            grace_ms: if subject.is_slurm_job() { host.slurm_grace_ms } else { host.grace_ms },
            warn_before_ms: subject.warning().map(|warning| u64::from(warning.seconds) * 1_000),
            warns_of_requeue: work
                .launch
                .spec
                .process
                .as_ref()
                .is_some_and(|process| process.warns_of_requeue),
            outlives_lease: work.launch.spec.outlives_lease(),
            is_subtask: matches!(work.launch.part, AttemptRole::Coordination { .. }),
        },
        AttemptSubject::Start { task, .. } => AttemptSettings {
            has_resource_files: !task.resource_files.is_empty() || subject.azure_route().is_some(),
            uploads: Vec::new(),
            wall_clock_ms: None,
            last_try: true,
            has_more_memory_to_come: false,
            grace_ms: host.grace_ms,
            warn_before_ms: None,
            warns_of_requeue: false,
            outlives_lease: false,
            is_subtask: false,
        },
    }
}
