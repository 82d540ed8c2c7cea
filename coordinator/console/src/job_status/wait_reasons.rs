//! Tells why jobs wait and when they start: in the table of waiting jobs, and on a job's own page.

use crate::PageRequest;
use crate::format::{count, counted, planned_time, sentence};
use crate::page_url::{PageUrl, link};
use lote_api::job_status::jobs::QueuePosition;
use lote_coordinator::api::batch::BatchCaller;
use lote_coordinator::api::native::job_status::inspect::describe_wait;
use lote_coordinator::api::native::job_status::job_names;
use lote_coordinator::api::native::job_status::jobs::{JobListOrder, find};
use lote_coordinator::api::native::job_status::queue_position;
use lote_core::scheduling::{Forecast, TaskReservation};
use lote_core::state::query::WaitReason;
use lote_core::state::{Cluster, JobRecord, StartObstacle};
use lote_types::format::duration;
use lote_types::model::{JobKey, NodeState, Timestamp};
use maud::{Markup, html};
use std::cell::{OnceCell, RefCell};
use std::collections::{BTreeMap, BTreeSet};

/// The table shows up to this many of the newest jobs, plus up to this many of the visitor's own
/// jobs.
const ROWS_MAX: usize = 20;
const SCANNED_JOBS_MAX: usize = 10_000;

/// The planner's forecast for one page. Planning reads every machine, so all rows of the page share
/// the forecast.
pub struct PageForecast<'a> {
    request: &'a PageRequest,
    pub now: Timestamp,
    forecast: OnceCell<Forecast>,
    reasons: RefCell<BTreeMap<JobKey, Option<WaitReason>>>,
}

