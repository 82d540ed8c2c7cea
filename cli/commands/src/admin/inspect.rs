//! `lote inspect`: shows why a task waits, how its attempts ended, and the state of a pool or node.

use crate::job::history;
use anyhow::Context;
use lote_api::capacity::inspect_pool_and_node::{
    ActorGroup, NodeDetails, NodeSummary, PoolDetails,
};
use lote_api::file_storage::job_files::JobFiles;
use lote_api::job_status::inspect_job_and_task::{AttemptDetails, JobInspection, TaskInspection};
use lote_api::job_status::job_overview::JobOverview;
use lote_api::job_status::job_views::{JobStatus, JobView};
use lote_api::job_status::jobs::FailureSummary;
use lote_api::job_status::released_shapes::{JobDetails, TaskDetails};
use lote_api::routes::{self, RouteRequest};
use lote_api::task_details::resource_usage::{
    JobUse, MachineUse, SEES_NO_GPU_NOTE, WAITS_FOR_STORAGE_NOTE,
};
use lote_api::task_details::task_views::{TaskStatus, TaskView};
use lote_api::wording;
use lote_client::Client;
use lote_client::common_options::{
    ClientOptions, choose_wording, plain_sentence, stdout_is_terminal,
};
use lote_client::jobs::{labels, reference};
use lote_jobs::follow::{failures, progress, stored_files};
use lote_terminal::output::{OutputFormat, one_line, or_dash, plain, print_result, table};
use lote_terminal::{errln, note, outln, say};
use lote_types::format::{duration, size};
use lote_types::model::{EndCause, JobLabel, Timestamp};
use lote_types::spec::stored_job::STORAGE_PREFIX;
use serde_json::Value;
use std::path::PathBuf;
use std::process::ExitCode;

/// Maximum number of nodes whose failures are shown.
const FAILURES_SHOWN_MAX: usize = 3;
const QUERY_FAILED: &str = "could not query the coordinator";
const NOT_THE_LEADER: &str = "scheduling details are only available from the leading coordinator, \
     and this coordinator is not the leader; `lote status` shows which one is";

#[derive(Debug, clap::Args)]
pub struct InspectArguments {
    /// Data folder of the cluster
    #[arg(
        long,
        env = "LOTE_DATA_DIR",
        default_value = ".lote",
        value_parser = lote_client::local_cluster::data_dir::parser(),
        global = true
    )]
    data_dir: PathBuf,
    #[arg(long, value_enum, default_value_t, global = true)]
    output: OutputFormat,
    #[command(subcommand)]
    subject: InspectSubject,
}

#[derive(Debug, clap::Subcommand)]
enum InspectSubject {
    /// Show why a task is waiting, or how each of its attempts ended.
    Task {
        /// The job: @NUMBER, @last, its id or its name
        job: String,
        /// Id of the task
        task: String,
    },
    /// Show a pool's nodes and their tasks.
    Pool {
        /// Id of the pool
        pool: String,
    },
    /// Show the tasks on a node.
    Node {
        /// Id of the pool
        pool: String,
        /// Id of the node
        node: String,
    },
}

pub fn main(arguments: InspectArguments) -> anyhow::Result<ExitCode> {
    lote_client::async_runtime::block_on(show(arguments))?.map(|()| ExitCode::SUCCESS)
}

pub(crate) async fn show_job(
    job: String,
    ClientOptions { data_dir, output }: ClientOptions,
) -> anyhow::Result<()> {
    if lote_stages::folder::history::show(&job, output)? {
        return Ok(());
    }

    let client = Client::from_data_dir(&data_dir)?;
    // The id of a schedule's job has a colon too, but never a slash.
    if let Some(path) = job.strip_prefix(STORAGE_PREFIX).filter(|path| path.contains('/')) {
        return super::provenance::show(&client, path, output).await;
    }
    print_job(&client, &reference::resolve_lenient(&client, &job).await?, output).await
}

