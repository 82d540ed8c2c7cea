//! The table of a job's failures: failed tasks grouped by cause, with the hosts on which they
//! failed.

use super::address::Address;
use super::job_tasks::{TaskFilter, wanted};
use super::jobs::sense;
use super::layout::{FormAction, button};
use super::map::letter;
use super::retry::Retryable;
use super::specs::SpecRedaction;
use super::words::{count, counted, machine};
use super::{PageRequest, inputs};
use lote_core::state::{Cluster, FailureGroup, TaskRecord};
use lote_types::model::{JobKey, TaskKey};
use maud::{Markup, html};
use std::cmp::Reverse;
use std::collections::BTreeSet;

/// Maximum number of tasks that are read to describe a failure group.
const DESCRIBED_BY: usize = 500;
const NAMED: usize = 3;

struct Group {
    number: u32,
    like: FailureGroup,
    tasks: u64,
    which: String,
    places: String,
}

/// The exit code of a group's tasks, or their failure code if they have none.
pub fn result(like: &FailureGroup) -> String {
    super::words::failure(like.exit_code, &like.code, &like.line)
}

fn groups(ask: &PageRequest, job: JobKey) -> Vec<Group> {
    let engine = &ask.console.api.engine;
    let mut groups: Vec<(u32, FailureGroup, u64)> = engine.read(|cluster| {
        cluster
            .failure_groups(job)
            .map(|(number, group, tasks)| (number, group.clone(), tasks))
            .collect()
    });
    groups.sort_by_key(|(_, _, tasks)| Reverse(*tasks));

    let described = |(number, like, tasks): (u32, FailureGroup, u64)| {
        let (first, range, places) = engine.read(|cluster| {
            let some = cluster.failed_alike(job, number, TaskKey::default()).take(DESCRIBED_BY);
            let some: Vec<&TaskRecord> = some.collect();
            let first: Vec<_> =
                some.iter().take(NAMED).map(|task| (task.key, task.id.clone())).collect();
            (first, range(&some, tasks), places(cluster, &some))
        });

        let has_inputs = first.iter().any(|(task, _)| inputs::of_task(ask, *task).is_some());
        let which = range.filter(|_| !has_inputs).unwrap_or_else(|| {
            let names = first.iter().map(|(task, id)| inputs::name(ask, *task, id.as_str()));
            named(names.collect(), tasks.saturating_sub(NAMED as u64))
        });
        Group { number, like, tasks, which, places }
    };

    groups.into_iter().map(described).collect()
}

pub fn shown(ask: &PageRequest, address: &Address, job: JobKey, retryable: Retryable) -> Markup {
    let job = ask.console.api.engine.read(|cluster| {
        // No table is needed if the tasks were cancelled.
        let job = cluster.with_retries(cluster.job(job)?);
        (job.counts.failed > 0 && !sense(cluster, &job).are_cancelled).then(|| job.into_owned())
    });
    let Some(job) = job else { return html! {} };

    let groups = groups(ask, job.key);
    let others = job.counts.failed.saturating_sub(groups.iter().map(|group| group.tasks).sum());
    let wanted = wanted(address, &job.counts);
    let veil = SpecRedaction::of(ask);

    html! {
        h2 { "Why " (counted(job.counts.failed, "task")) " failed" }
        table {
            thead { tr { th { "Group" } th { "Result" } th { "Reason" } th.number { "Tasks" } th { "Which" } th { "Where" } th {} } }
            tbody {
                @for Group { number, like, tasks, which, places } in groups {
                    @let is_lit = wanted == TaskFilter::Group(number);
                    // Clicking the selected group again clears the filter.
                    @let group = if is_lit { String::new() } else { number.to_string() };
                    @let url = address.with(&[("group", &group), ("state", ""), ("after", ""), ("task", "")]);
                    tr aria-current=[is_lit.then_some("true")] {
                        td { (number) @if let Some(letter) = letter(number) { " " b.reason title="Its mark in the grid" { (letter) } } }
                        td { (result(&like)) }
                        td.line { a.view href=(url) { @if like.line.is_empty() { "(nothing)" } @else { (veil.text(&like.line)) } } }
                        td.number { (count(tasks)) }
                        td.input { (which) }
                        td { (places) }
                        td { @if retryable != Retryable::None { (button(ask, "Retry", &FormAction {
                            what: "retry", names: &[("job", job.id.as_str()), ("group", &number.to_string())], asks: None,
                        })) } }
                    }
                }
                @if others > 0 {
                    tr { td {} td { "other" } td { "Cancelled, or no reason known" } td.number { (count(others)) } td {} td {} td {} }
                }
            }
        }
    }
}

fn places(cluster: &Cluster, tasks: &[&TaskRecord]) -> String {
    let nodes: BTreeSet<_> = tasks.iter().filter_map(|task| task.last_node).collect();
    let hosts: BTreeSet<String> = nodes.into_iter().map(|node| machine(cluster, node)).collect();
    let more = hosts.len().saturating_sub(NAMED) as u64;
    named(hosts.into_iter().take(NAMED).collect(), more)
}

fn named(some: Vec<String>, more: u64) -> String {
    if more > 0 { format!("{}, {} more", some.join(", "), count(more)) } else { some.join(", ") }
}

/// Returns a failure group's task ids as a range, if the sample `some` is the whole group and the
/// ids are consecutive numbers.
fn range(some: &[&TaskRecord], all: u64) -> Option<String> {
    let numbers: BTreeSet<i64> =
        some.iter().map(|task| task.id.as_str().parse().ok()).collect::<Option<_>>()?;
    let first = *numbers.first()?;
    let last = *numbers.last()?;

    (all > 2 && some.len() as u64 == all && last.abs_diff(first) == all - 1)
        .then(|| format!("{first}–{last}"))
}
