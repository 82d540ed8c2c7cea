//! Runs a probe as a job, reads its answer, and deletes the job.
//!
//! The jobs are preemptible and have the lowest priority. So they reserve no machine, preempt no
//! task, and start only on resources that no waiting job can use. Each job has a deadline, which
//! ends the job even if the command is killed.

use crate::find_machines::PoolPlacement;
use crate::probe_programs::{self, Probe};
use crate::report::CheckOutcome;
use lote_api::errors::Code;
use lote_api::job_control::submission::Submission;
use lote_api::job_status::inspect_job_and_task::TaskInspection;
use lote_api::routes;
use lote_api::task_details::running_tasks::SignalRequest;
use lote_api::task_details::task_views::TaskView;
use lote_client::connection::outage_retry;
use lote_client::identity::run_as_submitter::VouchedSubmitter;
use lote_client::jobs::views;
use lote_client::reporting::api_error;
use lote_client::{Client, azure_routes, has_code, is_transient};
use lote_jobs::submit::send;
use lote_terminal::note;
use lote_types::model::{
    EndCause, HostChoice, Resources, RestartCause, SignalTarget, TaskResources, TaskState,
};
use lote_types::spec::JobSpec;
use serde::de::DeserializeOwned;
use std::cell::Cell;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

const TASK_ID: &str = "1";
/// The time for all checks of one group of machines.
const GROUP_TIMEOUT: Duration = Duration::from_secs(52);
/// How long a task waits for room on its machine.
const PLACEMENT_TIMEOUT: Duration = Duration::from_secs(4);
/// A machine that has just died must not use up the time of the others.
const START_TIMEOUT: Duration = Duration::from_secs(12);
const DELETE_TIMEOUT: Duration = Duration::from_secs(5);
const TIME_LIMIT_S: u64 = 25;
const DEADLINE_S: u64 = 45;
const FIRST_POLL_INTERVAL: Duration = Duration::from_millis(30);
const POLL_INTERVAL: Duration = Duration::from_millis(300);
const OUTPUT_BYTES_MAX: usize = 256 * 1_024;
/// The most characters of a task's error output that the report quotes.
const QUOTED_CHARS_MAX: usize = 300;

/// The Unix user of a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProbeIdentity {
    Person,
    /// The user of a job from the console or a laptop: a numeric id, or else the worker's own user.
    Default,
}

impl ProbeIdentity {
    pub fn phrase(self) -> &'static str {
        match self {
            ProbeIdentity::Person => "as you",
            ProbeIdentity::Default => "as the default user",
        }
    }
}

/// The reason why a task gave no answer.
#[derive(Debug, Clone)]
pub enum ProbeError {
    /// The reason is no fault of the machine.
    NotRun(String),
    OverMemory,
    /// The worker could not start the task.
    NotStarted(String),
    PrologFailed,
    /// The task's user cannot run the worker's `lote`.
    NoProgram(String),
    Failed(String),
}

impl From<anyhow::Error> for ProbeError {
    fn from(error: anyhow::Error) -> ProbeError {
        ProbeError::NotRun(api_error::format_error(&error))
    }
}

impl From<ProbeError> for CheckOutcome {
    fn from(error: ProbeError) -> CheckOutcome {
        match error {
            ProbeError::NotRun(reason) => CheckOutcome::skipped(reason),
            ProbeError::OverMemory => {
                CheckOutcome::skipped("the pool's default memory limit is too low for this check")
            }
            ProbeError::NotStarted(reason) => CheckOutcome::failed(
                format!("a task cannot start: {reason}"),
                "fix that problem on the machine; `journalctl -u lote-worker` shows details",
            ),
            ProbeError::PrologFailed => CheckOutcome::failed(
                "a task cannot start, because the worker's prolog fails",
                "fix the prolog (`lote host show NAME` shows its error); if the machine is \
                 drained, run `lote host resume NAME`",
            ),
            ProbeError::NoProgram(reason) => CheckOutcome::failed(
                format!("a task cannot run the worker's `lote`, which `sbatch` needs: {reason}"),
                "install `lote` in a folder that every user can access, such as /usr/local/bin, \
                 and restart the worker",
            ),
            ProbeError::Failed(reason) => CheckOutcome::failed(
                format!("the check's task failed: {reason}"),
                "look for the cause in the machine's log, with `journalctl -e`",
            ),
        }
    }
}

/// A job of one task on one machine.
pub struct ProbeJob {
    pub submission: Submission,
    identity: ProbeIdentity,
}

impl ProbeJob {
    pub fn new(placement: &PoolPlacement, identity: ProbeIdentity, probe: &Probe) -> ProbeJob {
        let key = uuid::Uuid::new_v4().simple().to_string();
        let submission = Submission {
            id: format!("doctor-{}", &key[..12]),
            key,
            pool: placement.pool.clone(),
            command: probe.command(),
            hosts: Some(HostChoice {
                names: vec![placement.host.host.clone()],
                ..HostChoice::default()
            }),
            priority: JobSpec::LOWEST_PRIORITY,
            time_limit_s: Some(placement.max_time_s.unwrap_or(u64::MAX).min(TIME_LIMIT_S)),
            deadline_s: Some(DEADLINE_S),
            ..Submission::default()
        };
        ProbeJob { submission, identity }.with_resources(Resources::default())
    }

