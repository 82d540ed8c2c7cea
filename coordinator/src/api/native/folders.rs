//! The routes of [`lote_api::folder`].

use super::people::VouchedRequest;
use super::{refuse, results};
use crate::api::batch::errors::{Code, Error};
use crate::api::batch::{BatchApi, Caller, For, Pages, SignedJson, lookup};
use crate::api::blob::reserved;
use crate::auth::rights::Right;
use crate::node_files::HostFiles;
use crate::state::folders::StoredResult;
use crate::state::{Cluster, ClusterVersion, HostRecord, HostState, JobRecord};
use actix_web::http::Method;
use actix_web::{HttpRequest, HttpResponse, web};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use lote_api::folder::{HostSight, LOOK_PATH, Look, Results, Sights, TaskResult, result_path, results_path};
use lote_shared::chunks::{ChunkStore, read};
use lote_shared::model::{HostKey, Machine, Person, PoolId};
use lote_shared::protocol::folder::{Action, Delivery, FOLDER_PROTOCOL, Request, Response, Sight};
use lote_shared::spec::folder::Snapshot;
use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

const ANSWERS_WITHIN: Duration = Duration::from_secs(1);
/// The longer timeout for the submitting machine and the first other host, because their answers decide the result.
const FIRST_ANSWERS_WITHIN: Duration = Duration::from_secs(3);
const RESULTS_MAX: usize = 1_000;

/// Registers the routes. They need the app data that [`super::tunnels::service`] registers.
pub fn service(config: &mut web::ServiceConfig, chunks: ChunkStore) {
    config.app_data(web::Data::new(chunks));
    config.page(For::May(Right::Add), Method::POST, LOOK_PATH, look);
    // Require `Change` even for reading, because `--share` does not share a job's folder.
    config.page(For::May(Right::Change), Method::GET, &results_path("{job}"), list);
    config.page(For::May(Right::Change), Method::GET, &result_path("{job}"), tree);
    config.page(For::May(Right::Change), Method::POST, &result_path("{job}"), record);
}

fn container(caller: &Caller) -> String {
    reserved::snapshots_of(caller.rights.user().map(|user| user.id))
}

/// Checks a submitted snapshot, and sets the fields that a request cannot set.
pub(crate) async fn accept(
    api: &BatchApi,
    caller: &Caller,
    wanted: &Snapshot,
    person: Option<&Person>,
) -> Result<Snapshot, Error> {
    let mut snapshot = Snapshot { container: container(caller), person: person.cloned(), ..wanted.clone() };
    api.engine.linearize().await?;
    api.engine.read(|cluster| {
        // The `courier` is the worker that writes results into the submitter's folder. Without proof of the submitter's identity, that
        // worker writes as its own Unix user. So a person may choose only a worker that has nodes of their account.
        let runs_tasks =
            |host: &mut HostKey| cluster.nodes_on_host(*host).any(|node| node.account == caller.account);
        snapshot.courier.take_if(|host| person.is_none() && caller.person.is_some() && !runs_tasks(host));
        results::check_use(cluster, caller, &snapshot.container)?;
        let checked = match cluster.version() >= ClusterVersion::V11 {
            true => snapshot.check().and_then(|()| cluster.trees_of(caller.account, &snapshot)),
            false => {
                Err("no folder comes along until the cluster is upgraded (`lote upgrade status`)".to_owned())
            }
        };
        checked.map_err(|why| Error::property("snapshot", "", why))
    })?;
    Ok(snapshot)
}

async fn look(
    caller: Caller,
    SignedJson(body): SignedJson<Value>,
    api: web::Data<BatchApi>,
    files: web::Data<HostFiles>,
) -> HttpResponse {
    let answer = async {
        let (look, person): (Look, _) = VouchedRequest::open(body, &api, &caller)?;
        api.engine.linearize().await?;
        if api.engine.version() < ClusterVersion::V11 {
            return Ok(Sights::default());
        }
        let ((mut hosts, usable), now, after) = api.engine.read(|cluster| {
            let who = caller.who(cluster);
            let after =
                cluster.awaited_in((caller.account, who.person()), &look.folder, &look.name, &look.after);
            (hosts_for(cluster, &caller, &look), cluster.clock(), after)
        });
        if let Some(marker) = look.marker {
            ask(&files, &mut hosts, Request { folder: look.folder, person, action: Action::Look { marker } })
                .await;
        }
        let courier = hosts
            .iter()
            .find(|host| host.is_own && matches!(host.sight, Sight::Same { is_owner: true, .. }))
            .map(|host| host.key);
        hosts.retain(|host| usable.contains(&host.key));
        // Results delivered before this moment are already in the folder.
        Ok::<_, Error>(Sights {
            hosts,
            container: Some(container(&caller)),
            now: now.plus_ms(1),
            courier,
            after,
        })
    };
    answer.await.map_or_else(|error| refuse(&error), |sights| HttpResponse::Ok().json(sights))
}

