//! `/lote/jobs`: creates jobs together with their first tasks, for the command `lote job submit` in
//! release 8974e15. Either all jobs are created or none. Signed like a Batch request.

use super::job_dependencies::LegacyDependency;
use crate::api::batch::requests::{job, task};
use crate::api::batch::{self, BatchApi, BatchCaller, RouteAccess, access};
use crate::api::error::{Code, Error};
use crate::api::native::job_control::arrays::AddArrayRequest;
use crate::api::native::job_control::task_resources::ResourcesBody;
use crate::api::native::job_control::vouched_tasks;
use crate::api::native::job_control::vouched_tasks::VouchedRequest;
use crate::api::native::{ReadsBody, TableRoutes};
use crate::auth::rights::{Principal, Right};
use actix_web::web;
use lote_api::routes;
use lote_core::state::command::{FirstTasks, JobWithTasks};
use lote_core::state::{Action, ClusterVersion};
use lote_types::model::Person;
use serde::Deserialize;
use serde_json::{Map, Value, json};

/// Registers the route; call this before registering any catch-all route.
pub fn service(config: &mut web::ServiceConfig) {
    config.serve(routes::CREATE_JOBS, RouteAccess::May(Right::Add), create_jobs);
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct LegacyNewJob {
    /// The job's properties, as in the body of `POST /jobs`.
    job: Map<String, Value>,
    /// Jobs that have to end first; they may be earlier jobs of the same request.
    #[serde(default)]
    after: Vec<LegacyDependency>,
    /// The resources that each task requests.
    resources: Option<ResourcesBody>,
    /// The job's tasks, as in the body of `POST /jobs/{id}/addtaskcollection`.
    #[serde(default)]
    tasks: Vec<Value>,
    /// A task array, as an alternative to `tasks`.
    array: Option<AddArrayRequest>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct LegacyNewJobs {
    jobs: Vec<LegacyNewJob>,
}

#[derive(Debug, Deserialize)]
#[serde(untagged)]
enum LegacySubmitRequest {
    /// A request with a voucher: a worker's signed statement of which user sent it. The tasks run
    /// as that user. `request` is the text of a [`LegacyNewJobs`].
    Vouched(VouchedRequest),
    /// A request without a worker's statement of who sent it. The JSON is parsed later, so that
    /// errors can name the invalid field.
    Plain(Value),
}

impl ReadsBody<Value> for batch::SignedJson<LegacySubmitRequest> {}

impl LegacyNewJob {
    fn into_job(
        self,
        principal: &Principal,
        person: Option<&Person>,
    ) -> Result<JobWithTasks, Error> {
        let LegacyNewJob { job, after, resources, tasks, array } = self;
        let mut spec = job::add(Value::Object(job).to_string().as_bytes())?;
        access::authorize_new_job(principal, &mut spec)?;

        let tasks = match array {
            Some(_) if !tasks.is_empty() => {
                let reason = "Specify either `tasks` or `array` when you create a job; you can add \
                              more tasks later.";
                return Err(Error::property("tasks", &tasks.len().to_string(), reason));
            }
            Some(array) => {
                let mut array = array.into_tasks()?;
                person.map_or(Ok(()), |person| {
                    vouched_tasks::run_as(&mut array.task, person, principal)
                })?;
                FirstTasks::Array(Box::new(array))
            }
            None => {
                let mut parsed = Vec::new();
                for item in task::collection(json!({ "value": tasks }).to_string().as_bytes())? {
                    let mut added = item.task.map_err(|error| error.with("TaskId", &item.id))?;
                    person.map_or(Ok(()), |person| {
                        vouched_tasks::run_as(&mut added, person, principal)
                    })?;
                    parsed.push(added);
                }
                FirstTasks::Few(parsed)
            }
        };

        let after = after.into_iter().map(LegacyDependency::parse).collect::<Result<_, _>>()?;
        spec.request = resources.map(|resources| Box::new(resources.into()));
        Ok(JobWithTasks { spec, after, tasks })
    }
}

async fn propose(
    api: &BatchApi,
    caller: &BatchCaller,
    request: LegacySubmitRequest,
) -> Result<(), Error> {
    let principal = &api.engine.read(|cluster| caller.who(cluster));
    let version = api.engine.version();
    if version < ClusterVersion::V10 {
        let reason = format!(
            "Creating a job together with its tasks needs cluster version 10, but the cluster is \
             at version {version}."
        );
        return Err(Error::new(Code::NotImplemented).because(reason));
    }

    let invalid =
        |error: serde_json::Error| Error::new(Code::InvalidRequestBody).because(error.to_string());
    let (jobs, person) = match &request {
        LegacySubmitRequest::Plain(body) => {
            (LegacyNewJobs::deserialize(body).map_err(invalid)?, None)
        }
        LegacySubmitRequest::Vouched(vouched) => {
            let person = vouched.person(api, principal)?;
            (serde_json::from_str(&vouched.request).map_err(invalid)?, Some(person))
        }
    };

    let jobs: Vec<JobWithTasks> = jobs
        .jobs
        .into_iter()
        .map(|job| job.into_job(principal, person))
        .collect::<Result<_, _>>()?;
    api.engine.propose(caller.account, Action::JobsMake { jobs }).await??;
    Ok(())
}

async fn create_jobs(
    caller: BatchCaller,
    api: web::Data<BatchApi>,
    batch::SignedJson(body): batch::SignedJson<LegacySubmitRequest>,
) -> Result<Value, Error> {
    propose(&api, &caller, body).await?;
    Ok(json!({}))
}
