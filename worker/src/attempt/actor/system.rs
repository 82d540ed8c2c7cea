//! Runs an attempt in its node's own operating system ([`crate::system`]).

use super::launching::path_text;
use super::{AttemptActor, AttemptPlan, AttemptSubject};
use crate::attempt::diagnose::SETUP_MARKER_FILE;
use crate::attempt::state_machine::ProcessEnd;
use crate::system::{ROOT_ID, SystemContainer, TASK_USER_ID, path_inside};
use crate::users::TaskUser;
use lote_keeper::isolation::system::{SYSTEM_LOST, SystemEntry};
use lote_keeper::launch::user_setup::NOT_FOUND;
use lote_keeper::process::ProcessSpec;
use lote_keeper::protocol::wire::SpawnError;
use lote_types::model::{FailureInfo, UserIdentity};
use std::path::PathBuf;

impl AttemptPlan {
    /// The system that the attempt runs in. A task with a container of its own runs beside it.
    pub(super) fn system(&self) -> Option<&SystemContainer> {
        self.node.system.as_ref().filter(|_| !self.is_in_container())
    }

    /// The name and the id of the attempt's user inside the system.
    pub(super) fn user_inside(&self) -> (&'static str, u32) {
        if self.subject.identity().is_admin() {
            ("root", ROOT_ID)
        } else {
            ("_azbatch", TASK_USER_ID)
        }
    }

    /// On a node with a system, replaces the user that the machine would give the attempt.
    pub(super) fn choose_system_user(&mut self) {
        if self.node.system.is_none() {
            return;
        }

        if let Some(feature) = self.unsupported_feature() {
            let message = format!(
                "the nodes of pool `{}` have an operating system of their own, which does not \
                 support {feature}; use another pool",
                self.node.grant.pool_id
            );
            self.user = Err(FailureInfo::user("CommandLaunchFailed", message));
        } else if let Some(system) = self.system()
            && self.user.is_ok()
        {
            let (name, id) = self.user_inside();
            self.user = Ok(system.credentials(id).map(|credentials| TaskUser {
                name: name.to_owned(),
                credentials,
                groups: Vec::new(),
                is_person: false,
            }));
        }
    }

    /// The coordinator refuses most of these too, but a job may be older than its node.
    fn unsupported_feature(&self) -> Option<&'static str> {
        let subject = &self.subject;
        let identity = subject.identity();
        let has_folder = self.process().is_some_and(|process| process.folder.is_some());
        let is_persons =
            subject.job_owner().is_some() || matches!(identity, UserIdentity::Person(_));
        let has_ids = matches!(identity, UserIdentity::Account(account) if account.ids.is_some());
        let has_gpus =
            matches!(subject, AttemptSubject::Task(work) if work.launch.grant.resources.gpus > 0);

        let features = [
            (subject.is_slurm_job(), "Slurm's commands"),
            (has_folder || self.mounted().is_some(), "tasks that run in your folder"),
            (self.output_to().is_some(), "output to your own files"),
            (is_persons, "the jobs of signed-in users"),
            (has_ids, "user accounts with a `uid`"),
            (has_gpus, "GPUs"),
            (subject.assignment().is_some_and(|task| task.private_tmp), "--private-tmp"),
        ];
        features.into_iter().find_map(|(is_used, feature)| is_used.then_some(feature))
    }

    /// The path by which the attempt's process knows a file of its node.
    pub(super) fn visible_path(&self, path: PathBuf) -> PathBuf {
        self.system().and_then(|_| path_inside(&self.node.layout.root, &path)).unwrap_or(path)
    }
}

impl AttemptActor {
    /// Makes the process start inside the attempt's system, if it has one.
    pub(super) fn enter_system(&self, mut spec: ProcessSpec) -> Result<ProcessSpec, String> {
        let Some(system) = self.plan.system() else { return Ok(spec) };
        if let Some(bundle) = self.trusted_authorities() {
            system.share_authorities(bundle).map_err(|error| {
                format!("could not copy the cluster's certificate to the node: {error}")
            })?;
        }

        let (name, id) = self.plan.user_inside();
        let process = system.process.ok_or(SYSTEM_LOST)?;
        spec.system = Some(SystemEntry { process, id, supplementary_group: TASK_USER_ID });

        // The keeper sees the machine's files, so the process finds its folder and program itself.
        let working = self.plan.visible_path(self.plan.directories.working());
        let setup = spec.setup.get_or_insert_default();
        setup.user_and_host = format!("{name} in {}", system.system.name);
        setup.failure_mark = Some(path_text(working.join(SETUP_MARKER_FILE))?);
        setup.folder = Some(path_text(working)?);
        Ok(ProcessSpec { directory: "/".to_owned(), wrapped_program: None, ..spec })
    }

    /// Gives a command line that could not be executed the same failure as on a plain node.
    pub(super) fn detect_launch_failure(&self, end: ProcessEnd) -> ProcessEnd {
        let has_failed = self.plan.system().is_some()
            && self.plan.process().is_none()
            && self.failed_step.is_some();
        match end {
            ProcessEnd::Exited { exit_code, .. } if has_failed => {
                let error =
                    if exit_code == NOT_FOUND { SpawnError::NotFound } else { SpawnError::Launch };
                let message = self.failure_line.trim_start_matches("lote: ").to_owned();
                ProcessEnd::NotSpawned { error, message }
            }
            end => end,
        }
    }
}
