//! Accepts a job's snapshot, and serves its results: the routes of [`lote_api::folder`] apart from
//! [`super::look`].

use super::{refuse, results};
use crate::api::batch::errors::{Code, Error};
use crate::api::batch::{BatchApi, Caller, For, Pages, SignedJson, lookup};
use crate::api::blob::reserved;
use crate::auth::percent_decode;
use crate::auth::rights::Right;
use crate::folders::propose;
use actix_web::http::Method;
use actix_web::{HttpRequest, HttpResponse, web};
use lote_api::folder::{Results, TaskResult, deleted_results_path, results_path};
use lote_core::state::folders::JobResults;
use lote_core::state::{Cluster, ClusterVersion, JobRecord};
use lote_shared::chunks::{ChunkStore, read};
use lote_shared::folders::patterns::SyncPatterns;
use lote_types::model::{HostKey, Person};
use lote_types::protocol::folder::Delivery;
use lote_types::protocol::results::{RESULTS_PROTOCOL, ResultOrigin};
use lote_types::spec::folder::Snapshot;
use lote_types::versions::delivery::unknown_origin;
use serde::Deserialize;

const RESULTS_MAX: usize = 1_000;

/// Registers the routes.
pub fn service(config: &mut web::ServiceConfig, chunks: ChunkStore) {
    config.app_data(web::Data::new(chunks));
    // Require `Change` even for reading, because `--share` does not share a job's folder.
    // A deleted job has no rights of its own, so only its owner's container is searched.
    for (right, path) in
        [(Right::Change, results_path("{job}")), (Right::Add, deleted_results_path("{deleted}"))]
    {
        config.page(For::May(right), Method::GET, &path, list);
        config.page(For::May(right), Method::DELETE, &path, discard);
        config.page(For::May(right), Method::GET, &format!("{path}/result"), tree);
        config.page(For::May(right), Method::POST, &format!("{path}/result"), record);
    }
}

pub(super) fn container(caller: &Caller) -> String {
    reserved::snapshots_of(caller.rights.user().map(|user| user.id))
}

/// Checks a submitted snapshot, and sets the fields that a request cannot set.
pub(crate) async fn accept(
    api: &BatchApi,
    caller: &Caller,
    wanted: &Snapshot,
    person: Option<&Person>,
) -> Result<Snapshot, Error> {
    let mut snapshot =
        Snapshot { container: container(caller), person: person.cloned(), ..wanted.clone() };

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

        results::check_use(cluster, caller, &snapshot.container)?;
        let checked = if cluster.version() >= ClusterVersion::V11 {
            snapshot.check().and_then(|()| cluster.trees_of(caller.account, &snapshot))
        } else {
            Err("no folder comes along until the cluster is upgraded (`lote upgrade status`)"
                .to_owned())
        };

        // A coordinator of release 7732dae would drop the member, and so come to another state.
        if cluster.version() < ClusterVersion::V12 {
            snapshot.identity = None;
        }

        checked
            .and_then(|_| check_sync(cluster, &snapshot))
            .map_err(|why| Error::property("snapshot", "", why))
    })?;

    Ok(snapshot)
}

