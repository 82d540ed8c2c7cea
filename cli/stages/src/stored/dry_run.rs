//! Prints what a stored job would do.

use lote_api::job_control::submission::{Submission, SubmissionTasks};
use lote_api::stored_jobs::submitting::PlannedJob;
use lote_jobs::submit::dry_run::print_commands;
use lote_jobs::submit::send::warn_about_inputs;
use lote_jobs::submit::{LocalJob, TasksToSubmit};
use lote_terminal::note;
use lote_terminal::output::one_line;
use lote_types::parse::parallel_placeholders::fill_plain;
use lote_types::spec::stored_job::InputPath;
use std::process::ExitCode;

/// Of a stored job that is resumed, prints only the tasks that have to run, each with its reason.
pub(super) fn print_planned(
    job: &LocalJob,
    mut task_set: TasksToSubmit,
    planned: PlannedJob,
) -> anyhow::Result<ExitCode> {
    let mut reasons = Vec::new();
    if let Some(plan) = planned.plan.resume {
        task_set.tasks.retain(|index| plan.reasons[index].is_some());
        reasons.extend(plan.reasons.iter().flatten().map(|reason| reason.text().to_owned()));
    }
    print_commands(job, &task_set, None, reasons)
}

/// Prints what the commands of a stored job do not show.
pub(super) fn print_effects(planned: &PlannedJob) {
    let plan = &planned.plan;
    warn_about_inputs(&plan.unmatched_inputs, true);
    if let Some(warning) = planned.foreign_files_warning() {
        note!("warning: {warning}");
    }
    if let Some(folder) = planned.results() {
        for name in &plan.prunable {
            note!("would delete the obsolete result {}", one_line(&folder.path_of(name)));
        }
    }
    if plan.abandoned_tasks > 0 {
        note!(
            "would delete the unsuccessful tasks that this submission no longer has: {} in total",
            plan.abandoned_tasks
        );
    }

    let inputs = first_inputs(&planned.selected).unwrap_or_default();
    if !inputs.is_empty() {
        let typed: Vec<String> = inputs.iter().map(|input| InputPath::as_typed(input)).collect();
        note!("inputs of the first task: {}", one_line(&typed.join(", ")));
    }
}

/// Returns `None` if there is no task.
fn first_inputs(submission: &Submission) -> Option<Vec<String>> {
    Some(match &submission.tasks {
        SubmissionTasks::One => submission.inputs.clone(),
        SubmissionTasks::Numbers { ranges, width } => {
            let id = format!("{:0width$}", ranges.first()?.first);
            submission.inputs.iter().map(|input| fill_plain(input, &id)).collect()
        }
        SubmissionTasks::List { entries, .. } => entries.first()?.files.as_ref()?.inputs.clone(),
    })
}
