//! The route by which a command inside a task reports that it waits for jobs, and learns whether
//! that wait would ever end ([`TaskWaits`](lote_core::scheduling::TaskWaits)).

use crate::api::batch::{BatchApi, BatchCaller, RouteAccess, SignedJson, lookup};
use crate::api::error::{Code, Error};
use crate::api::native::TableRoutes;
use crate::auth::rights::Right;
use crate::clock;
use actix_web::web;
use lote_api::routes;
use lote_api::task_details::task_waits::{WaitReport, WaitVerdict};
use lote_core::state::{Cluster, TaskRecord};
use lote_types::model::JobKey;

/// Maximum number of jobs in one report.
const JOBS_MAX: usize = 1_000;

/// Registers the route; call this before registering any catch-all route.
pub fn service(config: &mut web::ServiceConfig) {
    config.serve(routes::REPORT_WAIT, RouteAccess::May(Right::Change), report_wait);
}

async fn report_wait(
    caller: BatchCaller,
    path: web::Path<(String, String)>,
    api: web::Data<BatchApi>,
    SignedJson(report): SignedJson<WaitReport>,
) -> Result<WaitVerdict, Error> {
    if report.jobs.len() > JOBS_MAX {
        let reason = format!("A report may name at most {JOBS_MAX} jobs; send several reports.");
        return Err(Error::new(Code::InvalidRequestBody).because(reason));
    }

    let (job, task) = path.into_inner();
    // A verdict must not rest on a state that lags behind the leader's.
    api.engine.linearize().await?;
    api.engine.read(|cluster| {
        let task = lookup::task(cluster, caller.account, &job, &task)?.record;
        if !runs_on(cluster, &task, &report.node) {
            let reason = "The task does not run on that node.";
            return Err(Error::new(Code::OperationInvalidForCurrentState).because(reason));
        }

        let jobs = report.jobs.iter().map(|id| lookup::job_key(cluster, caller.account, id));
        let jobs = jobs.collect::<Result<Vec<JobKey>, _>>()?;
        let now_ms = clock::monotonic_ms();
        let is_endless = api.task_waits.lock().report(cluster, task.attempt_ref(), &jobs, now_ms);
        Ok(WaitVerdict { is_endless })
    })
}

fn runs_on(cluster: &Cluster, task: &TaskRecord, node_id: &str) -> bool {
    let other_nodes = cluster.subtasks_of(task.key).map(|subtask| subtask.node);
    let nodes = task.held_by().into_iter().chain(other_nodes);
    nodes.filter_map(|node| cluster.node(node)).any(|node| node.id == node_id)
}