async fn show(arguments: InspectArguments) -> anyhow::Result<()> {
    let client = Client::from_data_dir(&arguments.data_dir)?;
    let output = arguments.output;
    match &arguments.subject {
        InspectSubject::Task { job, task } => {
            print_task(&client, &reference::resolve_lenient(&client, job).await?, task, output)
                .await
        }
        InspectSubject::Pool { pool } => {
            let response = inspect(&client, routes::INSPECT_POOL.at([pool])).await?;
            print_result(output, &response, &render_pool(&routes::INSPECT_POOL.decode(&response)?))
        }
        InspectSubject::Node { pool, node } => {
            let node = super::node::resolve_node_id(&client, pool, node).await?;
            let response = inspect(&client, routes::INSPECT_NODE.at([pool, &node])).await?;
            let details = routes::INSPECT_NODE.decode(&response)?;
            for job in details.holds.iter().filter_map(|held| held.job.as_ref()) {
                labels::look_up(&client, job).await;
            }
            print_result(output, &response, &render_node(&details))
        }
    }
}

/// Returns the raw answer, so that `--output json` keeps the fields of other builds.
async fn inspect<A>(client: &Client, request: RouteRequest<(), A>) -> anyhow::Result<Value> {
    client.call(request).await.context(QUERY_FAILED)?.json()
}

/// Usage is optional: the caller may not be allowed to read it.
async fn fetch_usage<A>(client: &Client, request: RouteRequest<(), A>) -> Value {
    inspect(client, request).await.unwrap_or_default()
}

async fn print_job(client: &Client, id: &str, output: OutputFormat) -> anyhow::Result<()> {
    let request = routes::INSPECT_JOB.at([id]).query("overview", &true);
    let mut inspection = client.ask(request).await.context(QUERY_FAILED)?;
    let overview = *inspection.job.overview.take().unwrap_or_default();
    let usage = fetch_usage(client, routes::JOB_USAGE.at([id])).await;
    let job_history = history::fetch_job_history(client, id).await?;
    // Scripts get the counts of all tasks that a stage has ever had.
    let files = if output == OutputFormat::Text && stdout_is_terminal() {
        stored_files::fetch_with_own_tasks(client, id).await?
    } else {
        stored_files::fetch_with_stages(client, id).await?
    };

    if output == OutputFormat::Json {
        let mut response = serde_json::to_value(JobDetails::from(inspection))?;
        response["history"] = serde_json::to_value(job_history)?;
        if files != JobFiles::default() {
            response["files"] = serde_json::to_value(files)?;
        }
        response["use"] = usage;
        response["overview"] = serde_json::to_value(overview)?;
        return lote_client::common_options::print_json_value(&response);
    }

    let own_counts = progress::of_last_submission(inspection.job.counts(), files.own_tasks);
    inspection.job.succeeded = inspection.job.succeeded.min(own_counts.succeeded);
    let job = &inspection.job;
    let failure_rows = fetch_failure_rows(client, job).await?;
    let failure_table = render_failure_table(job, &failure_rows);
    let waits = inspection.current_waits();
    for message in waits.groups.iter().map(|group| &group.because).chain(&waits.turn) {
        labels::look_up_mentioned(client, message).await;
    }

    let mut lines = if stdout_is_terminal() {
        render_job_for_terminal(&inspection, &overview, &failure_rows)
    } else {
        [render_job_counts(&inspection, &failure_rows), render_waiting_tasks(&inspection)].concat()
    };
    if let Some(problem) = overview.machine_problem()
        && !stdout_is_terminal()
    {
        note!("{problem}");
    }
    if overview.has_reached_max_failures {
        lines.push(plain_sentence(&wording::failure_limit_reached(&job.id)));
    }
    outln!("{}", plain(&lines.join("\n")));

    let usage = routes::JOB_USAGE.decode(&usage).ok();
    let transfer_note = usage.as_ref().and_then(JobUse::transfer_note);
    for line in render_job_notes(&inspection, usage) {
        say!("{line}");
    }
    print_outside_pipe(transfer_note);

    let history_lines =
        job_history.iter().flat_map(|found| history::describe_job_history(found, id));
    let file_lines = stored_files::describe(&files, id).into_iter();
    print_outside_pipe(file_lines.chain(history_lines));
    print_outside_pipe(failure_table.map(|table| format!("\n{table}")));
    failures::print_explanations(client, id, &failure_rows).await;
    let pool = job.first_run().map_or(&job.pool, |run| &run.pool);
    failures::print_start_task_failure(client, pool).await;
    Ok(())
}

