//! Jobs and running steps as `squeue` and `scontrol show` print them.

use super::{document, exit_code, merge, number, optional, text_or_empty, time, time_limit};
use crate::formats::job_fields::{Field, ValueStyle, field_value, uid};
use crate::formats::job_rows::{JobRow, RowScope};
use crate::formats::machine_as_node::gres;
use crate::formats::step_rows::JobStep;
use lote_jobs::submit::options::slurm::rare_options::PRIORITY_BASE;
use serde_json::{Value, json};

pub fn render_jobs(rows: &[JobRow]) -> String {
    document("jobs", rows.iter().map(job))
}

pub fn render_steps(steps: &[(&JobRow, JobStep)]) -> String {
    document("steps", steps.iter().map(|(row, running_step)| step(row, running_step)))
}

fn job(row: &JobRow) -> Value {
    merge([identity(row), progress(row), request(row), allocation(row), files(row)])
}

/// A field of `squeue --Format`.
pub(super) fn field(row: &JobRow, field: Field) -> String {
    text_or_empty(field_value(row, field, &ValueStyle::default()))
}

/// A row's position in its array. All fields are zero or empty for another job.
#[derive(Default)]
pub(super) struct ArrayPosition<'a> {
    pub job: u64,
    pub task: Option<u64>,
    pub waiting_tasks: &'a str,
    pub throttle: i64,
}

impl ArrayPosition<'_> {
    pub fn from_row(row: &JobRow) -> ArrayPosition<'_> {
        let array = ArrayPosition {
            job: row.job.number,
            throttle: row.job.max_parallel_tasks.max(0),
            ..ArrayPosition::default()
        };
        match &row.part {
            RowScope::WholeJob => ArrayPosition::default(),
            RowScope::ArrayTask(index) => ArrayPosition { task: Some(*index), ..array },
            RowScope::WaitingTasks(waiting_tasks) => ArrayPosition { waiting_tasks, ..array },
        }
    }
}

fn identity(row: &JobRow) -> Value {
    let array = ArrayPosition::from_row(row);
    json!({
        "job_id": row.own_number(),
        "array_job_id": number(array.job),
        "array_task_id": optional(array.task),
        "array_task_string": array.waiting_tasks,
        "array_max_tasks": number(array.throttle),
        "name": row.job.name,
        "user_name": row.job.user(),
        "user_id": uid(row),
        "group_name": field(row, Field::GroupName),
        "group_id": row.job.slurm_options.gid,
        "cluster": field(row, Field::Cluster),
        "partition": row.job.pool,
        "account": field(row, Field::Account),
        "qos": field(row, Field::Qos),
        "wckey": field(row, Field::Wckey),
        "comment": row.job.slurm_options.comment.as_deref().unwrap_or_default(),
        "allocating_node": row.job.slurm_options.submit_host,
    })
}

fn progress(row: &JobRow) -> Value {
    json!({
        "job_state": [row.state.long_name()],
        "state_reason": row.reason.text(),
        "system_comment": row.system_comment().unwrap_or_default(),
        "hold": row.is_held(),
        "dependency": field(row, Field::Dependency),
        "priority": number(row.job.priority + PRIORITY_BASE),
        "nice": row.job.slurm_options.rare().nice,
        "requeue": !row.job.runs_once,
        "restart_cnt": row.task.requeues,
        "exit_code": exit_code(row.script_exit()),
        "submit_time": time(Some(row.job.created)),
        "eligible_time": time(row.eligible()),
        "start_time": time(row.task.started),
        "end_time": time(row.end()),
    })
}

fn request(row: &JobRow) -> Value {
    let slurm_options = &row.job.slurm_options;
    json!({
        "time_limit": time_limit(row.limit_s()),
        "node_count": number(row.nodes()),
        "cpus": number(row.cpus()),
        "tasks": number(slurm_options.ntasks.unwrap_or(row.nodes())),
        "cpus_per_task": number(slurm_options.cpus_per_task.unwrap_or(1)),
        "minimum_cpus_per_node": number(slurm_options.cpus_per_task.unwrap_or(1)),
        "memory_per_cpu": optional(slurm_options.mem_per_cpu_mib),
        "memory_per_node": memory_per_node(row),
        "features": field(row, Field::Feature),
        "licenses": field(row, Field::Licenses),
        "required_nodes": field(row, Field::ReqNodes),
        "excluded_nodes": field(row, Field::ExcNodes),
        "tres_per_job": field(row, Field::TresPerJob),
        "tres_per_node": field(row, Field::TresPerNode),
        "tres_per_task": field(row, Field::TresPerTask),
        "tres_req_str": field(row, Field::Tres),
    })
}

pub(super) fn memory_per_node(row: &JobRow) -> Value {
    optional(row.job.slurm_options.mem_per_cpu_mib.is_none().then_some(row.job.memory_mib))
}

fn allocation(row: &JobRow) -> Value {
    let mut nodes = Vec::new();
    let mut gpus = Vec::new();

    for (index, name) in row.hosts().iter().enumerate() {
        let resources = row.on_host(index);
        nodes.push(json!({
            "index": index,
            "name": name,
            "cpus": { "count": resources.cores, "used": resources.cores },
            "memory": { "used": 0, "allocated": resources.memory_mib },
            "sockets": [],
        }));
        if resources.gpus > 0 {
            gpus.push(gres(row.job.gpu_type.as_deref(), resources.gpus));
        }
    }

    json!({
        "nodes": row.host_list(),
        "batch_host": row.task.host.as_deref().unwrap_or_default(),
        "gres_detail": gpus,
        "tres_alloc_str": if nodes.is_empty() { String::new() } else { field(row, Field::Tres) },
        "job_resources": {
            "select_type": ["CPU", "MEMORY"],
            "cpus": if nodes.is_empty() { 0 } else { row.cpus() },
            "threads_per_core": optional(None::<u32>),
            "nodes": { "count": nodes.len(), "list": row.host_list(), "allocation": nodes },
        },
    })
}

fn files(row: &JobRow) -> Value {
    let paths = json!({
        "command": row.job.slurm_options.command,
        "current_working_directory": row.job.slurm_options.work_dir,
        "standard_input": field(row, Field::Stdin),
        "standard_output": field(row, Field::Stdout),
        "standard_error": field(row, Field::Stderr),
    });
    merge([paths, expanded_streams(row)])
}

pub(super) fn expanded_streams(row: &JobRow) -> Value {
    [("stdin", Field::Stdin), ("stdout", Field::Stdout), ("stderr", Field::Stderr)]
        .into_iter()
        .map(|(name, stream)| (format!("{name}_expanded"), field(row, stream)))
        .collect()
}

fn step(row: &JobRow, step: &JobStep) -> Value {
    json!({
        "id": step.full_id(row),
        "name": step.record.name,
        "state": [step.state.long_name()],
        "user": row.job.user(),
        "partition": row.job.pool,
        "nodes": step.record.hosts,
        "number_cpus": step.record.cpus,
        "number_tasks": step.record.tasks,
        "start_time": time(Some(step.record.started)),
    })
}
