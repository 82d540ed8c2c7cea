//! Explains failures whose cause the table does not show, and says what to do about them.

use super::table::lacks_message;
use crate::follow::task::CLOSED_PIPE_EXIT_CODE;
use crate::follow::{last_output, stored_files};
use lote_api::job_status::failure_kinds::FailureKind;
use lote_api::job_status::jobs::FailureSummary;
use lote_api::routes;
use lote_client::Client;
use lote_client::common_options::plain_sentence;
use lote_terminal::note;
use lote_terminal::output::one_line;

/// Maximum number of groups whose standard output is quoted.
const QUOTED_GROUPS_MAX: usize = 3;
/// Higher numbers belong to the groups of a job's later runs.
const FIRST_RUN_GROUP_MAX: u32 = 1_000;

pub(crate) const CLOSED_PIPE_HINT: &str = "exit code 141 means that a command such as `head` \
    closed a pipe early; if that is intended, begin the line with `set +o pipefail;`";

/// Explains the failures that the command itself has not reported.
pub async fn print_explanations(client: &Client, job: &str, rows: &[FailureSummary]) {
    // The tasks of later groups have their output under another job id.
    let silent = rows.iter().filter(|row| lacks_message(row) && row.group <= FIRST_RUN_GROUP_MAX);
    for task in silent.filter_map(|row| row.tasks.first()).take(QUOTED_GROUPS_MAX) {
        if let Some(text) = last_output::quote(client, job, task).await {
            note!("{text}");
        }
    }

    for text in explain(rows) {
        note!("{text}");
    }

    // Only the line of a stored job has `pipefail` unasked.
    if rows.iter().any(|row| row.exit_code == Some(CLOSED_PIPE_EXIT_CODE.into()))
        && stored_files::fetch(client, job).await.is_ok_and(|files| files.is_stored_job)
    {
        note!("{CLOSED_PIPE_HINT}");
    }

    if rows.iter().any(|row| row.group > FIRST_RUN_GROUP_MAX) {
        note!("each retry or resume of a job numbers its groups from 1001, 2001 and so on");
    }
}

/// Names a failed start task after which a node of the pool runs tasks anyway. Its tasks may then
/// fail for no visible reason, or succeed without a result.
pub async fn print_start_task_failure(client: &Client, pool: &str) {
    // The pool may have been deleted.
    let Ok(details) = client.ask(routes::INSPECT_POOL.at([pool])).await else { return };

    let mut working_nodes = details.nodes.iter().filter(|node| node.takes_tasks);
    let failed = working_nodes.find_map(|node| Some((&node.node, node.failure.as_ref()?)));
    if let Some((node, failure)) = failed {
        note!("{}", plain_sentence(&format!("pool {pool}: {node}: {failure}")));
    }
}

fn explain(rows: &[FailureSummary]) -> Vec<String> {
    let mut sentences = Vec::new();
    if let Some(tasks) = count_tasks(rows, FailureKind::TimeLimit) {
        // The way to run them again depends on the kind of the job.
        sentences.push(format!(
            "{tasks} reached the time limit, which --retries does not cover; run them again with a \
             longer --time-limit"
        ));
    }
    if let Some(tasks) = count_tasks(rows, FailureKind::MissingResults) {
        sentences.push(format!(
            "the command of {tasks} succeeded, but its results could not be stored; \
             check that the command creates the files that --store names"
        ));
    }
    sentences
}

/// Says how many tasks have failed in this way; `None` if none has.
fn count_tasks(rows: &[FailureSummary], kind: FailureKind) -> Option<String> {
    let count: u64 = rows.iter().filter(|row| row.kind() == kind).map(|row| row.count).sum();
    match count {
        0 => None,
        1 => Some("1 task".to_owned()),
        count => Some(format!("{count} tasks")),
    }
}

pub(crate) fn time_limit_advice(job: &str) -> String {
    format!(
        "--retries does not cover that, but `lote retry {job} --time-limit TIME` tries again with \
         another limit"
    )
}

/// Names the machine on which all tasks of a group failed, if their pool has others.
pub(crate) fn describe_machine(summary: &FailureSummary) -> Option<String> {
    let FailureSummary { group, count, machine, .. } = summary;
    Some(format!("all {count} tasks of group {group} failed on {}", one_line(machine.as_deref()?)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use lote_types::model::EndCause;

    #[test]
    fn failures_without_an_error_of_the_command_are_explained() {
        let failed = |count, exit_code, code: &str, end_cause| FailureSummary {
            count,
            exit_code: Some(exit_code),
            code: code.to_owned(),
            end_cause,
            ..FailureSummary::default()
        };
        let others = [
            failed(1, 1, "FailureExitCode", None),
            failed(1, 143, "TaskEnded", Some(EndCause::Cancelled)),
            FailureSummary { is_server_error: true, ..failed(1, 0, "FileUploadMiscError", None) },
        ];
        assert_eq!(explain(&others), Vec::<String>::new());

        let rows = [
            failed(2, 143, "TaskEnded", Some(EndCause::TimeLimit)),
            failed(1, 137, "TaskEnded", Some(EndCause::TimeLimit)),
            failed(1, 0, "FileUploadMiscError", None),
        ];
        let sentences = explain(&rows);
        assert!(sentences[0].starts_with("3 tasks reached the time limit, which --retries"));
        assert!(sentences[1].starts_with("the command of 1 task succeeded, but its results"));
    }
}