/// Programs read the output in a pipe, so these further lines then go to standard error.
fn print_outside_pipe(lines: impl IntoIterator<Item = String>) {
    for line in lines {
        if stdout_is_terminal() {
            say!("{line}");
        } else {
            errln!("{}", plain(&line));
        }
    }
}

async fn fetch_failure_rows(client: &Client, job: &JobView) -> anyhow::Result<Vec<FailureSummary>> {
    if job.failed == 0 {
        return Ok(Vec::new());
    }

    // Cancelled tasks never join a group, so only a job that has failed by itself is worth a wait.
    let is_patient = job.standing == JobStatus::Failed;
    failures::fetch_rows(client, &job.id, is_patient).await
}

/// The table that says why tasks have failed. A terminal needs none for a job of one task, because
/// the overview has its exit code and its last error.
fn render_failure_table(job: &JobView, rows: &[FailureSummary]) -> Option<String> {
    let tasks: u64 = task_counts(job, rows).iter().map(|(_, count)| count).sum();
    let is_in_overview = tasks == 1 && stdout_is_terminal();

    // Cancelled tasks have a count of their own.
    let mut rows = rows.to_vec();
    rows.retain(|row| row.end_cause != Some(EndCause::Cancelled));
    (!rows.is_empty() && !is_in_overview).then(|| failures::render_table(&rows))
}

async fn print_task(
    client: &Client,
    job: &str,
    task: &str,
    output: OutputFormat,
) -> anyhow::Result<()> {
    let inspection =
        client.ask(routes::INSPECT_TASK.at([job, task])).await.context(QUERY_FAILED)?;
    let view = &inspection.task;
    let usage = fetch_usage(client, routes::TASK_USAGE.at([&view.run, task])).await;

    let machines = routes::TASK_USAGE.decode(&usage).unwrap_or_default();
    labels::look_up(client, &view.run).await;
    if let Some(reason) = &inspection.waits_because {
        labels::look_up_mentioned(client, reason).await;
    }
    let attempts = &inspection.attempts;
    let mut notes: Vec<String> = attempts.iter().filter_map(describe_machine).collect();
    notes.extend(attempts.iter().filter_map(describe_transfers));
    notes.extend(attempts.iter().filter_map(describe_peer_downloads));

    let mut response = serde_json::to_value(TaskDetails::from(inspection.clone()))?;
    response["command"] = shown_command(view).into();
    response["name"] = view.name.as_deref().into();
    response["use"] = usage;
    print_result(output, &response, &render_task(&inspection, &machines))?;
    if matches!(output, OutputFormat::Text) {
        print_outside_pipe(notes);
        failures::print_start_task_failure(client, &inspection.pool).await;
    }
    Ok(())
}

fn describe_machine(attempt: &AttemptDetails) -> Option<String> {
    Some(format!("machine of attempt {}: {}", attempt.attempt, one_line(attempt.machine.as_ref()?)))
}

fn describe_transfers(attempt: &AttemptDetails) -> Option<String> {
    let times = attempt.transfer_times();
    let inputs = times.inputs_ms.map(|ms| format!("{} fetching inputs", duration(ms)));
    let results = times.results_ms.map(|ms| format!("{} storing results", duration(ms)));

    let parts: Vec<String> = inputs.into_iter().chain(results).collect();
    (!parts.is_empty())
        .then(|| format!("attempt {} spent {}", attempt.attempt, parts.join(" and ")))
}

