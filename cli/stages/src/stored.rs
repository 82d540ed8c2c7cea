//! Jobs with `lote:` paths or local inputs, whose tasks run in scratch folders. Each module uses
//! only those below it.
//!
//! * `make`: `lote make` with `--store`.
//! * `dry_run`: prints what a job would do.
//! * `tasks`: reads a job's tasks, and mirrors its local inputs.
//! * `submission`: has the job planned, and sends it.
//! * `observation`: compares what earlier tasks have read.
//! * `moves`: sets results aside, and brings them back.
//! * `delivered_inputs`, `remote_cluster` and `origin`: what a plan needs from this machine.

pub(crate) mod delivered_inputs;
mod dry_run;
pub(crate) mod make;
mod moves;
mod observation;
pub(crate) mod origin;
mod remote_cluster;
mod sources;
mod submission;
mod tasks;

use anyhow::bail;
use async_trait::async_trait;
use lote_client::Client;
use lote_client::common_options::client;
use lote_jobs::follow::stored_files::WrongFilesCheck;
use lote_jobs::submit::LocalJob;
use lote_jobs::submit::placement::destination::SubmitDestination;
use lote_jobs::submit::send::UnconfirmedSubmission;
use lote_jobs::submit::submitter::{CreatedJob, Submitter};
use observation::{StageObserver, ended_job};
use std::cell::RefCell;
use std::process::ExitCode;
use submission::PendingJob;
use tasks::StoredTasks;

/// Submits the stored jobs that are no stages of `lote make`.
#[derive(Default)]
pub struct StoredJobs {
    submitted: RefCell<OwnSubmission>,
}

/// What the running command has submitted.
#[derive(Default)]
enum OwnSubmission {
    #[default]
    Nothing,
    /// It has no task to run, or is not observed.
    NeedsNoCheck,
    Observed(Box<StageObserver>),
}

#[async_trait(?Send)]
impl Submitter for StoredJobs {
    async fn preview(&self, job: &mut LocalJob) -> anyhow::Result<ExitCode> {
        let client = client(&job.common)?;
        let StoredTasks { stored, task_set, .. } = StoredTasks::read(&client, job).await?;
        let destination = SubmitDestination::find(&client, job, None).await?;
        let planned = stored.plan(&client, job, task_set.clone(), &destination).await?.job;

        dry_run::print_effects(&planned);
        dry_run::print_planned(job, task_set, planned)
    }

    async fn create(&self, client: &Client, job: &mut LocalJob) -> anyhow::Result<CreatedJob> {
        let StoredTasks { stored, task_set, mirror } = StoredTasks::read(client, job).await?;
        if let Some(problem) = mirror.find_name_conflict()? {
            bail!("{}; choose another --id", problem.message);
        }

        let submitted = async {
            mirror.upload(client).await?;
            PendingJob::plan(client, job, stored, task_set).await?.submit(client, job).await
        };
        let submitted = submitted.await;
        let is_refused = submitted.as_ref().is_err_and(|it| !it.is::<UnconfirmedSubmission>());
        if is_refused && !job.resumes {
            mirror.discard(client).await;
        }

        let (created, observer) = submitted?;
        self.submitted.replace(match observer {
            Some(observer) if created.count > 0 => OwnSubmission::Observed(Box::new(observer)),
            _ => OwnSubmission::NeedsNoCheck,
        });
        Ok(created)
    }
}

#[async_trait(?Send)]
impl WrongFilesCheck for StoredJobs {
    async fn report_wrong_files(&self, client: &Client, job: &str) -> bool {
        let own = match self.submitted.take() {
            OwnSubmission::Nothing => None,
            OwnSubmission::NeedsNoCheck => return false,
            OwnSubmission::Observed(observer) => Some(*observer),
        };
        ended_job::report_wrong_files(client, job, own).await
    }
}