    /// Asks for these resources, and one core.
    pub fn with_resources(mut self, resources: Resources) -> ProbeJob {
        let resources = Resources { cores: 1, ..resources };
        self.submission.request =
            Some(TaskResources { resources, is_preemptible: true, ..TaskResources::default() });
        self
    }
}

pub struct ProbeRunner {
    pub client: Client,
    /// Set if this machine's worker vouches for the caller.
    person: Option<VouchedSubmitter>,
    deadline: Cell<Instant>,
    is_interrupted: Cell<bool>,
    has_given_up: Cell<bool>,
}

impl ProbeRunner {
    pub fn new(client: Client) -> ProbeRunner {
        let person = VouchedSubmitter::signed_in(&client);
        ProbeRunner {
            client,
            person,
            deadline: Cell::new(Instant::now()),
            is_interrupted: Cell::new(false),
            has_given_up: Cell::new(false),
        }
    }

    pub fn person(&self, identity: ProbeIdentity) -> Option<&VouchedSubmitter> {
        match identity {
            ProbeIdentity::Person => self.person.as_ref(),
            ProbeIdentity::Default => None,
        }
    }

    pub fn begin_group(&self) {
        self.deadline.set(Instant::now() + GROUP_TIMEOUT);
    }

    pub fn interrupt(&self) {
        self.is_interrupted.set(true);
    }

    /// Whether a machine was silent, or the time ran out.
    pub fn has_given_up(&self) -> bool {
        self.has_given_up.get()
    }

    fn check_time(&self) -> Result<(), ProbeError> {
        if self.is_interrupted.get() || Instant::now() >= self.deadline.get() {
            self.has_given_up.set(true);
            return Err(ProbeError::NotRun(
                "the check timed out; run fewer checks at once, with --only or --host".to_owned(),
            ));
        }
        Ok(())
    }

    /// Gives up on `work` when the time runs out, or the user interrupts.
    pub async fn with_deadline<T>(&self, work: impl Future<Output = T>) -> Result<T, ProbeError> {
        let mut work = std::pin::pin!(work);
        loop {
            self.check_time()?;
            if let Ok(result) = timeout(POLL_INTERVAL, &mut work).await {
                return Ok(result);
            }
        }
    }

    /// Runs the job to its end, and returns the probe's answer.
    pub async fn run_probe<T: DeserializeOwned>(&self, job: &ProbeJob) -> Result<T, ProbeError> {
        let answer = async {
            self.run(job).await?;
            self.wait_for_answer(job, 0).await
        };
        let answer = answer.await;
        self.delete(job).await;
        answer
    }

    /// Runs the job to its end. The caller deletes the job.
    pub async fn run(&self, job: &ProbeJob) -> Result<(), ProbeError> {
        self.start(job).await?;
        self.poll(async || Ok(self.has_succeeded(job).await?.then_some(()))).await
    }

    /// Submits the job, and waits until its task has started. The caller deletes the job, even
    /// after an error.
    pub async fn start(&self, job: &ProbeJob) -> Result<(), ProbeError> {
        self.check_time()?;
        // Always wait for the receipt, or the job could appear after its deletion.
        send::send_request(&self.client, self.person(job.identity), &job.submission).await?;

        let submitted = Instant::now();
        let request = routes::INSPECT_TASK.at([&job.submission.id, TASK_ID]);
        let inspect =
            async || outage_retry::with_retries(|| self.client.ask(request.clone())).await;
        self.poll(async || {
            let inspection = inspect().await?;
            if inspection.attempts_given == 0 && submitted.elapsed() > PLACEMENT_TIMEOUT {
                let reason = inspection
                    .waits_because
                    .unwrap_or_else(|| "the check's job has ended".to_owned());
                return Err(ProbeError::NotRun(format!("there is no room for a task: {reason}")));
            }
            Ok((inspection.attempts_given > 0).then_some(()))
        })
        .await?;

        let started = self.poll(async || {
            let inspection = inspect().await?;
            if has_failed_prolog(&inspection) {
                return Err(ProbeError::PrologFailed);
            }
            Ok((inspection.task.state != TaskState::Active).then_some(()))
        });
        timeout(START_TIMEOUT, started).await.map_err(|_| {
            self.has_given_up.set(true);
            let seconds = START_TIMEOUT.as_secs();
            ProbeError::NotRun(format!(
                "the machine does not answer, or needs more than {seconds} s to start a task"
            ))
        })?
    }

