//! Autoscale operations of a pool: enable, disable, and evaluate a formula (`autoscale.md` §1.2).

use super::pools::pool_id_in_path;
use super::{changed_response, resource_response};
use crate::api::batch::errors::{Code, Error};
use crate::api::batch::http_response::BatchResponse;
use crate::api::batch::request_context::BatchCall;
use crate::api::batch::requests::autoscale as requests;
use crate::api::batch::{lookup, responses};
use lote_core::leader::scaling::FormulaContext;
use lote_core::state::pools::autoscale::ScalingRun;
use lote_core::state::{Action, Precondition};
use lote_types::model::PoolState;

pub async fn enable(call: &BatchCall<'_>) -> Result<BatchResponse, Error> {
    let change = requests::enable(&call.body)?;
    let pool = pool_id_in_path(call)?;
    let condition = call.condition()?;

    // If the pool may not be changed now, report that before any error in the formula.
    call.read(|cluster| {
        let record = lookup::pool_record(cluster, call.account, call.parameter(0))?;
        Ok::<_, Error>(cluster.may_change_scaling(record.key, call.now.max(cluster.clock()))?)
    })
    .await??;
    requests::check(&change)?;

    let action = Action::PoolAutoScale { pool, condition, change: Some(Box::new(change)) };
    Ok(changed_response(&call.propose(action).await?, call.address.clone()))
}

pub async fn disable(call: &BatchCall<'_>) -> Result<BatchResponse, Error> {
    let action = Action::PoolAutoScale {
        pool: pool_id_in_path(call)?,
        condition: Precondition::default(),
        change: None,
    };
    Ok(changed_response(&call.propose(action).await?, call.address.clone()))
}

/// Evaluates a formula for a pool without applying the result.
pub async fn evaluate(call: &BatchCall<'_>) -> Result<BatchResponse, Error> {
    let text = requests::evaluate(&call.body)?;

    let context = call.read(|cluster| {
        let record = lookup::pool_record(cluster, call.account, call.parameter(0))?;
        if record.state == PoolState::Deleting {
            return Err(Error::new(Code::PoolBeingDeleted));
        }
        if cluster.pool_scaling(record.key).is_none_or(|scaling| scaling.settings.is_none()) {
            let detail = "A formula can be evaluated only on a pool that has enableAutoScale set.";
            return Err(Error::new(Code::OperationInvalidForCurrentState).because(detail));
        }
        FormulaContext::of(cluster, record.key, call.now)
            .ok_or_else(|| Error::new(Code::PoolNotFound))
    });
    let context = context.await??;

    let now = context.now;
    let formula = requests::parse(&text)?;
    // Evaluation can be slow, so keep it off the threads that serve requests.
    let run = tokio::task::spawn_blocking(move || context.run(&formula)).await;
    let run = run.map_err(|_| Error::new(Code::InternalError))?;
    let run = ScalingRun::new(now, &run);

    Ok(resource_response(call, "Microsoft.Azure.Batch.Protocol.Entities.AutoScaleRun", |object| {
        responses::pool::write_run(object, &run);
    }))
}
