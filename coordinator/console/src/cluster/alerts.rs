//! Shows up to three alerts above the job list. Each names a problem that needs a user's action,
//! and links to a page that helps.

use crate::PageRequest;
use crate::format::count;
use crate::job_status::job_failures::result_text;
use crate::job_status::job_labels;
use crate::job_status::specs::SpecRedaction;
use crate::job_status::wait_reasons;
use crate::page_url::link;
use lote_coordinator::api::batch::BatchCaller;
use lote_coordinator::api::native::cluster::health;
use lote_coordinator::api::native::cluster::health::ProblemKind;
use lote_coordinator::api::native::cluster::status::StatusViewer;
use lote_coordinator::api::native::job_status::job_names;
use lote_coordinator::api::native::job_status::jobs::{JobListOrder, jobs_after};
use lote_coordinator::api::retries;
use lote_coordinator::auth::rights::{Principal, Right, is_allowed};
use lote_core::state::query::WaitReason;
use lote_core::state::{Cluster, JobRecord};
use lote_types::model::{JobId, JobState, Timestamp};
use maud::{Markup, html};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::ControlFlow;

const ALERTS_SHOWN_MAX: usize = 3;
const JOBS_SCANNED_MAX: usize = 2_000;
/// Maximum number of jobs whose wait reason is looked up; each lookup may scan all nodes of a pool.
const REASON_LOOKUPS_MAX: usize = 20;
/// Jobs that ended longer ago than this are ignored.
const RECENT_MS: u64 = 24 * 3_600_000;

