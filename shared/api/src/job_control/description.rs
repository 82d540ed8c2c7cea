//! What a user asks for when submitting a job, as plain data. The commands and the console fill the
//! same [`JobDescription`], and the job [keeps](kept) it for "Run again".
//!
//! ```text
//!   TaskDescription::expand ─► the front end's own work ─► JobDescription::submission
//!   the tasks                  resume, uploads, rights     the request
//! ```

pub mod kept;
pub mod tasks;

use self::kept::KeptDescription;
use self::tasks::{ExpandedTasks, JobCommand, TaskDescription};
use super::submission::{Notification, ResultUpload, Submission, SubmissionTasks};
use crate::stored_jobs::array_variables;
use lote_types::model::files::result_stamp::Digest;
use lote_types::model::{
    EnvironmentSetting, HostChoice, IfCutOff, PackageReference, RemoteChoice, TaskResources,
    Terminal, WarnBefore,
};
use lote_types::spec::StartConditions;
use lote_types::spec::process::{ProcessSettings, SCRIPT_FILE};
use lote_types::spec::stored_job::{Observation, StoredFolder, StoredJob};
use serde::{Deserialize, Serialize};
use std::num::NonZeroU32;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct JobDescription {
    pub tasks: TaskDescription,
    pub settings: JobSettings,
}

/// Where, when and with which resources the tasks run. [`Submission`] explains each member.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct JobSettings {
    #[serde(skip)]
    pub dry_run: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub name: Option<String>,
    pub pool: String,
    #[serde(skip_serializing_if = "is_default")]
    pub image: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub packages: Vec<PackageReference>,

    #[serde(skip_serializing_if = "is_default")]
    pub slots: Option<u16>,
    #[serde(skip_serializing_if = "is_default")]
    pub request: Option<TaskResources>,
    #[serde(skip_serializing_if = "is_default")]
    pub hosts: Option<HostChoice>,
    #[serde(skip_serializing_if = "is_default")]
    pub remotes: Option<RemoteChoice>,
    #[serde(skip_serializing_if = "is_default")]
    pub priority: i16,
    #[serde(skip_serializing_if = "is_default")]
    pub max_parallel: Option<u32>,
    #[serde(skip_serializing_if = "is_default")]
    pub start: StartConditions,

    #[serde(skip_serializing_if = "is_default")]
    pub time_limit_s: Option<u64>,
    #[serde(skip_serializing_if = "is_default")]
    pub warning: Option<WarnBefore>,
    #[serde(skip_serializing_if = "is_default")]
    pub retries: i32,
    #[serde(skip_serializing_if = "is_default")]
    pub max_failures: Option<NonZeroU32>,
    #[serde(skip_serializing_if = "is_default")]
    pub if_cut_off: Option<IfCutOff>,
    #[serde(skip_serializing_if = "is_default")]
    pub no_requeue: bool,

    #[serde(skip_serializing_if = "is_default")]
    pub keep: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub output_time_s: Option<u64>,
    #[serde(skip_serializing_if = "is_default")]
    pub share: bool,
}

/// What a front end has found out or obtained for one submission. No description keeps it, because
/// it has secrets, or is valid only once.
#[derive(Debug, Default)]
pub struct SubmissionContext {
    pub key: String,
    pub id: String,
    pub process: ProcessSettings,
    /// All variables of the tasks, including those of the description.
    pub environment: Vec<EnvironmentSetting>,
    /// The container of files that have been sent already, if it is among the inputs.
    pub sent: Option<String>,
    /// The right to store the results, and their folder.
    pub store: Option<(ResultUpload, StoredFolder)>,
    pub notification: Option<Notification>,
    pub terminal: Option<Terminal>,
    pub is_person_optional: bool,
    /// The [`StoredJob::digest`] of a stored job.
    pub digest: Digest,
    pub observation: Option<Observation>,
}

impl JobDescription {
    /// Builds the request. `expanded` comes from [`TaskDescription::expand`], and may have lost the
    /// tasks that need not run.
    pub fn submission(&self, expanded: ExpandedTasks, context: SubmissionContext) -> Submission {
        let ExpandedTasks { mut tasks, templates } = expanded;
        let (store, results) = context.store.unzip();
        let stored = self.tasks.is_stored.then(|| StoredJob {
            digest: context.digest,
            observation: context.observation,
            results,
            ..self.tasks.stored_job(&templates)
        });

        let entries = match &mut tasks {
            SubmissionTasks::List { entries, .. } => &mut entries[..],
            SubmissionTasks::One | SubmissionTasks::Numbers { .. } => &mut [],
        };
        let mut command = templates.command;
        if self.tasks.command == JobCommand::Script {
            // The values of an entry are the script's arguments.
            command = vec![SCRIPT_FILE.to_owned()];
            for entry in entries.iter_mut() {
                entry.command.insert(0, SCRIPT_FILE.to_owned());
            }
        }

        let description = KeptDescription::new(self, context.notification.is_some()).to_stored();
        let settings = self.settings.clone();
        let mut submission = Submission {
            key: context.key,
            id: context.id,
            command,
            has_output_per_entry: entries.iter().any(|entry| entry.output.is_some()),
            has_files_per_entry: entries.iter().any(|entry| entry.files.is_some()),
            tasks,
            process: ProcessSettings { description, ..context.process },
            environment: context.environment,
            sent: context.sent,
            inputs: templates.files.inputs,
            store,
            stored,
            notification: context.notification,
            terminal: context.terminal,
            is_person_optional: context.is_person_optional,

            dry_run: settings.dry_run,
            name: settings.name,
            pool: settings.pool,
            image: settings.image,
            packages: settings.packages,
            slots: settings.slots,
            request: settings.request,
            hosts: settings.hosts,
            remotes: settings.remotes,
            priority: settings.priority,
            max_parallel: settings.max_parallel,
            start: settings.start,
            time_limit_s: settings.time_limit_s,
            warning: settings.warning,
            retries: settings.retries,
            max_failures: settings.max_failures,
            if_cut_off: settings.if_cut_off,
            no_requeue: settings.no_requeue,
            keep: settings.keep,
            output_time_s: settings.output_time_s,
            share: settings.share,
            ..Submission::default()
        };
        submission.unbuffer_python();
        self.add_array_variables(&mut submission);
        submission
    }

    /// Adds those of Slurm's array variables that the job lacks. They describe the whole array,
    /// even if only some tasks run. A job from Slurm's commands gets them from its worker.
    fn add_array_variables(&self, submission: &mut Submission) {
        let Submission { environment, process, .. } = submission;
        let Some(numbers) = self.tasks.values.numbers().filter(|_| process.slurm.is_none()) else {
            return;
        };

        for (name, value) in array_variables::of(numbers.ranges()) {
            let mut variables = environment.iter().chain(&process.inherited_variables);
            if variables.all(|setting| setting.name != name) {
                environment.push(EnvironmentSetting { name: name.to_owned(), value });
            }
        }
    }
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

#[cfg(test)]
mod tests;