    /// Waits for the probe's answer with this index.
    pub async fn wait_for_answer<T: DeserializeOwned>(
        &self,
        job: &ProbeJob,
        index: usize,
    ) -> Result<T, ProbeError> {
        self.poll(async || {
            let has_ended = self.has_succeeded(job).await?;
            let output = match self.read_task_file(job, "stdout.txt").await {
                // A task has no files before it starts.
                Err(error) if !has_ended || is_transient(&error) => return Ok(None),
                output => output?,
            };

            match probe_programs::parse_answers(&output).nth(index).map(serde_json::from_str) {
                Some(answer) => answer.map(Some).map_err(|_| unsupported_by_worker()),
                None if has_ended => {
                    Err(ProbeError::Failed("the task exited without reporting a result".to_owned()))
                }
                None => Ok(None),
            }
        })
        .await
    }

    pub async fn signal(&self, job: &ProbeJob, signal: u8) -> Result<(), ProbeError> {
        let body = SignalRequest { signal, to: SignalTarget::Main };
        let request = routes::SIGNAL_TASK
            .at([&job.submission.id, TASK_ID])
            .body(&body)
            .map_err(anyhow::Error::new)?;
        self.with_deadline(self.client.call(request)).await??;
        Ok(())
    }

    /// Deletes the job, and waits until its resources are free.
    pub async fn delete(&self, job: &ProbeJob) {
        let delete = azure_routes::DELETE_RUN.at([&job.submission.id]);
        let deletion = async {
            let mut response =
                outage_retry::with_retries(|| self.client.call(delete.clone())).await.map(drop);
            while response.is_ok() {
                sleep(FIRST_POLL_INTERVAL).await;
                response = views::job(&self.client, &job.submission.id).await.map(drop);
            }
            response.is_err_and(|error| has_code(&error, Code::JobNotFound))
        };

        if timeout(DELETE_TIMEOUT, deletion).await != Ok(true) {
            let id = &job.submission.id;
            note!(
                "warning: job {id} has not been deleted yet; if it remains, run `lote job delete \
                 {id}`"
            );
        }
    }

    async fn poll<T>(
        &self,
        check: impl AsyncFn() -> Result<Option<T>, ProbeError>,
    ) -> Result<T, ProbeError> {
        let mut pause = FIRST_POLL_INTERVAL;
        loop {
            if let Some(found) = self.with_deadline(check()).await?? {
                return Ok(found);
            }
            sleep(pause).await;
            pause = POLL_INTERVAL.min(pause * 2);
        }
    }

    /// False while the task has not ended.
    async fn has_succeeded(&self, job: &ProbeJob) -> Result<bool, ProbeError> {
        let task =
            self.client.ask_patiently(views::task_in_run(&job.submission.id, TASK_ID)).await?;
        if task.state != TaskState::Completed {
            return Ok(false);
        }
        if task.failure.is_none() {
            return Ok(true);
        }

        // The exit code still explains a task whose output cannot be read.
        let errors = self.read_task_file(job, "stderr.txt").await.unwrap_or_default();
        Err(explain_failure(&task, &errors))
    }

    async fn read_task_file(&self, job: &ProbeJob, file: &str) -> anyhow::Result<String> {
        let file = azure_routes::TASK_FILE.at([&job.submission.id, TASK_ID, file]);
        let mut buffer = vec![0; OUTPUT_BYTES_MAX];
        let mut length = 0;
        self.client.get_after(&file, &mut length, &mut buffer.as_mut_slice()).await?;
        buffer.truncate(usize::try_from(length)?);
        Ok(String::from_utf8_lossy(&buffer).into_owned())
    }
}

/// Such a task waits again, although it may run only on that machine.
fn has_failed_prolog(task: &TaskInspection) -> bool {
    let cause = RestartCause::PrologFailed.to_string();
    task.attempts.iter().any(|attempt| attempt.outcome.ends_with(&cause))
}

pub fn unsupported_by_worker() -> ProbeError {
    ProbeError::NotRun(
        "the worker's version of Lote does not support these checks; upgrade it".to_owned(),
    )
}

fn explain_failure(task: &TaskView, errors: &str) -> ProbeError {
    let message = task.failure_message().unwrap_or_default().to_owned();
    let last_error: String = errors
        .lines()
        .last()
        .unwrap_or("no error message")
        .chars()
        .take(QUOTED_CHARS_MAX)
        .collect();

    match (task.failure_code(), task.exit_code) {
        ("TaskOverMemory", _) => ProbeError::OverMemory,
        ("TaskEnded", _)
            if EndCause::from_failure("TaskEnded", &message) == Some(EndCause::TimeLimit) =>
        {
            ProbeError::Failed("the task did not finish within its time limit".to_owned())
        }
        ("TaskEnded", _) => ProbeError::NotRun(message),
        ("FailureExitCode", Some(code))
            if code == i32::from(probe_programs::UNKNOWN_PROBE_EXIT_CODE) =>
        {
            unsupported_by_worker()
        }
        ("FailureExitCode", Some(126 | 127)) => ProbeError::NoProgram(last_error),
        ("FailureExitCode", Some(code)) => {
            ProbeError::Failed(format!("{last_error} (exit code {code})"))
        }
        (_, Some(_)) => ProbeError::Failed(message),
        (_, None) => ProbeError::NotStarted(message),
    }
}
