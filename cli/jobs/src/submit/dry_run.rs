//! `--dry-run`: prints the command of each task, as a shell would read it.

use crate::submit::local_job::command_source::CommandSource;
use crate::submit::resume::ResumedJob;
use crate::submit::{LocalJob, TasksToSubmit};
use lote_api::job_control::submission::SubmissionTasks;
use lote_client::common_options::{client, print_json_value, stdout_is_terminal};
use lote_sweeps::templates::SweepTemplates;
use lote_terminal::outln;
use lote_terminal::output::OutputFormat;
use lote_types::format::is_terminal_control;
use lote_types::model::{EnvironmentSetting, OutputTo};
use lote_types::parse::parallel_placeholders::{fill_number, fill_plain};
use lote_types::parse::shell;
use lote_types::spec::process::SCRIPT_FILE;
use serde_json::json;
use std::process::ExitCode;

/// Needs a cluster only with `--resume`.
pub async fn print(job: &LocalJob) -> anyhow::Result<ExitCode> {
    let mut task_set = TasksToSubmit::from_job(job)?;
    let resumed = match job.resumed_id() {
        Some(id) => ResumedJob::find(&client(&job.common)?, id, job, &mut task_set).await?,
        None => None,
    };
    print_commands(job, &task_set, resumed.as_ref(), Vec::new())
}

/// `reasons` is empty, or says for each task why it has to run.
pub fn print_commands(
    job: &LocalJob,
    task_set: &TasksToSubmit,
    resumed: Option<&ResumedJob>,
    reasons: Vec<String>,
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
        Some(reason) => format!("{line}  # {reason}"),
        None => line,
    });
    match job.common.output {
        OutputFormat::Json => print_json_value(&json!({ "commands": Vec::from_iter(lines) }))?,
        OutputFormat::Text => lines.for_each(|line| outln!("{line}")),
    }
    Ok(ExitCode::SUCCESS)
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
