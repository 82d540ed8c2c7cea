//! `lote inspect`: shows why a task waits, how its attempts ended, and the state of a pool or node.

use anyhow::Context;
use lote_api::inspect::{JobDetails, TaskDetails};
use lote_api::measured::{JobUse, MachineUse};
use lote_api::tasks::TaskStatus;
use lote_client::jobs::{details, runs};
use lote_client::options::ClientOptions;
use lote_client::{Client, part};
use lote_terminal::output::{Output, cell, one_line, or_dash, plain, table};
use serde::Deserialize;
use serde_json::Value;
use std::path::PathBuf;
use std::process::ExitCode;

/// Maximum number of nodes whose failures are shown.
const FAILURES_SHOWN: usize = 3;

#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// Data folder of the cluster
    #[arg(long, env = "LOTE_DATA_DIR", default_value = ".lote", value_parser = lote_client::data_dir::parser(), global = true)]
    data_dir: PathBuf,
    #[arg(long, value_enum, default_value_t, global = true)]
    output: Output,
    #[command(subcommand)]
    what: What,
}

#[derive(Debug, clap::Subcommand)]
enum What {
    /// Show what the tasks of a job wait for, and which will never start.
    Job {
        /// Id of the job
        job: String,
    },
    /// Show why a task waits, or how each of its attempts ended.
    Task {
        /// Id of the job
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

pub fn main(arguments: Arguments) -> anyhow::Result<ExitCode> {
    lote_client::runtime::block_on(show(arguments))?.map(|()| ExitCode::SUCCESS)
}

pub async fn show_job(job: String, ClientOptions { data_dir, output }: ClientOptions) -> anyhow::Result<()> {
    show(Arguments { data_dir, output, what: What::Job { job } }).await
}

async fn show(mut arguments: Arguments) -> anyhow::Result<()> {
    let client = Client::of(&arguments.data_dir)?;
    // Inspect the task's latest run. Fall back to the first run if the caller may not read the job's tasks.
    if let What::Task { job, task } = &mut arguments.what
        && let Ok(run) = runs::of_task(&client, job, task).await
    {
        *job = run;
    }
    let path = match &arguments.what {
        What::Job { job } => format!("/lote/inspect/jobs/{job}"),
        What::Task { job, task } => format!("/lote/inspect/tasks/{job}/{task}"),
        What::Pool { pool } => format!("/lote/inspect/pools/{pool}"),
        What::Node { pool, node } => format!("/lote/inspect/nodes/{pool}/{node}"),
    };
    let written = match &arguments.what {
        What::Task { job, task } => {
            Some(format!("/jobs/{}/tasks/{}?$select=commandLine,displayName", part(job), part(task)))
        }
        _ => None,
    };
    let measured = match &arguments.what {
        What::Job { job } => Some(format!("/lote/jobs/{}/use", part(job))),
        What::Task { job, task } => Some(format!("/lote/jobs/{}/tasks/{}/use", part(job), part(task))),
        What::Pool { .. } | What::Node { .. } => None,
    };
    let mut found = client.get(&path).await.context("asking the coordinator")?;
    if let Some(path) = written {
        let written = client.get(&path).await?;
        (found["command"], found["name"]) = (written["commandLine"].clone(), written["displayName"].clone());
    }
    if let Some(path) = measured {
        // Usage is optional: the caller may not be allowed to read it, and older coordinators lack it.
        found["use"] = client.get(&path).await.unwrap_or_default();
    }
    let text = match (arguments.output, &arguments.what) {
        (Output::Json, _) => serde_json::to_string_pretty(&found)?,
        (Output::Text, What::Job { job }) => {
            let mut shown = JobDetails::deserialize(&found)?;
            let active_in_run = add_retries(&client, job, &mut shown).await?;
            of_job(&shown, active_in_run, JobUse::deserialize(&found["use"]).ok())
        }
        (Output::Text, What::Task { .. }) => of_task(&found)?,
        (Output::Text, What::Pool { .. }) => of_pool(&found),
        (Output::Text, What::Node { .. }) => of_node(&found),
    };
    println!("{text}");
    Ok(())
}

/// Gives a job the state and counts that `lote job list` shows, and the wait reasons of its current run.
/// Returns the number of active tasks in that run.
async fn add_retries(client: &Client, id: &str, job: &mut JobDetails) -> anyhow::Result<u64> {
    let Some(whole) = &job.with_retries else { return Ok(job.counts.active) };
    (job.state, job.counts) = (whole.words(), whole.counts.unwrap_or(job.counts));
    let runs = runs::of(client, id).await?;
    if runs.retries.is_empty() {
        return Ok(job.counts.active);
    }
    let current = details(client, &runs.current).await?;
    (job.waiting, job.turn) = (current.waiting, current.turn);
    Ok(current.counts.active)
}

/// Formats names and their values, one pair per line.
fn aligned(pairs: &[(&str, String)]) -> Vec<String> {
    let width = pairs.iter().map(|(name, _)| name.len()).max().unwrap_or(0);
    pairs.iter().map(|(name, value)| format!("{name:<width$}  {value}")).collect()
}

/// Formats the named JSON fields, one per line.
fn facts(of: &Value, members: &[(&str, &str)]) -> Vec<String> {
    aligned(&members.iter().map(|(name, member)| (*name, cell(&of[*member]))).collect::<Vec<_>>())
}

fn rows(list: &Value, headings: &[&str], members: &[&str], none: &str) -> String {
    let list = list.as_array().into_iter().flatten();
    table_or(none, headings, list.map(|row| members.iter().map(|member| cell(&row[*member])).collect()))
}

fn table_or(none: &str, headings: &[&str], rows: impl Iterator<Item = Vec<String>>) -> String {
    let rows: Vec<_> = rows.collect();
    if rows.is_empty() { none.to_owned() } else { table(headings, &rows) }
}

fn of_job(job: &JobDetails, active_in_run: u64, used: Option<JobUse>) -> String {
    let has_ended = job.with_retries.as_ref().is_some_and(|whole| whole.ended.is_some());
    let active = if has_ended { TaskStatus::NotRun } else { TaskStatus::Waiting };
    let mut lines = aligned(&[
        ("job", one_line(&job.job)),
        ("state", one_line(&job.state)),
        ("pool", one_line(&job.pool)),
        ("priority", job.priority.to_string()),
        (active.word(), job.counts.active.to_string()),
        ("running", job.counts.running.to_string()),
        (TaskStatus::Done.word(), job.counts.succeeded.to_string()),
        ("failed", job.counts.failed.to_string()),
    ]);
    lines.push(String::new());
    let given = active_in_run.saturating_sub(job.waiting.iter().map(|waiting| waiting.tasks).sum());
    let rows = job
        .waiting
        .iter()
        .map(|one| vec![one.tasks.to_string(), one_line(&one.example), one_line(&one.because)]);
    let none = if given > 0 { "no other task waits" } else { "no task waits" };
    lines.push(table_or(none, &["TASKS", "FIRST", "WAITS BECAUSE"], rows));
    if given > 0 {
        lines.push(format!("{given} more are with their nodes, which will start them"));
    }
    lines.extend(used.filter(|used| used.measured > 0).map(|used| used.to_string()));
    lines.extend(job.turn.clone());
    lines
        .extend(job.results.iter().flat_map(|report| report.sentences(&job.job)).map(|line| one_line(&line)));
    for waiting in &job.waiting {
        if let Some(why) = &waiting.for_ever {
            lines.push(one_line(&format!("{} waits for ever: {why}", waiting.example)));
        }
    }
    lines.join("\n")
}

fn of_task(found: &Value) -> anyhow::Result<String> {
    let task = TaskDetails::deserialize(found)?;
    let mut lines = aligned(&[
        ("task", one_line(&task.task)),
        ("job", one_line(&task.job)),
        ("pool", one_line(&task.pool)),
        ("state", one_line(task.standing.map_or(task.state.as_str(), |status| status.word()))),
        ("since", one_line(&task.state_changed)),
        ("slots", task.required_slots.to_string()),
    ]);
    let optional = [
        ("name", found["name"].as_str()),
        ("command", found["command"].as_str()),
        ("waits because", task.waits_because.as_deref()),
        ("waits for ever", task.waits_for_ever.as_deref()),
        ("failed with", task.failure.as_deref()),
    ];
    lines
        .extend(optional.into_iter().filter_map(|(name, text)| Some(format!("{name}: {}", one_line(text?)))));
    let machines = Vec::<MachineUse>::deserialize(&found["use"]).unwrap_or_default();
    lines.extend(machines.iter().flat_map(MachineUse::lines).map(|line| format!("uses on {}", plain(&line))));
    if let Some(input) = &task.input {
        lines.push(format!("takes {} large files, {} bytes", input.files, input.bytes));
        lines.push(String::new());
        lines.push(table_or(
            "no node of the pool is known to hold any of it",
            &["NODE THAT HOLDS OF IT", "BYTES"],
            input.held_by.iter().map(|held| vec![one_line(&held.node), held.bytes.to_string()]),
        ));
    }
    lines.push(String::new());
    let more = (task.attempts_given as usize).saturating_sub(task.attempts.len());
    let attempts = task.attempts.into_iter().map(|one| {
        vec![
            one.attempt.to_string(),
            one_line(&one.node),
            or_dash(one.started),
            or_dash(one.ended),
            or_dash(one.exit_code),
            or_dash(one.peak_memory),
            one_line(&one.outcome),
        ]
    });
    let headings = ["ATTEMPT", "NODE", "STARTED", "ENDED", "EXIT CODE", "MEMORY", "OUTCOME"];
    lines.push(table_or("no attempt has started", &headings, attempts));
    if more > 0 {
        lines.push(format!("{more} more: given back unstarted, or too long ago to be kept"));
    }
    Ok(lines.join("\n"))
}

/// Describes the failures of a pool's nodes, one on each line.
pub fn failures(pool: &Value) -> Vec<String> {
    let failed = pool["nodes"].as_array().into_iter().flatten().filter(|node| node["failure"].is_string());
    let mut lines: Vec<String> = failed
        .clone()
        .take(FAILURES_SHOWN)
        .map(|node| format!("{}: {}", cell(&node["node"]), cell(&node["failure"])))
        .collect();
    let more = failed.count().saturating_sub(FAILURES_SHOWN);
    if more > 0 {
        lines.push(format!("{more} more nodes failed"));
    }
    lines
}

fn of_pool(pool: &Value) -> String {
    let mut lines = facts(
        pool,
        &[
            ("pool", "pool"),
            ("state", "state"),
            ("allocation", "allocation"),
            ("target nodes", "target"),
            ("tasks ready", "tasksReady"),
        ],
    );
    if let Some(why) = pool["noRoom"].as_str() {
        lines.push(format!("gets no nodes: {why}"));
    }
    for error in pool["resizeErrors"].as_array().into_iter().flatten() {
        lines.push(format!("resize error: {}", cell(error)));
    }
    if !pool["scaledByFormula"].is_null() {
        let scaling = &pool["scaledByFormula"];
        let last = [
            ("formula ran", "lastRun"),
            ("came to", "results"),
            ("failed", "error"),
            ("runs next", "nextRun"),
        ];
        lines.extend(facts(scaling, &last));
    }
    lines.push(String::new());
    if pool["group"].is_null() {
        lines.push(
            "another coordinator leads and gives out its tasks; ask that one for more (`lote status` shows who leads)"
                .to_owned(),
        );
    } else {
        lines.extend(facts(
            &pool["group"],
            &[
                ("group generation", "generation"),
                ("restarts in the last minute", "restartsLastMinute"),
                ("waits for its back-off", "waitsForBackOff"),
                ("last failure", "lastFailure"),
                ("nodes asking for work", "nodesAsking"),
                ("proposals in flight", "proposalsInFlight"),
                ("tasks assigned by this generation", "assignedByThisGeneration"),
            ],
        ));
    }
    lines.push(String::new());
    lines.push(rows(
        &pool["nodes"],
        &["NODE", "STATE", "HOST", "SCHEDULING", "TAKES TASKS", "SLOTS", "RUNNING", "NOT STARTED", "ENDING"],
        &["node", "state", "host", "scheduling", "takesTasks", "slots", "running", "notStarted", "ending"],
        "no nodes",
    ));
    lines.extend(failures(pool));
    lines.join("\n")
}

fn of_node(node: &Value) -> String {
    let mut lines = facts(
        node,
        &[
            ("node", "node"),
            ("pool", "pool"),
            ("host", "host"),
            ("peer", "peer"),
            ("state", "state"),
            ("since", "stateChanged"),
            ("scheduling", "scheduling"),
            ("takes tasks", "takesTasks"),
            ("slots", "slots"),
            ("tasks run", "tasksRun"),
        ],
    );
    if !node["failure"].is_null() {
        lines.push(cell(&node["failure"]));
    }
    for error in node["errors"].as_array().into_iter().flatten().filter(|error| **error != node["failure"]) {
        lines.push(format!("error: {}", cell(error)));
    }
    lines.push(String::new());
    lines.push(rows(
        &node["holds"],
        &["JOB", "TASK", "ATTEMPT", "SLOTS", "STARTED", "ENDING"],
        &["job", "task", "attempt", "slots", "started", "ending"],
        "it holds no task",
    ));
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_waiting_task_tells_its_reason_and_its_attempts() {
        let attempt = json!({ "attempt": 2, "node": "tvm-1", "started": "s", "ended": "e", "exitCode": 3, "peakMemory": "199 MiB",
            "outcome": "ended by itself, retried" });
        let found = json!({ "task": "t", "job": "j", "pool": "p", "state": "active", "stateChanged": "c",
            "requiredSlots": 4, "waitsBecause": "needs 4 slots, largest free node has 2", "failure": null,
            "attempts": [attempt], "attemptsGiven": 3 });
        expect_test::expect![[r"
            task   t
            job    j
            pool   p
            state  active
            since  c
            slots  4
            waits because: needs 4 slots, largest free node has 2

            ATTEMPT  NODE   STARTED  ENDED  EXIT CODE  MEMORY   OUTCOME
            2        tvm-1  s        e      3          199 MiB  ended by itself, retried
            2 more: given back unstarted, or too long ago to be kept"]]
        .assert_eq(&of_task(&found).unwrap());
    }
}
