//! `/lote/jobs`: creates jobs together with their first tasks, for the command `lote job submit` in
//! release 8974e15. Either all jobs are created or none. Signed like a Batch request.

use super::following::Other;
use crate::api::batch::errors::{Code, Error};
use crate::api::batch::requests::{job, task};
use crate::api::batch::{self, BatchApi, Caller, For, Pages, access};
use crate::api::native::arrays::Array;
use crate::api::native::people::VouchedRequest;
use crate::api::native::resources::ResourcesBody;
use crate::api::native::{people, refuse};
use crate::auth::rights::{Right, Who};
use actix_web::http::Method;
use actix_web::{HttpResponse, web};
use lote_core::state::command::{FirstTasks, WholeJob};
use lote_core::state::{Action, ClusterVersion};
use lote_types::model::{AccountId, Person};
use serde::Deserialize;
use serde_json::{Map, Value, json};

/// Registers the route; call this before registering any catch-all route.
pub fn service(config: &mut web::ServiceConfig) {
    config.page(For::May(Right::Add), Method::POST, "/lote/jobs", make);
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct NewJob {
    /// The job's properties, as in the body of `POST /jobs`.
    job: Map<String, Value>,
    /// Jobs that have to end first; they may be earlier jobs of the same request.
    #[serde(default)]
    after: Vec<Other>,
    /// The resources that each task requests.
    resources: Option<ResourcesBody>,
    /// The job's tasks, as in the body of `POST /jobs/{id}/addtaskcollection`.
    #[serde(default)]
    tasks: Vec<Value>,
    /// A task array, as an alternative to `tasks`.
    array: Option<Array>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct NewJobs {
    jobs: Vec<NewJob>,
}

#[derive(Debug, Deserialize)]
#[serde(untagged)]
enum Request {
    /// A request with a voucher: a worker's signed statement of which user sent it. The tasks run
    /// as that user. `request` is the text of a [`NewJobs`].
    Vouched(VouchedRequest),
    /// A request without a worker's statement of who sent it. The JSON is parsed later, so that
    /// errors can name the invalid field.
    Plain(Value),
}

impl NewJob {
    fn read(self, who: &Who, person: Option<&Person>) -> Result<WholeJob, Error> {
        let NewJob { job, after, resources, tasks, array } = self;
        let mut spec = job::add(Value::Object(job).to_string().as_bytes())?;
        access::take(who, &mut spec)?;

        let tasks = match array {
            Some(_) if !tasks.is_empty() => {
                let why = "a job is made with `tasks` or with an `array`; more can be added later";
                return Err(Error::property("tasks", &tasks.len().to_string(), why));
            }
            Some(array) => {
                let mut array = array.into_tasks()?;
                person.map_or(Ok(()), |person| people::run_as(&mut array.task, person, who))?;
                FirstTasks::Array(Box::new(array))
            }
            None => {
                let mut few = Vec::new();
                for item in task::collection(json!({ "value": tasks }).to_string().as_bytes())? {
                    let mut new = item.task.map_err(|error| error.with("TaskId", &item.id))?;
                    person.map_or(Ok(()), |person| people::run_as(&mut new, person, who))?;
                    few.push(new);
                }
                FirstTasks::Few(few)
            }
        };

        let after = after.into_iter().map(Other::read).collect::<Result<_, _>>()?;
        spec.request = resources.map(|resources| Box::new(resources.into()));
        Ok(WholeJob { spec, after, tasks })
    }
}

async fn propose(
    api: &BatchApi,
    (who, account): (&Who, AccountId),
    request: Request,
) -> Result<(), Error> {
    let version = api.engine.version();
    if version < ClusterVersion::V10 {
        let why = format!(
            "Jobs are made together with their tasks from cluster version 10 on; the cluster is \
             at {version}."
        );
        return Err(Error::new(Code::NotImplemented).because(why));
    }

    let invalid =
        |error: serde_json::Error| Error::new(Code::InvalidRequestBody).because(error.to_string());
    let (jobs, person) = match &request {
        Request::Plain(body) => (NewJobs::deserialize(body).map_err(invalid)?, None),
        Request::Vouched(vouched) => {
            let person = vouched.person(api, who)?;
            (serde_json::from_str(&vouched.request).map_err(invalid)?, Some(person))
        }
    };

    let jobs: Vec<WholeJob> =
        jobs.jobs.into_iter().map(|job| job.read(who, person)).collect::<Result<_, _>>()?;
    api.engine.propose(account, Action::JobsMake { jobs }).await??;
    Ok(())
}

async fn make(
    caller: Caller,
    batch::SignedJson(body): batch::SignedJson<Request>,
    api: web::Data<BatchApi>,
) -> HttpResponse {
    let who = api.engine.read(|cluster| caller.who(cluster));
    match propose(&api, (&who, caller.account), body).await {
        Ok(()) => HttpResponse::Ok().json(json!({})),
        Err(error) => refuse(&error),
    }
}
