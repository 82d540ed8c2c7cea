//! The table of a job's failures, with one row for each group.

use lote_api::job_status::failure_kinds::FailureKind;
use lote_api::job_status::jobs::FailureSummary;
use lote_client::common_options::{plain_failure_with_cause, stdout_is_terminal};
use lote_terminal::output::{one_line, or_dash, table};
use lote_types::model::FailureInfo;
use std::num::NonZeroU32;

const HEADINGS: [&str; 6] = ["FAILED", "GROUP", "TASKS", "EXIT CODE", "WHY", "LAST OUTPUT"];
/// The start of the line that Lote adds to the log of a task that it kills.
const OWN_ERROR_PREFIX: &str = "lote: error: ";

pub fn render_table(groups: &[FailureSummary]) -> String {
    table(&HEADINGS, &groups.iter().map(row).collect::<Vec<_>>())
}

fn row(group: &FailureSummary) -> Vec<String> {
    vec![
        group.count.to_string(),
        or_dash(NonZeroU32::new(group.group)),
        tasks_cell(group),
        format_exit_code(group),
        cause_cell(group),
        message_cell(group),
    ]
}

fn tasks_cell(group: &FailureSummary) -> String {
    if group.tasks.is_empty() {
        return "-".to_owned();
    }

    let label = |id: &String| match group.names.as_ref().and_then(|names| names.get(id)) {
        None => id.clone(),
        Some(name) => format!("{id} ({name})"),
    };
    let labels: Vec<String> = group.tasks.iter().map(label).collect();
    labels.join(",") + if group.count > labels.len() as u64 { ",…" } else { "" }
}

/// Formats a group's exit code with the signal that it stands for.
fn format_exit_code(group: &FailureSummary) -> String {
    let Some(code) = group.exit_code else { return "-".to_owned() };

    // Do not name a signal that Lote has sent, because the failure already gives the reason.
    if group.kind() != FailureKind::ExitCode || group.said.starts_with(OWN_ERROR_PREFIX) {
        return code.to_string();
    }
    let signal = match code {
        134 => "SIGABRT",
        137 => "SIGKILL, often out of memory",
        139 => "SIGSEGV",
        143 => "SIGTERM",
        _ => return code.to_string(),
    };
    format!("{code} ({signal})")
}

fn cause_cell(group: &FailureSummary) -> String {
    if group.code.is_empty() {
        return "-".to_owned();
    }
    plain_failure_with_cause(&group.code, group.end_cause, &group.said)
}

/// A task that has reported no error gets Azure's sentence about its exit code, which only a pipe
/// keeps.
fn message_cell(group: &FailureSummary) -> String {
    if lacks_message(group) && stdout_is_terminal() {
        return "(no message found)".to_owned();
    }
    one_line(&group.said)
}

pub(super) fn lacks_message(group: &FailureSummary) -> bool {
    group.exit_code.is_some_and(|code| group.said == FailureInfo::exit_code(code).message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_group_is_a_line() {
        let read = |group| serde_json::from_value::<FailureSummary>(group).unwrap();
        let group = json!({
            "group": 2,
            "count": 9,
            "exitCode": 137,
            "code": "FailureExitCode",
            "said": "",
            "tasks": ["3", "7"],
        });
        assert!(render_table(&[read(group)]).contains("3,7,…  137 (SIGKILL"));
        let late =
            json!({ "exitCode": 137, "code": "TaskEnded", "said": "The maximum execution time" });
        assert_eq!(row(&read(late))[3], "137");
        let loud = json!({
            "exitCode": 137,
            "code": "FailureExitCode",
            "said": "lote: error: the task's log has reached its limit",
        });
        assert_eq!(row(&read(loud))[3], "137");
        let listed =
            json!({ "group": 1, "count": 1, "tasks": ["2"], "names": { "2": "broken.txt" } });
        assert_eq!(row(&read(listed))[2], "2 (broken.txt)");
        let never = json!({
            "group": 1,
            "count": 1,
            "code": "CommandProgramNotFound",
            "said": "there is no `x`",
            "tasks": ["1"],
        });
        assert_eq!(row(&read(never))[2..4], ["1", "-"]);
    }
}
