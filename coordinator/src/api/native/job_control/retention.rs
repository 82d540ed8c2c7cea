//! `/lote/retention`: how long the jobs of an account are kept after their end. Signed like a Batch
//! request.

use crate::actors::job_retention::find_expired;
use crate::api::batch::{self, BatchApi, BatchCaller, RouteAccess};
use crate::api::error::Error;
use crate::api::native::TableRoutes;
use crate::auth::rights::Right;
use actix_web::web;
use lote_api::job_status::jobs::{JobRetention, OutdatedJobs, RetentionBody};
use lote_api::routes;
use lote_core::state::Action;
use serde::Deserialize;
use serde_json::{Value, json};

/// Maximum number of example jobs named in a preview of deletions.
const EXAMPLE_JOBS_MAX: usize = 5;

/// Registers the routes; call this before registering any catch-all route.
pub fn service(config: &mut web::ServiceConfig) {
    config.serve(routes::RETENTION, RouteAccess::May(Right::Operate), get);
    config.serve(routes::SET_RETENTION, RouteAccess::May(Right::Operate), set);
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct RetentionQuery {
    /// A retention time whose effect to preview.
    keep_ms: Option<u64>,
}

async fn get(
    BatchCaller { account, .. }: BatchCaller,
    query: web::Query<RetentionQuery>,
    api: web::Data<BatchApi>,
) -> Result<JobRetention, Error> {
    let is_own = |(owner, _): &(_, u64)| *owner == account;
    let current_ms =
        api.engine.read(|cluster| cluster.retentions().find(is_own)).map(|(_, keep_ms)| keep_ms);

    let mut retention = JobRetention { keep_ms: current_ms, would_go: None };
    if let Some(keep_ms) = query.keep_ms {
        let expired = find_expired(&api.engine, account, keep_ms, usize::MAX).await;
        // The oldest jobs are at the end of the list.
        let oldest =
            expired.iter().rev().take(EXAMPLE_JOBS_MAX).map(|id| id.as_str().to_owned()).collect();
        retention.would_go = Some(OutdatedJobs { jobs: expired.len(), oldest });
    }

    Ok(retention)
}

async fn set(
    BatchCaller { account, .. }: BatchCaller,
    api: web::Data<BatchApi>,
    batch::SignedJson(RetentionBody { keep_ms }): batch::SignedJson<RetentionBody>,
) -> Result<Value, Error> {
    api.engine.propose(account, Action::RetentionSet { keep_ms }).await??;
    Ok(json!({ "keepMs": keep_ms }))
}
