//! `lote inspect`: shows why a task waits, how its attempts ended, and the state of a pool or node.

use crate::client::{Client, part};
use crate::common::Common;
use crate::job::{list, runs};
use crate::output::{Output, cell, plain, table};
use anyhow::Context;
use lote_api::measured::{JobUse, MachineUse};
use lote_api::tasks::TaskStatus;
use serde::Deserialize;
use serde_json::Value;
use std::path::PathBuf;
use std::process::ExitCode;

/// Maximum number of nodes whose failures are shown.
const FAILURES_SHOWN: usize = 3;

#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// Data folder of the cluster
    #[arg(long, env = "LOTE_DATA_DIR", default_value = ".lote", value_parser = crate::member::folder::parser(), global = true)]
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
    crate::block_on(show(arguments))?.map(|()| ExitCode::SUCCESS)
}

pub async fn show_job(job: String, Common { data_dir, output }: Common) -> anyhow::Result<()> {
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
    if let (Output::Text, What::Job { job }) = (arguments.output, &arguments.what) {
        add_retries(&client, job, &mut found).await?;
    }
    let text = match (arguments.output, &arguments.what) {
        (Output::Json, _) => serde_json::to_string_pretty(&found)?,
        (Output::Text, What::Job { .. }) => of_job(&found),
        (Output::Text, What::Task { .. }) => of_task(&found),
        (Output::Text, What::Pool { .. }) => of_pool(&found),
        (Output::Text, What::Node { .. }) => of_node(&found),
    };
    println!("{text}");
    Ok(())
}

/// Gives a job the state and counts that `lote job list` shows, and the wait reasons of its current run.
async fn add_retries(client: &Client, id: &str, job: &mut Value) -> anyhow::Result<()> {
    let whole = job["withRetries"].take();
    if whole.is_null() {
        return Ok(());
    }
    job["state"] = list::state_word(&whole["standing"]).into();
    for count in ["active", "running", "succeeded", "failed", "ended"] {
        job[count] = whole[count].clone();
    }
    let runs = runs::of(client, id).await?;
    if !runs.retries.is_empty() {
        let mut current = client.get(&format!("/lote/inspect/jobs/{}", part(&runs.current))).await?;
        job["activeInRun"] = current["active"].take();
        (job["waiting"], job["turn"]) = (current["waiting"].take(), current["turn"].take());
    }
    Ok(())
}

/// Formats the named JSON fields, one per line.
fn facts(of: &Value, members: &[(&str, &str)]) -> Vec<String> {
    let width = members.iter().map(|(name, _)| name.len()).max().unwrap_or(0);
    members.iter().map(|(name, member)| format!("{name:<width$}  {}", cell(&of[*member]))).collect()
}

fn rows(list: &Value, headings: &[&str], members: &[&str], none: &str) -> String {
    let list = list.as_array().into_iter().flatten();
    let rows: Vec<Vec<String>> =
        list.map(|row| members.iter().map(|member| cell(&row[*member])).collect()).collect();
    if rows.is_empty() { none.to_owned() } else { table(headings, &rows) }
}

fn of_job(job: &Value) -> String {
    let members = ["job", "state", "pool", "priority", "active", "running", "succeeded", "failed"];
    let name = |member| match member {
        "active" if job["ended"].is_null() => TaskStatus::Waiting.word(),
        "active" => TaskStatus::NotRun.word(),
        "succeeded" => TaskStatus::Done.word(),
        other => other,
    };
    let mut lines = facts(job, &members.map(|member| (name(member), member)));
    lines.push(String::new());
    let waiting = job["waiting"].as_array().into_iter().flatten();
    let explained: u64 = waiting.filter_map(|waiting| waiting["tasks"].as_u64()).sum();
    let given = job["activeInRun"].as_u64().or(job["active"].as_u64()).unwrap_or(0).saturating_sub(explained);
    lines.push(rows(
        &job["waiting"],
        &["TASKS", "FIRST", "WAITS BECAUSE"],
        &["tasks", "example", "because"],
        if given > 0 { "no other task waits" } else { "no task waits" },
    ));
    if given > 0 {
        lines.push(format!("{given} more are with their nodes, which will start them"));
    }
    lines.extend(
        JobUse::deserialize(&job["use"]).ok().filter(|used| used.measured > 0).map(|used| used.to_string()),
    );
    if let Some(turn) = job["turn"].as_str() {
        lines.push(turn.to_owned());
    }
    for waiting in job["waiting"].as_array().into_iter().flatten().filter(|one| !one["forEver"].is_null()) {
        lines.push(format!("{} waits for ever: {}", cell(&waiting["example"]), cell(&waiting["forEver"])));
    }
    lines.join("\n")
}

fn of_task(task: &Value) -> String {
    let mut task = task.clone();
    if let Ok(status) = TaskStatus::deserialize(&task["standing"]) {
        task["state"] = status.word().into();
    }
    let mut lines = facts(
        &task,
        &[
            ("task", "task"),
            ("job", "job"),
            ("pool", "pool"),
            ("state", "state"),
            ("since", "stateChanged"),
            ("slots", "requiredSlots"),
        ],
    );
    let optional = [
        ("name", "name"),
        ("command", "command"),
        ("waitsBecause", "waits because"),
        ("waitsForEver", "waits for ever"),
        ("failure", "failed with"),
    ];
    for (member, name) in optional.into_iter().filter(|(member, _)| !task[*member].is_null()) {
        lines.push(format!("{name}: {}", cell(&task[member])));
    }
    let machines = Vec::<MachineUse>::deserialize(&task["use"]).unwrap_or_default();
    lines.extend(machines.iter().flat_map(MachineUse::lines).map(|line| format!("uses on {}", plain(&line))));
    if !task["input"].is_null() {
        let input = &task["input"];
        lines.push(format!("takes {} large files, {} bytes", cell(&input["files"]), cell(&input["bytes"])));
        lines.push(String::new());
        lines.push(rows(
            &input["heldBy"],
            &["NODE THAT HOLDS OF IT", "BYTES"],
            &["node", "bytes"],
            "no node of the pool is known to hold any of it",
        ));
    }
    lines.push(String::new());
    lines.push(rows(
        &task["attempts"],
        &["ATTEMPT", "NODE", "STARTED", "ENDED", "EXIT CODE", "MEMORY", "OUTCOME"],
        &["attempt", "node", "started", "ended", "exitCode", "peakMemory", "outcome"],
        "no attempt has started",
    ));
    let shown = task["attempts"].as_array().map_or(0, Vec::len) as u64;
    if let Some(more) =
        task["attemptsGiven"].as_u64().and_then(|given| given.checked_sub(shown)).filter(|more| *more > 0)
    {
        lines.push(format!("{more} more: given back unstarted, or too long ago to be kept"));
    }
    lines.join("\n")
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
        .assert_eq(&of_task(&found));
    }
}
