//! Jobs and their steps as `sacct` prints them.

use super::jobs::{ArrayPosition, expanded_streams, field, memory_per_node};
use super::{exit_code, merge, number, optional, plain_time, time, time_limit};
use crate::formats::job_fields::Field;
use crate::formats::job_rows::JobRow;
use crate::formats::step_rows::{self, CpuTime, JobStep};
use crate::hostlist;
use lote_jobs::submit::options::slurm::rare_options::PRIORITY_BASE;
use serde_json::{Value, json};

/// The type, name and id of a trackable resource.
type TresKind = (&'static str, &'static str, u32);

const CPU: TresKind = ("cpu", "", 1);
const MEMORY: TresKind = ("mem", "", 2);
const NODE: TresKind = ("node", "", 4);
const BILLING: TresKind = ("billing", "", 5);
const GPU: TresKind = ("gres", "gpu", 1_001);

/// `steps` count towards the job's figures, and those in `shown` are also listed.
pub fn job(row: &JobRow, steps: &[JobStep], shown: &[&JobStep]) -> Value {
    let times = json!({
        "submission": plain_time(Some(row.job.created)),
        "eligible": plain_time(row.eligible()),
        "start": plain_time(row.task.started),
        "end": plain_time(row.task.ended),
        "limit": time_limit(row.limit_s()),
    });
    let progress = json!({
        "state": { "current": [row.state.long_name()], "reason": row.reason.text() },
        "hold": row.is_held(),
        "priority": number(row.job.priority + PRIORITY_BASE),
        "restart_cnt": row.task.requeues,
        "exit_code": exit_code(row.exit()),
        "derived_exit_code": exit_code(step_rows::worst_exit(steps)),
        "time": merge([times, durations(row.elapsed(), step_rows::cpu_time(row, steps))]),
        "steps": shown.iter().map(|shown_step| step(row, shown_step)).collect::<Value>(),
    });
    merge([identity(row), progress, resources(row), expanded_streams(row)])
}

fn identity(row: &JobRow) -> Value {
    let array = ArrayPosition::from_row(row);
    json!({
        "job_id": row.own_number(),
        "array": {
            "job_id": array.job,
            "task_id": optional(array.task),
            "task": array.waiting_tasks,
            "limits": { "max": { "running": { "tasks": array.throttle } } },
        },
        "name": row.job.name,
        "user": row.job.user(),
        "group": field(row, Field::GroupName),
        "cluster": field(row, Field::Cluster),
        "partition": row.job.pool,
        "account": field(row, Field::Account),
        "qos": field(row, Field::Qos),
        "wckey": { "wckey": field(row, Field::Wckey), "flags": [] },
        "comment": {
            "administrator": "",
            "job": field(row, Field::Comment),
            "system": row.system_comment().unwrap_or_default(),
        },
        "submit_line": row.job.slurm_options.command,
        "working_directory": row.job.slurm_options.work_dir,
    })
}

fn resources(row: &JobRow) -> Value {
    let total = row.total();
    let cpus = row.cpus().into();
    let requested = tres(&[
        (CPU, cpus),
        (MEMORY, total.memory_mib),
        (NODE, row.nodes().into()),
        (BILLING, cpus),
        (GPU, total.gpus.into()),
    ]);
    let (nodes, allocated) = if row.hosts().is_empty() {
        ("None assigned".to_owned(), json!([]))
    } else {
        (row.host_list(), requested.clone())
    };

    json!({
        "nodes": nodes,
        "allocation_nodes": row.hosts().len(),
        "constraints": field(row, Field::Feature),
        "licenses": field(row, Field::Licenses),
        "required": {
            "CPUs": cpus,
            "memory_per_cpu": optional(row.job.slurm_options.mem_per_cpu_mib),
            "memory_per_node": memory_per_node(row),
        },
        "tres": { "requested": requested, "allocated": allocated },
    })
}

fn step(row: &JobRow, step: &JobStep) -> Value {
    let record = &step.record;
    let times = json!({ "start": time(Some(record.started)), "end": time(step.ended) });
    let allocated = tres(&[
        (CPU, record.cpus.into()),
        (MEMORY, step.memory_kib(row) / 1_024),
        (NODE, record.nodes.into()),
        (GPU, record.gpus.into()),
    ]);

    // Slurm calls the measured use `requested`, and counts it in milliseconds and bytes. Only the
    // largest process is measured.
    let cpu = (CPU, step.cpu_time.total_ms);
    let peak = (MEMORY, step.peak_kib.unwrap_or(0).saturating_mul(1_024));
    let measured = if record.tasks == 1 {
        ["max", "min", "average", "total"]
            .into_iter()
            .map(|name| (name, tres(&[cpu, peak])))
            .collect()
    } else {
        let mean_cpu = (CPU, step.cpu_time.total_ms / u64::from(record.tasks.max(1)));
        json!({
            "max": tres(&[peak]),
            "min": [],
            "average": tres(&[mean_cpu]),
            "total": tres(&[cpu]),
        })
    };

    json!({
        "step": { "id": step.full_id(row), "name": record.name },
        "state": [step.state.long_name()],
        "exit_code": exit_code(step.exit),
        "nodes": {
            "count": record.nodes,
            "range": record.hosts,
            "list": hostlist::expand(&record.hosts),
        },
        "tasks": { "count": record.tasks },
        "time": merge([times, durations(step.elapsed(row.now), step.cpu_time)]),
        "tres": { "allocated": allocated, "requested": measured },
    })
}

/// Lists the amounts that are not zero.
fn tres(amounts: &[(TresKind, u64)]) -> Value {
    let amounts = amounts.iter().filter(|(_, count)| *count > 0);
    amounts
        .map(|((kind, name, id), count)| {
            json!({
                "type": kind,
                "name": name,
                "id": id,
                "count": count,
            })
        })
        .collect()
}

fn durations(elapsed_s: u64, cpu_time: CpuTime) -> Value {
    let exact = |ms: u64| json!({ "seconds": ms / 1_000, "microseconds": ms % 1_000 * 1_000 });
    json!({
        "elapsed": elapsed_s,
        "suspended": 0,
        "total": exact(cpu_time.total_ms),
        "system": exact(cpu_time.kernel_ms),
        "user": exact(cpu_time.user_ms()),
    })
}