/// Returns the hosts to query, and the subset that the job may use. A pool without nodes may later get nodes on any host.
fn hosts_for(cluster: &Cluster, caller: &Caller, look: &Look) -> (Vec<HostSight>, BTreeSet<HostKey>) {
    let pool = PoolId::new(&look.pool).ok().and_then(|id| cluster.pool_by_id(caller.account, &id));
    let of_pool: BTreeSet<HostKey> =
        pool.into_iter().flat_map(|pool| cluster.nodes_of(pool.key, None)).map(|node| node.host).collect();
    let all = || cluster.present_hosts().filter(|host| host.state != HostState::Lost);
    let is_usable = |host: &&HostRecord| {
        (of_pool.is_empty() || of_pool.contains(&host.key)) && look.hosts.admits(&host.name, &host.capacity)
    };
    let usable: BTreeSet<HostKey> = all().filter(is_usable).map(|host| host.key).collect();
    let hosts = all().map(|host| HostSight {
        key: host.key,
        name: host.name.clone(),
        sight: Sight::Unknown,
        is_own: Machine::of(&host.capacity).is_some_and(|machine| look.machine.contains(&machine.id)),
        is_old: !cluster.host_speaks(host.key, FOLDER_PROTOCOL),
        mount_obstacle: host.capacity.mount_obstacle().map(str::to_owned),
    });
    (hosts.filter(|host| host.is_own || usable.contains(&host.key)).collect(), usable)
}

async fn ask(files: &HostFiles, hosts: &mut [HostSight], request: Request) {
    let (begun, request) = (Instant::now(), &request);
    // Tracks whether a first answer is still missing from the other hosts (index 0) and from the submitter's own host (index 1).
    let mut is_awaited = [false, true].map(|is_own| hosts.iter().any(|host| host.is_own == is_own));
    let asked = hosts.iter_mut().filter(|host| !host.is_old).map(|host| async move {
        let Ok(Response::Seen(sight)) = files.ask_about_folder(host.key, request.clone()).await else {
            return None;
        };
        host.sight = sight;
        Some(host.is_own)
    });
    let mut answers: FuturesUnordered<_> = asked.collect();
    loop {
        let within = if is_awaited.contains(&true) { FIRST_ANSWERS_WITHIN } else { ANSWERS_WITHIN };
        match timeout_at(begun + within, answers.next()).await {
            Ok(Some(answer)) => answer.into_iter().for_each(|is_own| is_awaited[usize::from(is_own)] = false),
            _ => return,
        }
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Parameters {
    after: String,
    name: String,
}

async fn with_job<T>(
    api: &BatchApi,
    caller: &Caller,
    id: &str,
    look: impl FnOnce(&Cluster, &JobRecord) -> Option<T>,
) -> Result<T, Error> {
    api.engine.linearize().await?;
    api.engine.read(|cluster| {
        let job = cluster.job(lookup::job_key(cluster, caller.account, id)?).ok_or(Code::JobNotFound)?;

        look(cluster, job).ok_or(Code::FileNotFound.into())
    })
}

async fn list(
    caller: Caller,
    job: web::Path<String>,
    asked: web::Query<Parameters>,
    api: web::Data<BatchApi>,
) -> HttpResponse {
    let found = with_job(&api, &caller, &job, |cluster, job| {
        let next = cluster.waiting_results(job, None).find(|result| !result.is_log());
        let has_courier = cluster.courier(job).is_some()
            && !next.as_ref().is_some_and(|next| matches!(next.outcome, Some(Err(_))));
        let is_busy = (has_courier && next.is_some()) || cluster.is_saving(job);
        let listed = cluster
            .results(job, None, &asked.after)
            .filter(|result| !result.is_log())
            .take(if is_busy { 0 } else { RESULTS_MAX });
        let results: Vec<_> = listed
            .map(|StoredResult { name, task, outcome, .. }| TaskResult {
                name,
                task,
                delivery: outcome.and_then(Result::ok),
            })
            .collect();
        let snapshot = job.spec.snapshot.as_deref().cloned();
        let has_any = cluster.runs(job.first_run()).any(|run| run.spec.snapshot.is_some());
        let runs = cluster.runs(job.first_run()).filter(|_| has_any).map(|run| run.id.to_string()).collect();
        let is_callers = cluster.exact_owner(job.key).as_ref() == caller.who(cluster).person();
        let unsaved =
            cluster.unsaved_subtask(job).and_then(|subtask| Some(subtask.failure.as_ref()?.message.clone()));
        Some(Results {
            unsaved,
            snapshot,
            is_callers,
            is_busy,
            runs,
            has_more: results.len() == RESULTS_MAX,
            results,
        })
    });
    found.await.map_or_else(|error| refuse(&error), |results| HttpResponse::Ok().json(results))
}

async fn tree(
    request: HttpRequest,
    caller: Caller,
    job: web::Path<String>,
    asked: web::Query<Parameters>,
    api: web::Data<BatchApi>,
    chunks: web::Data<ChunkStore>,
) -> HttpResponse {
    match with_job(&api, &caller, &job, |cluster, job| Some(cluster.result(job, &asked.name)?.content)).await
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
    caller: Caller,
    job: web::Path<String>,
    asked: web::Query<Parameters>,
    SignedJson(told): SignedJson<Delivery>,
    api: web::Data<BatchApi>,
) -> HttpResponse {
    let recorded = async {
        let delivery = crate::folders::bounded(&told);
        let actions = with_job(&api, &caller, &job, |cluster, job| {
            let result = cluster.result(job, &asked.name)?;
            // Remove the task's earlier undelivered logs, because the delivered result already contains their lines.
            let logs = cluster
                .waiting_results(job, Some(&result.task))
                .filter(|log| log.is_log() && log.name < result.name);
            Some(logs.flat_map(|log| log.removal()).chain(result.record(&Ok(delivery))).collect())
        });
        Ok::<_, Error>(crate::folders::propose(&api.engine, caller.account, actions.await?).await?)
    };
    recorded.await.map_or_else(|error| refuse(&error), |()| HttpResponse::Ok().finish())
}
