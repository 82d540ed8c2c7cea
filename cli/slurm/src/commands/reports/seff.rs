//! `seff`: how much of its cores and memory an ended job has used.

use super::{HELP, VERSION};
use crate::formats::job_rows::JobRow;
use crate::formats::step_rows::{self, JobStep};
use crate::formats::{times, user_names};
use crate::invocation::{self, SlurmCommand, SlurmInvocation};
use crate::selection::JobSelection;
use anyhow::ensure;
use lote_api::job_status::job_filter::TaskDetail;
use lote_terminal::output::one_line;
use std::process::ExitCode;

pub const COMMAND: SlurmCommand =
    SlurmCommand { name: "seff", options: &[HELP, VERSION], operands: "JOB" };

pub fn main(arguments: &[String]) -> ExitCode {
    COMMAND.run(arguments, report)
}

async fn report(invocation: SlurmInvocation) -> anyhow::Result<String> {
    let mut selection = JobSelection::from_ids(invocation.operands.iter().map(String::as_str))?;
    ensure!(!selection.ids.is_empty(), "specify a job, as in `seff 12`");

    let client = invocation::client()?;
    let jobs = selection.fetch_jobs(&client, TaskDetail::Usage).await?;
    let rows = selection.select_rows(jobs, false);
    ensure!(!rows.is_empty(), "Job not found.");

    let steps = step_rows::fetch_for_rows(&client, &rows).await;
    Ok(rows
        .iter()
        .zip(steps)
        .map(|(row, steps)| report_lines(row, &steps).join("\n") + "\n")
        .collect::<Vec<_>>()
        .join("\n"))
}

fn report_lines(row: &JobRow, steps: &[JobStep]) -> Vec<String> {
    let task = &row.task;
    let nodes = row.nodes();
    let code = if row.state.is_open() {
        String::new()
    } else {
        format!(" (exit code {})", row.exit().code)
    };
    let mut lines = vec![
        format!("Job ID: {}", row.id()),
        "Cluster: lote".to_owned(),
        format!(
            "User/Group: {}/{}",
            one_line(row.job.user()),
            user_names::group_name(row.job.slurm_options.gid)
        ),
        format!("State: {}{code}", row.state.long_name()),
        format!("Nodes: {nodes}"),
        format!("Cores per node: {}", row.cpus() / nodes),
    ];

    let (Some(started), Some(ended), Some(_)) = (task.started, task.ended, task.cpu_ms) else {
        lines.push(
            "Efficiency not available: no usage has been reported for this job. For a running job, \
             use sstat."
            .to_owned(),
        );
        return lines;
    };

    let percent = |part: u64, whole: u64| 100.0 * part as f64 / whole.max(1) as f64;
    let cpu_ms = step_rows::cpu_time(row, steps).total_ms;
    let core_ms = ended.saturating_sub(started) * u64::from(row.cpus());
    lines.extend([
        format!("CPU Utilized: {}", times::long(cpu_ms / 1_000)),
        format!(
            "CPU Efficiency: {:.2}% of {} core-walltime",
            percent(cpu_ms, core_ms),
            times::long(core_ms / 1_000)
        ),
        format!("Job Wall-clock time: {}", times::long(row.elapsed())),
    ]);

    let largest = steps
        .iter()
        .filter_map(|step| {
            Some((step.peak_kib?.saturating_mul(step.record.tasks.into()), step.record.tasks))
        })
        .max();
    let Some((used_kib, tasks)) = largest else {
        lines.push("Memory Utilized: too little to measure".to_owned());
        return lines;
    };

    let multiplier_note = if tasks > 1 { format!(", times {tasks} tasks") } else { String::new() };
    lines.push(format!(
        "Memory Utilized: {} (the largest process{multiplier_note})",
        format_memory(used_kib)
    ));
    if row.memory_kib() > 0 {
        lines.push(format!(
            "Memory Efficiency: {:.2}% of {}",
            percent(used_kib, row.memory_kib()),
            format_memory(row.memory_kib())
        ));
    }
    lines
}

fn format_memory(kib: u64) -> String {
    let mib = kib as f64 / 1_024.0;
    if mib < 1_024.0 { format!("{mib:.2} MB") } else { format!("{:.2} GB", mib / 1_024.0) }
}
