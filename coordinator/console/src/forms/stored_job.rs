//! Lets the job form submit and resume a stored job, by the steps of `lote submit`.

use crate::PageRequest;
use lote_api::stored_jobs::plan::PlanRequest;
use lote_api::stored_jobs::selection::{self, StoredJobCluster};
use lote_api::stored_jobs::{StampsPage, StampsRequest};
use lote_api::submission::Submission;
use lote_api::task_table::TaskRow;
use lote_coordinator::api::batch::errors::{Code, Error};
use lote_coordinator::api::batch::{BatchApi, BatchCaller};
use lote_coordinator::api::native::submission::{plan, resume, stored};
use lote_coordinator::api::native::task_table;
use lote_core::state::{Action, Precondition};
use lote_types::model::result_stamp::Fingerprint;
use lote_types::model::{JobId, TaskId};

/// Has the submission checked, and with `resumes` leaves only the tasks that have to run. Returns
/// the request for [`save_recipe`], unless the job needs no new recipe.
pub(super) async fn select_tasks(
    request: &PageRequest,
    submission: &mut Submission,
    resumes: bool,
) -> Result<Option<PlanRequest>, Error> {
    let api = &request.console.api;
    let caller = &request.visitor.caller;
    let cluster = OwnCluster { api, caller };

    let mut next_run = None;
    if resumes {
        next_run = match resume::find_next_run(api, caller, &submission.id).await {
            Err(error) if error.code == Code::JobNotFound => None,
            found => Some(found?.id),
        };
    }

    let whole =
        PlanRequest { submission: submission.clone(), resumes, next_run, ..PlanRequest::default() };
    let files = &request.console.blobs.storage;
    let Some(plan) = plan::plan(api, files, caller, whole.clone()).await? else {
        let (results, _) = selection::read_results(&cluster, submission).await?;
        if resumes {
            selection::resume(&cluster, submission, &results, whole.next_run).await?;
        }
        return Ok(None);
    };

    if plan.abandoned_tasks > 0 {
        selection::delete_abandoned_tasks(&cluster, submission).await?;
    }
    *submission = plan.apply(whole.clone());
    Ok(plan.recipe_serial.is_none().then_some(whole))
}

/// Call this when the submission has been accepted.
pub(super) async fn save_recipe(request: &PageRequest, whole: PlanRequest) -> Result<(), Error> {
    let files = &request.console.blobs.storage;
    plan::save_recipe(&request.console.api, files, &request.visitor.caller, whole).await.map(drop)
}

struct OwnCluster<'a> {
    api: &'a BatchApi,
    caller: &'a BatchCaller,
}

impl StoredJobCluster for OwnCluster<'_> {
    type Error = Error;

    async fn stamps(&self, request: &StampsRequest) -> Result<StampsPage, Error> {
        stored::stamps(self.api, self.caller, request).await
    }

    async fn fingerprints(
        &self,
        submission: Submission,
    ) -> Result<Vec<Option<Fingerprint>>, Error> {
        let mut fingerprints = Vec::new();
        for page in submission.into_pages() {
            fingerprints.extend(stored::fingerprints(self.api, self.caller, page).await?);
        }
        Ok(fingerprints)
    }

    async fn tasks(&self, job: &str, _: bool) -> Result<Vec<TaskRow>, Error> {
        let mut tasks = Vec::new();
        let mut after = None;
        loop {
            let page =
                task_table::build_page(&self.api.engine, self.caller, job, after.as_deref())?;
            tasks.extend(page.tasks);
            after = page.next;
            if after.is_none() {
                return Ok(tasks);
            }
            tokio::task::yield_now().await;
        }
    }

    /// Only its owner can resume a job, so the caller may delete its tasks.
    async fn delete_tasks(&self, tasks: &[&TaskRow]) -> Result<(), Error> {
        for row in tasks {
            let job = JobId::new(&row.run).map_err(|_| Code::JobNotFound)?;
            let task = TaskId::new(&row.id).map_err(|_| Code::TaskNotFound)?;
            let delete = Action::TaskDelete { job, task, condition: Precondition::default() };
            self.api.engine.propose(self.caller.account, delete).await??;
        }
        Ok(())
    }
}