fn describe_peer_downloads(attempt: &AttemptDetails) -> Option<String> {
    let pulled = size(attempt.bytes_from_workers()?);
    Some(format!("attempt {} pulled {pulled} of its files from other workers", attempt.attempt))
}

/// Formats names and their values, one pair per line.
fn align_pairs(pairs: &[(&str, String)]) -> Vec<String> {
    let width = pairs.iter().map(|(name, _)| name.len()).max().unwrap_or(0);
    pairs.iter().map(|(name, value)| format!("{name:<width$}  {value}")).collect()
}

fn table_or(if_empty: &str, headings: &[&str], rows: impl Iterator<Item = Vec<String>>) -> String {
    let rows: Vec<_> = rows.collect();
    if rows.is_empty() { if_empty.to_owned() } else { table(headings, &rows) }
}

fn state_label(job: &JobView) -> String {
    one_line(&choose_wording(job.status_description(), job.status_text()))
}

fn task_counts(job: &JobView, failure_rows: &[FailureSummary]) -> Vec<(&'static str, u64)> {
    // The cluster counts cancelled tasks as failed ones.
    let cancelled = failure_rows.iter().filter(|row| row.end_cause == Some(EndCause::Cancelled));
    let cancelled: u64 = cancelled.map(|row| row.count).sum();
    let active = if job.is_over() { TaskStatus::NotRun } else { TaskStatus::Waiting };

    let mut counts = vec![
        (active.word(), job.active),
        ("running", job.running),
        (TaskStatus::Done.word(), job.succeeded),
        ("failed", job.failed.saturating_sub(cancelled)),
    ];
    if cancelled > 0 {
        counts.push(("cancelled", cancelled));
    }
    counts
}

fn render_job_for_terminal(
    inspection: &JobInspection,
    overview: &JobOverview,
    failure_rows: &[FailureSummary],
) -> Vec<String> {
    let job = &inspection.job;
    let label = JobLabel::new(job.key(), overview.name.as_ref().unwrap_or(&job.id));
    let mut pairs = vec![("job", label.to_string())];
    pairs.extend(job.owner.clone().map(|owner| ("owner", owner)));
    pairs.push(("state", state_label(job)));

    let counts = task_counts(job, failure_rows).into_iter().filter(|(_, count)| *count > 0);
    if counts.clone().map(|(_, count)| count).sum::<u64>() > 1 {
        let counts: Vec<String> = counts.map(|(label, count)| format!("{count} {label}")).collect();
        pairs.push(("tasks", counts.join(", ")));
    }
    pairs.push(("id", job.id.clone()));
    pairs.extend(placement_pairs(inspection));
    pairs.extend(overview.facts());

    let mut lines: Vec<String> = align_pairs(&pairs).iter().map(|line| one_line(line)).collect();
    if active_in_current_run(job) > 0 && !job.is_over() {
        lines.extend(render_waiting_tasks(inspection));
    }
    lines
}

fn render_job_counts(inspection: &JobInspection, failure_rows: &[FailureSummary]) -> Vec<String> {
    let job = &inspection.job;
    let mut pairs = vec![("job", one_line(&job.id)), ("state", state_label(job))];
    pairs.extend(placement_pairs(inspection));
    let counts = task_counts(job, failure_rows).into_iter();
    pairs.extend(counts.map(|(label, count)| (label, count.to_string())));
    align_pairs(&pairs)
}

/// The pool, priority and remotes of the job's first run.
fn placement_pairs(inspection: &JobInspection) -> Vec<(&'static str, String)> {
    let mut pairs = Vec::new();
    if let Some(run) = inspection.job.first_run() {
        pairs.extend([("pool", one_line(&run.pool)), ("priority", run.priority.to_string())]);
    }
    pairs.extend(inspection.remotes.as_ref().map(|remotes| ("remote", remotes.to_string())));
    pairs
}