fn check_sync(cluster: &Cluster, snapshot: &Snapshot) -> Result<(), String> {
    if snapshot.sync.is_empty() {
        return Ok(());
    }

    if cluster.version() < ClusterVersion::V12 {
        return Err("--sync works once the cluster is upgraded (`lote upgrade status`)".to_owned());
    }
    if snapshot.courier.is_some_and(|host| !cluster.host_speaks(host, RESULTS_PROTOCOL)) {
        return Err("--sync works once the worker of the submitting machine is upgraded".to_owned());
    }

    SyncPatterns::new(&snapshot.sync).map(drop)
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Parameters {
    after: String,
    name: String,
}

/// Calls `look` with the job that the path names, unless it is deleted, and with its results, if it
/// has any.
async fn with_job<T>(
    api: &BatchApi,
    caller: &Caller,
    request: &HttpRequest,
    look: impl FnOnce(&Cluster, Option<&JobRecord>, Option<JobResults>) -> Option<T>,
) -> Result<T, Error> {
    let name = |part| request.match_info().get(part).map(|name| percent_decode(name, false));

    api.engine.linearize().await?;
    api.engine.read(|cluster| {
        let found = if let Some(name) = name("deleted") {
            let results =
                cluster.results_of_deleted(caller.account, caller.who(cluster).person(), &name);
            look(cluster, None, Some(results.ok_or(Code::JobNotFound)?))
        } else {
            let key = lookup::job_key(cluster, caller.account, &name("job").unwrap_or_default())?;
            let job = cluster.job(key).ok_or(Code::JobNotFound)?;
            look(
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
    caller: Caller,
    asked: web::Query<Parameters>,
    api: web::Data<BatchApi>,
) -> HttpResponse {
    let found = with_job(&api, &caller, &request, |cluster, job, stored| {
        let mut page = match job {
            Some(job) => describe(cluster, &caller, job),
            None => Results {
                runs: vec![stored?.job.0.to_string()],
                is_callers: true,
                ..Results::default()
            },
        };
        let (Some(stored), false) = (stored, page.is_busy) else { return Some(page) };

        let current = stored
            .after(&asked.after)
            .filter(|result| !result.is_log() && !result.is_outdated(stored.container));
        for result in current.take(RESULTS_MAX) {
            let origin = match job {
                Some(job) => cluster.origin_of(job, &result),
                None => ResultOrigin { facts: result.facts, ..unknown_origin(result.task.clone()) },
            };

            let delivery = result.outcome.and_then(Result::ok);
            page.results.push(TaskResult {
                name: result.name,
                task: result.task,
                serial: result.serial,
                origin: Some(origin),
                delivery,
            });
        }

        page.has_more = page.results.len() == RESULTS_MAX;
        Some(page)
    });
    found.await.map_or_else(|error| refuse(&error), |results| HttpResponse::Ok().json(results))
}

/// Fills in all but the list of results.
fn describe(cluster: &Cluster, caller: &Caller, job: &JobRecord) -> Results {
    let is_delivering = cluster.delivery_failure(job).is_none()
        && cluster.failure_holder(job).is_some_and(|next| cluster.can_deliver(job, &next));

    let runs = || cluster.runs(job.first_run());
    let has_snapshot = runs().any(|run| run.spec.snapshot.is_some());

    let of_subtask = cluster
        .unsaved_subtask(job)
        .and_then(|subtask| Some(subtask.failure.as_ref()?.message.clone()));

    Results {
        snapshot: job.spec.snapshot.as_deref().cloned(),
        is_busy: is_delivering || cluster.is_saving(job),
        runs: if has_snapshot {
            runs().map(|run| run.id.to_string()).collect()
        } else {
            Vec::new()
        },
        is_callers: cluster.exact_owner(job.key).as_ref() == caller.who(cluster).person(),
        unsaved: of_subtask,
        delay: cluster.unsent(cluster.current_run(job), None),
        ..Results::default()
    }
}

async fn discard(request: HttpRequest, caller: Caller, api: web::Data<BatchApi>) -> HttpResponse {
    let discarded = async {
        let all = with_job(&api, &caller, &request, |_, _, stored| {
            Some(stored.into_iter().flat_map(JobResults::discarding).collect())
        });

        let all: Vec<Vec<_>> = all.await?;
        for some in all.chunks(RESULTS_MAX) {
            futures::future::try_join_all(
                some.iter().map(|actions| propose(&api.engine, caller.account, actions.clone())),
            )
            .await?;
        }

        Ok::<_, Error>(())
    };
    discarded.await.map_or_else(|error| refuse(&error), |()| HttpResponse::Ok().finish())
}

async fn tree(
    request: HttpRequest,
    caller: Caller,
    asked: web::Query<Parameters>,
    api: web::Data<BatchApi>,
    chunks: web::Data<ChunkStore>,
) -> HttpResponse {
    match with_job(&api, &caller, &request, |_, _, stored| {
        Some(stored?.named(&asked.name)?.content)
    })
    .await
    {
        Ok(content) => {
            // Honour a range, so that a client can resume an interrupted transfer.
            let range = request.headers().get("ocp-range").and_then(|range| {
                range.to_str().ok()?.strip_prefix("bytes=")?.strip_suffix('-')?.parse().ok()
            });
            let from = content.length.min(range.unwrap_or(0));
            HttpResponse::Ok().no_chunking(content.length - from).streaming(read::stream(
                ChunkStore::clone(&chunks),
                content,
                from..content.length,
            ))
        }
        Err(error) => refuse(&error),
    }
}

async fn record(
    request: HttpRequest,
    caller: Caller,
    asked: web::Query<Parameters>,
    SignedJson(told): SignedJson<Delivery>,
    api: web::Data<BatchApi>,
) -> HttpResponse {
    let recorded = async {
        let delivery = crate::folders::bounded(&told);
        let actions = with_job(&api, &caller, &request, |cluster, job, stored| {
            let result = stored?.named(&asked.name)?;
            // Remove the task's earlier undelivered logs, because the delivered result already
            // contains their lines.
            let logs = job
                .into_iter()
                .flat_map(|job| cluster.waiting_results(job, Some(&result.task)))
                .filter(|log| log.is_log() && log.name < result.name);
            Some(logs.flat_map(|log| log.removal()).chain(result.record(&Ok(delivery))).collect())
        });

        Ok::<_, Error>(propose(&api.engine, caller.account, actions.await?).await?)
    };
    recorded.await.map_or_else(|error| refuse(&error), |()| HttpResponse::Ok().finish())
}
