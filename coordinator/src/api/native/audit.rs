//! `/lote/audit`: who changed what, for `lote events --audit`. Signed like a Batch request.

use super::refuse;
use crate::api::batch::errors::{Code, Error};
use crate::api::batch::{BatchApi, BatchCaller, GuardedRoutes, RouteAccess};
use crate::auth::rights::{Principal, Right};
use crate::engine::Engine;
use actix_web::http::Method;
use actix_web::{HttpResponse, web};
use lote_api::events::{AuditEntries, AuditEntry};
use lote_api::states::AgentKind;
use lote_core::state::audit::{AuditActor, AuditRow, ROWS_MAX};
use lote_core::state::{Cluster, ROW_VERSION, keys};
use lote_types::model::JobId;
use lote_types::protocol::codec;
use serde::Deserialize;

/// Maximum number of entries in a response.
const ENTRIES_MAX: usize = 10_000;
const ROW_BYTES_MAX: u64 = 64 * 1024;

/// Registers the routes; call this before registering any catch-all route.
pub fn service(config: &mut web::ServiceConfig) {
    config.page(RouteAccess::May(Right::See), Method::GET, "/lote/audit", list);
}

#[derive(Debug, Deserialize)]
struct AuditQuery {
    most: Option<usize>,
    /// Selects only the entries about this job.
    job: Option<String>,
}

async fn list(
    caller: BatchCaller,
    query: web::Query<AuditQuery>,
    api: web::Data<BatchApi>,
) -> HttpResponse {
    if let Err(error) = api.engine.linearize().await {
        return refuse(&error.into());
    }

    let engine = api.engine.clone();
    let query = query.into_inner();
    match web::block(move || find_entries(&engine, &caller, &query)).await {
        Ok(entries) => HttpResponse::Ok().json(AuditEntries { entries }),
        Err(error) => refuse(&Error::new(Code::InternalError).because(error.to_string())),
    }
}

/// Reads the matching audit entries from the store, newest first.
fn find_entries(engine: &Engine, caller: &BatchCaller, query: &AuditQuery) -> Vec<AuditEntry> {
    let limit = query.most.unwrap_or(ENTRIES_MAX).min(ENTRIES_MAX);
    let (principal, numbers) = engine.read(|cluster| {
        (caller.who(cluster), cluster.audit_rows().take(ROWS_MAX).collect::<Vec<_>>())
    });

    let entries = numbers.into_iter().filter_map(|number| {
        let row = engine.cold(&keys::audit(number)).ok()??;
        codec::decode::<AuditRow>(ROW_VERSION, &row, ROW_BYTES_MAX).ok()
    });

    let matches_job = |entry: &AuditRow| {
        let mut jobs = entry.deed.object.split(',').filter(|_| is_about_jobs(entry));
        query.job.as_ref().is_none_or(|query| jobs.any(|job| job.eq_ignore_ascii_case(query)))
    };

    let is_visible = |entry: &AuditRow| match &principal {
        Principal::Operator => true,
        Principal::Account => entry.account == caller.account,
        Principal::Person(person) => {
            let owns = |cluster: &Cluster| {
                let job =
                    cluster.job_by_id(entry.account, &JobId::new(&entry.deed.object).ok()?)?;
                cluster.exact_owner(job.key).map(|owner| owner == *person)
            };
            entry.deed.agent == AuditActor::Person(person.name.clone())
                || (is_about_jobs(entry) && engine.read(owns) == Some(true))
        }
    };

    entries
        .filter(matches_job)
        .filter(is_visible)
        .take(limit)
        .map(|entry| render_entry(engine, &entry))
        .collect()
}

/// Whether the audit entry is about a job or a comma-separated list of jobs.
fn is_about_jobs(entry: &AuditRow) -> bool {
    entry.deed.action.ends_with(" job") || entry.deed.action.ends_with(" tasks")
}

fn render_entry(engine: &Engine, entry: &AuditRow) -> AuditEntry {
    let (kind, agent_name) = match &entry.deed.agent {
        AuditActor::Key => (AgentKind::Key, None),
        AuditActor::Person(name) => (AgentKind::Person, Some(name)),
        AuditActor::Token(name) => (AgentKind::Token, Some(name)),
        AuditActor::Task(job) => (AgentKind::Task, Some(job)),
    };

    AuditEntry {
        time: entry.last.to_string(),
        first: entry.first.to_string(),
        count: entry.count,
        kind: kind.into(),
        by: agent_name.map(ToString::to_string),
        action: entry.deed.action.clone(),
        object: entry.deed.object.clone(),
        machine: engine.read(|cluster| machine_name(cluster, entry)),
    }
}

fn machine_name(cluster: &Cluster, entry: &AuditRow) -> Option<String> {
    if !entry.deed.action.ends_with(" machine") {
        return None;
    }

    let peer = &entry.deed.object;
    let host_name = cluster.host_by_peer(peer).map(|host| &host.name);
    host_name.or_else(|| Some(&cluster.member(peer)?.name)).cloned()
}
