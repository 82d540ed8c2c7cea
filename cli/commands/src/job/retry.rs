//! `lote job retry`: runs a job's failed or named tasks again, with the current versions of its
//! files. The coordinator creates the retry; the CLI sends the changed files and a voucher (a local
//! worker's confirmation of the caller's identity).

use super::set::NewSize;
use anyhow::ensure;
use lote_api::retry::{Retried, Retry as Request, Which};
use lote_client::jobs::reference;
use lote_client::jobs::retry::{plan, run};
use lote_client::options::{ClientOptions, client};
use lote_client::{Client, hints, part};
use lote_jobs::files::sent::{Changes, Collected};
use lote_jobs::{files, follow};
use lote_terminal::output;
use lote_types::typed::duration::Seconds;
use lote_types::typed::numbers::Numbers;
use serde_json::json;
use std::process::ExitCode;

/// Maximum number of tasks in `--tasks`.
const CHOSEN_MAX: u64 = 10_000;

#[derive(Debug, clap::Args)]
pub struct Retry {
    /// Id of the job, @NUMBER or @last
    job: String,
    /// Make a job of its own with this id [default: the retry is a part of the job, and is also
    /// known as JOB-retry-1]
    #[arg(long)]
    id: Option<String>,
    /// Only tasks of this group, as numbered by `lote job failures`
    #[arg(long)]
    group: Option<u32>,
    /// These tasks, whether they failed or succeeded: numbers as in `10-20,25`, or ids
    #[arg(long, value_name = "TASKS", conflicts_with = "group")]
    tasks: Option<String>,
    /// New time limit of each task, e.g. 10m, 1h, 2d
    #[arg(long, alias = "task-time-limit", value_name = "TIME")]
    time_limit: Option<Seconds>,
    #[command(flatten)]
    size: NewSize,
    /// Run the tasks as your user, although another user submitted them with --here
    #[arg(long)]
    as_me: bool,
    /// Wait for the job to end and show its progress.
    #[arg(long)]
    wait: bool,
    #[command(flatten)]
    common: ClientOptions,
}

pub async fn main(retry: &Retry) -> anyhow::Result<ExitCode> {
    let client = client(&retry.common)?;
    let name = &reference::exact(&client, &retry.job).await?;
    let output = retry.common.output;

    let which = match (&retry.tasks, retry.group) {
        (Some(wanted), _) => Which::Tasks(ids(wanted)?),
        (None, Some(group)) => Which::Group(group),
        (None, None) => Which::Failed,
    };
    let request = Request {
        job: name.clone(),
        which,
        id: retry.id.clone(),
        as_me: retry.as_me,
        needs: retry.size.with_time_limit(retry.time_limit),
        ..Request::default()
    };

    let plan = plan(&client, &request).await?;
    if plan.tasks == 0 {
        output::say(
            output,
            &json!({ "job": name, "tasks": 0 }),
            &format!("no task of {name} failed"),
        )?;
        return Ok(ExitCode::SUCCESS);
    }

    let Retried { job, tasks, waiting_again, .. } = if plan.parts.is_empty() {
        with_new_files(&client, request, &plan).await?
    } else {
        by_parts(&client, &request, &plan).await?
    };
    if let Some(collected) = Collected::of(&client, name) {
        let command = collected.command(retry.id.as_ref().unwrap_or(name));
        eprintln!(
            "lote: a retry does not repeat --collect; when it has ended, `{command}` brings its \
             files"
        );
    }

    if retry.wait {
        return follow::progress::wait(&client, &job, output).await;
    }

    let next =
        hints::next_step(format!("`lote job wait {job}` follows it"), &format!("tasks/{job}"));
    let text = format!("job {job}: {tasks} task(s) run again; {next}");
    output::say(
        output,
        &json!({ "job": job, "tasks": tasks, "waitingAgain": waiting_again }),
        &text,
    )?;
    Ok(ExitCode::SUCCESS)
}

/// Retries a job that `--resume` has extended, one submission at a time, because each submission
/// has its own files.
async fn by_parts(client: &Client, request: &Request, plan: &Retried) -> anyhow::Result<Retried> {
    ensure!(
        request.id.is_none() || plan.parts.len() == 1,
        "--id makes one job, but these tasks come from several submissions ({}); leave it out, or \
         choose tasks with --tasks",
        plan.parts.join(", ")
    );

    let mut all = Retried { job: request.job.clone(), ..Retried::default() };
    for part in &plan.parts {
        let one =
            with_new_files(client, Request { part: Some(part.clone()), ..request.clone() }, plan)
                .await?;
        all.tasks += one.tasks;
        all.waiting_again.extend(one.waiting_again);
        match plan.parts.len() {
            1 => all.job = one.job,
            _ => eprintln!("lote: the tasks of {part} run again in {}", one.job),
        }
    }
    Ok(all)
}

/// Sends the files that have changed, and runs the tasks again.
async fn with_new_files(
    client: &Client,
    mut request: Request,
    plan: &Retried,
) -> anyhow::Result<Retried> {
    let name = request.part.clone().unwrap_or_else(|| request.job.clone());
    let old = client.get(&format!("/jobs/{}", part(&name))).await?;
    let mut changes = match files::of_job(&old) {
        Some(container) => Some(Changes::find(client, &name, container).await?),
        None => None,
    };

    for told in changes.iter().flat_map(Changes::told) {
        eprintln!("lote: {told}");
    }
    if plan.has_text {
        eprintln!(
            "lote: what came by standard input runs as it was; submit the job again if it has \
             changed"
        );
    }

    if let Some(changes) = changes.as_mut().filter(|changes| !changes.is_empty()) {
        request.files = Some(changes.send(client).await?);
    }
    request.snapshot = lote_jobs::folder::renew(client, &name).await?;

    let retried = run(client, &request, plan).await?;
    if let Some(changes) = &changes {
        changes.remember(
            client,
            &retried.job,
            request.files.as_ref().map_or(changes.container(), |files| &files.container),
        );
    }

    for note in retried.notes() {
        eprintln!("lote: {}", output::plain(&note));
    }
    Ok(retried)
}

/// The ids of the tasks that `--tasks` names.
fn ids(wanted: &str) -> anyhow::Result<Vec<String>> {
    let Ok(numbers) = wanted.parse::<Numbers>() else {
        return Ok(wanted.split(',').map(|id| id.trim().to_owned()).collect());
    };
    ensure!(numbers.count() <= CHOSEN_MAX, "--tasks: at most {CHOSEN_MAX} tasks at a time");
    Ok(numbers.texts(numbers.ranges()).collect())
}