fn active_in_current_run(job: &JobView) -> u64 {
    job.current_run().map_or(0, |run| run.counts.active)
}

fn render_waiting_tasks(inspection: &JobInspection) -> Vec<String> {
    let none_waiting = "no tasks are waiting";
    let mut lines = vec![String::new()];
    if inspection.job.is_over() {
        lines.push(none_waiting.to_owned());
        return lines;
    }

    let groups = &inspection.current_waits().groups;
    let waiting = groups.iter().map(|group| group.tasks).sum();
    let assigned = active_in_current_run(&inspection.job).saturating_sub(waiting);
    let rows = groups.iter().map(|group| {
        vec![group.tasks.to_string(), one_line(&group.example), plain_sentence(&group.because)]
    });
    let if_empty = if assigned > 0 { "no other tasks are waiting" } else { none_waiting };
    lines.push(table_or(if_empty, &["TASKS", "FIRST", "REASON FOR WAITING"], rows));
    if assigned > 0 {
        lines.push(format!("tasks that are assigned to a node and about to start: {assigned}"));
    }
    lines
}

fn render_job_notes(inspection: &JobInspection, usage: Option<JobUse>) -> Vec<String> {
    let job = &inspection.job;
    let waits = inspection.current_waits();
    let mut lines = Vec::new();
    if usage.as_ref().is_some_and(|usage| usage.sees_no_gpu) {
        lines.push(SEES_NO_GPU_NOTE.to_owned());
    }
    if usage.as_ref().is_some_and(|usage| usage.waits_for_storage) {
        lines.push(WAITS_FOR_STORAGE_NOTE.to_owned());
    }
    let warnings = usage.iter().flat_map(|it| &it.idle);
    lines.extend(warnings.map(|warning| one_line(warning)));
    lines.extend(usage.filter(|usage| usage.measured > 0).map(|usage| usage.to_string()));
    lines.extend(waits.turn.clone());
    if let Some(stored) = inspection.results.as_ref().and_then(|report| report.last_round) {
        let age = lote_types::format::age(lote_shared::clock::wall().since_ms(stored));
        lines.push(format!("--sync last saved the changed files {age} ago"));
    }
    lines.extend(
        inspection
            .results
            .iter()
            .flat_map(|report| report.sentences(&job.id))
            .map(|line| one_line(&line)),
    );

    let verdict = if job.is_over() { "never ran" } else { "can never start" };
    for waiting in &waits.groups {
        if let Some(reason) = &waiting.for_ever {
            lines.push(one_line(&format!("{} {verdict}: {reason}", waiting.example)));
        }
    }
    lines
}

/// The task's command, unless the caller may not read it.
fn shown_command(task: &TaskView) -> Option<&str> {
    (!task.is_restricted).then_some(task.command.as_str())
}

