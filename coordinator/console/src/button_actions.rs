//! Handles the console's buttons. Each performs an API operation with the rights of the signed-in
//! visitor.

use super::cluster::admin_actions;
use super::file_storage::{applications, delete_files};
use super::format::{counted, error_text};
use super::job_control::retry::retry_tasks;
use super::job_control::{job_resources, schedules, task_selection};
use super::job_status::job_labels;
use super::layout::{self, HtmlPage};
use super::page_url::link;
use super::{PageRequest, ROOT, with_security_headers};
use actix_web::http::{StatusCode, header};
use actix_web::{HttpRequest, HttpResponse, web};
use lote_api::capacity::azure_pool;
use lote_api::job_control::retry::{RetryResponse, RetrySelection};
use lote_coordinator::api::batch::operations::Operation;
use lote_coordinator::api::batch::{self, BatchCaller, lookup};
use lote_coordinator::api::error::{Code, Error};
use lote_coordinator::api::native::job_control::start_conditions;
use lote_coordinator::audit;
use lote_coordinator::auth::rights::Right;
use lote_coordinator::clock::monotonic;
use lote_coordinator::membership::members;
use lote_core::state::command::NodeChange;
use lote_core::state::{Action, Cluster};
use lote_types::model::{DeallocationOption, JobId, NodeState, PoolId, TaskId};
use lote_types::spec::{StartChange, StartConditions};
use maud::html;
use serde_json::{Value, json};
use std::time::Duration;

/// How long to wait for a task to end before running it again.
const TASK_END_TIMEOUT: Duration = Duration::from_secs(20);
/// How long to wait for a resize to stop before starting a new resize.
const RESIZE_STOP_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The fields of a submitted form.
pub struct SubmittedForm(Vec<(String, String)>);

impl SubmittedForm {
    /// A field's value; empty if the field is missing.
    pub fn get(&self, name: &str) -> &str {
        self.0.iter().find(|(key, _)| key == name).map_or("", |(_, value)| value)
    }

