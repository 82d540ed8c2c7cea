//! Has what failed of a job run again: where it is, or in a new job if the old one takes no tasks any more.
//!
//! There may be a million of them, so they are looked up a page at a time, and of their settings no more is held.

use super::PageRequest;
use crate::api::again::{self, Ids};
use crate::api::batch::errors::{Code, Error};
use crate::api::batch::operations::Operation;
use crate::auth::rights::Right;
use crate::state::{Action, TaskRecord};
use futures::{StreamExt, stream};
use lote_shared::model::{JobId, JobKey, TaskId, TaskKey, Timestamp};
use serde_json::{Map, Value, json};

/// Tasks of one request, as the Batch interface has it.
const PAGE: usize = 100;
const AT_ONCE: usize = 64;
const NAMES_TRIED: u32 = 100;

/// Of a job's tasks.
pub enum Which {
    Failed,
    /// Those that failed in one way.
    Group(u32),
    These(Vec<TaskId>),
}

/// Goes through the chosen tasks. One that fails again in this time is not retried twice: its place is behind the cursor.
struct Meant {
    job: JobKey,
    which: Which,
    last: Option<(Timestamp, TaskKey)>,
}

impl Meant {
    fn next(&mut self, ask: &PageRequest) -> Vec<TaskId> {
        if let Which::These(tasks) = &mut self.which {
            return tasks.drain(..PAGE.min(tasks.len())).collect();
        }
        let place = |task: &TaskRecord| (task.ended.unwrap_or_default(), task.key);
        let page: Vec<_> = ask.console.api.engine.read(|cluster| {
            let found = |task: &TaskRecord| (place(task), task.id.clone());
            let after = self.last.map_or(TaskKey::default(), |(_, task)| task);
            match self.which {
                Which::Group(group) => {
                    cluster.failed_alike(self.job, group, after).take(PAGE).map(found).collect()
                }
                _ => cluster.latest_failures(self.job, self.last).take(PAGE).map(found).collect(),
            }
        });
        self.last = page.last().map(|(place, _)| *place).or(self.last);
        page.into_iter().map(|(_, task)| task).collect()
    }
}

/// The job in which they run, and how many there are.
pub async fn run_again(ask: &PageRequest, job: &str, which: Which) -> Result<(String, usize), Error> {
    ask.check(Right::Change, job)?;
    let account = ask.visitor.caller.account;
    let id = JobId::new(job).map_err(|_| Code::JobNotFound)?;
    let engine = &ask.console.api.engine;
    let key = engine.read(|cluster| cluster.job_by_id(account, &id).map(|job| job.key));
    let mut meant = Meant { job: key.ok_or(Code::JobNotFound)?, which, last: None };
    let old = ask.perform(Operation::JobGet, &[job], &Value::Null).await?;
    if again::is_over(&old) {
        return copy(ask, job, &old, &mut meant).await;
    }
    let mut done = 0;
    loop {
        let page = meant.next(ask);
        if page.is_empty() {
            return Ok((job.to_owned(), done));
        }
        let again = stream::iter(page).map(|task| {
            let action = Action::TaskReactivate { job: id.clone(), task, condition: Default::default() };
            engine.propose(account, action)
        });
        let mut again = again.buffer_unordered(AT_ONCE);
        while let Some(reply) = again.next().await {
            match reply? {
                Ok(_) => done += 1,
                // Another request was faster.
                Err(refusal) if Code::from(refusal.code) == Code::TaskNotCompleted => {}
                Err(refusal) => return Err(refusal.into()),
            }
        }
    }
}

async fn copy(
    ask: &PageRequest,
    job: &str,
    old: &Value,
    meant: &mut Meant,
) -> Result<(String, usize), Error> {
    let mut tasks = Vec::new();
    loop {
        let page = meant.next(ask);
        if page.is_empty() {
            break;
        }
        tasks.extend(page);
        tokio::task::yield_now().await;
    }
    // Tasks that wait for others have to know which of those run again.
    let waits = old["usesTaskDependencies"] == true;
    let ids: Ids = tasks.iter().filter(|_| waits).map(TaskId::as_str).collect();
    // Before there is a new job: mostly all of them may be copied, or none.
    let mut first = Some(like(ask, job, &tasks[..PAGE.min(tasks.len())], &ids).await?);
    let name = make_job(ask, job, again::job_like(old)).await?;
    let filled = async {
        copy_request(ask, meant.job, &name).await?;
        for page in tasks.chunks(PAGE) {
            let copies = match first.take() {
                Some(copies) => copies,
                None => like(ask, job, page, &ids).await?,
            };
            add(ask, &name, &copies).await?;
        }
        // Not before they are there: a job of no tasks would be complete.
        ask.perform(Operation::JobPatch, &[&name], &json!({ "onAllTasksComplete": "terminatejob" })).await
    };
    if let Err(error) = filled.await {
        // Of no use without them.
        let _ = ask.perform(Operation::JobDelete, &[&name], &Value::Null).await;
        return Err(error);
    }
    Ok((name, tasks.len()))
}

/// Makes the new job ask for the cores, memory, GPUs and limits of the old one.
async fn copy_request(ask: &PageRequest, old: JobKey, new: &str) -> Result<(), Error> {
    let engine = &ask.console.api.engine;
    let request = engine.read(|cluster| cluster.job(old).map(|job| job.spec.request.clone()));
    if let Some(request) = request.ok_or(Code::JobNotFound)? {
        let job = JobId::new(new).map_err(|_| Code::JobNotFound)?;
        engine
            .propose(
                ask.visitor.caller.account,
                Action::JobRequest { job, request: Box::new((*request).into()) },
            )
            .await??;
    }
    Ok(())
}

/// New tasks like these.
async fn like(ask: &PageRequest, job: &str, tasks: &[TaskId], all: &Ids<'_>) -> Result<Vec<Value>, Error> {
    let mut specs = Vec::with_capacity(tasks.len());
    for task in tasks {
        specs.push(ask.perform(Operation::TaskGet, &[job, task.as_str()], &Value::Null).await?);
    }
    if specs.iter().any(|task| task["userIdentity"]["username"].is_string()) {
        let why = format!("Its tasks run as somebody, who has to ask for it: `lote job retry {job}`.");
        return Err(Error::new(Code::OperationInvalidForCurrentState).because(why));
    }
    Ok(again::some_like(&specs, all))
}

async fn make_job(ask: &PageRequest, old: &str, mut job: Map<String, Value>) -> Result<String, Error> {
    let mut number = 1;
    loop {
        let name = again::name(old, number);
        job.insert("id".to_owned(), json!(name));
        match ask.perform(Operation::JobAdd, &[], &Value::Object(job.clone())).await {
            Err(error) if error.code == Code::JobExists && number < NAMES_TRIED => number += 1,
            made => return made.map(|_| name),
        }
    }
}

/// Adds tasks to a job: all of them, or it is an error.
pub async fn add(ask: &PageRequest, job: &str, tasks: &[Value]) -> Result<(), Error> {
    let added = ask.perform(Operation::TaskAddCollection, &[job], &json!({ "value": tasks })).await?;
    let refused = added["value"].as_array().into_iter().flatten().find(|task| task["status"] != "success");
    refused.map_or(Ok(()), |refused| {
        let why = refused["error"]["message"]["value"].as_str().unwrap_or_default().to_owned();
        Err(Error::new(Code::OperationInvalidForCurrentState).because(why))
    })
}
