//! `/healthz`, `/readyz` and `/metrics`. These three need no signature, and reveal no job or file
//! names.

use super::metrics::PrometheusMetrics;
use crate::api::native::cluster::{health, status};
use crate::engine::Engine;
use crate::leadership::Leadership;
use actix_web::{HttpResponse, web};
use lote_api::cluster::status::{LOCAL_FAULT_HEADER, STORAGE_FAULT_CODE};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// How long `/readyz` waits for a quorum.
const READY_TIMEOUT: Duration = Duration::from_secs(2);

/// Shared data of these routes.
#[derive(Debug, Clone)]
pub struct Monitoring {
    pub engine: Engine,
    pub metrics: Arc<PrometheusMetrics>,
    pub leadership: watch::Receiver<Leadership>,
}

/// Registers the routes. Call this before registering a catch-all route.
pub fn service(config: &mut web::ServiceConfig, monitoring: Monitoring) {
    config
        .app_data(web::Data::new(monitoring))
        .route("/healthz", web::get().to(healthz))
        .route("/readyz", web::get().to(readyz))
        .route("/metrics", web::get().to(metrics));
}

/// Liveness check: succeeds whenever the process answers.
async fn healthz() -> HttpResponse {
    HttpResponse::Ok().content_type("text/plain").body("ok\n")
}

/// Readiness check: whether this coordinator can serve reads and writes. That requires disk space,
/// a clock accurate enough to accept clients, a leader confirmed by a quorum that can write, and
/// catching up with the leader's commit index quickly. Problems that affect only other coordinators
/// do not count; otherwise a load balancer would take all coordinators out of service together.
async fn readyz(
    monitoring: web::Data<Monitoring>,
    sources: Option<web::Data<status::StatusSources>>,
) -> HttpResponse {
    if let Some(sources) = &sources
        && let Some(reason) = health::unready_reason(sources)
    {
        let mut response = HttpResponse::ServiceUnavailable();
        if let Some(fault) = health::local_fault(sources) {
            response.insert_header((LOCAL_FAULT_HEADER, fault.code));
        }
        return response.content_type("text/plain").body(format!("{reason}\n"));
    }

    let Leadership { term, leader, is_ours } = monitoring.leadership.borrow().clone();
    if !is_ours && leader.is_none() {
        let reason = format!("no leader is known (term {term})\n");
        return HttpResponse::ServiceUnavailable().content_type("text/plain").body(reason);
    }

    match tokio::time::timeout(READY_TIMEOUT, monitoring.engine.linearize()).await {
        // This comes last, because the code promises that everything else works.
        Ok(Ok(()))
            if sources.as_ref().is_some_and(|sources| health::should_divert_uploads(sources)) =>
        {
            let reason = "the storage disk of this coordinator is full or faulty, and other \
                          coordinators accept uploads (see `lote status`)\n";
            HttpResponse::ServiceUnavailable()
                .insert_header((LOCAL_FAULT_HEADER, STORAGE_FAULT_CODE))
                .content_type("text/plain")
                .body(reason)
        }
        Ok(Ok(())) => {
            let role = if is_ours { "leads" } else { "follows" };
            HttpResponse::Ok().content_type("text/plain").body(format!("ready, {role}\n"))
        }
        Ok(Err(error)) => {
            HttpResponse::ServiceUnavailable().content_type("text/plain").body(format!("{error}\n"))
        }
        Err(_) => {
            let reason = "a majority of the coordinators did not answer in time, or this \
                          coordinator is far behind the leader\n";
            HttpResponse::ServiceUnavailable().content_type("text/plain").body(reason)
        }
    }
}

async fn metrics(
    monitoring: web::Data<Monitoring>,
    sources: Option<web::Data<status::StatusSources>>,
) -> HttpResponse {
    const TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

    if let Some(sources) = &sources {
        monitoring.metrics.update_gauges(sources).await;
    }

    match monitoring.metrics.render(&monitoring.engine).await {
        Ok(text) => HttpResponse::Ok().content_type(TYPE).body(text),
        Err(error) => HttpResponse::InternalServerError()
            .content_type("text/plain")
            .body(format!("{error}\n")),
    }
}
