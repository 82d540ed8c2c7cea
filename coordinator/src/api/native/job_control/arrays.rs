//! `/lote/jobs/{job}/array`: how many tasks of an array are still to be added to the job. The
//! leader adds them by itself. Signed like a Batch request.

use crate::api::batch::{BatchApi, BatchCaller, RouteAccess, lookup};
use crate::api::error::Error;
use crate::api::native::TableRoutes;
use crate::auth::rights::Right;
use actix_web::web;
use lote_api::job_status::jobs::ArrayProgress;
use lote_api::routes;

/// Registers the route; call this before any catch-all service is registered.
pub fn service(config: &mut web::ServiceConfig) {
    config.serve(routes::ARRAY_PROGRESS, RouteAccess::May(Right::See), get_progress);
}

async fn get_progress(
    BatchCaller { account, .. }: BatchCaller,
    job: web::Path<String>,
    api: web::Data<BatchApi>,
) -> Result<ArrayProgress, Error> {
    api.engine.linearize().await?;

    let tasks_to_come = api.engine.read(|cluster| {
        lookup::job_key(cluster, account, &job).map(|job| cluster.array_left(job))
    })?;
    Ok(ArrayProgress { tasks_to_come })
}