struct Alert {
    subject: String,
    text: String,
    /// The button's label and URL.
    button: (&'static str, String),
}

/// Returns the cluster problems that do not resolve by themselves.
fn cluster_alerts(request: &PageRequest) -> Vec<Alert> {
    let viewer = StatusViewer {
        account: Some(request.visitor.caller.account),
        is_operator: request.is_operator(),
    };
    let problems = health::cached_problems(&request.console.status, viewer)
        .into_iter()
        .filter(|problem| problem.kind.needs_operator());

    let to_alert = |problem: health::Problem| {
        let (name, page) = match problem.kind {
            ProblemKind::UnusableNodes | ProblemKind::FailedStartTask => ("See nodes", "nodes"),
            ProblemKind::LostFiles => ("See storage", "storage"),
            _ => ("See cluster", "cluster"),
        };
        // Cut off the suggested command, which is meant for a terminal.
        let text = problem.text.split(" (`").next().unwrap_or_default();
        let text = job_labels::reword(request, text);
        Alert { subject: String::new(), text, button: (name, link(&[page])) }
    };
    problems.map(to_alert).collect()
}

/// Maps each reason why jobs cannot start to the number of such jobs, the first job's label, and
/// the button to show.
type BlockedJobsByReason = BTreeMap<String, (usize, String, (&'static str, String))>;

#[derive(Default)]
struct JobProblems {
    /// Alerts about failed tasks, each with the number of tasks that it covers.
    failed: Vec<(u64, Alert)>,
    blocked: BlockedJobsByReason,
    reason_lookups: usize,
}

impl JobProblems {
    fn add(
        &mut self,
        cluster: &Cluster,
        caller: &BatchCaller,
        job: &JobRecord,
        redaction: &SpecRedaction,
    ) {
        let id = job.id.as_str();
        let label = || job_names::label(cluster, caller, job).to_string();
        let groups = cluster.failure_groups(job.key).filter(|(.., tasks)| *tasks > 1);
        let is_retried = || {
            let next = JobId::new(&retries::retry_id(id, 1)).ok();
            next.is_some_and(|next| cluster.job_by_id(job.account, &next).is_some())
        };
        let is_repaired = || {
            let first_run = cluster.job(job.first_run()).unwrap_or(job);
            cluster.latest_counts(first_run).failed == 0
        };
        if let Some((number, group, tasks)) = groups.max_by_key(|(.., tasks)| *tasks)
            && !is_retried()
            && !is_repaired()
        {
            let line = if group.line.is_empty() {
                result_text(group)
            } else {
                redaction.redact(&group.line).into_owned()
            };
            let text = format!("{} tasks failed for one reason: {line}", count(tasks));
            let page = format!("{}?group={number}", link(&["jobs", id]));
            self.failed.push((tasks, Alert { subject: label(), text, button: ("See why", page) }));
        }

        if job.counts.active == 0
            || job.counts.running > 0
            || self.reason_lookups == REASON_LOOKUPS_MAX
        {
            return;
        }
        self.reason_lookups += 1;

        let pool = || cluster.pool_by_id(job.account, &job.spec.pool);
        let gets_no_node = |reason: &WaitReason| {
            let has_none = matches!(reason, WaitReason::NoReadyNode { nodes: 0, .. });
            has_none && pool().is_some_and(|pool| !pool.resize_errors.is_empty())
        };

        let first = cluster.waiting(job.key).next();
        if let Some(first) =
            first.filter(|first| first.reason.needs_a_change() || gets_no_node(&first.reason))
        {
            let button = match first.reason {
                WaitReason::NoReadyNode { .. } => {
                    ("See pool", link(&["pools", job.spec.pool.as_str()]))
                }
                _ => ("See job", link(&["jobs", id])),
            };
            let reason_text = wait_reasons::describe(cluster, caller, job, &first.reason);
            let reason_text = job_names::label_jobs(cluster, caller, &reason_text);
            self.blocked.entry(reason_text).or_insert_with(|| (0, label(), button)).0 += 1;
        }
    }

    fn into_alerts(mut self) -> [Vec<Alert>; 2] {
        self.failed.sort_by_key(|(tasks, _)| Reverse(*tasks));
        let blocked = self.blocked.into_iter().map(|(reason_text, (jobs, first, button))| {
            let more = if jobs > 1 {
                format!("and {} more ", count(jobs as u64 - 1))
            } else {
                String::new()
            };
            Alert { subject: first, text: format!("{more}cannot start: {reason_text}"), button }
        });
        [self.failed.into_iter().map(|(_, alert)| alert).collect(), blocked.collect()]
    }
}

/// Returns the alerts about failed jobs and about blocked jobs. Considers only jobs that the
/// visitor may change.
async fn job_alerts(request: &PageRequest, now: Timestamp) -> [Vec<Alert>; 2] {
    let engine = &request.console.api.engine;
    let caller = &request.visitor.caller;
    let redaction = SpecRedaction::for_visitor(request);
    let principal: Principal = engine.read(|cluster| caller.who(cluster));

    let mut problems = JobProblems::default();
    let mut cursor = None;
    let mut scanned = 0;
    let scan = engine.read_in_batches(|cluster, read_budget| {
        for job in jobs_after(cluster, caller.account, JobListOrder::OpenFirst, cursor) {
            if scanned == JOBS_SCANNED_MAX {
                break;
            }

            (cursor, scanned) = (Some((job.state == JobState::Completed, job.key)), scanned + 1);
            let is_old = job.ended.is_some_and(|ended| now.since_ms(ended) > RECENT_MS);
            if !is_old
                && is_allowed(
                    &principal,
                    Right::Change,
                    cluster.exact_owner(job.key).as_ref(),
                    false,
                )
            {
                problems.add(cluster, caller, job, &redaction);
            }

            if read_budget.is_over() {
                return ControlFlow::Continue(());
            }
        }
        ControlFlow::Break(())
    });
    scan.await;
    problems.into_alerts()
}

pub async fn render(request: &PageRequest, now: Timestamp) -> Markup {
    // A visitor signed in with a personal token cannot fix cluster problems, so hide those
    // problems.
    let from_cluster =
        if request.visitor.caller.person.is_none() { cluster_alerts(request) } else { Vec::new() };
    let [failed, blocked] = job_alerts(request, now).await;
    let alerts = interleave([from_cluster, failed, blocked]);

    html! {
        @if !alerts.is_empty() {
            ul.attention aria-label="Needs attention" {
                @for Alert { subject: about, text, button: (name, page) }
                    in alerts.iter().take(ALERTS_SHOWN_MAX)
                {
                    li {
                        p {
                            @if !about.is_empty() { b { (about) } " " }
                            (crate::format::sentence(text))
                        }
                        a.button href=(page) { (name) }
                    }
                }
            }
        }
    }
}

/// Interleaves the lists: the first item of each list, then the second items, and so on.
fn interleave<T, const KINDS: usize>(lists: [Vec<T>; KINDS]) -> Vec<T> {
    let mut items: Vec<(usize, T)> =
        lists.into_iter().flat_map(|list| list.into_iter().enumerate()).collect();
    items.sort_by_key(|(position, _)| *position);
    items.into_iter().map(|(_, item)| item).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_has_its_turn() {
        assert_eq!(interleave([vec![1, 2, 3], vec![], vec![10, 20]]), [1, 10, 2, 20, 3]);
    }
}
