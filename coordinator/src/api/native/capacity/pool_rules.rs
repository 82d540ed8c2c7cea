//! `/lote/pools`: the scheduling rules of pools (`lote pool set`), and the check of time limits
//! against them. Signed like a Batch request.

use crate::api::batch::{BatchApi, BatchCaller, RouteAccess, SignedJson};
use crate::api::error::{Code, Error};
use crate::api::native::{CustomAnswer, TableRoutes};
use crate::auth::rights::Right;
use crate::clock;
use actix_web::http::StatusCode;
use actix_web::web;
use lote_api::capacity::pools::PoolRulesView;
use lote_api::routes;
use lote_core::scheduling::Forecast;
use lote_core::state::{Action, Cluster, PoolRecord, Precondition, TaskRecord};
use lote_types::format::duration;
use lote_types::model::{PoolId, PoolKey, Span};
use lote_types::spec::{JobPatch, PoolRulesPatch};
use std::cell::OnceCell;

/// Registers the routes; call this before any catch-all service is registered.
pub fn service(config: &mut web::ServiceConfig) {
    config.serve(routes::LIST_POOL_RULES, RouteAccess::May(Right::See), list);
    config.serve(routes::SET_POOL_RULES, RouteAccess::May(Right::Operate), set_rules);
    config.serve(routes::SET_MAY_IDLE, RouteAccess::May(Right::Operate), set_may_idle);
}

fn view(pool: &PoolRecord, default: Option<PoolKey>) -> PoolRulesView {
    PoolRulesView {
        pool: pool.id.to_string(),
        is_default: default == Some(pool.key),
        rules: pool.spec.rules.clone(),
    }
}

async fn list(
    BatchCaller { account, .. }: BatchCaller,
    api: web::Data<BatchApi>,
) -> Result<Vec<PoolRulesView>, Error> {
    Ok(api.engine.read(|cluster| {
        let default = cluster.default_pool(account).map(|pool| pool.key);
        cluster.pools(account, None).map(|pool| view(pool, default)).collect::<Vec<_>>()
    }))
}

async fn set_rules(
    BatchCaller { account, .. }: BatchCaller,
    pool: web::Path<String>,
    api: web::Data<BatchApi>,
    SignedJson(patch): SignedJson<PoolRulesPatch>,
) -> Result<PoolRulesView, Error> {
    let not_found =
        || Error::new(Code::PoolNotFound).because(format!("There is no pool `{pool}`."));
    let id = PoolId::new(&pool).map_err(|_| not_found())?;
    api.engine
        .propose(account, Action::PoolRulesSet { pool: id.clone(), patch: Box::new(patch) })
        .await??;

    let found = api.engine.read(|cluster| {
        Some(view(
            cluster.pool_by_id(account, &id)?,
            cluster.default_pool(account).map(|pool| pool.key),
        ))
    });
    found.ok_or_else(not_found)
}

async fn set_may_idle(
    BatchCaller { account, .. }: BatchCaller,
    job: web::Path<String>,
    api: web::Data<BatchApi>,
    SignedJson(may_idle): SignedJson<bool>,
) -> Result<CustomAnswer<()>, Error> {
    api.engine.linearize().await?;
    for run in api.engine.read(|cluster| {
        crate::api::native::job_control::change_resources::open_runs(cluster, account, &job)
    })? {
        let patch = Box::new(JobPatch { may_idle: Some(may_idle), ..JobPatch::default() });
        api.engine
            .propose(
                account,
                Action::JobPatch { job: run.id, condition: Precondition::default(), patch },
            )
            .await??;
    }
    Ok(CustomAnswer::empty(StatusCode::NO_CONTENT))
}

/// Says why only an operator may give a task the time limit `limit`: the limit would exceed the
/// pool's maximum, or the task would then delay a reservation or a drain. `None` if everyone may.
/// `forecast` keeps the plan between calls.
pub(crate) fn operator_required_reason(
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
    let forecast = forecast.get_or_init(|| Forecast::compute(cluster, now));
    let reserved = forecast.reservations().iter().filter(|reservation| reservation.job != job.key);
    let reserved = reserved.flat_map(|reservation| {
        reservation.hosts.iter().map(|host| (*host, reservation.needed_from))
    });
    let drained =
        cluster.hosts().filter_map(|host| Some((host.key, cluster.planned_drain(host.key)?.at)));

    let mut conflicts = reserved.chain(drained).filter(|(_, needed_from)| end > *needed_from);
    let (host, needed_from) = conflicts.find(|(host, _)| {
        cluster.claims_on_machine(*host).any(|(holder, _)| holder.key == task.key)
    })?;
    Some(format!(
        "the task's machine `{}` is needed from {needed_from} onwards for a reservation or a \
         planned drain",
        cluster.host(host)?.name
    ))
}
