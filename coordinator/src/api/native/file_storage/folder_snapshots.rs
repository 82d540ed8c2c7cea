//! Accepts a job's snapshot, and serves its results: the routes of [`lote_api::file_storage::submitter_folder`]
//! apart from [`super::folder_probe`].

use crate::api::batch::{BatchApi, BatchCaller, RouteAccess, SignedJson, lookup};
use crate::api::blob::reserved_containers;
use crate::api::error::{Code, Error};
use crate::api::native::file_storage::results_container;
use crate::api::native::{CustomAnswer, TableRoutes};
use crate::auth::percent_decode;
use crate::auth::rights::Right;
use crate::folder_snapshots::propose;
use actix_web::http::StatusCode;
use actix_web::{HttpRequest, HttpResponse, web};
use lote_api::file_storage::submitter_folder::{FolderResults, FolderTaskResult};
use lote_api::routes;
use lote_core::state::jobs::results::JobResults;
use lote_core::state::{Cluster, JobRecord};
use lote_shared::chunks::{ChunkStore, read};
use lote_shared::snapshots::sync_patterns::SyncPatterns;
use lote_types::model::{HostKey, Person};
use lote_types::protocol::folder::Delivery;
use lote_types::protocol::snapshot_results::ResultOrigin;
use lote_types::spec::folder_snapshot::Snapshot;
use lote_types::stored_formats::delivery::unknown_origin;
use serde::Deserialize;

const RESULTS_MAX: usize = 1_000;

/// Registers the routes.
pub fn service(config: &mut web::ServiceConfig, chunks: ChunkStore) {
    config.app_data(web::Data::new(chunks));
    // Require `Change` even for reading, because `--share` does not share a job's folder.
    let owner = RouteAccess::May(Right::Change);
    config
        .serve(routes::LIST_RESULTS, owner, list)
        .serve(routes::DISCARD_RESULTS, owner, discard)
        .serve(routes::DOWNLOAD_RESULT, owner, download_result)
        .serve(routes::RECORD_DELIVERY, owner, record_delivery);

    // A deleted job has no rights of its own, so only its owner's container is searched.
    let user = RouteAccess::May(Right::Add);
    config
        .serve(routes::LIST_DELETED_RESULTS, user, list)
        .serve(routes::DISCARD_DELETED_RESULTS, user, discard)
        .serve(routes::DOWNLOAD_DELETED_RESULT, user, download_result)
        .serve(routes::RECORD_DELETED_DELIVERY, user, record_delivery);
}

pub(in crate::api::native) fn snapshot_container(
    cluster: &Cluster,
    caller: &BatchCaller,
) -> String {
    results_container::default_container(cluster, caller, reserved_containers::snapshots_container)
}

/// Checks a submitted snapshot, and sets the fields that a request cannot set.
pub(crate) async fn accept(
    api: &BatchApi,
    caller: &BatchCaller,
    submitted: &Snapshot,
    person: Option<&Person>,
) -> Result<Snapshot, Error> {
    let mut snapshot = Snapshot {
        container: api.engine.read(|cluster| snapshot_container(cluster, caller)),
        person: person.cloned(),
        ..submitted.clone()
    };

    api.engine.linearize().await?;
    api.engine.read(|cluster| {
        // The `courier` is the worker that writes results into the submitter's folder. Without
        // proof of the submitter's identity, that worker writes as its own Unix user. So a person
        // may choose only a worker that has nodes of their account.
        let runs_tasks = |host: &mut HostKey| {
            cluster.nodes_on_host(*host).any(|node| node.account == caller.account)
        };
        snapshot
            .courier
            .take_if(|host| person.is_none() && caller.person.is_some() && !runs_tasks(host));

        results_container::check_container_access(cluster, caller, &snapshot.container)?;
        snapshot
            .check()
            .and_then(|()| cluster.trees_of(caller.account, &snapshot))
            .and_then(|_| check_sync(&snapshot))
            .map_err(|reason| Error::property("snapshot", "", reason))
    })?;

    Ok(snapshot)
}

