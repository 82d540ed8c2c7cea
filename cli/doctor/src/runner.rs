//! Runs a probe as a job, reads its answer, and deletes the job.
//!
//! The jobs are preemptible and have the lowest priority. So they reserve no machine, preempt no
//! task, and start only on resources that no waiting job can use. Each job has a deadline, which
//! ends the job even if the command is killed.

use crate::machines::Place;
use crate::probes::{self, Probe};
use crate::report::Outcome;
use lote_api::inspect::TaskDetails;
use lote_api::running::{Signal, signal_path};
use lote_api::submission::Submission;
use lote_client::person::Person;
use lote_client::{Client, code_of, is_passing, outage, refused};
use lote_jobs::submit::send;
use lote_types::model::{Demand, HostChoice, Resources, SignalTarget};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::cell::Cell;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

const LOWEST_PRIORITY: i16 = -1_000;
const TASK: &str = "1";
/// The time for all checks of one group of machines.
const GROUP_WITHIN: Duration = Duration::from_secs(52);
/// How long a task waits for room on its machine.
const PLACED_WITHIN: Duration = Duration::from_secs(4);
/// A machine that has just died must not use up the time of the others.
const STARTED_WITHIN: Duration = Duration::from_secs(12);
const DELETED_WITHIN: Duration = Duration::from_secs(5);
const TIME_LIMIT_S: u64 = 25;
const DEADLINE_S: u64 = 45;
const LOOK_FIRST: Duration = Duration::from_millis(30);
const LOOK_EVERY: Duration = Duration::from_millis(300);
const OUTPUT_BYTES_MAX: usize = 256 * 1_024;
/// The most characters of a task's error output that the report quotes.
const QUOTE_MAX: usize = 300;

/// The Unix user of a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Identity {
    Person,
    /// The user of a job from the console or a laptop: a numeric id, or else the worker's own user.
    Default,
}

impl Identity {
    pub fn phrase(self) -> &'static str {
        match self {
            Identity::Person => "as you",
            Identity::Default => "as the default user",
        }
    }
}

/// The reason why a task gave no answer.
#[derive(Debug, Clone)]
pub enum NoAnswer {
    /// The reason is no fault of the machine.
    NotRun(String),
    OverMemory,
    /// The worker could not start the task.
    NotStarted(String),
    /// The task's user cannot run the worker's `lote`.
    NoProgram(String),
    Failed(String),
}

impl From<anyhow::Error> for NoAnswer {
    fn from(error: anyhow::Error) -> NoAnswer {
        NoAnswer::NotRun(refused::text(&error))
    }
}

impl From<NoAnswer> for Outcome {
    fn from(reason: NoAnswer) -> Outcome {
        match reason {
            NoAnswer::NotRun(why) => Outcome::not_made(why),
            NoAnswer::OverMemory => {
                Outcome::not_made("the pool's default memory is too small for the check")
            }
            NoAnswer::NotStarted(why) => Outcome::failed(
                format!("a task cannot start: {why}"),
                "remove that cause on the machine; `journalctl -u lote-worker` has more",
            ),
            NoAnswer::NoProgram(why) => Outcome::failed(
                format!("a task cannot run the worker's `lote`, which `sbatch` needs: {why}"),
                "install `lote` where every user can run it, such as /usr/local/bin, and restart \
                 the worker",
            ),
            NoAnswer::Failed(why) => Outcome::failed(
                format!("the check's task failed: {why}"),
                "look for the cause in the machine's log, with `journalctl -e`",
            ),
        }
    }
}

/// A job of one task on one machine.
pub struct Job {
    pub submission: Submission,
    identity: Identity,
}

impl Job {
    pub fn new(place: &Place, identity: Identity, probe: &Probe) -> Job {
        let key = uuid::Uuid::new_v4().simple().to_string();
        let submission = Submission {
            id: format!("doctor-{}", &key[..12]),
            key,
            pool: place.pool.clone(),
            command: probe.command(),
            hosts: Some(HostChoice {
                names: vec![place.host.host.clone()],
                ..HostChoice::default()
            }),
            priority: LOWEST_PRIORITY,
            time_limit_s: Some(place.max_time_s.unwrap_or(u64::MAX).min(TIME_LIMIT_S)),
            deadline_s: Some(DEADLINE_S),
            ..Submission::default()
        };
        Job { submission, identity }.with(Resources::default())
    }

