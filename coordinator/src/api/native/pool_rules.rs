//! `/lote/pools`: the scheduling rules of pools (`lote pool set`), and the check of time limits
//! against them. Signed like a Batch request.

use super::refuse;
use crate::api::batch::errors::{Code, Error};
use crate::api::batch::{BatchApi, Caller, For, Pages, SignedJson};
use crate::auth::rights::Right;
use crate::clock;
use actix_web::http::Method;
use actix_web::{HttpResponse, web};
use lote_api::pools::{PATH, PoolView, may_idle_path};
use lote_core::scheduling::Forecast;
use lote_core::state::{Action, Cluster, Condition, PoolRecord, TaskRecord};
use lote_types::model::{PoolId, PoolKey, Span};
use lote_types::spec::{JobPatch, PoolRulesPatch};
use lote_types::words::duration;
use std::cell::OnceCell;

/// Registers the routes; call this before any catch-all service is registered.
pub fn service(config: &mut web::ServiceConfig) {
    config.page(For::May(Right::See), Method::GET, PATH, list).page(
        For::May(Right::Operate),
        Method::POST,
        "/lote/pools/{pool}/rules",
        set,
    );
    config.page(For::May(Right::Operate), Method::POST, &may_idle_path("{job}"), set_may_idle);
}

fn view(pool: &PoolRecord, default: Option<PoolKey>) -> PoolView {
    PoolView {
        pool: pool.id.to_string(),
        is_default: default == Some(pool.key),
        rules: pool.spec.rules.clone(),
    }
}

async fn list(Caller { account, .. }: Caller, api: web::Data<BatchApi>) -> HttpResponse {
    HttpResponse::Ok().json(api.engine.read(|cluster| {
        let default = cluster.default_pool(account).map(|pool| pool.key);
        cluster.pools(account, None).map(|pool| view(pool, default)).collect::<Vec<_>>()
    }))
}

async fn set(
    Caller { account, .. }: Caller,
    pool: web::Path<String>,
    SignedJson(patch): SignedJson<PoolRulesPatch>,
    api: web::Data<BatchApi>,
) -> HttpResponse {
    let missing = || Error::new(Code::PoolNotFound).because(format!("There is no pool `{pool}`."));
    let changed = async {
        let id = PoolId::new(&pool).map_err(|_| missing())?;
        api.engine
            .propose(account, Action::PoolRulesSet { pool: id.clone(), patch: Box::new(patch) })
            .await??;

        let found = api.engine.read(|cluster| {
            Some(view(
                cluster.pool_by_id(account, &id)?,
                cluster.default_pool(account).map(|pool| pool.key),
            ))
        });
        found.ok_or_else(missing)
    };

    changed.await.map_or_else(|error: Error| refuse(&error), |view| HttpResponse::Ok().json(view))
}

async fn set_may_idle(
    Caller { account, .. }: Caller,
    job: web::Path<String>,
    SignedJson(may_idle): SignedJson<bool>,
    api: web::Data<BatchApi>,
) -> HttpResponse {
    let changed = async {
        api.engine.linearize().await?;
        for run in api.engine.read(|cluster| super::needs::open_runs(cluster, account, &job))? {
            let patch = Box::new(JobPatch { may_idle: Some(may_idle), ..JobPatch::default() });
            api.engine
                .propose(
                    account,
                    Action::JobPatch { job: run.id, condition: Condition::default(), patch },
                )
                .await??;
        }
        Ok(())
    };

    changed
        .await
        .map_or_else(|error: Error| refuse(&error), |()| HttpResponse::NoContent().finish())
}

/// Says why only an operator may give a task the time limit `limit`: the limit would exceed the
/// pool's maximum, or the task would then delay a reservation or a drain. `None` if everyone may.
/// `forecast` keeps the plan between calls.
pub fn needs_an_operator(
    cluster: &Cluster,
    task: &TaskRecord,
    limit: Span,
    forecast: &OnceCell<Forecast>,
) -> Option<String> {
    let old_ms = task.constraints.max_wall_clock.as_limit_ms()?;
    let new_ms = limit.as_limit_ms().unwrap_or(u64::MAX);
    let job = cluster.job(task.job).filter(|_| new_ms > old_ms)?;

    let rules = &cluster.pool_by_id(job.account, &job.spec.pool)?.spec.rules;
    if let Some(max_ms) = rules.exceeded_by(limit) {
        return Some(format!(
            "pool `{}` allows a time limit of at most {}",
            job.spec.pool,
            duration(max_ms)
        ));
    }

    // A task that is on no machine delays nothing.
    task.last_node?;

    let now = clock::wall();
    let end = task.running_since().unwrap_or(now).plus_ms(new_ms);
    let forecast = forecast.get_or_init(|| Forecast::of(cluster, now));
    let reserved = forecast.reservations().iter().filter(|reservation| reservation.job != job.key);
    let reserved = reserved.flat_map(|reservation| {
        reservation.hosts.iter().map(|host| (*host, reservation.needed_from))
    });
    let drained =
        cluster.hosts().filter_map(|host| Some((host.key, cluster.planned_drain(host.key)?.at)));

    let mut kept = reserved.chain(drained).filter(|(_, from)| end > *from);
    let (host, from) = kept.find(|(host, _)| {
        cluster.claims_on_machine(*host).any(|(holder, _)| holder.key == task.key)
    })?;
    Some(format!("its machine `{}` is needed from {from} on", cluster.host(host)?.name))
}
