//! Everything about an attempt that is known before it starts: what it runs, where, and as whom.

use super::subordinate_ids::reclaims_files_at_end;
use super::task_user::choose_user;
use super::{AttemptName, AttemptSubject, key};
use crate::attempt::stall::StallRules;
use crate::attempt::state_machine::{AttemptSettings, PreparationStep};
use crate::context::{HostContext, NodeContext};
use crate::disk::layout::TaskLayout;
use crate::users::TaskUser;
use lote_types::model::{FailureInfo, UserIdentity};
use lote_types::protocol::host::AttemptRole;
use std::collections::BTreeSet;
use std::sync::Arc;

/// A plan holds no resources, so a queued task can have one, and a blocking thread a copy.
#[derive(Clone)]
pub(crate) struct AttemptPlan {
    pub(super) host: Arc<HostContext>,
    pub(super) node: Arc<NodeContext>,
    pub(super) subject: AttemptSubject,
    pub(super) name: AttemptName,
    pub(super) directories: TaskLayout,
    /// The user that the attempt runs as (`None`: the worker's user), or why that user cannot be
    /// used.
    pub(super) user: Result<Option<TaskUser>, FailureInfo>,
}

impl AttemptPlan {
    /// Returns `None` if the job or task id is not a valid directory name.
    pub fn new(
        host: Arc<HostContext>,
        node: Arc<NodeContext>,
        subject: AttemptSubject,
    ) -> Option<AttemptPlan> {
        let (name, directories) = match &subject {
            AttemptSubject::Task(work) => {
                let directories =
                    node.layout.task(&work.job.job_id, work.launch.spec.id.as_str())?;
                (AttemptName::Task(work.launch.attempt), directories)
            }
            AttemptSubject::Start { run, .. } => (AttemptName::Start(*run), node.layout.startup()),
        };
        let user = choose_user(&host, &node, &subject);

        let mut plan = AttemptPlan { host, node, subject, name, directories, user };
        plan.choose_system_user();
        Some(plan)
    }

    /// The attempt's name at the keeper.
    pub(super) fn key(&self) -> String {
        key(self.node.grant.node, self.name)
    }

    pub(super) fn runs_as_person(&self) -> bool {
        matches!(self.subject.identity(), UserIdentity::Person(person) if !person.is_root())
    }

    /// An epilog cleans up after its task, so it must not find the next one on the same cores or
    /// GPUs.
    pub(super) fn may_free_slots(&self) -> bool {
        self.subject.assignment().is_some_and(|task| task.may_free_slots)
            && !self.host.hooks.has_epilog()
    }

    pub(super) fn settings(&self) -> AttemptSettings {
        let AttemptPlan { host, subject, .. } = self;
        let runs_once = subject.assignment().is_some_and(|task| task.runs_once);
        let common = AttemptSettings {
            preparations: self.preparations(),
            starts_with_process: runs_once,
            last_try: true,
            grace_ms: if subject.is_slurm_job() { host.slurm_grace_ms } else { host.grace_ms },
            warn_before_ms: subject.warning().map(|warning| u64::from(warning.seconds) * 1_000),
            warns_of_requeue: self.process().is_some_and(|process| process.warns_of_requeue),
            outlives_lease: self.outlives_lease(),
            is_subtask: matches!(self.role(), AttemptRole::Coordination { .. }),
            keeps_success: self.role() == AttemptRole::Whole,
            reclaims_files: reclaims_files_at_end(&self.node, subject),
            frees_slots: self.may_free_slots(),
            stall_rules: StallRules {
                limit_ms: u64::try_from(host.retries.patience.as_millis()).unwrap_or(u64::MAX),
                may_run_again: subject.follows_own_rules() && !runs_once,
                waits_for_storage: self.outlives_lease(),
            },
            ..AttemptSettings::default()
        };

        let AttemptSubject::Task(work) = subject else { return common };
        AttemptSettings {
            uploads: work.launch.spec.output_files.iter().map(|file| file.condition).collect(),
            stores_failed_reads: self.list_target().is_some()
                && !work.launch.spec.output_files.is_empty(),
            wall_clock_ms: work.launch.wall_clock_ms,
            last_try: work.launch.last_try,
            has_more_memory_to_come: work.launch.grant.has_more_to_come,
            ..common
        }
    }

    fn preparations(&self) -> BTreeSet<PreparationStep> {
        let subject = &self.subject;
        let has_checks = self.host.hooks.delays_tasks() || subject.needed_folder().is_some();
        let has_files = !self.resource_files().is_empty()
            || self.mounted().is_some()
            || subject.file_sums().is_some()
            || subject.records_inputs()
            || self.batch_script().is_some()
            || subject.azure_route().is_some();

        let steps = [
            (PreparationStep::LookUpUser, self.runs_as_person()),
            (PreparationStep::Admit, has_checks && subject.hook_job().is_some()),
            (PreparationStep::MakeDirectories, true),
            (PreparationStep::Fetch, has_files),
            (PreparationStep::VerifySentFiles, subject.file_sums().is_some()),
            (PreparationStep::MountSnapshot, self.mounted().is_some()),
            (PreparationStep::StartAzureProxy, subject.proxy_route().is_some()),
            (PreparationStep::CompareBatchScript, self.batch_script().is_some()),
        ];
        steps.into_iter().filter_map(|(step, is_needed)| is_needed.then_some(step)).collect()
    }
}
