//! `lote job retry`: failed tasks of a job run again, or those that the user names, with the files as they are now. A job that is over
//! takes no tasks any more, and the files of tasks stay what they were, so they become a new one.

use crate::client::{Client, code_of, part};
use crate::job;
use crate::members::{Common, client};
use crate::numbers::Numbers;
use crate::output::{self, cell};
use crate::submit::files;
use crate::submit::person::Person;
use crate::submit::sent::Changes;
use crate::submit::tasks::{self, CALLS_AT_ONCE, Into, Parts};
use crate::{temporary, why};
use anyhow::{Context, bail, ensure};
use futures::{StreamExt, TryStreamExt, stream};
use indicatif::ProgressBar;
use lote_coordinator::api::again;
use lote_shared::versions::process::TEXT_VARIABLE as TEXT;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;

/// Jobs that were made for the same one.
const NAMES_TRIED: u32 = 100;
/// Tasks that `--tasks` may name.
const CHOSEN_MAX: u64 = 10_000;
/// Commands of others that are shown.
const SHOWN_MAX: usize = 10;

#[derive(Debug, clap::Args)]
pub struct Retry {
    /// Id of the job
    job: String,
    /// Always use a new job with this id [default: the same job; JOB-retry-1 if that is completed or files have changed]
    #[arg(long)]
    id: Option<String>,
    /// Only tasks of this group, as numbered by `lote job failures`
    #[arg(long)]
    group: Option<u32>,
    /// These tasks, whether they failed or succeeded: numbers as in `10-20,25`, or ids
    #[arg(long, value_name = "TASKS", conflicts_with = "group")]
    tasks: Option<String>,
    /// Run commands as you that another user submitted with --here
    #[arg(long)]
    as_me: bool,
    /// Wait for the job to end and show its progress.
    #[arg(long)]
    wait: bool,
    #[command(flatten)]
    common: Common,
}

pub async fn main(retry: &Retry) -> anyhow::Result<ExitCode> {
    let (client, name, output) = (client(&retry.common)?, &retry.job, retry.common.output);
    let mut old = client.get(&format!("/jobs/{}", part(name))).await?;
    if old["poolInfo"].is_null() {
        // Only an outline, as of others' jobs. This is refused with whose it is and what helps.
        client.get(&format!("/lote/jobs/{}/failures", part(name))).await?;
    }
    let is_over = again::is_over(&old);
    let mut failed = match &retry.tasks {
        Some(wanted) => chosen(&client, name, wanted, is_over).await?,
        None => failed(&client, retry, is_over).await?,
    };
    if failed.is_empty() {
        output::say(output, &json!({ "job": name, "tasks": 0 }), &format!("no task of {name} failed"))?;
        return Ok(ExitCode::SUCCESS);
    }
    let mut changes = match files::of_job(&old) {
        Some(container) => Some(Changes::find(&client, name, container).await?),
        None => None,
    };
    for told in changes.iter().flat_map(Changes::told) {
        eprintln!("lote: {told}");
    }
    if failed.iter().any(|task| text_of(task).is_some()) {
        eprintln!("lote: what came by standard input runs as it was; submit the job again if it has changed");
    }
    let is_as_sent = changes.as_ref().is_none_or(Changes::is_empty);
    // A task that succeeded stays what it was.
    let all_failed = failed.iter().all(|task| task["executionInfo"]["result"] == "failure");
    let job = if !is_over && is_as_sent && all_failed && retry.id.is_none() {
        run_again(&client, name, &failed).await?;
        name.clone()
    } else {
        let people = people(&client, retry, &failed).await?;
        let resources = resources(&client, name).await?;
        if let Some(changes) = changes.as_mut().filter(|_| !is_as_sent) {
            let (before, now) = (changes.container().to_owned(), changes.send(&client).await?);
            std::iter::once(&mut old).chain(&mut failed).for_each(|of| rename(of, &before, &now));
        }
        let job = new_job(&client, &old, retry).await?;
        if let (Some(changes), Some(container)) = (&changes, files::of_job(&old)) {
            changes.remember(&client, &job, container);
        }
        let filled = async {
            if !resources.is_null() {
                client.post(&format!("/lote/jobs/{}/resources", part(&job)), &resources).await?;
            }
            let copied = copy(&client, &job, &failed, &people).await;
            copied.context("copying the tasks; passwords are not among what can be read of them")
        };
        if let Err(error) = filled.await {
            // Of no use without them.
            let _ = client.delete(&format!("/jobs/{job}")).await;
            return Err(error);
        }
        job
    };
    if retry.wait {
        return job::wait(&client, &job, output).await;
    }
    let next = temporary::next_step(format!("`lote job wait {job}` follows it"), &format!("tasks/{job}"));
    let text = format!("job {job}: {} task(s) run again; {next}", failed.len());
    output::say(output, &json!({ "job": job, "tasks": failed.len() }), &text)?;
    Ok(ExitCode::SUCCESS)
}

