//! Support for jobs that commands such as `sbatch` submit, rather than `lote job submit`.

use super::slurm::JobSize;
use lote_api::job_control::submission::{Notification, Submission};
use lote_client::Client;
use lote_client::common_options::ClientOptions;
use lote_types::model::{EnvironmentSetting, HostChoice, OutputTo, RemoteChoice, WarnBefore};
use lote_types::spec::StartConditions;
use lote_types::spec::process::{ProcessLimit, ProcessSettings};
use lote_types::spec::slurm::SlurmJobOptions;
use std::path::PathBuf;
use std::sync::OnceLock;

/// The variable that names the folder with a cluster's settings.
const DATA_DIR_VARIABLE: &str = "LOTE_DATA_DIR";

/// The settings of a job from Slurm's commands that `lote job submit` has no options for.
#[derive(Debug, Default)]
pub struct SlurmSettings {
    pub order: SlurmJobOptions,
    /// The job's size if its ranks may be divided when it starts. `order` has the size for the
    /// fewest machines.
    pub divisible: Option<JobSize>,
    /// The script's name and its arguments.
    pub command: Vec<String>,
    /// The output files, which may contain Slurm's patterns. With `None`, the cluster keeps the
    /// output.
    pub output: Option<OutputTo>,
    /// The job's soft resource limits; `None` is as high as the machine allows.
    pub limits: Vec<(ProcessLimit, Option<u64>)>,
    pub warning: Option<WarnBefore>,
    pub start: StartConditions,
    pub hosts: Option<HostChoice>,
    /// The remotes that `--clusters` names.
    pub remotes: Option<RemoteChoice>,
    /// The number of slots per node in the job's pool, if the command has already found that pool.
    pub pool_slots: Option<u32>,
    /// Whether each task has a node to itself.
    pub takes_node: bool,
    /// Whether the job is only checked, and not submitted.
    pub is_test: bool,
    /// The standard input of `srun`, which the task receives as a file.
    pub input: Option<Vec<u8>>,
    pub priority: i16,
    /// How long the command waits for the job to start before ending the job.
    pub patience: Option<std::time::Duration>,
    /// See [`Submission::deadline_s`].
    pub deadline_s: Option<u64>,
    /// Whether a separate job sends the mail about the end of this array.
    pub mails_summary: bool,
    /// The job's number, set once the job is created.
    pub number: OnceLock<u64>,
}

/// A client for the default cluster, for commands that have no `--data-dir`.
pub fn default_client() -> anyhow::Result<Client> {
    Client::from_data_dir(&ClientOptions::from_environment().data_dir)
}

/// The default cluster's settings folder, if it is on this machine. Jobs need it to submit further
/// jobs.
fn default_data_dir() -> Option<PathBuf> {
    std::path::absolute(ClientOptions::from_environment().data_dir)
        .ok()
        .filter(|folder| folder.is_dir())
}

impl SlurmSettings {
    /// Leaves the number of machines to the cluster. A job in a snapshot keeps the fewest, because
    /// its machines share no files.
    pub(in crate::submit) fn allow_division(&self, submission: &mut Submission) {
        if submission.snapshot.is_none()
            && let Some(JobSize { resources, order }) = &self.divisible
            && let Some(options) = submission.process.slurm.as_deref_mut()
        {
            options.nodes = order.nodes;
            options.gpus = order.gpus;
            *options = std::mem::take(options).with_size_of(order);
            submission.request = resources.request();
        }
    }

    pub(in crate::submit) fn apply_to_process(&self, process: &mut ProcessSettings) {
        process.limits = self.limits.iter().copied().collect();
        process.output.clone_from(&self.output);
        process.slurm = Some(Box::new(self.order.clone()));
    }

    /// The job keeps no description, because that would lack these settings.
    pub(in crate::submit) fn apply_to(&self, submission: &mut Submission) {
        submission.process.description = None;
        submission.command.clone_from(&self.command);

        if let Some(data_dir) = default_data_dir() {
            submission.environment.retain(|setting| setting.name != DATA_DIR_VARIABLE);
            let value = data_dir.to_string_lossy().into_owned();
            submission
                .environment
                .push(EnvironmentSetting { name: DATA_DIR_VARIABLE.to_owned(), value });
        }

        submission.warning.clone_from(&self.warning);
        submission.hosts.clone_from(&self.hosts);
        submission.start = self.start.clone();
        submission.priority = self.priority;
        submission.deadline_s = self.deadline_s;

        let mail = || Notification {
            command: vec!["/bin/true".to_owned()],
            environment: Vec::new(),
            is_mail: true,
        };
        submission.notification = self.mails_summary.then(mail);
        submission.dry_run = self.is_test;
    }
}