fn render_task(task: &TaskInspection, machines: &[MachineUse]) -> String {
    let view = &task.task;
    let mut lines = align_pairs(&[
        ("task", one_line(&view.id)),
        ("job", one_line(&labels::label(&view.run))),
        ("pool", one_line(&task.pool)),
        ("state", view.status.word().to_owned()),
        ("since", Timestamp(task.state_changed).to_string()),
        ("slots", task.required_slots.to_string()),
    ]);

    let waits_because = task.waits_because.as_deref().map(plain_sentence);
    let failure = view.failure.as_ref().map(|failure| plain_sentence(&failure.to_string()));
    let is_waiting = view.status != TaskStatus::NotRun;
    let optional = [
        ("name", view.name.as_deref()),
        ("command", shown_command(view)),
        ("storing", view.is_storing.then_some("the command has ended, and its slots are free")),
        (
            if is_waiting { "reason for waiting" } else { "reason for not running" },
            waits_because.as_deref(),
        ),
        ("can never start", task.waits_for_ever.as_deref()),
        ("failed with", failure.as_deref()),
    ];
    lines.extend(
        optional
            .into_iter()
            .filter_map(|(name, text)| Some(format!("{name}: {}", one_line(text?)))),
    );
    lines.extend(
        machines
            .iter()
            .flat_map(MachineUse::lines)
            .map(|line| format!("current usage on {}", plain(&line))),
    );

    if let Some(input) = &task.input {
        lines.push(format!("large input files: {} ({} bytes)", input.files, input.bytes));
        lines.push(String::new());
        lines.push(table_or(
            "no node of the pool is known to have a copy of these files",
            &["NODE WITH A COPY", "BYTES"],
            input
                .held_by
                .iter()
                .map(|held| vec![plain_sentence(&held.node), held.bytes.to_string()]),
        ));
    }

    lines.push(String::new());
    let more = (task.attempts_given as usize).saturating_sub(task.attempts.len());
    let attempts = task.attempts.iter().map(|attempt| {
        vec![
            attempt.attempt.to_string(),
            plain_sentence(&attempt.node),
            or_dash(attempt.started.as_ref()),
            or_dash(attempt.ended.as_ref()),
            or_dash(attempt.exit_code),
            or_dash(attempt.peak_memory.as_ref()),
            one_line(&attempt.outcome),
        ]
    });
    let headings = ["ATTEMPT", "NODE", "STARTED", "ENDED", "EXIT CODE", "MEMORY", "OUTCOME"];
    lines.push(table_or("no attempt has started", &headings, attempts));
    if more > 0 {
        lines.push(format!(
            "{more} more attempts are not shown, because they never started or are too old"
        ));
    }

    lines.join("\n")
}

/// Describes the failures of a pool's nodes, one on each line.
pub(crate) fn render_node_failures(pool: &PoolDetails) -> Vec<String> {
    let line = |node: &NodeSummary| {
        Some(plain_sentence(&format!("{}: {}", node.node, node.failure.as_ref()?)))
    };
    let mut failed = pool.nodes.iter().filter_map(line);
    let mut lines: Vec<String> = failed.by_ref().take(FAILURES_SHOWN_MAX).collect();

    let more = failed.count();
    if more > 0 {
        lines.push(format!("{more} more nodes failed"));
    }
    lines
}

fn render_pool(pool: &PoolDetails) -> String {
    let mut lines = align_pairs(&[
        ("pool", one_line(&pool.pool)),
        ("state", one_line(pool.state.as_str())),
        ("allocation", one_line(pool.allocation.as_str())),
        ("target nodes", pool.target.to_string()),
        ("tasks ready", or_dash(pool.tasks_ready)),
    ]);

    lines.extend(pool.no_room.iter().map(|reason| format!("cannot get nodes: {reason}")));
    lines.extend(
        pool.resize_errors.iter().map(|error| format!("resize error: {}", one_line(error))),
    );
    if let Some(run) = &pool.scaled_by_formula {
        lines.extend(align_pairs(&[
            ("formula last evaluated", or_dash(run.last_run.as_ref())),
            ("result", or_dash(run.results.as_ref())),
            ("error", or_dash(run.error.as_ref())),
            ("next evaluation", or_dash(run.next_run.as_ref())),
        ]));
    }

    lines.push(String::new());
    lines.extend(
        pool.group.as_ref().map_or_else(|| vec![NOT_THE_LEADER.to_owned()], render_pool_actors),
    );

    let headings = [
        "NODE",
        "STATE",
        "HOST",
        "SCHEDULING",
        "ACCEPTS TASKS",
        "SLOTS",
        "RUNNING",
        "NOT STARTED",
        "ENDING",
    ];
    let rows = pool.nodes.iter().map(|node| {
        vec![
            plain_sentence(&node.node),
            one_line(node.state.as_str()),
            or_dash(node.host.as_ref()),
            one_line(node.scheduling.as_str()),
            node.takes_tasks.to_string(),
            node.slots.to_string(),
            node.running.to_string(),
            node.not_started.to_string(),
            node.ending.to_string(),
        ]
    });
    lines.push(String::new());
    lines.push(table_or("no nodes", &headings, rows));
    lines.extend(render_node_failures(pool));
    lines.join("\n")
}

