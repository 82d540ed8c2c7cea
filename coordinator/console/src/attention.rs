//! Shows up to three alerts above the job list. Each names a problem that needs a user's action,
//! and links to a page that helps.

use super::PageRequest;
use super::address::link;
use super::job_failures::result;
use super::specs::SpecRedaction;
use super::words::count;
use lote_coordinator::api::batch::Caller;
use lote_coordinator::api::native::health::{self, Kind};
use lote_coordinator::api::native::inspect::reason;
use lote_coordinator::api::native::jobs::{Order, after};
use lote_coordinator::api::native::status::Viewer;
use lote_coordinator::api::retries;
use lote_coordinator::auth::rights::{Right, Who, may};
use lote_core::state::query::WaitReason;
use lote_core::state::{Cluster, JobRecord};
use lote_types::model::{JobId, JobState, Timestamp};
use maud::{Markup, html};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::ControlFlow;

const SHOWN: usize = 3;
const JOBS_LOOKED_AT: usize = 2_000;
/// Maximum number of jobs whose wait reason is looked up; each lookup may scan all nodes of a pool.
const REASONS_LOOKED_UP: usize = 20;
/// Jobs that ended longer ago than this are ignored.
const RECENT_MS: u64 = 24 * 3_600_000;

struct AttentionLine {
    about: String,
    text: String,
    /// The button's label and URL.
    button: (&'static str, String),
}

/// Returns the cluster problems that do not resolve by themselves.
fn of_cluster(ask: &PageRequest) -> Vec<AttentionLine> {
    let viewer =
        Viewer { account: Some(ask.visitor.caller.account), is_operator: ask.is_operator() };
    let problems = health::known(&ask.console.watch, viewer)
        .into_iter()
        .filter(|one| one.kind.needs_a_person());

    let line = |problem: health::Problem| {
        let (name, page) = match problem.kind {
            Kind::UnusableNodes => ("See nodes", "nodes"),
            Kind::LostFiles => ("See storage", "storage"),
            _ => ("See cluster", "cluster"),
        };
        // Cut off the suggested command, which is meant for a terminal.
        let text = problem.text.split(" (`").next().unwrap_or_default().to_owned();
        AttentionLine { about: String::new(), text, button: (name, link(&[page])) }
    };
    problems.map(line).collect()
}

/// Maps each reason why jobs cannot start to the number of such jobs, the first job's id, and the
/// button to show.
type BlockedJobsByReason = BTreeMap<String, (usize, String, (&'static str, String))>;

#[derive(Default)]
struct JobProblems {
    /// Alerts about failed tasks, each with the number of tasks that it covers.
    failed: Vec<(u64, AttentionLine)>,
    blocked: BlockedJobsByReason,
    reasons: usize,
}

impl JobProblems {
    fn add(&mut self, cluster: &Cluster, caller: &Caller, job: &JobRecord, veil: &SpecRedaction) {
        let id = job.id.as_str();
        let groups = cluster.failure_groups(job.key).filter(|(.., tasks)| *tasks > 1);
        let is_retried = || {
            let next = JobId::new(&retries::name(id, 1)).ok();
            next.is_some_and(|next| cluster.job_by_id(job.account, &next).is_some())
        };
        if let Some((number, group, tasks)) = groups.max_by_key(|(.., tasks)| *tasks)
            && !is_retried()
        {
            let line = if group.line.is_empty() {
                result(group)
            } else {
                veil.text(&group.line).into_owned()
            };
            let text = format!("{} tasks failed for one reason: {line}", count(tasks));
            let page = format!("{}?group={number}", link(&["jobs", id]));
            self.failed.push((
                tasks,
                AttentionLine { about: id.to_owned(), text, button: ("See why", page) },
            ));
        }

        if job.counts.active == 0 || job.counts.running > 0 || self.reasons == REASONS_LOOKED_UP {
            return;
        }
        self.reasons += 1;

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
            let why = reason(cluster, caller, Some(job), &first.reason);
            self.blocked.entry(why).or_insert_with(|| (0, id.to_owned(), button)).0 += 1;
        }
    }

    fn lines(mut self) -> [Vec<AttentionLine>; 2] {
        self.failed.sort_by_key(|(tasks, _)| Reverse(*tasks));
        let blocked = self.blocked.into_iter().map(|(why, (jobs, first, button))| {
            let more = if jobs > 1 {
                format!("and {} more ", count(jobs as u64 - 1))
            } else {
                String::new()
            };
            AttentionLine { about: first, text: format!("{more}cannot start: {why}"), button }
        });
        [self.failed.into_iter().map(|(_, line)| line).collect(), blocked.collect()]
    }
}

/// Returns the alerts about failed jobs and about blocked jobs. Considers only jobs that the
/// visitor may change.
async fn of_jobs(ask: &PageRequest, now: Timestamp) -> [Vec<AttentionLine>; 2] {
    let engine = &ask.console.api.engine;
    let caller = &ask.visitor.caller;
    let veil = SpecRedaction::of(ask);
    let who: Who = engine.read(|cluster| caller.who(cluster));

    let mut jobs = JobProblems::default();
    let mut seen = None;
    let mut looked_at = 0;
    let looking = engine.by_turns(|cluster, turn| {
        for job in after(cluster, caller.account, Order::OpenFirst, seen) {
            if looked_at == JOBS_LOOKED_AT {
                break;
            }

            (seen, looked_at) = (Some((job.state == JobState::Completed, job.key)), looked_at + 1);
            let is_old = job.ended.is_some_and(|ended| now.since_ms(ended) > RECENT_MS);
            if !is_old && may(&who, Right::Change, cluster.exact_owner(job.key).as_ref(), false) {
                jobs.add(cluster, caller, job, &veil);
            }

            if turn.is_over() {
                return ControlFlow::Continue(());
            }
        }
        ControlFlow::Break(())
    });
    looking.await;
    jobs.lines()
}

pub async fn shown(ask: &PageRequest, now: Timestamp) -> Markup {
    // A visitor signed in with a personal token cannot fix cluster problems, so hide those
    // problems.
    let of_cluster = if ask.visitor.caller.person.is_none() { of_cluster(ask) } else { Vec::new() };
    let [failed, blocked] = of_jobs(ask, now).await;
    let lines = in_turn([of_cluster, failed, blocked]);

    html! {
        @if !lines.is_empty() {
            ul.attention aria-label="What needs you" {
                @for AttentionLine { about, text, button: (name, page) } in lines.iter().take(SHOWN) {
                    li { p { @if !about.is_empty() { b { (about) } " " } (super::words::sentence(text)) } a.button href=(page) { (name) } }
                }
            }
        }
    }
}

/// Interleaves the lists: the first item of each list, then the second items, and so on.
fn in_turn<T, const KINDS: usize>(kinds: [Vec<T>; KINDS]) -> Vec<T> {
    let mut all: Vec<(usize, T)> =
        kinds.into_iter().flat_map(|kind| kind.into_iter().enumerate()).collect();
    all.sort_by_key(|(place, _)| *place);
    all.into_iter().map(|(_, one)| one).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_has_its_turn() {
        assert_eq!(in_turn([vec![1, 2, 3], vec![], vec![10, 20]]), [1, 10, 2, 20, 3]);
    }
}