fn check_sync(snapshot: &Snapshot) -> Result<(), String> {
    if snapshot.sync.is_empty() {
        return Ok(());
    }

    SyncPatterns::new(&snapshot.sync).map(drop)
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct ResultsQuery {
    after: String,
    name: String,
}

/// Calls `read` with the job that the path names, unless it is deleted, and with its results, if it
/// has any.
async fn with_job<T>(
    api: &BatchApi,
    caller: &BatchCaller,
    request: &HttpRequest,
    read: impl FnOnce(&Cluster, Option<&JobRecord>, Option<JobResults>) -> Option<T>,
) -> Result<T, Error> {
    let name = |part| request.match_info().get(part).map(percent_decode);

    api.engine.linearize().await?;
    api.engine.read(|cluster| {
        let found = if let Some(name) = name("deleted") {
            let results =
                cluster.results_of_deleted(caller.account, caller.who(cluster).person(), &name);
            read(cluster, None, Some(results.ok_or(Code::JobNotFound)?))
        } else {
            let key = lookup::job_key(cluster, caller.account, &name("job").unwrap_or_default())?;
            let job = cluster.job(key).ok_or(Code::JobNotFound)?;
            read(
                cluster,
                Some(job),
                cluster.results_container(job).map(|container| JobResults { container, job: key }),
            )
        };
        found.ok_or(Code::FileNotFound.into())
    })
}

async fn list(
    request: HttpRequest,
    caller: BatchCaller,
    query: web::Query<ResultsQuery>,
    api: web::Data<BatchApi>,
) -> Result<FolderResults, Error> {
    with_job(&api, &caller, &request, |cluster, job, stored| {
        let mut page = match job {
            Some(job) => describe(cluster, &caller, job),
            None => FolderResults {
                runs: vec![stored?.job.0.to_string()],
                is_callers: true,
                ..FolderResults::default()
            },
        };
        let Some(stored) = stored else { return Some(page) };
        if page.is_busy {
            return Some(page);
        }

        let current = stored
            .after(&query.after)
            .filter(|result| !result.is_log() && !result.is_outdated(stored.container));
        for result in current.take(RESULTS_MAX) {
            let origin = match job {
                Some(job) => cluster.result_origin(job, &result),
                None => ResultOrigin { facts: result.facts, ..unknown_origin(result.task.clone()) },
            };

            let delivery = result.outcome.and_then(Result::ok);
            page.results.push(FolderTaskResult {
                name: result.name,
                task: result.task,
                serial: result.serial,
                origin: Some(origin),
                delivery,
            });
        }

        page.has_more = page.results.len() == RESULTS_MAX;
        Some(page)
    })
    .await
}

/// Fills in all but the list of results.
fn describe(cluster: &Cluster, caller: &BatchCaller, job: &JobRecord) -> FolderResults {
    let is_delivering = cluster.delivery_failure(job).is_none()
        && cluster.failure_holder(job).is_some()
        && cluster.courier(job).is_some();

    let runs = || cluster.runs(job.first_run());
    let has_snapshot = runs().any(|run| run.spec.snapshot.is_some());

    let subtask_failure = cluster
        .unsaved_subtask(job)
        .and_then(|subtask| Some(subtask.failure.as_ref()?.message.clone()));

    FolderResults {
        label: Some(cluster.job_label(job)),
        snapshot: job.spec.snapshot.as_deref().cloned(),
        is_busy: is_delivering || cluster.is_saving(job),
        runs: if has_snapshot {
            runs().map(|run| run.id.to_string()).collect()
        } else {
            Vec::new()
        },
        is_callers: cluster.exact_owner(job.key).as_ref() == caller.who(cluster).person(),
        unsaved: subtask_failure,
        delay: cluster.unsent(cluster.current_run(job), None),
        ..FolderResults::default()
    }
}

async fn discard(
    request: HttpRequest,
    caller: BatchCaller,
    api: web::Data<BatchApi>,
) -> Result<CustomAnswer<()>, Error> {
    let removals = with_job(&api, &caller, &request, |_, _, stored| {
        Some(stored.into_iter().flat_map(JobResults::discarding).collect())
    });

    let removals: Vec<Vec<_>> = removals.await?;
    for batch in removals.chunks(RESULTS_MAX) {
        futures::future::try_join_all(
            batch.iter().map(|actions| propose(&api.engine, caller.account, actions.clone())),
        )
        .await?;
    }
    Ok(CustomAnswer::empty(StatusCode::OK))
}

async fn download_result(
    request: HttpRequest,
    caller: BatchCaller,
    query: web::Query<ResultsQuery>,
    api: web::Data<BatchApi>,
    chunks: web::Data<ChunkStore>,
) -> Result<HttpResponse, Error> {
    let content =
        with_job(&api, &caller, &request, |_, _, stored| Some(stored?.named(&query.name)?.content))
            .await?;

    // Honour a range, so that a client can resume an interrupted transfer.
    let range = request.headers().get("ocp-range").and_then(|range| {
        range.to_str().ok()?.strip_prefix("bytes=")?.strip_suffix('-')?.parse().ok()
    });
    let offset = content.length.min(range.unwrap_or(0));
    Ok(HttpResponse::Ok().no_chunking(content.length - offset).streaming(read::stream(
        ChunkStore::clone(&chunks),
        content,
        offset..content.length,
    )))
}

async fn record_delivery(
    request: HttpRequest,
    caller: BatchCaller,
    query: web::Query<ResultsQuery>,
    api: web::Data<BatchApi>,
    SignedJson(reported): SignedJson<Delivery>,
) -> Result<CustomAnswer<()>, Error> {
    let delivery = crate::folder_snapshots::bounded_delivery(&reported);
    let actions = with_job(&api, &caller, &request, |cluster, job, stored| {
        let result = stored?.named(&query.name)?;
        // Remove the task's earlier undelivered logs, because the delivered result already
        // contains their lines.
        let logs = job
            .into_iter()
            .flat_map(|job| cluster.waiting_results(job, Some(&result.task)))
            .filter(|log| log.is_log() && log.name < result.name);
        Some(logs.flat_map(|log| log.removal()).chain(result.record(&Ok(delivery))).collect())
    });
    propose(&api.engine, caller.account, actions.await?).await?;
    Ok(CustomAnswer::empty(StatusCode::OK))
}
