//! Takes a job from its description to the cluster: its tasks, their placement, and the request.

use super::awaited_jobs::await_earlier_stages;
use super::checks::common_inputs;
use super::expansion::task_set::sweep_checks;
use super::placement::destination::SubmitDestination;
use super::placement::result_store;
use super::prepare::PreparedJob;
use super::resume::{ProgramRecord, ResumedJob};
use super::{LocalJob, TasksToSubmit, dry_run, new_job_id, send};
use crate::follow::progress::StoredResume;
use crate::follow::stored_files::WrongFilesCheck;
use crate::local_time;
use async_trait::async_trait;
use futures::future::LocalBoxFuture;
use lote_api::errors::Code;
use lote_api::job_control::submission::{Submission, SubmissionReceipt};
use lote_api::routes;
use lote_client::identity::run_as_submitter::VouchedSubmitter;
use lote_client::jobs::labels;
use lote_client::{Client, has_code};
use lote_files::sent_files::origin_record::FileOrigins;
use lote_files::snapshot;
use lote_terminal::note;
use lote_types::spec::StartConditions;
use std::process::ExitCode;

/// Submits one kind of job. The crate of stages implements this for stored jobs.
#[async_trait(?Send)]
pub trait Submitter: WrongFilesCheck {
    /// Prints the tasks that would run, and changes nothing.
    async fn preview(&self, job: &mut LocalJob) -> anyhow::Result<ExitCode>;

    /// Returns once the cluster has the job with all of its tasks.
    async fn create(&self, client: &Client, job: &mut LocalJob) -> anyhow::Result<CreatedJob>;
}

pub struct CreatedJob {
    pub id: String,
    /// The number of submitted tasks.
    pub count: u64,
    pub resume: Option<StoredResume>,
}

/// Submits every job that is not a stored job.
pub struct PlainJobs;

#[async_trait(?Send)]
impl Submitter for PlainJobs {
    async fn preview(&self, job: &mut LocalJob) -> anyhow::Result<ExitCode> {
        dry_run::print(job).await
    }

    async fn create(&self, client: &Client, job: &mut LocalJob) -> anyhow::Result<CreatedJob> {
        create(client, job).await
    }
}

#[async_trait(?Send)]
impl WrongFilesCheck for PlainJobs {
    async fn report_wrong_files(&self, _: &Client, _: &str) -> bool {
        false
    }
}

pub fn choose<'s>(job: &LocalJob, stored: &'s dyn Submitter) -> &'s dyn Submitter {
    if job.is_stored { stored } else { &PlainJobs }
}

async fn create(client: &Client, job: &LocalJob) -> anyhow::Result<CreatedJob> {
    if job.selects_in_place() {
        await_earlier_stages(client, job).await?;
    }

    // The list is read first, so that an error in it leaves no job behind.
    let mut task_set = TasksToSubmit::from_job(job)?;
    let mut resumed = None;
    if let Some(id) = job.resumed_id() {
        resumed = ResumedJob::find(client, id, job, &mut task_set).await?;
        if let Some(input) = resumed.as_ref().and(job.inputs.stored().next()) {
            note!(
                "warning: --resume has not compared the files of --input, so a changed file keeps \
                 its old result; a job with `--input lote:{input}` compares them"
            );
        }
        if task_set.tasks.count() == 0 {
            return Ok(CreatedJob { id: id.to_owned(), count: 0, resume: None });
        }
    }

    submit_tasks(client, job, task_set, resumed).await
}

/// Places and sends a job whose tasks have been read.
pub fn submit_tasks<'a>(
    client: &'a Client,
    job: &'a LocalJob,
    task_set: TasksToSubmit,
    resumed: Option<ResumedJob>,
) -> LocalBoxFuture<'a, anyhow::Result<CreatedJob>> {
    Box::pin(place_and_send(client, job, task_set, resumed))
}