async fn failed(client: &Client, retry: &Retry, is_over: bool) -> anyhow::Result<Vec<Value>> {
    let name = &retry.job;
    // A job that is over will never start its other tasks.
    let unfinished = if is_over && retry.group.is_none() { " or state ne 'completed'" } else { "" };
    let path = format!("/jobs/{}/tasks?$filter=executionInfo/result eq 'failure'{unfinished}", part(name));
    let mut failed = client.list(&path, usize::MAX).await.context("listing what failed")?;
    if let Some(group) = retry.group {
        let of_group: BTreeSet<String> = why::tasks(client, name, group).await?.into_iter().collect();
        failed.retain(|task| of_group.contains(&cell(&task["id"])));
    }
    Ok(failed)
}

/// The tasks that `--tasks` names. An error if one does not exist, or has not ended although its job is still open.
async fn chosen(client: &Client, job: &str, wanted: &str, is_over: bool) -> anyhow::Result<Vec<Value>> {
    let ids: Vec<String> = match wanted.parse::<Numbers>() {
        Ok(numbers) => {
            ensure!(numbers.count() <= CHOSEN_MAX, "--tasks: at most {CHOSEN_MAX} tasks at a time");
            numbers.texts(numbers.ranges()).collect()
        }
        // A task that is named twice runs once.
        Err(_) => {
            wanted.split(',').map(|id| id.trim().to_owned()).collect::<BTreeSet<_>>().into_iter().collect()
        }
    };
    let calls = stream::iter(ids).map(|id| async move {
        let task = client.get(&format!("/jobs/{}/tasks/{}", part(job), part(&id))).await;
        let task = match task {
            Err(error) if code_of(&error) == "TaskNotFound" => bail!("the job {job} has no task `{id}`"),
            task => task?,
        };
        ensure!(is_over || task["state"] == "completed", "task {id} has not ended yet");
        Ok(task)
    });
    calls.buffered(CALLS_AT_ONCE).try_collect().await
}

/// The tasks that ran as people, by id. They run as who asks for it now: what others have written only on demand.
async fn people(client: &Client, retry: &Retry, failed: &[Value]) -> anyhow::Result<BTreeMap<String, u32>> {
    let named = failed.iter().filter(|task| task["userIdentity"]["username"].is_string());
    let named: Vec<&str> = named.filter_map(|task| task["id"].as_str()).collect();
    let people = Person::whose(client, &retry.job, &named).await.context("asking whose tasks these are")?;
    let own = rustix::process::geteuid().as_raw();
    let of_others: Vec<&Value> = failed
        .iter()
        .filter(|task| task["id"].as_str().and_then(|id| people.get(id)).is_some_and(|user| *user != own))
        .collect();
    ensure!(
        retry.as_me || of_others.is_empty(),
        "another user submitted these commands, and they would run as you:\n{}\n--as-me runs them; \
         `lote job tasks {} --output json` shows them with all variables",
        commands(&of_others),
        retry.job
    );
    Ok(people)
}