fn render_pool_actors(group: &ActorGroup) -> Vec<String> {
    align_pairs(&[
        ("scheduler instance number", group.generation.to_string()),
        ("scheduler restarts in the last minute", group.restarts_last_minute.to_string()),
        ("scheduler is waiting to restart", group.waits_for_back_off.to_string()),
        ("last scheduler failure", or_dash(group.last_failure.as_ref())),
        ("nodes asking for work", or_dash(group.nodes_asking)),
        ("state changes not yet committed", or_dash(group.proposals_in_flight)),
        ("tasks assigned since the scheduler started", or_dash(group.assigned_by_this_generation)),
    ])
}

fn render_node(node: &NodeDetails) -> String {
    let pairs = [
        ("node", plain_sentence(&node.node)),
        ("pool", one_line(&node.pool)),
        ("host", or_dash(node.host.as_ref())),
        ("peer", or_dash(node.peer.as_ref())),
        ("state", one_line(node.state.as_str())),
        ("since", one_line(&node.state_changed)),
        ("scheduling", one_line(node.scheduling.as_str())),
        ("accepts tasks", node.takes_tasks.to_string()),
        ("slots", node.slots.to_string()),
        ("tasks run", node.tasks_run.to_string()),
        ("system", one_line(&wording::system(node.system.as_ref()))),
    ];

    let mut lines = align_pairs(&pairs);
    lines.extend(node.failure.as_deref().map(plain_sentence));
    lines.extend(node.delay.as_deref().map(plain_sentence));
    for error in node.errors.iter().filter(|error| Some(*error) != node.failure.as_ref()) {
        lines.push(format!("error: {}", one_line(error)));
    }

    let rows = node.holds.iter().map(|held| {
        vec![
            or_dash(held.job.as_deref().map(labels::label)),
            one_line(&held.task),
            held.attempt.to_string(),
            held.slots.to_string(),
            held.started.to_string(),
            or_dash(held.ending.as_ref()),
        ]
    });
    lines.push(String::new());
    lines.push(table_or(
        "the node has no tasks",
        &["JOB", "TASK", "ATTEMPT", "SLOTS", "STARTED", "ENDING"],
        rows,
    ));
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde::Deserialize;
    use serde_json::json;

    #[test]
    fn a_waiting_task_tells_its_reason_and_its_attempts() {
        let attempt = json!({
            "attempt": 2,
            "node": "tvm-1",
            "started": "s",
            "ended": "e",
            "exitCode": 3,
            "peakMemory": "199 MiB",
            "outcome": "ended by itself, retried",
        });
        let found = json!({
            "task": { "task": "t", "run": "j", "state": "active", "command": "fit" },
            "pool": "p",
            "stateChanged": 1_000,
            "requiredSlots": 4,
            "waitsBecause": "needs 4 slots, largest free node has 2",
            "attempts": [attempt],
            "attemptsGiven": 3,
        });
        expect_test::expect![[r"
            task   t
            job    j
            pool   p
            state  waiting
            since  1970-01-01T00:00:01Z
            slots  4
            command: fit
            reason for waiting: needs 4 slots, largest free node has 2

            ATTEMPT  NODE   STARTED  ENDED  EXIT CODE  MEMORY   OUTCOME
            2        tvm-1  s        e      3          199 MiB  ended by itself, retried
            2 more attempts are not shown, because they never started or are too old"]]
        .assert_eq(&render_task(&TaskInspection::deserialize(&found).unwrap(), &[]));
    }
}
