//! Autoscale operations of a pool: enable, disable, and evaluate a formula (`autoscale.md` §1.2).

use super::pools::named;
use super::{element, written};
use crate::api::batch::call::Call;
use crate::api::batch::errors::{Code, Error};
use crate::api::batch::requests::autoscale as requests;
use crate::api::batch::response::Answer;
use crate::api::batch::{answers, lookup};
use lote_core::leader::scaling::FormulaContext;
use lote_core::state::autoscale::ScalingRun;
use lote_core::state::{Action, Condition};
use lote_types::model::PoolState;

pub async fn enable(call: &Call<'_>) -> Result<Answer, Error> {
    let change = requests::enable(&call.body)?;
    let pool = named(call)?;
    let condition = call.condition()?;

    // If the pool may not be changed now, report that before any error in the formula.
    call.read(|cluster| {
        let record = lookup::pool_record(cluster, call.account, call.parameter(0))?;
        Ok::<_, Error>(cluster.may_change_scaling(record.key, call.now.max(cluster.clock()))?)
    })
    .await??;
    requests::check(&change)?;

    let action = Action::PoolAutoScale { pool, condition, change: Some(Box::new(change)) };
    Ok(written(&call.propose(action).await?, call.address.clone()))
}

pub async fn disable(call: &Call<'_>) -> Result<Answer, Error> {
    let action =
        Action::PoolAutoScale { pool: named(call)?, condition: Condition::default(), change: None };
    Ok(written(&call.propose(action).await?, call.address.clone()))
}

/// Evaluates a formula for a pool without applying the result.
pub async fn evaluate(call: &Call<'_>) -> Result<Answer, Error> {
    let text = requests::evaluate(&call.body)?;

    let situation = call.read(|cluster| {
        let record = lookup::pool_record(cluster, call.account, call.parameter(0))?;
        if record.state == PoolState::Deleting {
            return Err(Error::new(Code::PoolBeingDeleted));
        }
        if cluster.pool_scaling(record.key).is_none_or(|scaling| scaling.settings.is_none()) {
            let detail = "Only a pool that has enableAutoScale can try formulas.";
            return Err(Error::new(Code::OperationInvalidForCurrentState).because(detail));
        }
        FormulaContext::of(cluster, record.key, call.now)
            .ok_or_else(|| Error::new(Code::PoolNotFound))
    });
    let situation = situation.await??;

    let now = situation.now;
    let formula = requests::parse(&text)?;
    // Evaluation can be slow, so keep it off the threads that serve requests.
    let run = tokio::task::spawn_blocking(move || situation.run(&formula)).await;
    let run = run.map_err(|_| Error::new(Code::InternalError))?;
    let run = ScalingRun::new(now, &run);

    Ok(element(call, "Microsoft.Azure.Batch.Protocol.Entities.AutoScaleRun", |object| {
        answers::pool::write_run(object, &run);
    }))
}