    /// Asks for these resources, and one core.
    pub fn with(mut self, resources: Resources) -> Job {
        let resources = Resources { cores: 1, ..resources };
        self.submission.request =
            Some(Demand { resources, is_preemptible: true, ..Demand::default() });
        self
    }

    fn path(&self) -> String {
        format!("/jobs/{}", self.submission.id)
    }
}

pub struct Runner {
    pub client: Client,
    /// Set if this machine's worker vouches for the caller.
    person: Option<Person>,
    deadline: Cell<Instant>,
    is_interrupted: Cell<bool>,
    has_given_up: Cell<bool>,
}

impl Runner {
    pub fn new(client: Client) -> Runner {
        let person = Person::signed_in(&client);
        Runner {
            client,
            person,
            deadline: Cell::new(Instant::now()),
            is_interrupted: Cell::new(false),
            has_given_up: Cell::new(false),
        }
    }

    pub fn person(&self, identity: Identity) -> Option<&Person> {
        match identity {
            Identity::Person => self.person.as_ref(),
            Identity::Default => None,
        }
    }

    pub fn begin_group(&self) {
        self.deadline.set(Instant::now() + GROUP_WITHIN);
    }

    pub fn interrupt(&self) {
        self.is_interrupted.set(true);
    }

    /// Whether a machine was silent, or the time ran out.
    pub fn has_given_up(&self) -> bool {
        self.has_given_up.get()
    }

    fn check_time(&self) -> Result<(), NoAnswer> {
        if self.is_interrupted.get() || Instant::now() >= self.deadline.get() {
            self.has_given_up.set(true);
            return Err(NoAnswer::NotRun(
                "the time ran out; try fewer checks, with --only or --host".to_owned(),
            ));
        }
        Ok(())
    }

    /// Gives up on `work` when the time runs out, or the user interrupts.
    pub async fn in_time<T>(&self, work: impl Future<Output = T>) -> Result<T, NoAnswer> {
        let mut work = std::pin::pin!(work);
        loop {
            self.check_time()?;
            if let Ok(result) = timeout(LOOK_EVERY, &mut work).await {
                return Ok(result);
            }
        }
    }

    /// Runs the job to its end, and returns the probe's answer.
    pub async fn ask<T: DeserializeOwned>(&self, job: &Job) -> Result<T, NoAnswer> {
        let answer = async {
            self.run(job).await?;
            self.answer(job, 0).await
        };
        let answer = answer.await;
        self.delete(job).await;
        answer
    }

    /// Runs the job to its end. The caller deletes the job.
    pub async fn run(&self, job: &Job) -> Result<(), NoAnswer> {
        self.start(job).await?;
        self.poll(async || Ok(self.has_succeeded(job).await?.then_some(()))).await
    }

    /// Submits the job, and waits until its task has started. The caller deletes the job, even
    /// after an error.
    pub async fn start(&self, job: &Job) -> Result<(), NoAnswer> {
        self.check_time()?;
        // Always wait for the receipt, or the job could appear after its deletion.
        send::one(&self.client, self.person(job.identity), &job.submission).await?;

        let submitted = Instant::now();
        let path = format!("/lote/inspect/tasks/{}/{TASK}", job.submission.id);
        self.poll(async || {
            let task: TaskDetails = outage::repeating(|| self.client.fetch(&path)).await?;
            if task.attempts_given == 0 && submitted.elapsed() > PLACED_WITHIN {
                let why = task.waits_because.unwrap_or_else(|| "its job has ended".to_owned());
                return Err(NoAnswer::NotRun(format!("there is no room for a task: {why}")));
            }
            Ok((task.attempts_given > 0).then_some(()))
        })
        .await?;

        let started =
            self.poll(async || Ok((self.task(job).await?["state"] != "active").then_some(())));
        timeout(STARTED_WITHIN, started).await.map_err(|_| {
            self.has_given_up.set(true);
            let seconds = STARTED_WITHIN.as_secs();
            NoAnswer::NotRun(format!(
                "the machine does not answer, or needs more than {seconds} s to start a task"
            ))
        })?
    }

