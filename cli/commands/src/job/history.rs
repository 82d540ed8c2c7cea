//! Tells the user about a task's earlier attempts, and about the peaks and means of a job's usage.

use lote_api::routes;
use lote_api::task_details::task_history::{JobHistory, TaskAttempt};
use lote_client::{Client, error_status};
use lote_terminal::output::one_line;

/// The number of earlier attempts that are described besides the first.
const LAST_ATTEMPTS_SHOWN: usize = 3;
const FORBIDDEN: u16 = 403;

/// Fetches a job's history; `None` if the caller may not read the job.
pub async fn fetch_job_history(client: &Client, job: &str) -> anyhow::Result<Option<JobHistory>> {
    match client.ask(routes::JOB_HISTORY.at([job])).await {
        Err(error) if error_status(&error) == Some(FORBIDDEN) => Ok(None),
        history => history.map(Some),
    }
}

/// Says how the earlier attempts ended, and how to read them. `job_and_task` are the arguments that
/// select the task in `lote logs`.
pub fn describe_earlier_attempts(attempts: &[TaskAttempt], job_and_task: &str) -> Vec<String> {
    let earlier: Vec<&TaskAttempt> =
        attempts.iter().filter(|attempt| attempt.is_earlier && attempt.number.is_some()).collect();
    let Some((first, later)) = earlier.split_first() else { return Vec::new() };

    let last_ones = &later[later.len().saturating_sub(LAST_ATTEMPTS_SHOWN)..];
    let shown = std::iter::once(first).chain(last_ones).filter_map(|attempt| attempt.describe());
    let mut lines: Vec<String> = shown.map(|text| one_line(&format!("earlier {text}"))).collect();

    let number = first.number.unwrap_or(1);
    lines.push(format!("`lote logs {job_and_task} --attempt {number}` prints that attempt's log"));
    lines
}

/// The lines that `lote show` has for a job's history. `job` selects the job in a command.
pub fn describe_job_history(history: &JobHistory, job: &str) -> Vec<String> {
    let mut lines = Vec::new();

    if let Some(usage) = &history.usage {
        if history.tasks > 1 {
            lines.push(format!(
                "resource usage per task, based on the {} longest-running of {} tasks:",
                usage.tasks, history.tasks
            ));
        }
        let width = usage.figures.iter().map(|figures| figures.quantity.label().len()).max();
        let width = width.unwrap_or(0);
        for figures in &usage.figures {
            lines.push(format!("{:<width$}  {}", figures.quantity.label(), figures.describe()));
        }
    }
    if let Some(reason) = &history.usage_failure {
        lines.push(one_line(&format!(
            "the resource usage of at least one task could not be read, because {reason}"
        )));
    }

    match &history.example_task {
        Some(task) if history.tasks > 1 => {
            let first = if history.examined_tasks < history.tasks { "the first " } else { "" };
            lines.push(format!(
                "{} of {first}{} tasks ran more than once, such as task {task}:",
                history.restarted_tasks, history.examined_tasks
            ));
            let job_and_task = format!("{job} {task}");
            lines.extend(describe_earlier_attempts(&history.earlier_attempts, &job_and_task));
        }
        Some(task) => {
            let job_and_task = if task == "1" { job.to_owned() } else { format!("{job} {task}") };
            lines.extend(describe_earlier_attempts(&history.earlier_attempts, &job_and_task));
        }
        None => {}
    }
    lines
}
