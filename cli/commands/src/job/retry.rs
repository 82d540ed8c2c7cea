//! `lote job retry`: runs a job's failed or named tasks again, with the current versions of its
//! files. The coordinator creates the retry; the CLI sends the changed files and a voucher (a local
//! worker's confirmation of the caller's identity).

use super::set::NewResourceOptions;
use anyhow::{bail, ensure};
use lote_api::actions::outcomes;
use lote_api::job_control::retry::{RetryRequest, RetryResponse, RetrySelection};
use lote_api::routes;
use lote_client::Client;
use lote_client::common_options::{ClientOptions, client, print_json_value};
use lote_client::jobs::retry::{plan, run};
use lote_client::jobs::{labels, python_calls, reference, views};
use lote_client::reporting::hints;
use lote_files::local_inputs::changes::refuse_changed_inputs;
use lote_files::sent_files::origin_record::{CollectRecord, FileChanges, renew_dependent_files};
use lote_jobs::follow::progress::INTERRUPTED_EXIT_CODE;
use lote_jobs::submit::lists::table_rows;
use lote_jobs::submit::{ProgramRecord, warn_about_newer_script};
use lote_jobs::{follow, local_programs};
use lote_stages::stored::StoredJobs;
use lote_terminal::output::OutputFormat;
use lote_terminal::{note, output, say};
use lote_types::parse::array_ranges::TaskNumbers;
use lote_types::parse::duration::Seconds;
use serde_json::json;
use std::process::ExitCode;

/// Maximum number of tasks in `--tasks`.
const SELECTED_TASKS_MAX: u64 = 10_000;
const GROUPS_SHOWN_MAX: usize = 10;

#[derive(Debug, clap::Args)]
pub struct RetryArguments {
    /// The job: @NUMBER, @last, its id or its name
    job: String,
    /// Run the retry as a separate job with this id. By default, the retry is part of the original
    /// job, and you can also refer to it as JOB-retry-1
    #[arg(long)]
    id: Option<String>,
    /// Retry only the tasks of this failure group, as numbered by `lote job failures`
    #[arg(long)]
    group: Option<u32>,
    /// Run these tasks again, even if they succeeded: numbers such as `10-20,25`, or ids
    #[arg(long, value_name = "TASKS", conflicts_with = "group")]
    tasks: Option<String>,
    /// Restart the tasks that ran on this machine, which has stopped responding. Make sure that it
    /// is off, or two copies of a task may write the same files
    #[arg(long, value_name = "MACHINE")]
    #[arg(conflicts_with_all = ["id", "group", "tasks", "time_limit"])]
    #[arg(conflicts_with = "NewResourceOptions")]
    lost: Vec<String>,
    /// New time limit of each task, e.g. 10m, 1h, 2d
    #[arg(long, value_name = "TIME")]
    time_limit: Option<Seconds>,
    #[command(flatten)]
    resources: NewResourceOptions,
    /// Run the tasks as your own user, even if another user submitted them with --here
    #[arg(long)]
    as_me: bool,
    /// Wait for the job to finish, and show its progress. The retry of a job with --collect always
    /// waits, and downloads the files
    #[arg(long)]
    wait: bool,
    #[command(flatten)]
    common: ClientOptions,
}