    /// Waits for the probe's answer with this index.
    pub async fn answer<T: DeserializeOwned>(
        &self,
        job: &Job,
        index: usize,
    ) -> Result<T, NoAnswer> {
        self.poll(async || {
            let has_ended = self.has_succeeded(job).await?;
            let output = match self.read(job, "stdout.txt").await {
                // A task has no files before it starts.
                Err(error) if !has_ended || is_passing(&error) => return Ok(None),
                output => output?,
            };

            match probes::answers(&output).nth(index).map(serde_json::from_str) {
                Some(answer) => answer.map(Some).map_err(|_| other_build()),
                None if has_ended => Err(NoAnswer::Failed("it ended without an answer".to_owned())),
                None => Ok(None),
            }
        })
        .await
    }

    pub async fn signal(&self, job: &Job, signal: u8) -> Result<(), NoAnswer> {
        let path = signal_path(&job.submission.id, TASK);
        let body = json!(Signal { signal, to: SignalTarget::Main });
        self.in_time(self.client.post(&path, &body)).await??;
        Ok(())
    }

    /// Deletes the job, and waits until its resources are free.
    pub async fn delete(&self, job: &Job) {
        let path = job.path();
        let deletion = async {
            let mut answer = outage::repeating(|| self.client.delete(&path)).await;
            while answer.is_ok() {
                sleep(LOOK_FIRST).await;
                answer = self.client.get_bytes(&path).await;
            }
            answer.is_err_and(|error| code_of(&error) == "JobNotFound")
        };

        if timeout(DELETED_WITHIN, deletion).await != Ok(true) {
            let id = &job.submission.id;
            eprintln!(
                "lote: warning: the job {id} is not deleted yet; if it stays, run `lote job \
                 delete {id}`"
            );
        }
    }

    async fn poll<T>(
        &self,
        look: impl AsyncFn() -> Result<Option<T>, NoAnswer>,
    ) -> Result<T, NoAnswer> {
        let mut pause = LOOK_FIRST;
        loop {
            if let Some(found) = self.in_time(look()).await?? {
                return Ok(found);
            }
            sleep(pause).await;
            pause = LOOK_EVERY.min(pause * 2);
        }
    }

    async fn task(&self, job: &Job) -> anyhow::Result<Value> {
        self.client.get_patiently(&format!("{}/tasks/{TASK}", job.path())).await
    }

    /// False while the task has not ended.
    async fn has_succeeded(&self, job: &Job) -> Result<bool, NoAnswer> {
        let task = self.task(job).await?;
        let execution = &task["executionInfo"];
        if task["state"] != "completed" {
            return Ok(false);
        }
        if execution["failureInfo"].is_null() {
            return Ok(true);
        }

        // The exit code still explains a task whose output cannot be read.
        let errors = self.read(job, "stderr.txt").await.unwrap_or_default();
        Err(explain_failure(execution, &errors))
    }

    async fn read(&self, job: &Job, file: &str) -> anyhow::Result<String> {
        let path = format!("{}/tasks/{TASK}/files/{file}", job.path());
        let mut buffer = vec![0; OUTPUT_BYTES_MAX];
        let mut length = 0;
        self.client.get_after(&path, &mut length, &mut buffer.as_mut_slice()).await?;
        buffer.truncate(usize::try_from(length)?);
        Ok(String::from_utf8_lossy(&buffer).into_owned())
    }
}

fn other_build() -> NoAnswer {
    NoAnswer::NotRun("the worker's build lacks these checks; upgrade it".to_owned())
}

fn explain_failure(execution: &Value, errors: &str) -> NoAnswer {
    let failure = &execution["failureInfo"];
    let message = failure["message"].as_str().unwrap_or_default().to_owned();
    let last_error: String =
        errors.lines().last().unwrap_or("no message").chars().take(QUOTE_MAX).collect();

    match (failure["code"].as_str(), execution["exitCode"].as_i64()) {
        (Some("TaskOverMemory"), _) => NoAnswer::OverMemory,
        (Some("TaskEnded"), _)
            if lote_api::wording::failure("TaskEnded", &message) == "time limit" =>
        {
            NoAnswer::Failed("it hung until its time limit".to_owned())
        }
        (Some("TaskEnded"), _) => NoAnswer::NotRun(message),
        (Some("FailureExitCode"), Some(code)) if code == i64::from(probes::UNKNOWN_PROBE) => {
            other_build()
        }
        (Some("FailureExitCode"), Some(126 | 127)) => NoAnswer::NoProgram(last_error),
        (Some("FailureExitCode"), Some(code)) => {
            NoAnswer::Failed(format!("exit code {code}, {last_error}"))
        }
        (_, Some(_)) => NoAnswer::Failed(message),
        (_, None) => NoAnswer::NotStarted(message),
    }
}