async fn place_and_send(
    client: &Client,
    job: &LocalJob,
    mut task_set: TasksToSubmit,
    resumed: Option<ResumedJob>,
) -> anyhow::Result<CreatedJob> {
    let overwritten_file = task_set.overwritten_file.take();
    let earlier_remotes = resumed.as_ref().and_then(ResumedJob::remotes);
    let destination = SubmitDestination::for_job(client, job, earlier_remotes).await?;
    let PreparedJob { mut submission, origin, person, results, .. } =
        PreparedJob::build(client, job, task_set, &destination).await?;
    if let Some(resumed) = &resumed {
        submission.start.after.extend_from_slice(resumed.dependencies());
    }
    if destination.place.is_here() {
        if submission.remotes.is_some() {
            check_before_snapshot(client, person.as_ref(), &mut submission).await?;
        }
        snapshot::choose_placement(client, &job.snapshot, person.as_ref(), &mut submission).await?;
    }

    // In a snapshot, each task has its own file, and a conflict fails the task.
    if let Some((path, folder)) = overwritten_file.zip(submission.process.folder.as_ref())
        && submission.snapshot.is_none()
    {
        let pools = client.ask(routes::LIST_POOL_RULES).await?;
        let has_private_tmp = job.tasks.has_image
            || pools.iter().any(|view| {
                view.pool.eq_ignore_ascii_case(&destination.pool) && view.rules.private_tmp
            });
        sweep_checks::refuse_overwriting(&path, folder.as_ref(), has_private_tmp)?;
    }

    if let Some(slurm) = job.slurm.as_ref() {
        slurm.allow_division(&mut submission);
    }

    let mut folder_warning = None;
    if let Some(resumed) = resumed {
        resumed.apply(client, &mut submission).await?;
    } else if let Some(folder) = &results
        && job.id.is_some()
    {
        folder_warning = result_store::check_occupied(client, folder).await;
    }
    common_inputs::note_large_copies(client, &submission).await;

    // Reading the programs takes time, so only a job that is likely to be resumed does that.
    let is_named_sweep = job.id.is_some() && job.tasks.is_sweep() && job.slurm.is_none();
    let programs = (job.resumes || is_named_sweep).then(|| ProgramRecord::of(&submission));

    let run = SentRun::new(&submission, origin);
    let receipt = send::send_run(client, person.as_ref(), submission, &job.after).await?;
    if let Some(programs) = programs {
        programs.save(client, &run.id).await;
    }
    if let Some(warning) = folder_warning {
        note!("warning: {warning}");
    }
    Ok(run.announce(client, job, &destination, &receipt).await)
}

/// Refuses the job before its snapshot is read and uploaded, which can take minutes.
async fn check_before_snapshot(
    client: &Client,
    person: Option<&VouchedSubmitter>,
    submission: &mut Submission,
) -> anyhow::Result<()> {
    // One task stands in for the job's tasks, which may be too many to copy.
    let tasks = std::mem::take(&mut submission.tasks);
    let trial = Submission {
        dry_run: true,
        id: new_job_id(),
        command: vec!["true".to_owned()],
        start: StartConditions::default(),
        ..submission.clone()
    };
    submission.tasks = tasks;

    send::send_request(client, person, &trial).await.map(drop)
}

/// What is needed of a submission after it has been sent.
pub struct SentRun {
    pub job: String,
    /// The id of the run, which differs from the job's if it is resumed.
    id: String,
    count: u64,
    sent_container: Option<String>,
    origin: FileOrigins,
    needs_pull: bool,
}

impl SentRun {
    pub fn new(submission: &Submission, origin: FileOrigins) -> SentRun {
        SentRun {
            job: submission.resumes.as_ref().map_or(&submission.id, |resume| &resume.job).clone(),
            id: submission.id.clone(),
            count: submission.tasks.count(),
            sent_container: submission.sent.clone(),
            origin,
            needs_pull: submission.snapshot.iter().any(|snapshot| snapshot.courier.is_none()),
        }
    }

    /// Remembers where the accepted run's files come from, and says what keeps it from starting.
    pub async fn announce(
        self,
        client: &Client,
        job: &LocalJob,
        destination: &SubmitDestination,
        receipt: &SubmissionReceipt,
    ) -> CreatedJob {
        let SentRun { job: id, id: run_id, count, sent_container, origin, needs_pull } = self;
        if let Some(container) = sent_container.as_ref().filter(|_| count > 0) {
            origin.remember(client, &run_id, container);
        }

        labels::look_up(client, &id).await;
        if needs_pull && !job.waits {
            snapshot::pull::note_pull_needed(&id).print_as_note(job.common.output);
        }
        if let Some(slurm) = job.slurm.as_ref() {
            let _ = slurm.number.set(receipt.number);
        } else if job.when.hold && count > 0 {
            labels::look_up(client, &run_id).await;
            note!("the job is held; `lote job release {run_id}` lets it start");
        }
        if let Some(begin) = job.when.begin {
            note!("the job will start no earlier than {}", local_time::format_local(begin));
        }
        if destination.pool_lookup.as_ref().is_err_and(|error| has_code(error, Code::PoolNotFound))
        {
            note!(
                "there is no pool `{}` yet; the job will wait until the pool is created",
                destination.pool
            );
        }

        CreatedJob { id, count, resume: None }
    }
}
