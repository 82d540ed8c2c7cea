//! `--dry-run`: prints the command of each task, as a shell would read it.

use crate::submit::expansion::command_source::CommandSource;
use crate::submit::local_inputs::StoredTasks;
use crate::submit::prepare::SubmitDestination;
use crate::submit::resume::ResumedJob;
use crate::submit::send::warn_about_inputs;
use crate::submit::{JobDescription, TasksToSubmit};
use lote_api::job_control::submission::{Submission, SubmissionTasks};
use lote_api::stored_jobs::resume::RunReason;
use lote_api::stored_jobs::submitting::PlannedJob;
use lote_client::common_options::{client, print_json_value, stdout_is_terminal};
use lote_terminal::output::{OutputFormat, one_line};
use lote_terminal::{note, outln};
use lote_types::format::is_terminal_control;
use lote_types::model::{EnvironmentSetting, OutputTo};
use lote_types::parse::parallel_placeholders::{fill_number, fill_plain};
use lote_types::parse::shell;
use lote_types::parse::sweep_templates::SweepTemplates;
use lote_types::spec::process::SCRIPT_FILE;
use lote_types::spec::stored_job::InputPath;
use serde_json::json;
use std::process::ExitCode;

/// Needs a cluster only with `--resume`, and for a stored job.
pub async fn print(job: &mut JobDescription) -> anyhow::Result<ExitCode> {
    if job.is_stored {
        let client = client(&job.common)?;
        let StoredTasks { stored, task_set, .. } = StoredTasks::read(&client, job).await?;
        let destination = SubmitDestination::find(&client, job, None).await?;
        let planned = stored.plan(&client, job, task_set.clone(), &destination).await?.job;
        print_effects(&planned);
        return print_planned(job, task_set, planned);
    }

    let mut task_set = TasksToSubmit::from_job(job)?;
    let resumed = match job.resumed_id() {
        Some(id) => ResumedJob::find(&client(&job.common)?, id, job, &mut task_set).await?,
        None => None,
    };
    print_commands(job, &task_set, resumed.as_ref(), Vec::new())
}

/// Of a stored job that is resumed, prints only the tasks that have to run, each with its reason.
pub(in crate::submit) fn print_planned(
    job: &JobDescription,
    mut task_set: TasksToSubmit,
    planned: PlannedJob,
) -> anyhow::Result<ExitCode> {
    let mut reasons = Vec::new();
    if let Some(plan) = planned.plan.resume {
        task_set.tasks.retain(|index| plan.reasons[index].is_some());
        reasons.extend(plan.reasons.into_iter().flatten());
    }
    print_commands(job, &task_set, None, reasons)
}

fn print_commands(
    job: &JobDescription,
    task_set: &TasksToSubmit,
    resumed: Option<&ResumedJob>,
    reasons: Vec<RunReason>,
) -> anyhow::Result<ExitCode> {
    let SweepTemplates { command, output, .. } = &task_set.templates;
    let lines: Box<dyn Iterator<Item = String>> = match &task_set.tasks {
        SubmissionTasks::One => {
            Box::new(std::iter::once(command_line(job.tasks.source, "1", command, output)))
        }
        SubmissionTasks::Numbers { ranges, width } => {
            Box::new(ranges.iter().flat_map(|range| range.numbers()).map(|number| {
                let id = format!("{number:0width$}", width = *width);
                let argv: Vec<String> = command.iter().map(|word| fill_number(word, &id)).collect();
                command_line(job.tasks.source, &id, &argv, output)
            }))
        }
        SubmissionTasks::List { first, entries } => {
            let ids = resumed.into_iter().flat_map(ResumedJob::task_ids).copied().chain(*first..);
            Box::new(ids.zip(entries).map(|(id, entry)| {
                let output = entry.output.as_deref().unwrap_or(output);
                let line = command_line(job.tasks.source, &id.to_string(), &entry.command, output);
                entry.variables.iter().map(export_line).chain([line]).collect()
            }))
        }
    };

    let mut reasons = reasons.into_iter();
    let lines = lines.map(|line| match reasons.next() {
        Some(reason) => format!("{line}  # {}", reason.text()),
        None => line,
    });
    match job.common.output {
        OutputFormat::Json => print_json_value(&json!({ "commands": Vec::from_iter(lines) }))?,
        OutputFormat::Text => lines.for_each(|line| outln!("{line}")),
    }
    Ok(ExitCode::SUCCESS)
}

/// Prints what the commands of a stored job do not show.
pub(in crate::submit) fn print_effects(planned: &PlannedJob) {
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

/// Gives the command that follows on the same line a task's own variable.
fn export_line(variable: &EnvironmentSetting) -> String {
    format!("export {}={}; ", variable.name, quote(std::slice::from_ref(&variable.value)))
}

fn quote(words: &[String]) -> String {
    // A script may pipe the lines into a shell that lacks `$'…'`.
    if stdout_is_terminal() {
        shell::quote_for_terminal(words)
    } else {
        shell::quote_for_shell(words)
    }
}

fn command_line(source: CommandSource, id: &str, argv: &[String], output: &OutputTo) -> String {
    let is_shown = stdout_is_terminal();
    let mut line = match (source, argv.last()) {
        (CommandSource::Script, _) => quote(&[&[SCRIPT_FILE.to_owned()], argv].concat()),
        (CommandSource::Words, _) | (_, None) => quote(argv),
        (_, Some(script)) if is_shown && script.contains(is_terminal_control) => quote(argv),
        (_, Some(script)) if output.paths().next().is_none() => script.clone(),
        (_, Some(script)) => format!("( {script} )"),
    };

    let arrow = if output.append { ">>" } else { ">" };
    let quoted_path = |path: &str| quote(&[fill_plain(path, id)]);
    if let Some(path) = &output.stdout {
        line += &format!(" {arrow} {}", quoted_path(path));
    }
    match &output.stderr {
        Some(_) if output.stderr == output.stdout => line + " 2>&1",
        Some(path) => format!("{line} 2{arrow} {}", quoted_path(path)),
        None => line,
    }
}