impl<'a> PageForecast<'a> {
    pub fn new(request: &'a PageRequest, now: Timestamp) -> PageForecast<'a> {
        PageForecast { request, now, forecast: OnceCell::new(), reasons: RefCell::default() }
    }

    pub fn forecast(&self, cluster: &Cluster) -> &Forecast {
        self.forecast.get_or_init(|| Forecast::compute(cluster, self.now))
    }

    /// Returns why a run waits. The result is cached per page, because finding the reason may scan
    /// all nodes of a pool.
    fn reason(&self, cluster: &Cluster, run: JobKey) -> Option<WaitReason> {
        let find = || cluster.waiting(run).next().map(|first| first.reason);
        self.reasons.borrow_mut().entry(run).or_insert_with(find).clone()
    }

    /// Explains why the next task of a job, or of one retry, waits.
    pub fn explain_wait(&self, cluster: &Cluster, run: &JobRecord) -> Option<String> {
        let first = self.reason(cluster, run.key)?;
        let caller = &self.request.visitor.caller;
        let reason = if Forecast::explains(&first) {
            self.forecast(cluster).explain(cluster, run.key, &first)
        } else {
            describe(cluster, caller, run, &first)
        };
        let remotes = &self.request.console.status.remotes;
        let reason = remotes.extend_wait_reason(cluster, run, &first, reason);
        Some(job_names::label_jobs(cluster, caller, &reason))
    }

    /// Renders when the job's next task starts, and the job's position in the queue.
    fn render_start(
        &self,
        cluster: &Cluster,
        run: JobKey,
        position: Option<&QueuePosition>,
    ) -> Markup {
        let reason = self.reason(cluster, run);
        if reason.as_ref().is_some_and(|reason| reason.needs_a_change()) {
            return html! { "blocked until you fix a problem with the job or the cluster" };
        }

        if let Some(WaitReason::Start(StartObstacle::NotBefore(at))) = reason {
            return html! { "not before " b { (planned_time(at)) } };
        }

        let reservation =
            reason.filter(Forecast::explains).and_then(|_| self.forecast(cluster).reservation(run));
        html! {
            @match (reservation, position.and_then(|position| position.in_ms)) {
                (Some(TaskReservation { start: Some(start), is_estimate, .. }), _) => {
                    @if *is_estimate { "at about " } @else { "by " } b { (planned_time(*start)) }
                }
                (_, Some(ms)) => { "in about " b { (duration(ms)) } }
                _ => { "not known yet" }
            }
            @if let Some(position) = position {
                span.note { " · number " (count(position.place)) " in the queue" }
            }
        }
    }

    /// Renders the start of a job's next task; nothing if no task waits.
    pub async fn render_next_start(&self, job: JobKey) -> Markup {
        let engine = &self.request.console.api.engine;
        let run = engine.read(|cluster| {
            let run = cluster.current_run(cluster.job(job)?);
            // Omit the reason if no task runs: the page's warning already shows it.
            let explanation =
                || (run.counts.running > 0).then(|| self.explain_wait(cluster, run)).flatten();
            has_waiting_tasks(cluster, run).then(|| (run.key, run.id.clone(), explanation()))
        });

        let Some((run, id, explanation)) = run else { return html! {} };
        let positions =
            queue_position::estimate_positions(engine, self.request.visitor.caller.account, &[run])
                .await;
        html! {
            p.start {
                "Next start: "
                (engine.read(|cluster| self.render_start(cluster, run, positions.get(&run))))
                @if let Some(explanation) = explanation {
                    span.note { " · " (sentence(&explanation)) }
                }
                " · "
                a href=(PageUrl::from_segments(&["timeline"]).with(&[("job", id.as_str())])) {
                    "Show the pool's timeline"
                }
            }
        }
    }

    /// Renders the table of waiting jobs. It always includes `extra_job` and the jobs that have
    /// reservations.
    pub async fn table(&self, extra_job: Option<JobKey>) -> Markup {
        let engine = &self.request.console.api.engine;
        let caller = &self.request.visitor.caller;
        let from = (JobListOrder::OpenFirst, None);
        let (newest, next) =
            find(engine, caller.account, from, has_waiting_tasks, ROWS_MAX, SCANNED_JOBS_MAX).await;
        let mut jobs: BTreeSet<JobKey> = newest.into_iter().chain(extra_job).collect();
        if next.is_some() && caller.person.is_some() {
            let is_own = |cluster: &Cluster, job: &JobRecord| {
                has_waiting_tasks(cluster, job) && cluster.owner(job.key) == caller.person_name()
            };
            jobs.extend(
                find(engine, caller.account, from, is_own, ROWS_MAX, SCANNED_JOBS_MAX).await.0,
            );
        }

        let forecast = engine.read(|cluster| self.forecast(cluster));
        jobs.extend(forecast.reservations().iter().map(|reservation| reservation.job));

        let mut jobs = Vec::from_iter(jobs);
        let positions = queue_position::estimate_positions(engine, caller.account, &jobs).await;
        jobs.sort_by_key(|job| {
            (
                forecast.reservation(*job).is_none(),
                positions.get(job).map_or(u64::MAX, |position| position.place),
            )
        });

        // Explaining why a job waits may scan all nodes of its pool, so lock the state separately
        // for each job.
        let has_owners =
            engine.read(|cluster| jobs.iter().any(|job| cluster.owner(*job).is_some()));
        let row = |key: &JobKey| {
            engine.read(|cluster| {
                let job = cluster.job(*key).filter(|job| {
                    job.account == caller.account && has_waiting_tasks(cluster, job)
                })?;
                Some(self.row(cluster, job, positions.get(key), has_owners))
            })
        };
        let rows: Vec<Markup> = jobs.iter().filter_map(row).collect();

        html! {
            h2 { "Waiting jobs" }
            @if rows.is_empty() { p { "No jobs are waiting." } }
            @else {
                table {
                    thead {
                        tr {
                            th { "Job" }
                            @if has_owners { th { "Owner" } }
                            th.number { "Tasks" }
                            th { "Next start" }
                            th { "Reason for waiting" }
                        }
                    }
                    tbody { @for row in &rows { (row) } }
                }
                @if next.is_some() {
                    p.note {
                        "Older jobs may be waiting too: see " a href=(link(&[])) { "all jobs" } "."
                    }
                }
            }
        }
    }

    fn row(
        &self,
        cluster: &Cluster,
        job: &JobRecord,
        position: Option<&QueuePosition>,
        has_owners: bool,
    ) -> Markup {
        let label = job_names::label(cluster, &self.request.visitor.caller, job);
        html! {
            tr {
                th scope="row" { a href=(link(&["jobs", job.id.as_str()])) { (label) } }
                @if has_owners { td { (cluster.owner(job.key).unwrap_or_default()) } }
                td.number { (count(cluster.task_counts(job).active)) }
                td { (self.render_start(cluster, job.key, position)) }
                td.wide { (sentence(&self.explain_wait(cluster, job).unwrap_or_default())) }
            }
        }
    }
}

/// Says why a job waits. For a failed start task, a terminal names the commands that show the log;
/// here the pool's page links to it.
pub fn describe(
    cluster: &Cluster,
    caller: &BatchCaller,
    job: &JobRecord,
    reason: &WaitReason,
) -> String {
    if let WaitReason::NoReadyNode { .. } = reason
        && let Some(pool) = cluster.pool_by_id(job.account, &job.spec.pool)
    {
        let counts = cluster.node_counts(pool.key);
        let state = NodeState::StartTaskFailed;
        let failed = counts.count(true, state) + counts.count(false, state);
        if failed > 0 {
            let nodes = counted(failed.into(), "node");
            return format!("the start task failed on {nodes} of the pool `{}`", pool.id);
        }
    }
    describe_wait(cluster, caller, Some(job), reason)
}

fn has_waiting_tasks(cluster: &Cluster, job: &JobRecord) -> bool {
    job.takes_tasks().is_ok() && cluster.task_counts(job).active > 0
}