    pub fn get_all<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.0.iter().filter(move |(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    pub fn number(&self, name: &str) -> Result<i64, Error> {
        let text = self.get(name).trim();
        text.parse().map_err(|_| Error::property(name, text, "the value must be a whole number"))
    }
}

/// CSRF protection: checks that the request has the console's origin, which a form on another site
/// cannot fake.
pub fn is_same_origin(request: &HttpRequest) -> bool {
    let origin = request.headers().get(header::ORIGIN).and_then(|origin| origin.to_str().ok());
    origin.is_some_and(|origin| origin.eq_ignore_ascii_case(&batch::base_url(request)))
}

pub async fn handle_action(
    request: PageRequest,
    form: web::Form<Vec<(String, String)>>,
) -> HttpResponse {
    let result = if is_same_origin(&request.http) && request.visitor.may_act {
        let agent = request.visitor.caller.agent.clone();
        audit::on_behalf_of(agent, perform_action(&request, &SubmittedForm(form.into_inner())))
            .await
    } else {
        Err(Code::InsufficientAccountPermissions.into())
    };

    // If the page's script sent the form, answer with JSON, so that the script can show the message
    // without leaving the page.
    let headers = request.http.headers();
    let is_script = headers.get(header::ACCEPT).is_some_and(|accept| accept == "application/json");

    match result {
        Ok(outcome) if is_script => with_security_headers(HttpResponse::Ok())
            .json(json!({ "said": outcome.text, "to": outcome.redirect })),
        Ok(outcome) if outcome.is_shown_once => {
            let text = html! { h1 { "Done" } pre { (outcome.text) } };
            layout::respond(
                &request,
                HttpResponse::Ok(),
                &HtmlPage::new("Done", vec![("done", text)]),
            )
        }
        Ok(outcome) => {
            let return_url = headers.get(header::REFERER).and_then(|referer| referer.to_str().ok());
            let return_url = outcome
                .redirect
                .or_else(|| return_url.map(str::to_owned))
                .unwrap_or_else(|| ROOT.to_owned());
            with_security_headers(HttpResponse::SeeOther())
                .insert_header((header::LOCATION, return_url))
                .finish()
        }
        Err(error) => {
            let status =
                StatusCode::from_u16(error.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
            let message = job_labels::reword(&request, &error_text(&error));
            if is_script {
                return with_security_headers(HttpResponse::build(status))
                    .json(json!({ "said": message }));
            }

            let text = html! { h1 { "The action failed" } p.warning { (message) } };
            layout::respond(
                &request,
                HttpResponse::build(status),
                &HtmlPage::new("Action failed", vec![("error", text)]),
            )
        }
    }
}

/// The message about a completed action, and the page to open next, if any.
pub struct ActionOutcome {
    text: String,
    redirect: Option<String>,
    /// Whether the message holds information that the user cannot look up later.
    is_shown_once: bool,
}

impl ActionOutcome {
    pub fn message(text: &str) -> Result<ActionOutcome, Error> {
        Ok(ActionOutcome { text: text.to_owned(), redirect: None, is_shown_once: false })
    }

    pub fn shown_once(text: String) -> Result<ActionOutcome, Error> {
        Ok(ActionOutcome { text, redirect: None, is_shown_once: true })
    }

    pub fn redirect(text: &str, url: String) -> Result<ActionOutcome, Error> {
        Ok(ActionOutcome { text: text.to_owned(), redirect: Some(url), is_shown_once: false })
    }
}

fn task_count(number: u64) -> String {
    counted(number, "task")
}

async fn perform_action(
    request: &PageRequest,
    form: &SubmittedForm,
) -> Result<ActionOutcome, Error> {
    let job = form.get("job");
    let task = form.get("task");
    let pool = form.get("pool");
    let node = form.get("node");

    match form.get("what") {
        "retry" => retry_failed_tasks(request, form, job).await,
        "retry-chosen" => retry_selected_tasks(request, form, job).await,
        "end-chosen" => cancel_selected_tasks(request, form, job).await,
        "task-again" => restart_task(request, job, task).await,
        "task-end" => cancel_task(request, job, task).await,

        "hold" => hold_job(request, job).await,
        // Unlike `Proceed`, a second click cannot remove the job's other conditions.
        "release" => release_job(request, job, StartChange::Release(Vec::new())).await,
        "start-now" => release_job(request, job, StartChange::Proceed).await,
        "end" => cancel_job(request, job).await,
        "delete" => delete_job(request, job).await,
        "priority" => set_job_priority(request, form, job).await,
        "needs" => job_resources::change_resources(request, form).await,

        "node-disable" => disable_node(request, pool, node).await,
        "node-enable" => enable_node(request, pool, node).await,
        "node-reboot" => reboot_node(request, pool, node).await,
        "node-reboot-idle" => reboot_node_when_idle(request, pool, node).await,
        "node-reimage" => reimage_node(request, pool, node).await,
        "node-start" => start_node(request, pool, node).await,

        "pool-resize" => set_pool_size(request, form, pool).await,
        "pool-formula" => enable_autoscaling(request, form, pool).await,
        "pool-fixed" => disable_autoscaling(request, pool).await,
        "pool-start" => set_start_task(request, form, pool).await,
        "pool-reboot-failed" => reboot_failed_nodes(request, pool).await,
        "pool-delete" => delete_pool(request, pool).await,

        "package-activate" => applications::activate(request, form).await,
        "package-default" => applications::set_default(request, form).await,
        "application-delete" => applications::delete(request, form).await,

        "container-make" => create_container(request, form).await,
        "blobs-delete" => delete_files::delete_files(request, form).await,
        action if action.starts_with("schedule-") => schedules::perform_action(request, form).await,
        _ => admin_actions::perform(request, form).await,
    }
}

/// Retries all failed tasks, or one failure group.
async fn retry_failed_tasks(
    request: &PageRequest,
    form: &SubmittedForm,
    job: &str,
) -> Result<ActionOutcome, Error> {
    let selection = form.get("group").parse().map_or(RetrySelection::Failed, RetrySelection::Group);
    retry(request, job, selection).await
}

async fn retry_selected_tasks(
    request: &PageRequest,
    form: &SubmittedForm,
    job: &str,
) -> Result<ActionOutcome, Error> {
    let selected = task_selection::selected_tasks(request, form, job).await?;
    let ids = selected.iter().map(ToString::to_string).collect();
    retry(request, job, RetrySelection::Tasks(ids)).await
}

async fn cancel_selected_tasks(
    request: &PageRequest,
    form: &SubmittedForm,
    job: &str,
) -> Result<ActionOutcome, Error> {
    let selected = task_selection::selected_tasks(request, form, job).await?;
    let ended = task_selection::terminate(request, job, &selected).await?;
    ActionOutcome::message(&format!("{} cancelled.", task_count(ended as u64)))
}

/// Ends the task if it is running, and then runs it again.
async fn restart_task(
    request: &PageRequest,
    job: &str,
    task: &str,
) -> Result<ActionOutcome, Error> {
    match request.perform(Operation::TaskTerminate, &[job, task], &Value::Null).await {
        Err(error) if error.code != Code::TaskCompleted => return Err(error),
        _ => {}
    }

    let account = request.visitor.caller.account;
    let ids = JobId::new(job).ok().zip(TaskId::new(task).ok());
    let has_ended = |cluster: &Cluster| {
        let record = ids
            .as_ref()
            .and_then(|(job, task)| cluster.task_by_id(cluster.job_by_id(account, job)?.key, task));
        record.is_none_or(|task| task.ended.is_some())
    };

    if !members::wait_until(&request.console.api.engine, TASK_END_TIMEOUT, has_ended).await {
        return ActionOutcome::message(
            "The task is still being stopped. Retry it once it has stopped.",
        );
    }
    retry(request, job, RetrySelection::Tasks(vec![task.to_owned()])).await
}

async fn cancel_task(request: &PageRequest, job: &str, task: &str) -> Result<ActionOutcome, Error> {
    request.perform(Operation::TaskTerminate, &[job, task], &Value::Null).await?;
    ActionOutcome::message("The task is being cancelled.")
}

async fn change_start(
    request: &PageRequest,
    job: &str,
    change: StartChange,
) -> Result<StartConditions, Error> {
    request.check(Right::Change, job)?;
    start_conditions::change(&request.console.api, request.visitor.caller.account, job, change)
        .await
}

async fn hold_job(request: &PageRequest, job: &str) -> Result<ActionOutcome, Error> {
    change_start(request, job, StartChange::Hold(Vec::new())).await?;
    ActionOutcome::message("The job is on hold, and will start no more tasks until you release it.")
}

async fn release_job(
    request: &PageRequest,
    job: &str,
    change: StartChange,
) -> Result<ActionOutcome, Error> {
    let only_lifts_hold = change != StartChange::Proceed;
    let before = change_start(request, job, change).await?;

    let has_conditions = before.unmet().next().is_some() || before.not_before.is_some();
    if has_conditions && (only_lifts_hold || before.has_hold()) {
        return ActionOutcome::message("The job is released, and still waits for its conditions.");
    }
    ActionOutcome::message("The job continues.")
}

async fn cancel_job(request: &PageRequest, job: &str) -> Result<ActionOutcome, Error> {
    let body = json!({ "terminateReason": "UserTerminate" });
    request.perform(Operation::JobTerminate, &[job], &body).await?;
    ActionOutcome::message("The job is being cancelled.")
}

/// Deletes a job with its retries.
async fn delete_job(request: &PageRequest, job: &str) -> Result<ActionOutcome, Error> {
    let runs: Vec<String> = request.console.api.engine.read(|cluster| {
        let key = lookup::job_key(cluster, request.visitor.caller.account, job)?;
        Ok::<_, Error>(cluster.runs_to_delete(key).map(|run| run.id.to_string()).collect())
    })?;

    // A refusal must not leave the job with only some of its runs.
    runs.iter().try_for_each(|run| request.check(Right::Change, run))?;
    for run in &runs {
        request.perform(Operation::JobDelete, &[run], &Value::Null).await?;
    }
    ActionOutcome::redirect("The job is being deleted.", link(&[]))
}

async fn set_job_priority(
    request: &PageRequest,
    form: &SubmittedForm,
    job: &str,
) -> Result<ActionOutcome, Error> {
    let body = json!({ "priority": form.number("priority")? });
    request.perform(Operation::JobPatch, &[job], &body).await?;
    ActionOutcome::message("The priority has been changed.")
}

async fn disable_node(
    request: &PageRequest,
    pool: &str,
    node: &str,
) -> Result<ActionOutcome, Error> {
    let body = json!({ "nodeDisableSchedulingOption": "taskcompletion" });
    request.perform(Operation::NodeDisableScheduling, &[pool, node], &body).await?;
    ActionOutcome::message("Draining: no more tasks will start here, and running ones will finish.")
}

async fn enable_node(
    request: &PageRequest,
    pool: &str,
    node: &str,
) -> Result<ActionOutcome, Error> {
    request.perform(Operation::NodeEnableScheduling, &[pool, node], &Value::Null).await?;
    ActionOutcome::message("New tasks can start here again.")
}

async fn reboot_node(
    request: &PageRequest,
    pool: &str,
    node: &str,
) -> Result<ActionOutcome, Error> {
    request.perform(Operation::NodeReboot, &[pool, node], &json!({})).await?;
    ActionOutcome::message("The node is restarting.")
}

async fn reboot_node_when_idle(
    request: &PageRequest,
    pool: &str,
    node: &str,
) -> Result<ActionOutcome, Error> {
    let body = json!({ "nodeRebootOption": "taskcompletion" });
    request.perform(Operation::NodeReboot, &[pool, node], &body).await?;
    ActionOutcome::message("The node will restart once its tasks have ended.")
}

async fn reimage_node(
    request: &PageRequest,
    pool: &str,
    node: &str,
) -> Result<ActionOutcome, Error> {
    // Propose the change directly, as `lote node reimage` does: the Batch operation works
    // only if an operator has enabled it.
    request.require_key()?;
    let change = NodeChange::Reimage(DeallocationOption::Requeue);
    let pool = PoolId::new(pool).map_err(|_| Code::PoolNotFound)?;
    let action = Action::NodeChange { pool, node: node.to_owned(), change };
    request.console.api.engine.propose(request.visitor.caller.account, action).await??;
    ActionOutcome::message("The node's files are being deleted, and the node will restart.")
}

async fn start_node(request: &PageRequest, pool: &str, node: &str) -> Result<ActionOutcome, Error> {
    request.perform(Operation::NodeStart, &[pool, node], &Value::Null).await?;
    ActionOutcome::message("The node is starting.")
}

async fn set_pool_size(
    request: &PageRequest,
    form: &SubmittedForm,
    pool: &str,
) -> Result<ActionOutcome, Error> {
    let dedicated = form.number("dedicated")?;
    let low = form.number("low")?;
    let body = json!({ "targetDedicatedNodes": dedicated, "targetLowPriorityNodes": low });
    resize(request, pool, &body).await?;
    ActionOutcome::message("The pool is being resized.")
}

async fn enable_autoscaling(
    request: &PageRequest,
    form: &SubmittedForm,
    pool: &str,
) -> Result<ActionOutcome, Error> {
    let body = json!({ "autoScaleFormula": form.get("formula") });
    request.perform(Operation::PoolEnableAutoScale, &[pool], &body).await?;
    ActionOutcome::message("The formula now sets the size of the pool.")
}

async fn disable_autoscaling(request: &PageRequest, pool: &str) -> Result<ActionOutcome, Error> {
    request.perform(Operation::PoolDisableAutoScale, &[pool], &Value::Null).await?;
    ActionOutcome::message("Autoscaling is off. The pool will keep its current size.")
}

async fn set_start_task(
    request: &PageRequest,
    form: &SubmittedForm,
    pool: &str,
) -> Result<ActionOutcome, Error> {
    let current = request.perform(Operation::PoolGet, &[pool], &Value::Null).await?;
    let command = form.get("command").replace("\r\n", "\n");
    let task = azure_pool::start_task_with_command(&current, &command);

    request.perform(Operation::PoolPatch, &[pool], &json!({ "startTask": task })).await?;
    ActionOutcome::message(
        "The start task will run on new nodes, and on existing nodes when you reboot them.",
    )
}

/// Reboots the nodes whose start task has failed.
async fn reboot_failed_nodes(request: &PageRequest, pool: &str) -> Result<ActionOutcome, Error> {
    let nodes = request.console.api.engine.read(|cluster| {
        let pool = cluster.pool_by_id(request.visitor.caller.account, &PoolId::new(pool).ok()?)?;
        let nodes = cluster
            .nodes_of(pool.key, None)
            .filter(|node| node.state == NodeState::StartTaskFailed);
        Some(nodes.map(|node| node.id.to_string()).collect::<Vec<_>>())
    });

    for node in nodes.ok_or(Code::PoolNotFound)? {
        request.perform(Operation::NodeReboot, &[pool, &node], &json!({})).await?;
    }
    ActionOutcome::message("The nodes are restarting.")
}

async fn delete_pool(request: &PageRequest, pool: &str) -> Result<ActionOutcome, Error> {
    request.perform(Operation::PoolDelete, &[pool], &Value::Null).await?;
    ActionOutcome::redirect("The pool is being deleted.", link(&["pools"]))
}

async fn create_container(
    request: &PageRequest,
    form: &SubmittedForm,
) -> Result<ActionOutcome, Error> {
    let name = form.get("name").trim();
    let BatchCaller { account, person, .. } = &request.visitor.caller;
    let result = request.console.blobs.make_container(*account, name, person.as_ref()).await;
    result.map_err(|reason| Error::new(Code::InvalidRequestBody).because(reason))?;
    ActionOutcome::message("The container has been created.")
}

/// Resizes a pool, replacing any resize in progress, as `lote pool resize` does.
async fn resize(request: &PageRequest, pool: &str, body: &Value) -> Result<(), Error> {
    let started = monotonic();
    loop {
        match request.perform(Operation::PoolResize, &[pool], body).await {
            Err(error)
                if error.code == Code::PoolBeingResized
                    && monotonic() < started + RESIZE_STOP_TIMEOUT => {}
            resized => return resized.map(drop),
        }

        // Ignore an error: the resize may have just ended.
        let _ = request.perform(Operation::PoolStopResize, &[pool], &Value::Null).await;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn retry(
    request: &PageRequest,
    job: &str,
    selection: RetrySelection,
) -> Result<ActionOutcome, Error> {
    let RetryResponse {
        job: retry_job, tasks: count, waiting_again, still_skipped, warnings, ..
    } = retry_tasks(request, job, selection).await?;

    let waiting_again: Vec<String> =
        waiting_again.iter().map(|job| job_labels::label(request, job)).collect();
    let mut sentences = vec![format!("{} will run again.", task_count(count))];
    sentences.extend(
        (!waiting_again.is_empty())
            .then(|| format!("These jobs are waiting again: {}.", waiting_again.join(", "))),
    );
    sentences.extend(still_skipped.iter().map(|(job, reason)| {
        format!("{} is still skipped. {reason}", job_labels::label(request, job))
    }));
    sentences.extend(warnings.iter().map(|warning| format!("Note: {warning}")));

    let text = sentences.join(" ");
    if retry_job == job {
        return ActionOutcome::message(&text);
    }

    // Only the page of the first run has all tasks and all results.
    let first_run = request.console.api.engine.read(|cluster| {
        let run = cluster.job_by_id(request.visitor.caller.account, &JobId::new(job).ok()?)?;
        Some(cluster.job(run.first_run())?.id.to_string())
    });
    let page = link(&["jobs", &first_run.unwrap_or(retry_job)]);
    ActionOutcome::redirect(&text, format!("{page}?state=all"))
}
