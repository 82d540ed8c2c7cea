//! `/lote/audit`: who changed what, for `lote events --audit`. Signed like a Batch request.

use crate::api::batch::{BatchApi, BatchCaller, RouteAccess};
use crate::api::error::{Code, Error};
use crate::api::native::TableRoutes;
use crate::auth::rights::{Principal, Right};
use crate::engine::Engine;
use actix_web::web;
use lote_api::job_status::events::{AuditEntries, AuditEntry};
use lote_api::routes;
use lote_api::states::AgentKind;
use lote_core::state::accounts::audit::{AuditActor, AuditRow, ROWS_MAX};
use lote_core::state::persistence::keys;
use lote_core::state::{Cluster, ROW_VERSION};
use lote_types::model::JobId;
use lote_types::protocol::codec;
use serde::Deserialize;

/// Maximum number of entries in a response.
const ENTRIES_MAX: usize = 10_000;
const ROW_BYTES_MAX: u64 = 64 * 1024;

/// Registers the routes; call this before registering any catch-all route.
pub fn service(config: &mut web::ServiceConfig) {
    config.serve(routes::AUDIT_LOG, RouteAccess::May(Right::See), list);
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
) -> Result<AuditEntries, Error> {
    api.engine.linearize().await?;

    let engine = api.engine.clone();
    let query = query.into_inner();
    let entries = web::block(move || find_entries(&engine, &caller, &query)).await;
    entries.map_err(|error| Error::new(Code::InternalError).because(error.to_string()))
}

/// Reads the matching audit entries from the store, newest first.
fn find_entries(engine: &Engine, caller: &BatchCaller, query: &AuditQuery) -> AuditEntries {
    let limit = query.most.unwrap_or(ENTRIES_MAX).min(ENTRIES_MAX);
    let (principal, numbers) = engine.read(|cluster| {
        (caller.who(cluster), cluster.audit_rows().take(ROWS_MAX).collect::<Vec<_>>())
    });

    let mut unreadable = 0;
    let entries = numbers.into_iter().filter_map(|number| {
        read_row(engine, number).unwrap_or_else(|error| {
            if unreadable == 0 {
                tracing::warn!(number, %error, "could not read an entry of the audit log");
            }
            unreadable += 1;
            None
        })
    });

    let matches_job = |entry: &AuditRow| {
        let mut jobs = entry.deed.object.split(',').filter(|_| is_about_jobs(entry));
        query.job.as_ref().is_none_or(|query| jobs.any(|job| job.eq_ignore_ascii_case(query)))
    };

    let visible_part = |entry: AuditRow| match &principal {
        Principal::Operator => Some(entry),
        Principal::Account => (entry.account == caller.account).then_some(entry),
        Principal::Person(person)
            if entry.deed.agent == AuditActor::Person(person.name.clone()) =>
        {
            Some(entry)
        }
        Principal::Person(person) => engine.read(|cluster| {
            let account = entry.account;
            let owner = |id: &str| {
                cluster.exact_owner(cluster.job_by_id(account, &JobId::new(id).ok()?)?.key)
            };
            keep_jobs(entry, |id| owner(id).as_ref() == Some(person))
        }),
    };

    let entries = entries
        .filter_map(visible_part)
        .filter(matches_job)
        .take(limit)
        .map(|entry| render_entry(engine, &entry))
        .collect();
    AuditEntries { entries, unreadable }
}

/// Returns `None` for an entry that has expired since its number was listed.
fn read_row(engine: &Engine, number: u64) -> Result<Option<AuditRow>, Box<dyn std::error::Error>> {
    match engine.cold(&keys::audit(number))? {
        Some(row) => Ok(Some(codec::decode(ROW_VERSION, &row, ROW_BYTES_MAX)?)),
        None if engine.read(|cluster| cluster.audit_rows().any(|listed| listed == number)) => {
            Err("its row is missing".into())
        }
        None => Ok(None),
    }
}

/// Narrows an entry to some of the jobs that it is about; `None` if it is about none of them.
fn keep_jobs(mut entry: AuditRow, is_kept: impl Fn(&str) -> bool) -> Option<AuditRow> {
    if !is_about_jobs(&entry) {
        return None;
    }

    let jobs: Vec<&str> = entry.deed.object.split(',').filter(|id| is_kept(id)).collect();
    entry.deed.object = jobs.join(",");
    (!entry.deed.object.is_empty()).then_some(entry)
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
        AuditActor::Operator => (AgentKind::Operator, None),
    };

    AuditEntry {
        time: entry.last.to_string(),
        first: entry.first.to_string(),
        count: entry.count,
        kind: kind.into(),
        by: agent_name.map(ToString::to_string),
        action: entry.deed.action.clone(),
        object: entry.deed.object.clone(),
        account: engine.read(|cluster| selected_account(cluster, entry)),
        machine: engine.read(|cluster| machine_name(cluster, entry)),
    }
}

fn selected_account(cluster: &Cluster, entry: &AuditRow) -> Option<String> {
    let account = cluster.account(entry.account)?;
    (entry.deed.agent == AuditActor::Operator).then(|| account.name.clone())
}

fn machine_name(cluster: &Cluster, entry: &AuditRow) -> Option<String> {
    if !entry.deed.action.ends_with(" machine") {
        return None;
    }

    let peer = &entry.deed.object;
    let host_name = cluster.host_by_peer(peer).map(|host| &host.name);
    host_name.or_else(|| Some(&cluster.member(peer)?.name)).cloned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::remotes::tests::engine_of;
    use lote_core::state::Action;
    use lote_core::state::accounts::audit::AuditedChange;
    use lote_core::state::testing::World;
    use lote_types::model::{AccountId, Timestamp};

    #[test]
    fn a_damaged_or_missing_row_is_an_error_and_an_expired_one_is_not() {
        let mut world = World::new();
        for name in ["sound", "damaged", "missing"] {
            let deed = AuditedChange {
                agent: AuditActor::Key,
                action: "set limit".to_owned(),
                object: name.to_owned(),
            };
            let action = Action::LimitSet { name: name.to_owned(), most: Some(1) };
            world.ok(Action::By { deed: Box::new(deed), action: Box::new(action) });
        }

        let engine = engine_of(&world);
        let numbers: Vec<u64> = world.cluster.audit_rows().collect();
        let key = |index: usize| keys::audit(numbers[index]).to_vec();
        engine.store().write(&[(key(0), None), (key(1), Some(vec![255]))]).unwrap();

        assert!(read_row(&engine, numbers[0]).is_err());
        assert!(read_row(&engine, numbers[1]).is_err());
        assert_eq!(read_row(&engine, numbers[2]).unwrap().unwrap().deed.object, "sound");
        assert_eq!(read_row(&engine, u64::MAX).unwrap(), None);
    }

    #[test]
    fn an_owner_sees_only_their_own_jobs_in_an_entry() {
        for (action, object, seen) in [
            ("create job", "hers,his,hers-notify", Some("hers,hers-notify")),
            ("create job", "his", None),
            ("create pool", "hers", None),
        ] {
            let deed = AuditedChange {
                agent: AuditActor::Key,
                action: action.to_owned(),
                object: object.to_owned(),
            };
            let time = Timestamp(0);
            let entry = AuditRow { account: AccountId(1), deed, first: time, last: time, count: 1 };

            let kept = keep_jobs(entry, |job| job.starts_with("hers"));
            assert_eq!(kept.map(|entry| entry.deed.object).as_deref(), seen);
        }
    }
}
