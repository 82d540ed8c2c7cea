//! Handles the console's buttons. Each performs an API operation with the rights of the signed-in
//! visitor.

use super::format::counted;
use super::layout::{self, HtmlPage};
use super::page_url::link;
use super::retry::retry_tasks;
use super::{
    PageRequest, ROOT, admin_actions, deletion, job_resources, schedules, task_selection,
    with_security_headers,
};
use actix_web::http::{StatusCode, header};
use actix_web::{HttpRequest, HttpResponse, web};
use lote_api::retry::{RetryResponse, RetrySelection};
use lote_coordinator::api::batch::errors::{Code, Error};
use lote_coordinator::api::batch::operations::Operation;
use lote_coordinator::api::batch::{self, BatchCaller};
use lote_coordinator::clock::monotonic;
use lote_coordinator::{audit, members};
use lote_core::state::command::NodeChange;
use lote_core::state::{Action, Cluster};
use lote_types::model::{DeallocationOption, JobId, NodeState, PoolId, TaskId};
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
        text.parse().map_err(|_| Error::property(name, text, "it is no whole number"))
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
            if is_script {
                return with_security_headers(HttpResponse::build(status))
                    .json(json!({ "said": error.text() }));
            }

            let text = html! { h1 { "That was not done" } p.warning { (error.text()) } };
            layout::respond(
                &request,
                HttpResponse::build(status),
                &HtmlPage::new("Not done", vec![("error", text)]),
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
    let no_body = Value::Null;

    match form.get("what") {
        // Retry all failed tasks, or one failure group.
        "retry" => match form.get("group").parse() {
            Ok(group) => retry(request, job, RetrySelection::Group(group)).await,
            Err(_) => retry(request, job, RetrySelection::Failed).await,
        },
        "retry-chosen" => {
            let selected = task_selection::selected_tasks(request, form, job).await?;
            retry(
                request,
                job,
                RetrySelection::Tasks(selected.iter().map(ToString::to_string).collect()),
            )
            .await
        }
        "end-chosen" => {
            let ended = task_selection::terminate(
                request,
                job,
                &task_selection::selected_tasks(request, form, job).await?,
            )
            .await?;
            ActionOutcome::message(&format!("{} cancelled.", task_count(ended as u64)))
        }
        // End the task if it is running, and then run it again.
        "task-again" => {
            match request.perform(Operation::TaskTerminate, &[job, task], &no_body).await {
                Err(error) if error.code != Code::TaskCompleted => return Err(error),
                _ => {}
            }

            let account = request.visitor.caller.account;
            let ids = JobId::new(job).ok().zip(TaskId::new(task).ok());
            let has_ended = |cluster: &Cluster| {
                let record = ids.as_ref().and_then(|(job, task)| {
                    cluster.task_by_id(cluster.job_by_id(account, job)?.key, task)
                });
                record.is_none_or(|task| task.ended.is_some())
            };

            if !members::wait_until(&request.console.api.engine, TASK_END_TIMEOUT, has_ended).await
            {
                return ActionOutcome::message(
                    "The task is still ending. Retry it when it has ended.",
                );
            }
            retry(request, job, RetrySelection::Tasks(vec![task.to_owned()])).await
        }
        "pause" => {
            request
                .perform(Operation::JobDisable, &[job], &json!({ "disableTasks": "wait" }))
                .await?;
            ActionOutcome::message("The job starts no more tasks. Running tasks will finish.")
        }
        "resume" => {
            request.perform(Operation::JobEnable, &[job], &no_body).await?;
            ActionOutcome::message("Its tasks start again.")
        }
        "end" => {
            request
                .perform(
                    Operation::JobTerminate,
                    &[job],
                    &json!({ "terminateReason": "UserTerminate" }),
                )
                .await?;
            ActionOutcome::message("The job is being cancelled.")
        }
        "delete" => {
            request.perform(Operation::JobDelete, &[job], &no_body).await?;
            ActionOutcome::redirect("It is being deleted.", link(&[]))
        }
        "priority" => {
            request
                .perform(
                    Operation::JobPatch,
                    &[job],
                    &json!({ "priority": form.number("priority")? }),
                )
                .await?;
            ActionOutcome::message("The priority is set.")
        }
        "needs" => job_resources::change_resources(request, form).await,
        "task-end" => {
            request.perform(Operation::TaskTerminate, &[job, task], &no_body).await?;
            ActionOutcome::message("The task is being cancelled.")
        }
        "node-disable" => {
            let body = json!({ "nodeDisableSchedulingOption": "taskcompletion" });
            request.perform(Operation::NodeDisableScheduling, &[pool, node], &body).await?;
            ActionOutcome::message(
                "Draining: no more tasks will start here, and running ones will finish.",
            )
        }
        "node-enable" => {
            request.perform(Operation::NodeEnableScheduling, &[pool, node], &no_body).await?;
            ActionOutcome::message("New tasks can start here again.")
        }
        "node-reboot" => {
            request.perform(Operation::NodeReboot, &[pool, node], &json!({})).await?;
            ActionOutcome::message("The node restarts.")
        }
        "node-reboot-idle" => {
            request
                .perform(
                    Operation::NodeReboot,
                    &[pool, node],
                    &json!({ "nodeRebootOption": "taskcompletion" }),
                )
                .await?;
            ActionOutcome::message("The node restarts once its tasks have ended.")
        }
        "node-reimage" => {
            // Propose the change directly, as `lote node reimage` does: the Batch operation works
            // only if an operator has enabled it.
            request.require_key()?;
            let change = NodeChange::Reimage(DeallocationOption::Requeue);
            let pool = PoolId::new(pool).map_err(|_| Code::PoolNotFound)?;
            let action = Action::NodeChange { pool, node: node.to_owned(), change };
            request.console.api.engine.propose(request.visitor.caller.account, action).await??;
            ActionOutcome::message("The node is emptied, and restarts.")
        }
        "node-start" => {
            request.perform(Operation::NodeStart, &[pool, node], &no_body).await?;
            ActionOutcome::message("The node is starting.")
        }
        "pool-resize" => {
            let dedicated = form.number("dedicated")?;
            let low = form.number("low")?;
            let body = json!({ "targetDedicatedNodes": dedicated, "targetLowPriorityNodes": low });
            resize(request, pool, &body).await?;
            ActionOutcome::message("It is being resized.")
        }
        "pool-formula" => {
            let body = json!({ "autoScaleFormula": form.get("formula") });
            request.perform(Operation::PoolEnableAutoScale, &[pool], &body).await?;
            ActionOutcome::message("The formula now sets the size of the pool.")
        }
        "pool-fixed" => {
            request.perform(Operation::PoolDisableAutoScale, &[pool], &no_body).await?;
            ActionOutcome::message("The pool keeps its present size.")
        }
        "pool-start" => {
            let mut task =
                request.perform(Operation::PoolGet, &[pool], &no_body).await?["startTask"].take();
            if !task.is_object() {
                task = json!({ "waitForSuccess": true });
            }

            task["commandLine"] = json!(form.get("command"));
            request.perform(Operation::PoolPatch, &[pool], &json!({ "startTask": task })).await?;
            ActionOutcome::message("New nodes run the start task, and so do nodes that you reboot.")
        }
        "pool-reboot-failed" => {
            let nodes = request.console.api.engine.read(|cluster| {
                let pool =
                    cluster.pool_by_id(request.visitor.caller.account, &PoolId::new(pool).ok()?)?;
                let nodes = cluster
                    .nodes_of(pool.key, None)
                    .filter(|node| node.state == NodeState::StartTaskFailed);
                Some(nodes.map(|node| node.id.to_string()).collect::<Vec<_>>())
            });

            for node in nodes.ok_or(Code::PoolNotFound)? {
                request.perform(Operation::NodeReboot, &[pool, &node], &json!({})).await?;
            }
            ActionOutcome::message("The nodes restart.")
        }
        "container-make" => {
            let name = form.get("name").trim();
            let BatchCaller { account, person, .. } = &request.visitor.caller;
            let result =
                request.console.blobs.make_container(*account, name, person.as_ref()).await;
            result.map_err(|reason| Error::new(Code::InvalidRequestBody).because(reason))?;
            ActionOutcome::message("The container has been created.")
        }
        "pool-delete" => {
            request.perform(Operation::PoolDelete, &[pool], &no_body).await?;
            ActionOutcome::redirect("It is being deleted.", link(&["pools"]))
        }
        "blobs-delete" => deletion::delete_files(request, form).await,
        action if action.starts_with("schedule-") => schedules::perform_action(request, form).await,
        _ => admin_actions::perform(request, form).await,
    }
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

    let mut sentences = vec![format!("{} will run again.", task_count(count))];
    sentences.extend(
        (!waiting_again.is_empty())
            .then(|| format!("These jobs wait again: {}.", waiting_again.join(", "))),
    );
    sentences
        .extend(still_skipped.iter().map(|(job, reason)| format!("{job} stays skipped. {reason}")));
    sentences.extend(warnings.iter().map(|warning| format!("Note: {warning}")));

    let text = sentences.join(" ");
    if retry_job == job {
        ActionOutcome::message(&text)
    } else {
        ActionOutcome::redirect(&text, link(&["jobs", &retry_job]))
    }
}
