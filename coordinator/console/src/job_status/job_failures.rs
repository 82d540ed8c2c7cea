//! The table of a job's failures: failed tasks grouped by cause, with the hosts on which they
//! failed.

use super::job_charts::group_letter;
use super::shown_job::ShownJob;
use super::specs::SpecRedaction;
use crate::PageRequest;
use crate::format::{count, counted, machine};
use crate::job_control::retry::Retryable;
use crate::layout::{FormAction, button, unseen_heading};
use crate::page_url::PageUrl;
use crate::task_details::job_tasks::{TaskFilter, parse_filter};
use crate::task_details::task_inputs;
use lote_core::state::{Cluster, FailureGroup, TaskRecord};
use lote_types::model::{JobKey, TaskKey};
use maud::{Markup, html};
use std::cmp::Reverse;
use std::collections::BTreeSet;

/// Maximum number of tasks that are read to describe a failure group.
const SAMPLE_SIZE: usize = 500;
const NAMES_MAX: usize = 3;

struct FailureRow {
    number: u32,
    cause: FailureGroup,
    tasks: u64,
    task_names: String,
    host_names: String,
}

/// The exit code of a group's tasks, or their failure code if they have none.
pub fn result_text(cause: &FailureGroup) -> String {
    crate::format::failure(cause.exit_code, &cause.code, &cause.line)
}

fn failure_rows(request: &PageRequest, job: JobKey) -> Vec<FailureRow> {
    let engine = &request.console.api.engine;
    let mut groups: Vec<(u32, FailureGroup, u64)> = engine.read(|cluster| {
        cluster
            .failure_groups(job)
            .map(|(number, group, tasks)| (number, group.clone(), tasks))
            .collect()
    });
    groups.sort_by_key(|(_, _, tasks)| Reverse(*tasks));

    let to_row = |(number, cause, tasks): (u32, FailureGroup, u64)| {
        let (first, range, host_names) = engine.read(|cluster| {
            let sample =
                cluster.tasks_in_failure_group(job, number, TaskKey::default()).take(SAMPLE_SIZE);
            let sample: Vec<&TaskRecord> = sample.collect();
            let first: Vec<_> =
                sample.iter().take(NAMES_MAX).map(|task| (task.key, task.id.clone())).collect();
            (first, id_range(&sample, tasks), format_hosts(cluster, &sample))
        });

        let has_inputs =
            first.iter().any(|(task, _)| task_inputs::for_task(request, *task).is_some());
        let task_names = range.filter(|_| !has_inputs).unwrap_or_else(|| {
            let names =
                first.iter().map(|(task, id)| task_inputs::name(request, *task, id.as_str()));
            join_names(names.collect(), tasks.saturating_sub(NAMES_MAX as u64))
        });
        FailureRow { number, cause, tasks, task_names, host_names }
    };

    groups.into_iter().map(to_row).collect()
}

pub fn render(
    request: &PageRequest,
    address: &PageUrl,
    job: &ShownJob,
    retryable: Retryable,
) -> Markup {
    let failed = job.tally().failed();
    if failed == 0 {
        return html! {};
    }

    let active_filter =
        request.console.api.engine.read(|cluster| parse_filter(address, cluster, job));
    let groups = failure_rows(request, job.key);
    let ungrouped = failed.saturating_sub(groups.iter().map(|group| group.tasks).sum());
    let redaction = SpecRedaction::for_visitor(request);

    html! {
        h2 { "Why " (counted(failed, "task")) " failed" }
        table {
            thead { tr {
                th { "Group" }
                th { "Result" }
                th { "Reason" }
                th.number { "Tasks" }
                th { "Task ids" }
                th { "Machines" }
                (unseen_heading("Actions"))
            } }
            tbody {
                @for FailureRow { number, cause, tasks, task_names, host_names } in groups {
                    @let is_selected = active_filter == TaskFilter::Group(number);
                    // Clicking the selected group again clears the filter.
                    @let group = if is_selected { String::new() } else { number.to_string() };
                    @let url = address
                        .with(&[("group", &group), ("state", ""), ("after", ""), ("task", "")]);
                    tr aria-current=[is_selected.then_some("true")] {
                        td {
                            (number)
                            @if let Some(letter) = group_letter(number) {
                                " " b.reason title="The group's letter in the task grid" {
                                    (letter)
                                }
                            }
                        }
                        td { (result_text(&cause)) }
                        td.line {
                            a.view href=(url) {
                                @if cause.line.is_empty() {
                                    "(no message)"
                                } @else {
                                    (redaction.redact(&cause.line))
                                }
                            }
                        }
                        td.number { (count(tasks)) }
                        td.input { (task_names) }
                        td { (host_names) }
                        td {
                            @if retryable.includes_failed() {
                                (button(request, "Retry", &FormAction {
                                    kind: "retry",
                                    targets: &[
                                        ("job", job.id()),
                                        ("group", &number.to_string()),
                                    ],
                                    confirmation: None,
                                }))
                            }
                        }
                    }
                }
                @if ungrouped > 0 {
                    tr {
                        td {}
                        td { "other" }
                        td { "No reason is known" }
                        td.number { (count(ungrouped)) }
                        td {} td {} td {}
                    }
                }
            }
        }
    }
}

fn format_hosts(cluster: &Cluster, tasks: &[&TaskRecord]) -> String {
    let nodes: BTreeSet<_> = tasks.iter().filter_map(|task| task.last_node).collect();
    let hosts: BTreeSet<String> = nodes.into_iter().map(|node| machine(cluster, node)).collect();
    let more = hosts.len().saturating_sub(NAMES_MAX) as u64;
    join_names(hosts.into_iter().take(NAMES_MAX).collect(), more)
}

fn join_names(names: Vec<String>, more: u64) -> String {
    if more > 0 { format!("{}, {} more", names.join(", "), count(more)) } else { names.join(", ") }
}

/// Returns a failure group's task ids as a range, if the sample `sample` is the whole group and the
/// ids are consecutive numbers.
fn id_range(sample: &[&TaskRecord], total: u64) -> Option<String> {
    let numbers: BTreeSet<i64> =
        sample.iter().map(|task| task.id.as_str().parse().ok()).collect::<Option<_>>()?;
    let first = *numbers.first()?;
    let last = *numbers.last()?;

    (total > 2 && sample.len() as u64 == total && last.abs_diff(first) == total - 1)
        .then(|| format!("{first}–{last}"))
}
