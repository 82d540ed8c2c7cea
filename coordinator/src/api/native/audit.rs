//! `/lote/audit`: who changed what, for `lote events --audit`. Signed like a Batch request.

use super::refuse;
use crate::api::batch::errors::{Code, Error};
use crate::api::batch::{BatchApi, Caller, For, Pages};
use crate::auth::rights::{Right, Who};
use crate::engine::Engine;
use actix_web::http::Method;
use actix_web::{HttpResponse, web};
use lote_api::events::{AuditEntry, AuditLog};
use lote_api::states::AgentKind;
use lote_core::state::audit::{Agent, KEPT_MAX, Noted};
use lote_core::state::{Cluster, ROW_VERSION, keys};
use lote_types::model::JobId;
use lote_types::protocol::codec;
use serde::Deserialize;

/// Maximum number of entries in a response.
const SHOWN_MAX: usize = 10_000;
const ROW_BYTES_MAX: u64 = 64 * 1024;

/// Registers the routes; call this before registering any catch-all route.
pub fn service(config: &mut web::ServiceConfig) {
    config.page(For::May(Right::See), Method::GET, "/lote/audit", list);
}

#[derive(Debug, Deserialize)]
struct AuditQuery {
    most: Option<usize>,
    /// Selects only the entries about this job.
    job: Option<String>,
}

async fn list(
    caller: Caller,
    wanted: web::Query<AuditQuery>,
    api: web::Data<BatchApi>,
) -> HttpResponse {
    if let Err(error) = api.engine.linearize().await {
        return refuse(&error.into());
    }

    let engine = api.engine.clone();
    let wanted = wanted.into_inner();
    match web::block(move || find(&engine, &caller, &wanted)).await {
        Ok(entries) => HttpResponse::Ok().json(AuditLog { entries }),
        Err(error) => refuse(&Error::new(Code::InternalError).because(error.to_string())),
    }
}

/// Reads the matching audit entries from the store, newest first.
fn find(engine: &Engine, caller: &Caller, wanted: &AuditQuery) -> Vec<AuditEntry> {
    let most = wanted.most.unwrap_or(SHOWN_MAX).min(SHOWN_MAX);
    let (who, numbers) = engine.read(|cluster| {
        (caller.who(cluster), cluster.audit_rows().take(KEPT_MAX).collect::<Vec<_>>())
    });

    let entries = numbers.into_iter().filter_map(|number| {
        let row = engine.cold(&keys::audit(number)).ok()??;
        codec::decode::<Noted>(ROW_VERSION, &row, ROW_BYTES_MAX).ok()
    });

    let of_job = |noted: &Noted| {
        let mut jobs = noted.deed.object.split(',').filter(|_| is_of_jobs(noted));
        wanted.job.as_ref().is_none_or(|wanted| jobs.any(|job| job.eq_ignore_ascii_case(wanted)))
    };

    let concerns = |noted: &Noted| match &who {
        Who::Operator => true,
        Who::Account => noted.account == caller.account,
        Who::Person(person) => {
            let owns = |cluster: &Cluster| {
                let job =
                    cluster.job_by_id(noted.account, &JobId::new(&noted.deed.object).ok()?)?;
                cluster.exact_owner(job.key).map(|owner| owner == *person)
            };
            noted.deed.agent == Agent::Person(person.name.clone())
                || (is_of_jobs(noted) && engine.read(owns) == Some(true))
        }
    };

    entries.filter(of_job).filter(concerns).take(most).map(|noted| shown(engine, &noted)).collect()
}

/// Whether the audit entry is about a job or a comma-separated list of jobs.
fn is_of_jobs(noted: &Noted) -> bool {
    noted.deed.action.ends_with(" job") || noted.deed.action.ends_with(" tasks")
}

fn shown(engine: &Engine, noted: &Noted) -> AuditEntry {
    let (kind, by) = match &noted.deed.agent {
        Agent::Key => (AgentKind::Key, None),
        Agent::Person(name) => (AgentKind::Person, Some(name)),
        Agent::Token(name) => (AgentKind::Token, Some(name)),
        Agent::Task(job) => (AgentKind::Task, Some(job)),
    };

    AuditEntry {
        time: noted.last.to_string(),
        first: noted.first.to_string(),
        count: noted.count,
        kind: kind.into(),
        by: by.map(ToString::to_string),
        action: noted.deed.action.clone(),
        object: noted.deed.object.clone(),
        machine: engine.read(|cluster| machine_name(cluster, noted)),
    }
}

fn machine_name(cluster: &Cluster, noted: &Noted) -> Option<String> {
    if !noted.deed.action.ends_with(" machine") {
        return None;
    }

    let peer = &noted.deed.object;
    let of_host = cluster.host_by_peer(peer).map(|host| &host.name);
    of_host.or_else(|| Some(&cluster.member(peer)?.name)).cloned()
}
