//! The task or start task that an attempt runs, and the settings that the actor reads from it.

use super::{AttemptName, AttemptPlan};
use crate::attempt::assigned_attempt::AssignedAttempt;
use lote_types::model::azure_names::AzureRoute;
use lote_types::model::{
    Assignment, Container, OutputTo, Owner, Producer, ResourceFile, StoreRules, UserIdentity,
    WarnBefore,
};
use lote_types::protocol::host::AttemptRole;
use lote_types::spec::StartTask;
use lote_types::spec::process::{FileSums, ProcessSettings};
use lote_types::spec::slurm::GATHER_COMMAND;
use std::sync::Arc;

/// The task or start task that an attempt runs.
#[derive(Debug, Clone)]
pub enum AttemptSubject {
    Task(Arc<AssignedAttempt>),
    Start { task: Box<StartTask>, run: u32 },
}

impl AttemptSubject {
    /// The hashes that the task's files must have.
    pub(super) fn file_sums(&self) -> Option<&FileSums> {
        let AttemptSubject::Task(work) = self else { return None };
        work.launch.spec.process.as_ref()?.sums.as_ref()
    }

    pub(super) fn assignment(&self) -> Option<&Assignment> {
        let AttemptSubject::Task(work) = self else { return None };
        work.launch.spec.assignment.as_deref()
    }

    pub(super) fn azure_route(&self) -> Option<&AzureRoute> {
        match self {
            AttemptSubject::Task(_) => self.assignment()?.azure_route.as_deref(),
            AttemptSubject::Start { task, .. } => task.azure_route.as_deref(),
        }
    }

    pub(super) fn is_slurm_job(&self) -> bool {
        self.assignment().is_some_and(|assignment| assignment.is_of_slurm)
    }

    /// Whether the task follows Lote's rules where they differ from Azure's. A task of a stored
    /// job always does.
    pub(super) fn follows_own_rules(&self) -> bool {
        self.assignment().is_some_and(|task| {
            task.is_native || matches!(task.store_rules, StoreRules::Stamped(_))
        })
    }

    pub(super) fn job_owner(&self) -> Option<&Owner> {
        self.assignment()?.owner.as_ref()
    }

    pub(super) fn identity(&self) -> &UserIdentity {
        match self {
            AttemptSubject::Task(work) => &work.launch.spec.user_identity,
            AttemptSubject::Start { task, .. } => &task.user_identity,
        }
    }

    pub(super) fn container(&self) -> Option<&Container> {
        match self {
            AttemptSubject::Task(work) => work.launch.spec.container.as_deref(),
            AttemptSubject::Start { task, .. } => task.container.as_deref(),
        }
    }

    /// The warning signal to send before the task's time limit, if configured. Coordination
    /// commands get none.
    pub(super) fn warning(&self) -> Option<WarnBefore> {
        let AttemptSubject::Task(work) = self else { return None };
        let is_own_command = !matches!(work.launch.part, AttemptRole::Coordination { .. });
        WarnBefore::of(&work.launch.spec.others).filter(|_| is_own_command)
    }
}

impl AttemptPlan {
    pub(super) fn resource_files(&self) -> &[ResourceFile] {
        match &self.subject {
            AttemptSubject::Task(work) => &work.launch.spec.resource_files,
            AttemptSubject::Start { task, .. } => &task.resource_files,
        }
    }

    pub(super) fn role(&self) -> AttemptRole {
        match &self.subject {
            AttemptSubject::Task(work) => work.launch.part,
            AttemptSubject::Start { .. } => AttemptRole::Whole,
        }
    }

    /// Whether the attempt runs a coordination command that the user has written, and not Lote.
    pub(super) fn is_users_coordination(&self) -> bool {
        let AttemptSubject::Task(work) = &self.subject else { return false };
        matches!(work.launch.part, AttemptRole::Coordination { .. })
            && work.launch.spec.command_line != GATHER_COMMAND
    }

    /// The user's files to which the attempt's output is redirected, if any.
    pub(super) fn output_to(&self) -> Option<OutputTo> {
        let output = match &self.subject {
            AttemptSubject::Task(work)
                if !matches!(work.launch.part, AttemptRole::Coordination { .. }) =>
            {
                work.launch.spec.output_to()
            }
            _ => None,
        };
        output.map(|output| output.on(&self.host.name))
    }

    /// The task's process settings (folder, script, limits), if it has any.
    pub(super) fn process(&self) -> Option<&ProcessSettings> {
        match &self.subject {
            AttemptSubject::Task(work) => work.launch.spec.process.as_deref(),
            AttemptSubject::Start { .. } => None,
        }
    }

    pub(super) fn outlives_lease(&self) -> bool {
        matches!(&self.subject, AttemptSubject::Task(work) if work.launch.spec.outlives_lease())
    }

    pub(super) fn producer(&self) -> Option<Producer> {
        match self.name {
            AttemptName::Task(attempt) => Some(Producer { node: self.node.grant.node, attempt }),
            AttemptName::Start(_) => None,
        }
    }

    pub(super) fn is_in_container(&self) -> bool {
        self.subject.container().is_some()
    }
}
