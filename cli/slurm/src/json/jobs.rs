//! Jobs and running steps as `squeue` and `scontrol show` print them.

use super::{document, exit_code, joined, limit, number, optional, text, time};
use crate::node::gres;
use crate::record::{Part, Row};
use crate::squeue::{Style, uid, value};
use crate::steps::Step;
use lote_jobs::submit::slurm::rare::PRIORITY_BASE;
use serde_json::{Value, json};

pub fn of_rows(rows: &[Row]) -> String {
    document("jobs", rows.iter().map(job))
}

pub fn of_steps(steps: &[(&Row, Step)]) -> String {
    document("steps", steps.iter().map(|(row, one)| step(row, one)))
}

fn job(row: &Row) -> Value {
    joined([identity(row), progress(row), request(row), allocation(row), files(row)])
}

/// A field of `squeue --Format`.
pub(super) fn field(row: &Row, name: &str) -> String {
    text(value(row, name, &Style::default()))
}

/// A row's place in its array. All fields are zero or empty for another job.
#[derive(Default)]
pub(super) struct ArrayPlace<'a> {
    pub job: u64,
    pub task: Option<u64>,
    pub waiting_tasks: &'a str,
    pub throttle: i64,
}

impl ArrayPlace<'_> {
    pub fn of(row: &Row) -> ArrayPlace<'_> {
        let array = ArrayPlace {
            job: row.job.number,
            throttle: row.job.max_parallel_tasks.max(0),
            ..ArrayPlace::default()
        };
        match &row.part {
            Part::Whole => ArrayPlace::default(),
            Part::One(index) => ArrayPlace { task: Some(*index), ..array },
            Part::Some(waiting_tasks) => ArrayPlace { waiting_tasks, ..array },
        }
    }
}

fn identity(row: &Row) -> Value {
    let array = ArrayPlace::of(row);
    json!({
        "job_id": row.own_number(),
        "array_job_id": number(array.job),
        "array_task_id": optional(array.task),
        "array_task_string": array.waiting_tasks,
        "array_max_tasks": number(array.throttle),
        "name": row.job.name,
        "user_name": row.job.user(),
        "user_id": uid(row),
        "group_name": field(row, "groupname"),
        "group_id": row.job.order.gid,
        "cluster": field(row, "cluster"),
        "partition": row.job.pool,
        "account": field(row, "account"),
        "qos": field(row, "qos"),
        "wckey": field(row, "wckey"),
        "comment": row.job.order.comment.as_deref().unwrap_or_default(),
        "allocating_node": row.job.order.submit_host,
    })
}

fn progress(row: &Row) -> Value {
    json!({
        "job_state": [row.state.long()],
        "state_reason": row.reason.text(),
        "system_comment": row.system_comment().unwrap_or_default(),
        "hold": row.is_held(),
        "dependency": field(row, "dependency"),
        "priority": number(row.job.priority + PRIORITY_BASE),
        "nice": row.job.order.rare().nice,
        "requeue": !row.job.runs_once,
        "restart_cnt": row.task.requeues,
        "exit_code": exit_code(row.script_exit()),
        "submit_time": time(Some(row.job.created)),
        "eligible_time": time(row.eligible()),
        "start_time": time(row.task.started),
        "end_time": time(row.end()),
    })
}

fn request(row: &Row) -> Value {
    let order = &row.job.order;
    json!({
        "time_limit": limit(row.limit_s()),
        "node_count": number(row.nodes()),
        "cpus": number(row.cpus()),
        "tasks": number(order.ntasks.unwrap_or(row.nodes())),
        "cpus_per_task": number(order.cpus_per_task.unwrap_or(1)),
        "minimum_cpus_per_node": number(order.cpus_per_task.unwrap_or(1)),
        "memory_per_cpu": optional(order.mem_per_cpu_mib),
        "memory_per_node": memory_per_node(row),
        "features": field(row, "feature"),
        "licenses": field(row, "licenses"),
        "required_nodes": field(row, "reqnodes"),
        "excluded_nodes": field(row, "excnodes"),
        "tres_per_job": field(row, "tres-per-job"),
        "tres_per_node": field(row, "tres-per-node"),
        "tres_per_task": field(row, "tres-per-task"),
        "tres_req_str": field(row, "tres"),
    })
}

pub(super) fn memory_per_node(row: &Row) -> Value {
    optional(row.job.order.mem_per_cpu_mib.is_none().then_some(row.job.memory_mib))
}

fn allocation(row: &Row) -> Value {
    let mut nodes = Vec::new();
    let mut gpus = Vec::new();

    for (index, name) in row.hosts().iter().enumerate() {
        let part = row.on_host(index);
        nodes.push(json!({
            "index": index,
            "name": name,
            "cpus": { "count": part.cores, "used": part.cores },
            "memory": { "used": 0, "allocated": part.memory_mib },
            "sockets": [],
        }));
        if part.gpus > 0 {
            gpus.push(gres(row.job.gpu_type.as_deref(), part.gpus));
        }
    }

    json!({
        "nodes": row.host_list(),
        "batch_host": row.task.host.as_deref().unwrap_or_default(),
        "gres_detail": gpus,
        "tres_alloc_str": if nodes.is_empty() { String::new() } else { field(row, "tres") },
        "job_resources": {
            "select_type": ["CPU", "MEMORY"],
            "cpus": if nodes.is_empty() { 0 } else { row.cpus() },
            "threads_per_core": optional(None::<u32>),
            "nodes": { "count": nodes.len(), "list": row.host_list(), "allocation": nodes },
        },
    })
}

fn files(row: &Row) -> Value {
    let own = json!({
        "command": row.job.order.command,
        "current_working_directory": row.job.order.work_dir,
        "standard_input": field(row, "stdin"),
        "standard_output": field(row, "stdout"),
        "standard_error": field(row, "stderr"),
    });
    joined([own, expanded_streams(row)])
}

pub(super) fn expanded_streams(row: &Row) -> Value {
    ["stdin", "stdout", "stderr"]
        .into_iter()
        .map(|name| (format!("{name}_expanded"), field(row, name)))
        .collect()
}

fn step(row: &Row, step: &Step) -> Value {
    json!({
        "id": step.id_in(row),
        "name": step.record.name,
        "state": [step.state.long()],
        "user": row.job.user(),
        "partition": row.job.pool,
        "nodes": step.record.hosts,
        "number_cpus": step.record.cpus,
        "number_tasks": step.record.tasks,
        "start_time": time(Some(step.record.started)),
    })
}
