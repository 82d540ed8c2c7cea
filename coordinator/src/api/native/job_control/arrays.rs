//! `/lote/jobs/{job}/array`: adds one task for every number of a range, for
//! `lote job submit --array`. Signed like a Batch request. The added tasks are ordinary tasks of
//! the job; the cluster state stores their shared settings once.

use crate::api::batch::requests::task;
use crate::api::batch::{self, BatchApi, BatchCaller, RouteAccess, lookup};
use crate::api::error::{Code, Error};
use crate::api::native::{ReadsBody, TableRoutes};
use crate::auth::rights::Right;
use actix_web::web;
use lote_api::job_status::jobs::ArrayProgress;
use lote_api::routes;
use lote_core::state::Action;
use lote_core::state::command::{SteppedRange, TaskArray};
use lote_types::model::{AccountId, JobId};
use serde::Deserialize;
use serde_json::{Map, Value};

/// Registers the routes; call this before any catch-all service is registered.
pub fn service(config: &mut web::ServiceConfig) {
    config.serve(routes::ADD_ARRAY, RouteAccess::May(Right::Change), add);
    config.serve(routes::ARRAY_PROGRESS, RouteAccess::May(Right::See), get_progress);
}

fn default_step() -> u32 {
    1
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(in crate::api) struct AddArrayRequest {
    first: u32,
    last: u32,
    #[serde(default = "default_step")]
    step: u32,
    /// As in `POST /jobs/{id}/tasks`, but without an id: each task's id is its number.
    task: Map<String, Value>,
}

impl ReadsBody<Value> for batch::SignedJson<AddArrayRequest> {}

impl AddArrayRequest {
    pub(in crate::api) fn into_tasks(mut self) -> Result<TaskArray, Error> {
        let invalid =
            |name, value: u32, reason| Err(Error::property(name, &value.to_string(), reason));
        if self.step == 0 {
            return invalid("step", 0, "it must be at least 1");
        }
        let Some(steps) = self.last.checked_sub(self.first).map(|range| range / self.step) else {
            return invalid("last", self.last, "it must not be less than `first`");
        };

        if self.task.insert("id".to_owned(), self.first.to_string().into()).is_some() {
            return Err(Error::new(Code::UnsupportedProperty)
                .because("The tasks of an array use their numbers as ids, so an id cannot be set.")
                .with("PropertyName", "task.id"));
        }
        let task = task::add(Value::Object(self.task).to_string().as_bytes())?;

        let numbers =
            SteppedRange { first: self.first, step: self.step, count: steps.saturating_add(1) };
        Ok(TaskArray { numbers, task })
    }
}

async fn propose_array(
    api: &BatchApi,
    account: AccountId,
    job: &str,
    array: AddArrayRequest,
) -> Result<(), Error> {
    let job = JobId::new(job).map_err(|_| Code::JobNotFound)?;
    let action = Action::ArrayAdd { job, array: Box::new(array.into_tasks()?) };
    api.engine.propose(account, action).await??;
    Ok(())
}

async fn add(
    BatchCaller { account, .. }: BatchCaller,
    job: web::Path<String>,
    api: web::Data<BatchApi>,
    batch::SignedJson(body): batch::SignedJson<AddArrayRequest>,
) -> Result<ArrayProgress, Error> {
    propose_array(&api, account, &job, body).await?;
    read_progress(&api, account, &job).await
}

/// Returns how many tasks of an array are still to be added to the job; they are added
/// automatically.
async fn get_progress(
    BatchCaller { account, .. }: BatchCaller,
    job: web::Path<String>,
    api: web::Data<BatchApi>,
) -> Result<ArrayProgress, Error> {
    read_progress(&api, account, &job).await
}

async fn read_progress(
    api: &BatchApi,
    account: AccountId,
    job: &str,
) -> Result<ArrayProgress, Error> {
    api.engine.linearize().await?;

    let remaining = api.engine.read(|cluster| {
        lookup::job_key(cluster, account, job).map(|job| cluster.array_left(job))
    })?;
    Ok(ArrayProgress { tasks_to_come: remaining })
}