pub async fn main(arguments: &RetryArguments) -> anyhow::Result<ExitCode> {
    let client = client(&arguments.common)?;
    let name = &reference::resolve_exact_or_name(&client, &arguments.job).await?;
    let label = labels::label(name);
    let output = arguments.common.output;

    let restarted = restart_awaited_tasks(&client, name, &arguments.lost).await?;
    if restarted > 0 {
        return report_restart(&client, name, restarted, arguments).await;
    }

    let which = match (&arguments.tasks, arguments.group) {
        (Some(selection), _) => RetrySelection::Tasks(parse_task_ids(selection)?),
        (None, Some(group)) => RetrySelection::Group(group),
        (None, None) => RetrySelection::Failed,
    };
    let request = RetryRequest {
        job: name.clone(),
        which,
        id: arguments.id.clone(),
        as_me: arguments.as_me,
        needs: arguments.resources.with_time_limit(arguments.time_limit),
        lost_machines: arguments.lost.iter().cloned().collect(),
        ..RetryRequest::default()
    };

    let plan = plan(&client, &request).await?;
    if let Some(machine) = request.lost_machines.difference(&plan.silent_machines).next() {
        bail!(
            "no task of job {label} waits for a machine named `{machine}`; `lote show {name}` says \
             what the job is doing"
        );
    }
    if let Some(group) = arguments.group
        && plan.tasks == 0
        && let Some(advice) = list_groups(&client, name).await?
    {
        bail!("job {label} has no failure group {group}; {advice}");
    }
    if plan.tasks == 0 {
        output::print_result(
            output,
            &json!({ "job": name, "tasks": 0 }),
            &outcomes::nothing_to_retry(&label),
        )?;
        if arguments.tasks.is_none() {
            note!("to run successful tasks again, name them with --tasks");
        }
        return Ok(ExitCode::SUCCESS);
    }

    if python_calls::is_executor_job(&client, name).await? {
        bail!(outcomes::python_retry_refused(&label));
    }
    let collected = CollectRecord::load(&client, name).await?;
    refuse_changed_inputs(&client, &plan).await?;

    for table in table_rows::changed_tables(&plan.tables) {
        note!(
            "the table {} has changed since the job was submitted, but a retry uses the original \
             rows; to run the changed rows, submit the job again with `--id {name} --resume`",
            output::one_line(table)
        );
    }

    if arguments.tasks.is_none() {
        warn_about_newer_script(&client, name).await;
    }
    let has_changed_programs = local_programs::warn_if_changed(&client, name).await;
    let dependent_files = renew_dependent_files(&client, &plan.dependent_containers).await?;
    let request = RetryRequest { has_changed_programs, dependent_files, ..request };
    let RetryResponse { job, tasks, waiting_again, .. } = if plan.parts.is_empty() {
        retry_with_changed_files(&client, request, &plan).await?
    } else {
        retry_each_submission(&client, &request, &plan).await?
    };
    if arguments.id.is_none() && job != *name {
        labels::remember_retry(&job, name);
    }

    if let Some(mut collected) = collected {
        let is_separate_job = arguments.id.is_some();
        collected.pass_on(&client, &job, is_separate_job).await;
        return wait_and_collect(&client, &job, &collected, output).await;
    }
    if arguments.wait {
        return follow::progress::wait(&client, &job, output, &StoredJobs::default()).await;
    }

    labels::look_up(&client, &job).await;
    let hint = hints::next_step(
        format!("`lote job wait {job}` shows the progress"),
        &format!("tasks/{job}"),
    );
    match output {
        OutputFormat::Json => {
            print_json_value(&json!({ "job": job, "tasks": tasks, "waitingAgain": waiting_again }))?
        }
        OutputFormat::Text => {
            say!("job {}: retrying {tasks} of its tasks; {hint}", labels::label(&job))
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Repeats the `--collect` of a job, which always waits.
async fn wait_and_collect(
    client: &Client,
    run: &str,
    collected: &CollectRecord,
    output: OutputFormat,
) -> anyhow::Result<ExitCode> {
    let exit_code = follow::progress::wait(client, run, output, &StoredJobs::default()).await;
    if exit_code.as_ref().is_ok_and(|code| *code == INTERRUPTED_EXIT_CODE.into()) {
        note!("when it has finished, run `{}`", collected.command());
    } else {
        collected.collect(client).await?;
    }
    exit_code
}

/// Restarts the tasks that still wait for these machines, and returns their number.
async fn restart_awaited_tasks(
    client: &Client,
    job: &str,
    machines: &[String],
) -> anyhow::Result<usize> {
    let mut tasks = 0;
    for machine in machines {
        tasks += client.ask(routes::RETRY_LOST.at([job]).body(machine)?).await?;
    }
    Ok(tasks)
}

async fn report_restart(
    client: &Client,
    job: &str,
    tasks: usize,
    arguments: &RetryArguments,
) -> anyhow::Result<ExitCode> {
    let output = arguments.common.output;
    if arguments.wait {
        return follow::progress::wait(client, job, output, &StoredJobs::default()).await;
    }

    let text = format!(
        "job {}: restarting {tasks} of its tasks, which ran on {}",
        labels::label(job),
        arguments.lost.join(", ")
    );
    output::print_result(output, &json!({ "job": job, "tasks": tasks }), &text)?;
    Ok(ExitCode::SUCCESS)
}

/// Says which failure groups the job has; `None` if it has none.
async fn list_groups(client: &Client, job: &str) -> anyhow::Result<Option<String>> {
    let groups = follow::failures::fetch_groups_so_far(client, job).await?;
    if groups.is_empty() {
        return Ok(None);
    }

    let largest = groups.iter().take(GROUPS_SHOWN_MAX);
    let numbers: Vec<String> = largest.map(|group| group.group.to_string()).collect();
    let more = if groups.len() > numbers.len() { ", …" } else { "" };
    let list = numbers.join(", ");
    Ok(Some(format!("`lote job failures {job}` describes its groups: {list}{more}")))
}

/// Retries a job that `--resume` has extended, one submission at a time, because each submission
/// has its own files.
async fn retry_each_submission(
    client: &Client,
    request: &RetryRequest,
    plan: &RetryResponse,
) -> anyhow::Result<RetryResponse> {
    ensure!(
        request.id.is_none() || plan.parts.len() == 1,
        "--id creates a single job, but these tasks come from several submissions ({}); omit --id, \
         or choose tasks with --tasks",
        plan.parts.join(", ")
    );

    let mut combined = RetryResponse { job: request.job.clone(), ..RetryResponse::default() };
    for part in &plan.parts {
        let retried = retry_with_changed_files(
            client,
            RetryRequest { part: Some(part.clone()), ..request.clone() },
            plan,
        )
        .await?;
        combined.tasks += retried.tasks;
        combined.waiting_again.extend(retried.waiting_again);
        match plan.parts.len() {
            1 => combined.job = retried.job,
            _ => note!("the tasks of {part} will be retried in job {}", retried.job),
        }
    }
    Ok(combined)
}

/// Sends the files that have changed, and runs the tasks again.
async fn retry_with_changed_files(
    client: &Client,
    mut request: RetryRequest,
    plan: &RetryResponse,
) -> anyhow::Result<RetryResponse> {
    let name = request.part.clone().unwrap_or_else(|| request.job.clone());
    let original = views::job(client, &name).await?;
    let programs = ProgramRecord::load(client, &name).await?;
    let mut changes = match original.first_run().and_then(|run| run.sent_files.as_deref()) {
        Some(container) => Some(FileChanges::find(client, &name, container).await?),
        None => None,
    };

    for message in changes.iter().flat_map(FileChanges::notes) {
        note!("{message}");
    }
    if plan.has_text {
        note!("{}", outcomes::RETRY_KEEPS_INPUT);
    }

    if let Some(changes) = changes.as_mut().filter(|changes| !changes.is_empty()) {
        request.files = Some(changes.send(client).await?);
    }
    request.snapshot = lote_files::snapshot::retake_for_retry(client, &name).await?;

    let retried = run(client, &request, plan).await?;
    if retried.job != name && retried.job != request.job {
        programs.renew(client, &retried.job).await;
    }
    if let Some(changes) = &changes {
        changes.remember(
            client,
            &retried.job,
            request.files.as_ref().map_or(changes.container(), |files| &files.container),
        );
    }

    print_notes(client, &retried).await;
    Ok(retried)
}

async fn print_notes(client: &Client, retried: &RetryResponse) {
    for note in retried.notes() {
        labels::look_up_mentioned(client, &note).await;
        note!("{note}");
    }
}

/// The ids of the tasks that `--tasks` names.
fn parse_task_ids(selection: &str) -> anyhow::Result<Vec<String>> {
    let Ok(numbers) = selection.parse::<TaskNumbers>() else {
        return Ok(selection.split(',').map(|id| id.trim().to_owned()).collect());
    };
    ensure!(
        numbers.count() <= SELECTED_TASKS_MAX,
        "--tasks accepts at most {SELECTED_TASKS_MAX} tasks at a time"
    );
    Ok(numbers.texts(numbers.ranges()).collect())
}