/// The cores, memory, GPUs and limits that each task of the job asks for; `null` if it asks only for slots.
async fn resources(client: &Client, job: &str) -> anyhow::Result<Value> {
    match client.get(&format!("/lote/jobs/{}/resources", part(job))).await {
        Err(error) if code_of(&error) == "InvalidUri" => bail!(
            "the coordinator is older than this `lote` and cannot say which cores, memory and GPUs the job {job} asked for; \
             upgrade the coordinator, or submit the job again"
        ),
        answer => answer,
    }
}

/// The script or input that a task has in a variable.
fn text_of(task: &Value) -> Option<&str> {
    let variables = task["environmentSettings"].as_array()?;
    variables.iter().find(|variable| variable["name"] == TEXT)?["value"].as_str()
}

/// What tasks do, each command once.
fn commands(tasks: &[&Value]) -> String {
    // With its lines as they are: people are to judge what it does.
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let script = |task: &Value| text_of(task).map_or_else(String::new, |script| format!("\n{script}"));
    let all: BTreeSet<String> =
        tasks.iter().map(|task| format!("{}{}", text(&task["commandLine"]), script(task))).collect();
    let mut shown: Vec<String> = all.iter().take(SHOWN_MAX).map(|command| output::plain(command)).collect();
    if all.len() > SHOWN_MAX {
        shown.push(format!("… and {} more", all.len() - SHOWN_MAX));
    }
    shown.join("\n")
}

async fn copy(
    client: &Client,
    job: &str,
    failed: &[Value],
    people: &BTreeMap<String, u32>,
) -> anyhow::Result<()> {
    let (mut of_people, others): (Vec<Value>, Vec<Value>) = again::tasks_like(failed)
        .into_iter()
        .partition(|task| task["id"].as_str().is_some_and(|id| people.contains_key(id)));
    let person = if of_people.is_empty() { None } else { Person::find(client).await? };
    // The name is that of a person, and no account of the pool.
    for task in of_people.iter_mut().filter_map(Value::as_object_mut) {
        task.remove("userIdentity");
    }
    let hidden = ProgressBar::hidden();
    for (tasks, person) in [(others, None), (of_people, person.as_ref())] {
        let tasks = Parts::few(tasks.into_iter());
        tasks::add_all(Into { client, job, person }, tasks, &hidden).await?;
    }
    tasks::end_with_tasks(client, job).await
}

/// Puts a text in the place of another one, wherever that stands by itself.
fn rename(value: &mut Value, before: &str, now: &str) {
    match value {
        Value::String(text) if text == before => now.clone_into(text),
        Value::Array(items) => items.iter_mut().for_each(|item| rename(item, before, now)),
        Value::Object(members) => members.values_mut().for_each(|member| rename(member, before, now)),
        _ => {}
    }
}

/// In the job that they are in.
async fn run_again(client: &Client, job: &str, failed: &[Value]) -> anyhow::Result<()> {
    let calls = stream::iter(failed).map(|task| async move {
        let path = format!("/jobs/{}/tasks/{}/reactivate", part(job), part(&cell(&task["id"])));
        match client.post(&path, &json!({})).await {
            // Somebody else was faster.
            Err(error) if code_of(&error) == "TaskNotCompleted" => Ok(()),
            answer => answer.map(drop),
        }
    });
    calls.buffer_unordered(CALLS_AT_ONCE).try_collect().await
}

/// Makes a job like the old one, without tasks.
async fn new_job(client: &Client, old: &Value, retry: &Retry) -> anyhow::Result<String> {
    let mut job = again::job_like(old);
    for number in 1..=NAMES_TRIED {
        let name = retry.id.clone().unwrap_or_else(|| again::name(&retry.job, number));
        job.insert("id".to_owned(), json!(name));
        match client.post("/jobs", &Value::Object(job.clone())).await {
            Err(error) if retry.id.is_none() && code_of(&error) == "JobExists" => {}
            made => return made.map(|_| name),
        }
    }
    bail!("there are {NAMES_TRIED} jobs that retry `{}` already; name another with --id", retry.job)
}
